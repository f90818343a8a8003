//! A year of three nodes. Each week new devices with new filters report to a webhook and to a back
//! end.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result, ensure};
use harness::{ConnectOptions, Message, wait_for};
use tokio::net::TcpListener;
use tokio::task::block_in_place;

use super::machines::{DAY_S, Machines, PATIENCE, contents};

const DEVICES: usize = 60;
/// The difference that a date may have from the machines' clocks.
const TOLERANCE_MS: i64 = 2000;

struct Site {
    machines: Machines,
    /// The dates that the webhook has got, by topic.
    posted: Arc<Mutex<BTreeMap<String, i64>>>,
    /// The acknowledged reports that are not accounted for yet, with the dates that they may have.
    open: BTreeMap<String, RangeInclusive<i64>>,
    reports: usize,
}

fn back_end() -> ConnectOptions {
    ConnectOptions::v311("back-end").resume()
}

impl Site {
    async fn start() -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let config = format!(
            "[integrations.hook]\nkind = \"http\"\nfrom = [\"reports/#\"]\nurl = \"http://{}/\"\n\
             body = '[\"${{topic}}\", \"at ${{time_ms}}\"]'\nkeep_for = \"14d\"\n",
            listener.local_addr()?
        );
        let posted = Arc::<Mutex<BTreeMap<_, _>>>::default();
        let taken = Arc::clone(&posted);
        let hook = async move |body: String| {
            let [topic, date]: [String; 2] = serde_json::from_str(&body).unwrap();
            taken
                .lock()
                .unwrap()
                .insert(topic, date["at ".len()..].parse().unwrap());
        };
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(hook)).into_future());
        let machines = Machines::start(3, &config)?;
        machines
            .connect(0, back_end())
            .await?
            .subscribe("reports/#", 1)
            .await?;
        Ok(Self {
            machines,
            posted,
            open: BTreeMap::new(),
            reports: 0,
        })
    }

    /// A new device subscribes, sets a state, reports, and never returns. Its session expires after
    /// a week. A session without an expiry would stay for as long as the cluster has room.
    async fn report(&mut self) -> Result<()> {
        self.reports += 1;
        let number = self.reports;
        let options = ConnectOptions::v5(format!("device-{number}"))
            .resume()
            .session_expiry(7 * DAY_S as u32);
        let mut device = self.machines.connect(number % 3, options).await?;
        device.subscribe(&format!("commands/{number}/#"), 1).await?;
        device
            .publish(
                Message::new(&format!("state/{}", number % DEVICES), [b's'; 400])
                    .qos(1)
                    .retain(),
            )
            .await?;
        let topic = format!("reports/{number}");
        let before_ms = self.machines.wall_ms()?;
        device.publish(Message::new(&topic, [b'r'; 3000]).qos(1)).await?;
        self.open.insert(
            topic,
            before_ms - TOLERANCE_MS..=self.machines.wall_ms()? + TOLERANCE_MS,
        );
        device.disconnect().await
    }

    async fn report_all(&mut self) -> Result<()> {
        for _ in 0..DEVICES {
            wait_for(async || self.report().await.is_ok(), PATIENCE).await?;
        }
        Ok(())
    }

    /// Checks that the back end and the webhook get every open report, the latter with its date.
    async fn account(&mut self) -> Result<()> {
        let mut client = self.machines.connect(0, back_end()).await?;
        let mut missing: BTreeSet<&str> = self.open.keys().map(String::as_str).collect();
        while !missing.is_empty() {
            let publish = client
                .receive()
                .await
                .with_context(|| format!("the back end lacks {missing:?}"))?;
            missing.remove(publish.publication.topic().as_str());
        }
        for (topic, dates) in std::mem::take(&mut self.open) {
            let posted = || self.posted.lock().unwrap().get(&topic).copied();
            wait_for(async || posted().is_some(), PATIENCE)
                .await
                .context("the webhook lacks a report")?;
            ensure!(
                posted().is_some_and(|date| dates.contains(&date)),
                "{topic}: {:?} is not in {dates:?}",
                posted()
            );
        }
        client.disconnect().await
    }

    /// Pauses the machines, and waits until each node has noticed it.
    async fn pause(&mut self, seconds: i64) -> Result<()> {
        self.machines.set_clocks(seconds)?;
        let is_right = async |node| {
            let topic = format!("reports/clock/{node}");
            let mut client = self.machines.connect(node, ConnectOptions::v5("clock")).await?;
            client.publish(Message::new(&topic, "").qos(1)).await?;
            let date = self.posted.lock().unwrap().get(&topic).copied();
            ensure!(date > Some(self.machines.wall_ms()? - seconds * 500));
            Ok(())
        };
        for node in 0..3 {
            wait_for(async || is_right(node).await.is_ok(), PATIENCE).await?;
        }
        Ok(())
    }

    /// The bytes of all nodes in memory and on disk.
    fn sizes(&self) -> Result<[u64; 2]> {
        let cluster = &self.machines.cluster;
        let (mut memory, mut disk) = (0, 0);
        for node in cluster.all() {
            let status = std::fs::read_to_string(format!(
                "/proc/{}/status",
                cluster.pid(node).context("no process")?
            ))?;
            let mut words = status.split_whitespace().skip_while(|word| *word != "RssAnon:");
            memory += words.nth(1).context("no RssAnon")?.parse::<u64>()? << 10;
            disk += contents(&cluster.data_dir(node))
                .iter()
                .map(|file| file.len() as u64)
                .sum::<u64>();
        }
        Ok([memory, disk])
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_message_arrives_with_its_date_and_nothing_grows() -> Result<()> {
    let mut site = Site::start().await?;
    let mut sizes = Vec::new();
    for month in 1..=12 {
        site.pause(3 * 3600).await?;
        site.report_all().await?;
        match month {
            1 | 6 => site.machines.switch_off(14 * DAY_S)?,
            4 | 8 => block_in_place(|| {
                let cluster = &mut site.machines.cluster;
                cluster.kill9(month % 3);
                cluster.wipe(month % 3)?;
                cluster.restart(month % 3)
            })?,
            _ => {}
        }
        site.account().await?;
        let mut sum = [0, 0];
        for _ in 0..5 {
            site.machines.run_for(6 * DAY_S)?;
            site.report_all().await?;
            site.account().await.with_context(|| format!("month {month}"))?;
            let [memory, disk] = site.sizes()?;
            sum = [sum[0] + memory / 5, sum[1] + disk / 5];
        }
        println!("month {month}: {sum:?} bytes in memory and on disk");
        sizes.push(sum);
    }
    for (third, twelfth) in sizes[2].into_iter().zip(sizes[11]) {
        ensure!(twelfth * 10 <= third * 12, "memory or disk has grown: {sizes:?}");
    }
    Ok(())
}
