//! Runs a job over as many connections as it takes: failover, back-off and orderly shutdown.

use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Duration;

use mqtt_codec::{Packet, ProtocolVersion};
use tokio::time::sleep;

use crate::console::Console;
use crate::failure::Failure;
use crate::link::Link;
use crate::settings::Settings;
use crate::stop::{self, Signals, Stop};

const BACK_OFF_MIN: Duration = Duration::from_millis(100);
const BACK_OFF_MAX: Duration = Duration::from_secs(2);
/// Time for the flows in progress to finish after a signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// Most connections in a row that end without an answer. MQTT 3 brokers refuse a packet by closing
/// the connection, so sending it again could go on for ever.
const UNANSWERED_CONNECTIONS_MAX: u32 = 5;

/// The work of a command. Its state outlives connections.
pub(crate) trait Job {
    /// Whether the job writes to standard output.
    const PRINTS: bool;

    /// Starts on a new connection.
    fn connected(&mut self, link: &mut Link, start: Start) -> Result<(), Failure>;
    /// Whether there is room for more packets from the broker.
    fn can_receive(&self, link: &Link) -> bool;
    /// Handles a packet other than PINGRESP and DISCONNECT.
    fn receive(&mut self, link: &mut Link, packet: Packet) -> Result<(), Failure>;
    /// Queues the packets that are due. Ready when the job is done.
    fn poll(&mut self, link: &mut Link, context: &mut Context<'_>) -> Poll<Result<(), Failure>>;
    /// Notes the loss of a connection. Returns whether the job may need another one.
    fn disconnected(&mut self, link: &Link) -> bool;
    /// Does the work that needs no connection. Ready when the job is done.
    fn poll_offline(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Failure>>;
    /// Whether the broker owes an acknowledgement.
    fn awaits_answer(&self) -> bool;
    /// Takes on no more messages. Returns the result of a command that ends this way.
    fn stop(&mut self, stop: Stop) -> Result<(), Failure>;
    /// Reports unfinished work, and returns the result of the command.
    async fn finish(self, result: Result<(), Failure>, console: Console) -> Result<(), Failure>;
}

/// The relation of a connection to the previous one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    First,
    SessionResumed,
    SessionLost,
}

pub(crate) fn run(settings: Settings, job: impl Job) -> Result<(), Failure> {
    let failed = |error| Failure::Fatal(format!("cannot start: {error}"));
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(failed)?;
    let reconnector = Reconnector {
        settings,
        next_target: 0,
        link: None,
    };
    let result = runtime.block_on(async { reconnector.run(job, Signals::install().map_err(failed)?).await });
    // A name lookup or a write to a full pipe may still block a thread.
    runtime.shutdown_background();
    result
}

/// The connection of a job, and the addresses for the next one.
struct Reconnector {
    settings: Settings,
    next_target: usize,
    link: Option<Link>,
}

impl Reconnector {
    async fn run<J: Job>(mut self, mut job: J, mut signals: Signals) -> Result<(), Failure> {
        let run_for = self.settings.run_for;
        let (mut result, is_stopped) = tokio::select! {
            result = self.work(&mut job) => (result, false),
            () = signals.next() => (job.stop(Stop::Signal), true),
            () = stop::after(run_for) => (job.stop(Stop::TimeLimit), true),
            () = stop::output_closed(), if J::PRINTS => (job.stop(Stop::OutputClosed), true),
        };
        if let Some(mut link) = self.link {
            if is_stopped {
                tokio::select! {
                    finished = link.run(&mut job) => result = result.and(finished),
                    () = signals.next() => {}
                    () = sleep(STOP_TIMEOUT) => {}
                }
            }
            result = result.and(link.close(&self.settings.properties.disconnect).await);
        }
        job.finish(result, self.settings.console).await
    }

    async fn work(&mut self, job: &mut impl Job) -> Result<(), Failure> {
        let mut next = self.connect().await?;
        let mut start = Start::First;
        let mut unanswered = 0;
        loop {
            let link = self.link.insert(next);
            job.connected(link, start)?;
            let lost = match link.run(job).await {
                Err(lost @ Failure::Connection(_)) => lost,
                result => return result,
            };
            unanswered = if job.awaits_answer() && !link.has_answered {
                unanswered + 1
            } else {
                0
            };
            let needs_broker = job.disconnected(link);
            self.link = None;
            if needs_broker && unanswered == UNANSWERED_CONNECTIONS_MAX {
                return Err(Failure::Fatal(format!(
                    "{lost}, {unanswered} times in a row. The broker may refuse the packet: see its log"
                )));
            }
            next = tokio::select! {
                biased;
                result = poll_fn(|context| job.poll_offline(context)) => return result,
                link = self.reconnect(lost), if needs_broker => link?,
            };
            // The CONNACK of MQTT 3.1 does not tell whether the session exists.
            let is_assumed = next.version == ProtocolVersion::V3_1 && !self.settings.connect.clean_start;
            start = if next.accepted.session_present || is_assumed {
                Start::SessionResumed
            } else {
                Start::SessionLost
            };
        }
    }

    /// Tries each address once, so that a wrong address fails at once.
    async fn connect(&mut self) -> Result<Link, Failure> {
        for _ in 1..self.settings.targets.len() {
            match self.try_next_target().await {
                Err(Failure::Connection(cause)) => self.settings.console.warn(cause),
                result => return result,
            }
        }
        self.try_next_target().await
    }

    async fn reconnect(&mut self, lost: Failure) -> Result<Link, Failure> {
        let Settings {
            console,
            reconnect_for,
            ..
        } = self.settings;
        if reconnect_for == Some(Duration::ZERO) {
            return Err(lost);
        }
        console.warn(format_args!("{lost}; reconnecting"));
        let link = tokio::select! {
            link = self.retry() => link?,
            () = stop::after(reconnect_for) => {
                return Err(Failure::Fatal("gave up: no connection within --reconnect-for".to_owned()));
            }
        };
        console.warn(format_args!("reconnected to {}", link.target));
        Ok(link)
    }

    /// Tries the addresses in rounds. Reports the error of an address only when it changes.
    async fn retry(&mut self) -> Result<Link, Failure> {
        let mut reported = vec![String::new(); self.settings.targets.len()];
        let mut pause = BACK_OFF_MIN;
        loop {
            sleep(pause.mul_f64(rand::random_range(0.5..1.0))).await;
            pause = BACK_OFF_MAX.min(pause * 2);
            for last in &mut reported {
                match self.try_next_target().await {
                    Err(Failure::Connection(cause)) if cause == *last => {}
                    Err(Failure::Connection(cause)) => {
                        self.settings.console.warn(&cause);
                        *last = cause;
                    }
                    result => return result,
                }
            }
        }
    }

    async fn try_next_target(&mut self) -> Result<Link, Failure> {
        let settings = &mut self.settings;
        let target = &settings.targets[self.next_target];
        self.next_target = (self.next_target + 1) % settings.targets.len();
        let link = match Link::open(target, settings).await {
            Err(Failure::Version(_)) if settings.may_downgrade => {
                settings.connect.version = ProtocolVersion::V3_1_1;
                Link::open(target, settings).await?
            }
            result => result?,
        };
        // Later connections continue this session.
        settings.may_downgrade = false;
        let connect = &mut settings.connect;
        if link.version == ProtocolVersion::V5 && connect.properties.session_expiry_interval > Some(0) {
            connect.clean_start = false;
        }
        if let Some(assigned) = &link.accepted.assigned_client_id {
            connect.client_id = assigned.clone();
        }
        Ok(link)
    }
}
