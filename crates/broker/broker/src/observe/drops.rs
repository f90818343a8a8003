//! Counts the messages that this node has dropped recently, by reason and receiver. Metrics only
//! say how many were lost, and this says who lost them. Operators see the counts in alarms, and in
//! the list of refusals under the kind `drop`.

use std::borrow::Borrow;
use std::cmp::Reverse;
use std::hash::Hash;
use std::time::Duration;

use cluster::RefusalKind;
use cluster::proto::{Refusal, words};
use hash_maps::HashMap;
use mqtt_codec::QoS;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::cause::FREE_QUEUES;
use crate::observe::refusals::beginning;

/// Maximum number of clients, and of streams, that are kept for each reason.
const RECEIVERS_MAX: usize = 1000;
/// Time after its last drop in which alarms name a client.
const NAMED_FOR: Duration = Duration::from_secs(300);

words! {
    /// The reason why a known receiver does not get a message, as the metric's label `reason`.
    pub(crate) enum Loss {
        QueueFull = "queue_full",
        Expired = "expired",
        SessionEnded = "session_ended",
        ConnectionLost = "connection_lost",
        Declined = "declined",
        TooLarge = "too_large",
        RateLimited = "rate_limited",
        Congested = "qos0_congested",
        /// The publisher of a delayed message was banned, or the tenant of a will suspended. This
        /// loss is recorded for the publisher.
        Banned = "banned",
        /// Room was tight, and the absent receiver held more than its fair share.
        NoRoom = "no_room",
        /// `mqtt.control_characters` is `refuse`.
        ControlCharacters = "control_characters",
        /// A repeat had only a topic alias of an earlier connection. This loss is recorded for the
        /// publisher, whose library may report success.
        UnknownAlias = "unknown_alias",
    }
}

impl Loss {
    /// The reason if a receiver has no room for a message of this QoS.
    pub(crate) fn no_room(qos: QoS) -> Self {
        if qos == QoS::AtMostOnce {
            Self::Congested
        } else {
            Self::QueueFull
        }
    }

    fn reason_and_advice(self) -> (&'static str, &'static str) {
        match self {
            Self::QueueFull => (
                "the queue was full",
                "raise the limits of [queues] or of the stream, or add workers",
            ),
            Self::Expired => (
                "they expired before delivery",
                "raise their Message Expiry Interval if they are still needed",
            ),
            Self::SessionEnded => (
                "the session or group ended",
                "unless it was deleted, raise the session expiry, avoid clean starts, or declare the group",
            ),
            Self::ConnectionLost => (
                "the connection of a clean session broke",
                "let the client use a persistent session if it needs them",
            ),
            Self::Declined => (
                "the receiver refused them, or may not read them",
                "check the receiver's log and the access rules",
            ),
            Self::TooLarge => (
                "they were too large for the receiver",
                "raise the client's Maximum Packet Size",
            ),
            Self::RateLimited => (
                "they exceeded the delivery rate",
                "raise limits.deliver_messages_per_second_max or limits.deliver_bytes_per_second_max",
            ),
            Self::Congested => (
                "the receiver reads too slowly",
                "speed up the receiver, use QoS 1, or raise queues.live_bytes_max",
            ),
            Self::Banned => (
                "their publisher was banned or suspended when they fell due",
                "set the timers again after the ban if they are still needed",
            ),
            Self::NoRoom => ("the receiver had used up its share of the room", FREE_QUEUES),
            Self::ControlCharacters => (
                "their topics or properties had control characters",
                "correct their publisher, and delete its retained messages; see mqtt.control_characters",
            ),
            Self::UnknownAlias => (
                "their publisher repeated them with only a topic alias of an earlier connection",
                "remove limits.topic_alias_maximum, so that persistent sessions get no aliases",
            ),
        }
    }

    fn refusal(self, receiver: String, tally: Tally, now_ms: u64) -> Refusal {
        let (reason, advice) = self.reason_and_advice();
        let action = if matches!(self, Self::Banned | Self::UnknownAlias) {
            "publish"
        } else {
            "deliver"
        };
        Refusal {
            at_ms: now_ms.saturating_sub(tally.last.elapsed().as_millis() as u64),
            count: tally.count,
            action: action.to_owned(),
            client: receiver,
            kind: RefusalKind::Drop.as_str().to_owned(),
            reason: format!("messages dropped: {reason} ({})", self.as_str()),
            advice: format!("{advice} ({})", self.as_str()),
            ..Refusal::default()
        }
    }
}

/// The drops of one receiver for one reason.
#[derive(Clone, Copy)]
struct Tally {
    count: u64,
    last: Instant,
}

/// Tallies by receiver. When it is full, the half with the older drops is forgotten.
#[derive(Default)]
struct Tallies<K> {
    young: HashMap<K, Tally>,
    old: HashMap<K, Tally>,
}

impl<K: Hash + Eq + Clone> Tallies<K> {
    /// Adds to a receiver's tally. The key is copied only if it is new.
    fn add<Q>(&mut self, receiver: &Q, count: u64)
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ToOwned<Owned = K> + ?Sized,
    {
        let last = Instant::now();
        if let Some(tally) = self.young.get_mut(receiver) {
            tally.count += count;
            tally.last = last;
            return;
        }
        let (key, count) = match self.old.remove_entry(receiver) {
            Some((key, tally)) => (key, tally.count + count),
            None => (receiver.to_owned(), count),
        };
        if self.young.len() >= RECEIVERS_MAX / 2 {
            std::mem::swap(&mut self.young, &mut self.old);
            self.young.clear();
        }
        self.young.insert(key, Tally { count, last });
    }

