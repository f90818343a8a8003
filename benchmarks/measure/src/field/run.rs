//! One device, with its queue, its line, and the back end that takes its readings.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::{Client, ConnectOptions, Message};
use tokio::time::{Instant, sleep};

use super::broker::Broker;
use super::cases::Case;
use super::line::Line;
use super::results::Moved;
use crate::server::Server;

/// The time between two looks at what has arrived.
const LOOK: Duration = Duration::from_millis(500);

pub(super) struct Run<'a> {
    case: Case,
    broker: &'a Broker,
    line: Line,
    client_id: String,
    back_end: Client,
}

impl<'a> Run<'a> {
    /// Creates the device's session, and fills its queue.
    pub(super) async fn prepare(case: Case, broker: &'a Broker, number: u8) -> Result<Self> {
        let client_id = format!("device-{number}");
        let topic = format!("commands/{client_id}");
        let mut device = Client::connect(broker.plain, ConnectOptions::v311(&client_id).persistent()).await?;
        device.subscribe(&topic, case.qos).await?;
        device.disconnect().await?;

        let options = ConnectOptions::v311(format!("back-end-{number}")).keep_alive(0);
        let mut back_end = Client::connect(broker.plain, options).await?;
        let bytes = case.network.message_bytes;
        let message = |number: &usize| Message::new(&topic, format!("{number:bytes$}")).qos(case.qos);
        // Mosquitto takes only 20 messages with QoS 2 at a time.
        let at_once = if case.qos == 2 { 20 } else { 500 };
        for numbers in Vec::from_iter(0..case.network.messages).chunks(at_once) {
            back_end.publish_pipelined(numbers.iter().map(message)).await?;
        }
        back_end.subscribe(&format!("readings/{client_id}"), 0).await?;
        let line = Line::open(number, case.network.shape, broker.port(case.scheme))?;
        Ok(Self {
            case,
            broker,
            line,
            client_id,
            back_end,
        })
    }

    pub(super) async fn measure(mut self, break_interval: Duration, length: Duration) -> Result<Moved> {
        let mut device = self.start_device()?;
        let began = Instant::now();
        let mut next_break = break_interval / 3;
        let mut emptied_after = None;
        let last_line = format!("\n{}\n", self.case.network.messages - 1);
        while began.elapsed() < length {
            sleep(LOOK).await;
            if self.case.has_breaks && began.elapsed() >= next_break {
                self.line.interrupt();
                next_break += break_interval;
            }
            if emptied_after.is_none() && fs::read_to_string(&device.log)?.contains(&last_line) {
                emptied_after = Some(began.elapsed());
            }
        }
        let log = fs::read_to_string(&device.log)?;
        let complaints = Vec::from_iter(log.lines().filter(|line| line.parse::<usize>().is_err()));
        ensure!(
            device.is_running(),
            "{} has ended: {complaints:#?}",
            self.client_id
        );
        let numbers: BTreeSet<usize> = log.lines().filter_map(|line| line.parse().ok()).collect();
        let readings = self.back_end.receive_all().await?;
        let readings = BTreeSet::from_iter(readings.iter().map(|reading| reading.publication.payload()));
        Ok(Moved {
            per_minute: numbers.len() as f64 * 60.0 / emptied_after.unwrap_or(length).as_secs_f64(),
            skipped: numbers.last().map_or(0, |last| last + 1 - numbers.len()),
            readings: readings.len() as f64,
        })
    }

    fn start_device(&self) -> Result<Server> {
        let mut command = self.case.library.command()?;
        command.current_dir(self.broker.directory()).args([
            self.case.scheme,
            &self.line.address.to_string(),
            &self.broker.port(self.case.scheme).to_string(),
            &self.client_id,
            &self.case.qos.to_string(),
        ]);
        let directory = self.broker.directory().join(&self.client_id);
        fs::create_dir(&directory)?;
        Server::start("device", &mut command, &directory)
    }
}
