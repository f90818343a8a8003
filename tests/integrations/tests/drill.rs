//! A cluster of three nodes is lost, and its backup is restored. The messages that devices and targets
//! see are compared with the table in `backup.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Broker, Client, Cluster, ClusterOptions, ConnectOptions, Message, wait_for};
use mqtt_codec::Packet;
use tokio::task::{JoinHandle, block_in_place};

use crate::common::*;
use crate::http::{Request, Server};

const MANUAL: &str = include_str!("../../../docs/operation/backup.md");
/// The number of messages for each row, and of devices.
const COUNT: usize = 20;
/// The delay of the timers that fire after the restore. They end the drill.
const LAST_TIMER_S: u64 = 50;
/// The lifetime of the commands, and the delay of the timers, that end during the outage.
const SHORT_S: u32 = 8;

const QUEUED: &str = "A command that was queued at the backup";
const DELIVERED: &str = "The same, but delivered before the disaster";
const EXPIRED: &str = "The same, but expired by the time of the restore";
const LATE: &str = "A command that was queued after the backup";
const RECEIPT: &str = "The receipt `delivered` or `dropped` of a restored command";
const WAITING: &str = "The receipt `waiting` of a command whose device was away at the backup";
const TIMER: &str = "A timer that is due after the restore";
const OVERDUE: &str = "A timer that was due during the outage";
const JOB: &str = "A job that waited for a worker group";
const READ: &str = "A stream's message that its reader had before the backup";
const UNREAD: &str = "A stream's message that it had not read yet";
const HOOK: &str = "A message for a webhook, if that drops repeats by their id";
const ORDER: &str = "A message that another broker has kept for the bridge";
const GONE: &str = "The retained will of a device that does not return";
const BACK: &str = "The retained will of a device that returns in time";

/// How often each payload has arrived. A payload is its row, a colon, and a number.
#[derive(Clone, Default)]
struct Seen(Arc<Mutex<BTreeMap<String, usize>>>);

impl Seen {
    fn add(&self, payload: String) {
        *self.0.lock().unwrap().entry(payload).or_default() += 1;
    }

    fn count(&self, row: &str, number: usize) -> usize {
        self.0
            .lock()
            .unwrap()
            .get(&format!("{row}:{number}"))
            .copied()
            .unwrap_or(0)
    }

    async fn wait(&self, row: &str, limit: Duration) -> Result<()> {
        let has_all = async || (0..COUNT).all(|number| self.count(row, number) > 0);
        wait_for(has_all, limit).await.with_context(|| row.to_owned())
    }

    /// The table's word for a row.
    fn word(&self, row: &str) -> String {
        let counts: BTreeSet<_> = (0..COUNT).map(|number| self.count(row, number)).collect();
        match Vec::from_iter(counts)[..] {
            [count @ 0..=2] => ["never", "once", "twice"][count].to_owned(),
            ref counts => format!("{counts:?} times"),
        }
    }

    /// Resumes a session, and counts its messages until its connection ends.
    async fn listen(&self, address: SocketAddr, id: &str) -> Result<JoinHandle<()>> {
        let mut client = Client::connect(address, ConnectOptions::v5(id).persistent()).await?;
        ensure!(client.connack().session_present, "{id} has lost its session");
        let seen = self.clone();
        Ok(tokio::spawn(async move {
            // An error is a silence, unless the ping fails too.
            while seen.take_next(&mut client).await.is_ok() || client.send(&Packet::PingReq).await.is_ok() {}
        }))
    }

    async fn take_next(&self, client: &mut Client) -> Result<()> {
        let (topic, payload, _) = next_message(client).await?;
        match topic.strip_prefix("$SYS/receipts/") {
            Some(rest) => {
                let row = if rest.starts_with("waiting/") {
                    WAITING
                } else {
                    RECEIPT
                };
                self.add(format!("{row}:{}", rest.rsplit('/').next().unwrap_or_default()));
            }
            None => self.add(payload),
        }
        Ok(())
    }
}

fn messages(row: &'static str, topic: &'static str) -> impl Iterator<Item = Message> {
    (0..COUNT).map(move |number| Message::new(&format!("{topic}/{number}"), format!("{row}:{number}")))
}

async fn create_session(address: SocketAddr, id: &str, filters: &[&str]) -> Result<Client> {
    let mut client = Client::connect(address, ConnectOptions::v5(id).persistent()).await?;
    for filter in filters {
        ensure!(!client.subscribe(filter, 1).await?.is_error(), "{filter}");
    }
    Ok(client)
}

