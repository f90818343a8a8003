//! The promises about commands and timers. Each command has exactly one outcome, which is true.
//! The device never gets a cancelled one.
//! Each timer fires once and never early, unless it was cancelled or replaced in time.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Error, Result, ensure};
use mqtt_codec::Publish;
use serde_json::Value;
use tokio::time::Instant;

/// The client id of the application.
pub(super) const SENDER: &str = "commander";
/// The delay of every timer.
pub(super) const DELAY: Duration = Duration::from_secs(6);
/// The difference up to which the clocks of nodes count as agreeing.
const TOLERANCE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CommandKind {
    Plain,
    Refused,
    TooLarge,
    Expiring,
}

impl CommandKind {
    pub(super) fn of(number: usize) -> Self {
        [Self::Plain, Self::Refused, Self::TooLarge, Self::Expiring][number % 4]
    }
}

#[derive(Default)]
struct SentCommand {
    is_promised: bool,
    /// The id with which the device has received it.
    received_id: Option<String>,
    has_outcome: bool,
}

struct SentTimer {
    earliest: Instant,
    is_promised: bool,
    is_revoked: bool,
    has_fired: bool,
}

#[derive(Default)]
pub(super) struct Ledger {
    /// The rounds in which all messages were acknowledged.
    pub(super) rounds: u64,
    commands: Vec<SentCommand>,
    /// The ids for which the operator has got the answer "cancelled".
    cancelled: BTreeSet<String>,
    /// The ids with the outcome `cancelled`.
    reported_cancelled: BTreeSet<String>,
    timers: Vec<SentTimer>,
    /// The watcher's packet ids. A redelivery keeps its id, and a second message has a new one:
    /// no run is long enough to use all ids.
    packet_ids: BTreeSet<u16>,
    broken: Option<Error>,
}

impl Ledger {
    pub(super) fn new_command(&mut self) -> usize {
        self.commands.push(SentCommand::default());
        self.commands.len() - 1
    }

    pub(super) fn promise_command(&mut self, number: usize) {
        self.commands[number].is_promised = true;
    }

    pub(super) fn promise_cancellation(&mut self, id: String) {
        self.cancelled.insert(id);
    }

    pub(super) fn has_cancelled(&self) -> bool {
        !self.cancelled.is_empty()
    }

    pub(super) fn new_timer(&mut self) -> usize {
        self.timers.push(SentTimer {
            earliest: Instant::now() + DELAY - TOLERANCE,
            is_promised: false,
            is_revoked: false,
            has_fired: false,
        });
        self.timers.len() - 1
    }

    pub(super) fn promise_timer(&mut self, number: usize) {
        self.timers[number].is_promised = true;
    }

    /// Records an acknowledged cancellation or replacement. A late one promises nothing.
    pub(super) fn revoke_timer(&mut self, number: usize) {
        let timer = &mut self.timers[number];
        timer.is_revoked = Instant::now() < timer.earliest;
    }

    /// Returns the kind of the command, unless it is damaged.
    pub(super) fn device_got(&mut self, message: &Publish) -> Option<CommandKind> {
        let checked = self.check_command(message);
        self.keep_error(checked)
    }

    pub(super) fn watcher_got(&mut self, message: &Publish) {
        if message
            .packet_id
            .is_some_and(|id| !self.packet_ids.insert(id.get()))
        {
            return;
        }
        let checked = if message.publication.topic().as_str().starts_with("$SYS/") {
            self.check_receipt(message)
        } else {
            self.check_timer(message)
        };
        self.keep_error(checked);
    }

    /// Fails with the first thing that must not have happened.
    pub(super) fn check_safety(&mut self) -> Result<()> {
        for id in self.commands.iter().filter_map(|sent| sent.received_id.as_ref()) {
            let is_cancelled = self.cancelled.contains(id) || self.reported_cancelled.contains(id);
            ensure!(!is_cancelled, "the device has got the cancelled command {id}");
        }
        self.broken.take().map_or(Ok(()), Err)
    }