    /// A copy in no particular order.
    fn entries(&self) -> Vec<(K, Tally)> {
        let all = self.young.iter().chain(&self.old);
        all.map(|(key, tally)| (key.clone(), *tally)).collect()
    }
}

/// The clients that an alarm names.
#[derive(Default)]
pub(crate) struct RecentClients(Mutex<Tallies<String>>);

impl RecentClients {
    pub(crate) fn note(&self, client: &str) {
        self.0.lock().add::<str>(beginning(client), 1);
    }

    /// The clients of the last five minutes, the most frequent first.
    pub(crate) fn most_frequent(&self, max: usize) -> Vec<String> {
        self.0.lock().most_frequent(max)
    }
}

impl Tallies<String> {
    /// The clients that were counted in the last five minutes, the largest count first.
    fn most_frequent(&self, max: usize) -> Vec<String> {
        let mut recent: Vec<_> = self
            .young
            .iter()
            .chain(&self.old)
            .filter(|(_, tally)| tally.last.elapsed() <= NAMED_FOR)
            .map(|(client, tally)| (Reverse(tally.count), client))
            .collect();
        recent.sort_unstable();
        let first = recent.into_iter().take(max);
        first.map(|(_, client)| client.clone()).collect()
    }
}

/// The receivers that have lost messages. Each reason has its own tallies, so that a flood of one
/// does not displace the others.
#[derive(Default)]
pub(crate) struct RecentDrops {
    clients: [Mutex<Tallies<String>>; Loss::ALL.len()],
    streams: [Mutex<Tallies<u64>>; Loss::ALL.len()],
}

impl RecentDrops {
    /// Records a client's drops. Drops of QoS 0 come in floods and must not delay publishers, so
    /// they are left out if another thread holds the lock.
    pub(super) fn note_client(&self, loss: Loss, client: &str, count: u64) {
        let tallies = &self.clients[loss as usize];
        let locked = match loss {
            Loss::Congested | Loss::RateLimited => tallies.try_lock(),
            _ => Some(tallies.lock()),
        };
        if let Some(mut tallies) = locked {
            tallies.add::<str>(beginning(client), count);
        }
    }

    pub(super) fn note_stream(&self, loss: Loss, stream: u64, count: u64) {
        self.streams[loss as usize].lock().add::<u64>(&stream, count);
    }

    /// Clients with a drop in the last five minutes, the largest count first. `reason` is the
    /// metric's label.
    pub(crate) fn receivers(&self, reason: &str, max: usize) -> Vec<String> {
        let Some(loss) = Loss::from_word(reason) else {
            return Vec::new();
        };
        self.clients[loss as usize].lock().most_frequent(max)
    }

    /// All drops, newest first.
    pub(crate) fn refusals(&self, now_ms: u64, stream_name: impl Fn(u64) -> String) -> Vec<Refusal> {
        let mut all = Vec::new();
        for loss in Loss::ALL {
            let mut receivers = self.clients[loss as usize].lock().entries();
            let streams = self.streams[loss as usize].lock().entries();
            receivers.extend(streams.into_iter().map(|(id, tally)| (stream_name(id), tally)));
            for (receiver, tally) in receivers {
                all.push(loss.refusal(receiver, tally, now_ms));
            }
        }
        all.sort_by(|a, b| b.at_ms.cmp(&a.at_ms).then_with(|| a.client.cmp(&b.client)));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_bounded_and_leaves_other_reasons_and_frequent_receivers() {
        let drops = RecentDrops::default();
        drops.note_client(Loss::QueueFull, "rare", 1);
        for number in 0..3000 {
            drops.note_client(Loss::Expired, &number.to_string(), 1);
            drops.note_client(Loss::Expired, "frequent", 2);
        }
        assert!(drops.receivers("expired", usize::MAX).len() <= RECEIVERS_MAX);
        assert_eq!(drops.receivers("expired", 1), ["frequent"]);
        assert_eq!(drops.receivers("queue_full", 3), ["rare"]);
        let all = drops.refusals(0, |id| id.to_string());
        assert_eq!(all.iter().map(|one| one.count).max(), Some(6000));
    }

    #[tokio::test(start_paused = true)]
    async fn old_drops_and_streams_are_listed_but_not_named_in_alarms() {
        let drops = RecentDrops::default();
        drops.note_client(Loss::QueueFull, "old", 9);
        tokio::time::advance(2 * NAMED_FOR).await;
        drops.note_stream(Loss::QueueFull, 7, 1);
        drops.note_client(Loss::QueueFull, "new", 1);
        assert_eq!(drops.receivers("queue_full", 3), ["new"]);
        let all = drops.refusals(700_000, |id| format!("s{id}"));
        let listed: Vec<_> = all.iter().map(|one| (one.client.as_str(), one.at_ms)).collect();
        assert_eq!(listed, [("new", 700_000), ("s7", 700_000), ("old", 100_000)]);
    }
}