/// Connects a device with a retained will. Every second one has a clean session.
async fn with_will(address: SocketAddr, row: &str, number: usize) -> Result<Client> {
    let id = format!("{}-{number}", if row == GONE { "gone" } else { "back" });
    let will = Message::new(&format!("status/{id}"), format!("{row}:{number}"))
        .qos(1)
        .retain();
    let options = ConnectOptions::v5(id)
        .persistent_if(number.is_multiple_of(2))
        .will(will);
    Client::connect(address, options).await
}

struct Drill {
    seen: Seen,
    shop: Broker,
    hook: Server,
    /// Whether the webhook's answers reach the cluster.
    answers: Arc<AtomicBool>,
    config: String,
}

impl Drill {
    async fn new() -> Result<Self> {
        let answers = Arc::new(AtomicBool::new(false));
        let is_up = Arc::clone(&answers);
        let hook = Server::start(move |_, _| if is_up.load(Relaxed) { 200 } else { 503 }).await?;
        let shop = node("")?;
        let config = format!(
            "[mqtt]\ndelayed_messages = true\nreceipts = ['tracked/#']\n[[streams]]\nname = 'log'\nfilters = ['log/#']\n\
             [integrations.hook]\n{}batch_max = 100\n[integrations.out]\nkind = 'mqtt'\nurl = 'mqtt://{}'\nsubscribe = ['orders/#']\n",
            hook.keys("/in"),
            shop.mqtt_addr()
        );
        Ok(Self {
            seen: Seen::default(),
            shop,
            hook,
            answers,
            config,
        })
    }

    /// Creates the sessions, and their messages from before the backup.
    async fn fill(&self, old: &Cluster) -> Result<()> {
        let address = old.mqtt_addr(0);
        let back_end = [
            "orders/#",
            "status/#",
            "alarms/#",
            "$SYS/receipts/delivered/#",
            "$SYS/receipts/dropped/#",
            "$SYS/receipts/waiting/tracked/away/#",
        ];
        for (id, filters) in [
            ("back-end", &back_end[..]),
            ("worker", &["$share/g/jobs/#"]),
            ("awake", &["awake/#"]),
        ] {
            create_session(address, id, filters).await?.disconnect().await?;
        }
        for number in 0..COUNT {
            let filters = [format!("commands/{number}"), format!("tracked/{number}")];
            let id = format!("device-{number}");
            create_session(address, &id, &[&filters[0], &filters[1]])
                .await?
                .disconnect()
                .await?;
            let (id, filter) = (format!("away-{number}"), format!("tracked/away/{number}"));
            create_session(address, &id, &[&filter])
                .await?
                .disconnect()
                .await?;
        }
        let mut reader = create_session(address, "reader", &["$stream/log"]).await?;
        publish(address, "early", messages(READ, "log")).await?;
        for _ in 0..COUNT {
            self.seen.take_next(&mut reader).await?;
        }
        reader.disconnect().await?;
        for (row, topic) in [
            (WAITING, "tracked/away"),
            (QUEUED, "commands"),
            (DELIVERED, "awake"),
            (JOB, "jobs"),
            (UNREAD, "log"),
            (HOOK, "data"),
        ] {
            publish(address, "office", messages(row, topic)).await?;
        }
        let is_subscribed =
            async || ctl(self.shop.admin_addr(), "subscriptions").is_ok_and(|text| text.contains("orders/#"));
        wait_for(is_subscribed, LIMIT).await?;
        wait_for(async || !self.hook.requests().is_empty(), LIMIT).await?;
        // Half of the tracked commands expire.
        let tracked = messages("", "tracked").enumerate();
        let tracked = tracked.map(|(number, one)| {
            if number < COUNT / 2 {
                one.expiry(SHORT_S)
            } else {
                one
            }
        });
        publish(address, "office", tracked).await?;
        publish(
            address,
            "office",
            messages(EXPIRED, "commands").map(|one| one.expiry(SHORT_S)),
        )
        .await?;
        for (row, delay_s) in [(TIMER, LAST_TIMER_S), (OVERDUE, SHORT_S.into())] {
            let timer = |number| {
                Message::new(
                    &format!("$delayed/{delay_s}/alarms/{number}"),
                    format!("{row}:{number}"),
                )
            };
            publish(address, "office", (0..COUNT).map(timer)).await?;
        }
        Ok(())
    }

