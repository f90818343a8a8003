//! Records which member of a shared subscription gets a QoS 2 message.
//!
//! The shard's leader sends the messages of the outbox, a replicated queue of outgoing messages. If
//! it sends number 7 to member A and fails, the next leader sends 7 again, and might select B. So a
//! leader commits its choice first, and the first choice holds until the message is delivered.

use std::collections::BTreeMap;
use std::ops::Range;

use cluster_proto::{Assignment, rejected::Reason, shard_response::Response};

use super::{Outcome, ShardState, answer};

/// Assignments by outbox number and shared subscription.
#[derive(Default, Debug)]
pub(crate) struct Assignments(BTreeMap<(u64, String), Assignment>);

impl Assignments {
    pub(crate) fn restore(records: Vec<Assignment>) -> Self {
        Self(records.into_iter().map(|record| (key(&record), record)).collect())
    }

    pub(crate) fn encode(&self) -> Vec<Assignment> {
        self.0.values().cloned().collect()
    }

    /// Forgets the messages that have left the outbox.
    pub(crate) fn forget(&mut self, numbers: Range<u64>) {
        let keys = (numbers.start, String::new())..(numbers.end, String::new());
        self.0.extract_if(keys, |_, _| true).for_each(drop);
    }
}

fn key(assignment: &Assignment) -> (u64, String) {
    (assignment.number, assignment.share_filter.clone())
}

impl ShardState {
    /// Records new assignments. The answer lists the earlier ones that overrule a requested one.
    pub(super) fn assign(&mut self, requested: Vec<Assignment>) -> Outcome {
        let mut assignments = Vec::new();
        for assignment in requested {
            // A former leader must not send messages that the next one has delivered.
            if !self.outbox.contains(assignment.number) {
                return Err(Reason::Malformed);
            }
            let first = self.assignments.0.entry(key(&assignment));
            let first = first.or_insert_with(|| assignment.clone());
            if *first != assignment {
                assignments.push(first.clone());
            }
        }
        Ok(answer::of(Response::Assigned(cluster_proto::Assignments {
            assignments,
        })))
    }
}