    /// The first thing that still has to happen.
    pub(super) fn missing(&self) -> Option<String> {
        let is_open =
            |sent: &SentCommand| (sent.is_promised || sent.received_id.is_some()) && !sent.has_outcome;
        if let Some(number) = self.commands.iter().position(is_open) {
            return Some(format!("command {number} has no outcome"));
        }
        if let Some(id) = self.cancelled.difference(&self.reported_cancelled).next() {
            return Some(format!("the cancelled command {id} lacks its receipt"));
        }
        let number = self
            .timers
            .iter()
            .position(|timer| timer.is_promised && !timer.has_fired)?;
        Some(format!("timer {number} has not fired"))
    }

    fn keep_error<T>(&mut self, checked: Result<T>) -> Option<T> {
        match checked {
            Ok(value) => Some(value),
            Err(error) => {
                self.broken.get_or_insert(error);
                None
            }
        }
    }

    fn check_command(&mut self, message: &Publish) -> Result<CommandKind> {
        check_sender(message)?;
        let number = number_of(message)?;
        let command = self
            .commands
            .get_mut(number)
            .context("an unknown command has arrived")?;
        command.received_id = Some(property(message, "receipt-id")?);
        Ok(CommandKind::of(number))
    }

    fn check_receipt(&mut self, message: &Publish) -> Result<()> {
        let receipt: Value = serde_json::from_slice(&message.publication.payload())?;
        let number: usize = receipt["correlation_data"]
            .as_str()
            .context("a receipt has no number")?
            .parse()?;
        let command = self
            .commands
            .get_mut(number)
            .context("an unknown command has a receipt")?;
        ensure!(
            !command.has_outcome,
            "command {number} has a receipt after its outcome: {receipt}"
        );
        let is_received = command
            .received_id
            .as_deref()
            .is_some_and(|id| receipt["id"] == id);
        let kind = CommandKind::of(number);
        let is_true = match (receipt["event"].as_str(), receipt["reason"].as_str()) {
            (Some("waiting"), None) => return Ok(()),
            (Some("delivered"), None) => is_received && kind != CommandKind::Refused,
            (Some("dropped"), Some("refused")) => is_received && kind == CommandKind::Refused,
            (Some("dropped"), Some("too_large")) => kind == CommandKind::TooLarge,
            (Some("dropped"), Some("expired")) => kind == CommandKind::Expiring,
            (Some("dropped"), Some("cancelled")) => {
                let id = receipt["id"].as_str().context("a receipt has no id")?;
                self.reported_cancelled.insert(id.to_owned())
            }
            _ => false,
        };
        command.has_outcome = true;
        ensure!(
            is_true,
            "command {number} ({kind:?}) has a wrong outcome: {receipt}"
        );
        Ok(())
    }

    fn check_timer(&mut self, message: &Publish) -> Result<()> {
        check_sender(message)?;
        let number = number_of(message)?;
        let timer = self
            .timers
            .get_mut(number)
            .context("an unknown timer has fired")?;
        ensure!(!timer.has_fired, "timer {number} has fired twice");
        timer.has_fired = true;
        ensure!(Instant::now() >= timer.earliest, "timer {number} has fired early");
        ensure!(
            !timer.is_revoked,
            "timer {number} has fired although it was cancelled or replaced"
        );
        Ok(())
    }
}

fn check_sender(message: &Publish) -> Result<()> {
    let sender = property(message, "sender-client-id")?;
    ensure!(sender == SENDER, "a message names {sender:?} as its sender");
    property(message, "sender-time").map(drop)
}

fn number_of(message: &Publish) -> Result<usize> {
    let data = message
        .publication
        .properties()
        .correlation_data
        .context("a message has no number")?;
    Ok(std::str::from_utf8(&data)?.parse()?)
}

/// The only value of a user property.
fn property(message: &Publish, name: &str) -> Result<String> {
    let mut pairs = message.publication.properties().user_properties;
    pairs.retain(|(key, _)| key == name);
    ensure!(
        pairs.len() == 1,
        "a message has {} values for {name}",
        pairs.len()
    );
    Ok(pairs[0].1.to_string())
}