    /// Runs the original until its end, and returns its backup.
    async fn lose_the_original(&self) -> Result<String> {
        let mut old = cluster(3, &self.config)?;
        let mut devices = Vec::new();
        for number in 0..COUNT {
            for row in [GONE, BACK] {
                devices.push(with_will(old.mqtt_addr(number % 3), row, number).await?);
            }
        }
        self.fill(&old).await?;
        let backup = ctl(old.admin_addr(1), "backup")?;
        // This message ends with the short ones, and so tells the test when they have.
        publish(
            self.shop.mqtt_addr(),
            "shop",
            [Message::new("outage", "on").retain().expiry(SHORT_S + 2)],
        )
        .await?;
        let awake = self.seen.listen(old.mqtt_addr(2), "awake").await?;
        self.seen.wait(DELIVERED, LIMIT).await?;
        awake.abort();
        publish(old.mqtt_addr(0), "office", messages(LATE, "commands")).await?;
        (0..3).for_each(|node| old.kill9(node));
        publish(self.shop.mqtt_addr(), "shop", messages(ORDER, "orders")).await?;
        wait_for(
            async || ctl(self.shop.admin_addr(), "retained show outage").is_err(),
            LIMIT,
        )
        .await?;
        Ok(backup)
    }

    /// Restores the backup as a rehearsal, which outlasts a restart and reaches no other system.
    async fn rehearse(&self, backup: &str) -> Result<Cluster> {
        let options = ClusterOptions {
            cluster_keys: "await_restore = true".to_owned(),
            ..ClusterOptions::of(3, &self.config)
        };
        let requests = self.hook.requests().len();
        let mut new = block_in_place(|| Cluster::start(options))?;
        block_in_place(|| harness::ctl(new.admin_addr(0), "restore --keep-closed", backup))?;
        (0..3).for_each(|node| new.kill9(node));
        block_in_place(|| new.launch_all(LIMIT))?;
        Client::expect_turned_away(new.mqtt_addr(2), ConnectOptions::v5("early")).await?;
        ensure!(
            self.hook.requests().len() == requests,
            "the rehearsal has called the webhook"
        );
        ensure!(!ctl(self.shop.admin_addr(), "clients --connected")?.contains("flotilla-"));
        Ok(new)
    }

    /// Counts the webhook's messages, once for each id.
    fn count_webhook(&self) {
        let requests = self.hook.requests();
        let messages = requests.iter().flat_map(Request::messages);
        let distinct: BTreeSet<_> = messages
            .map(|one| (one["id"].to_string(), one["payload"].to_string()))
            .collect();
        for (_, payload) in distinct {
            self.seen.add(payload.trim_matches('"').to_owned());
        }
    }
}

/// Runs the drill, and compares it with a column of the table.
async fn drill(open: &str, column: usize) -> Result<()> {
    let drill = Drill::new().await?;
    let new = drill.rehearse(&drill.lose_the_original().await?).await?;
    drill.answers.store(true, Relaxed);
    ctl(new.admin_addr(1), open)?;
    if !open.contains("--replace") {
        for name in ["hook", "out"] {
            ensure!(ctl(new.admin_addr(1), &format!("integrations show {name}"))?.contains("paused"));
            ctl(new.admin_addr(1), &format!("integrations resume {name}"))?;
        }
    }
    let mut returned = Vec::new();
    for number in 0..COUNT {
        returned.push(with_will(new.mqtt_addr(number % 3), BACK, number).await?);
    }
    let devices = (0..COUNT).map(|number| format!("device-{number}"));
    for (number, id) in devices
        .chain(["back-end", "worker", "awake", "reader"].map(String::from))
        .enumerate()
    {
        drill.seen.listen(new.mqtt_addr(number % 3), &id).await?;
    }
    drill
        .seen
        .wait(TIMER, Duration::from_secs(LAST_TIMER_S) + LIMIT)
        .await?;
    wait_for(async || drill.hook.payloads().len() >= COUNT, LIMIT).await?;
    drill.count_webhook();

    let rows = MANUAL
        .lines()
        .map(|line| line.split('|').map(str::trim).collect::<Vec<_>>());
    let is_count = |cell: &&str| ["never", "once", "twice"].contains(cell);
    let table: BTreeMap<_, _> = rows
        .filter(|cells| cells.get(2).is_some_and(is_count))
        .map(|cells| (cells[1], cells[column].to_owned()))
        .collect();
    let rows = [
        QUEUED, DELIVERED, EXPIRED, LATE, RECEIPT, WAITING, TIMER, OVERDUE, JOB, READ, UNREAD, HOOK, ORDER,
        GONE, BACK,
    ];
    assert_eq!(BTreeMap::from(rows.map(|row| (row, drill.seen.word(row)))), table);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replacement_does_what_the_manual_says() -> Result<()> {
    drill("cluster open --replace --will-wait 10s", 2).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_does_what_the_manual_says() -> Result<()> {
    drill("cluster open", 3).await
}
