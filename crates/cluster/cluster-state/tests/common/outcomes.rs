//! Checks that each tracked delivery of a history has one outcome, and that no timer fires twice.

use std::collections::BTreeSet;

use cluster_proto::ReceiptKind;
use cluster_proto::shard_command::Command;
use cluster_state::{MessageId, OutboxBody};

use super::Shard;

/// The events so far. The history must be short enough for all receipts to fit in the outbox.
#[derive(Default)]
pub(crate) struct Outcomes {
    /// The log entries with a tracked message.
    tracked: BTreeSet<u64>,
    open: BTreeSet<(String, MessageId)>,
    ended: BTreeSet<(String, MessageId)>,
    fired: BTreeSet<MessageId>,
    last_number: u64,
}

impl Outcomes {
    /// Checks the shard after an entry with this command.
    pub(crate) fn observe(&mut self, shard: &Shard, command: &Command) {
        let is_tracked = match command {
            Command::Append(append) => append.tracking != 0,
            Command::RestoreMessage(restore) => restore.tracking != 0,
            _ => false,
        };
        if is_tracked {
            self.tracked.insert(shard.index);
        }
        self.read_outbox(shard);
        let mut open = BTreeSet::new();
        for client in shard.state.clients().map(ToString::to_string) {
            for item in shard.queue(&client) {
                if !item.received && self.tracked.contains(&item.message.index) {
                    open.insert((client.clone(), item.message));
                }
            }
        }
        assert!(open.is_disjoint(&self.ended), "an open delivery has an outcome");
        for delivery in self.open.difference(&open) {
            assert!(self.ended.contains(delivery), "{delivery:?} has no outcome");
        }
        self.open = open;
    }

    fn read_outbox(&mut self, shard: &Shard) {
        let known = self.last_number;
        for item in shard.state.outbox().filter(|item| item.number > known) {
            self.last_number = item.number;
            match item.body {
                OutboxBody::Receipt(receipt) => {
                    let delivery = (receipt.client.to_string(), receipt.message);
                    assert!(
                        self.tracked.contains(&receipt.message.index),
                        "{receipt:?} is not tracked"
                    );
                    assert!(!self.ended.contains(&delivery), "{receipt:?} follows an outcome");
                    if receipt.kind != ReceiptKind::Waiting {
                        self.ended.insert(delivery);
                    }
                }
                OutboxBody::Timer(message, due_ms) => {
                    assert!(due_ms <= shard.now_ms, "{message:?} has fired early");
                    assert!(self.fired.insert(message), "{message:?} has fired twice");
                }
                _ => {}
            }
        }
    }
}
