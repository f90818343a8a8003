//! The deadlines of a shard in order of time, so that a `Tick` command touches only what is due.
//! Each has a time, a kind and a name, which is a client id or a retained message's topic.

use std::collections::BTreeSet;
use std::sync::Arc;

/// The kind of a deadline. Deadlines of the same millisecond are handled in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Due {
    /// A will's delay is over.
    Will,
    /// A session expires.
    Expiry,
    /// The queue of a disconnected session may have expired messages.
    Sweep,
    /// A retained message expires. The deadline's name is its topic.
    Retained,
    /// A `waiting` receipt may be due, which reports that a client has not acknowledged a message.
    Waiting,
}

#[derive(Default, Debug)]
pub(crate) struct Deadlines(BTreeSet<(u64, Due, Arc<str>)>);

impl Deadlines {
    pub(crate) fn set(&mut self, at_ms: Option<u64>, due: Due, name: &Arc<str>) {
        if let Some(at_ms) = at_ms {
            self.0.insert((at_ms, due, Arc::clone(name)));
        }
    }

    pub(crate) fn cancel(&mut self, at_ms: Option<u64>, due: Due, name: &Arc<str>) {
        if let Some(at_ms) = at_ms {
            self.0.remove(&(at_ms, due, Arc::clone(name)));
        }
    }

    /// Removes the earliest deadline if it is due.
    pub(crate) fn take(&mut self, now_ms: u64) -> Option<(Due, Arc<str>)> {
        let (at_ms, ..) = self.0.first()?;
        if *at_ms > now_ms {
            return None;
        }
        self.0.pop_first().map(|(_, due, name)| (due, name))
    }

    pub(crate) fn next_ms(&self) -> Option<u64> {
        self.0.first().map(|(at_ms, ..)| *at_ms)
    }

    /// The wills and the expiries of sessions that are due at this time or later.
    pub(crate) fn of_sessions_from(&self, at_ms: u64) -> impl Iterator<Item = &(u64, Due, Arc<str>)> {
        let later = self.0.range((at_ms, Due::Will, Arc::from(""))..);
        later.filter(|(_, due, _)| matches!(due, Due::Will | Due::Expiry))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &(u64, Due, Arc<str>)> {
        self.0.iter()
    }
}
