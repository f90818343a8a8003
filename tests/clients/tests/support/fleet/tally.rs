//! Counts the messages of a group of devices, from the library's `publish()` to the handlers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The messages of each device, by its client id.
pub(super) struct Tally {
    senders: BTreeMap<String, Sender>,
}

/// The numbers of the messages that one device has published.
#[derive(Default)]
struct Sender {
    accepted: BTreeSet<u64>,
    rejected: BTreeSet<u64>,
    /// The numbers that each receiver has reported, by its client id.
    received: BTreeMap<String, BTreeSet<u64>>,
    /// The first message that was published when all had subscribed.
    first_due: Option<u64>,
    /// The first message that was published after the last call of `mark`.
    mark: u64,
}

impl Sender {
    fn last_call(&self) -> u64 {
        let last = self.accepted.last().max(self.rejected.last());
        last.copied().unwrap_or(0)
    }

    /// The messages that every device must have received.
    fn due(&self) -> impl Iterator<Item = u64> {
        let since_due = self.accepted.range(self.first_due.unwrap_or(u64::MAX)..);
        since_due.copied().take_while(|number| *number < self.mark)
    }

    fn is_lost(&self, number: u64) -> bool {
        self.received.values().any(|numbers| !numbers.contains(&number))
    }
}

impl Tally {
    pub(super) fn new(client_ids: &[String]) -> Self {
        let sender = || Sender {
            received: client_ids
                .iter()
                .map(|id| (id.clone(), BTreeSet::new()))
                .collect(),
            ..Sender::default()
        };
        Self {
            senders: client_ids.iter().map(|id| (id.clone(), sender())).collect(),
        }
    }

    /// Counts a line of a program's output. Returns `None` if it is not about a device's message.
    pub(super) fn count(&mut self, line: &str) -> Option<()> {
        let words: Vec<&str> = line.split(' ').collect();
        let (numbers, number) = match words[..] {
            [sender, "accepted", number] => (&mut self.senders.get_mut(sender)?.accepted, number),
            [sender, "rejected", number, ..] => (&mut self.senders.get_mut(sender)?.rejected, number),
            [receiver, "received", sender, number] => {
                (self.senders.get_mut(sender)?.received.get_mut(receiver)?, number)
            }
            _ => return None,
        };
        numbers.insert(number.parse().ok()?);
        Some(())
    }

    /// Separates the messages so far from the new ones.
    pub(super) fn mark(&mut self) {
        for sender in self.senders.values_mut() {
            sender.mark = sender.last_call() + 1;
        }
    }

    /// Makes all messages from now on due, unless they already are. All devices must have
    /// subscribed.
    pub(super) fn start_counting(&mut self) {
        for sender in self.senders.values_mut() {
            // One call may have begun earlier, and not have returned yet.
            let next = sender.last_call() + 2;
            sender.first_due.get_or_insert(next);
        }
    }

    /// Whether each device has called `publish()` since the mark was set.
    pub(super) fn all_have_published(&self) -> bool {
        let mut senders = self.senders.values();
        senders.all(|sender| sender.last_call() >= sender.mark)
    }

    /// A line for each device with no new message at some others. It is mute, or they are deaf.
    pub(super) fn silences(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (client_id, sender) in &self.senders {
            let mut deaf = Vec::new();
            for (receiver, numbers) in &sender.received {
                if numbers.range(sender.mark..).next().is_none() {
                    deaf.push(receiver.as_str());
                }
            }
            if !deaf.is_empty() {
                lines.push(format!(
                    "no new message of {client_id} reaches {}",
                    deaf.join(", ")
                ));
            }
        }
        lines
    }

    /// A line for each device with messages before the mark that were accepted, but did not reach
    /// all.
    pub(super) fn losses(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (client_id, sender) in &self.senders {
            let lost: Vec<u64> = sender.due().filter(|number| sender.is_lost(*number)).collect();
            if !lost.is_empty() {
                lines.push(format!("{client_id} has lost the accepted messages {lost:?}"));
            }
        }
        lines
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (mut accepted, mut lost, mut rejected) = (0, 0, 0);
        for sender in self.senders.values() {
            accepted += sender.due().count();
            lost += sender.due().filter(|number| sender.is_lost(*number)).count();
            rejected += sender.rejected.len();
        }
        write!(
            formatter,
            "{accepted} accepted, {lost} of them lost; {rejected} rejected"
        )
    }
}
