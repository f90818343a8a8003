//! The oracle: it records what each client was promised and reports every broken promise.
//!
//! A stream is the sequence of numbered messages from one publisher to one topic. A subscriber of a
//! stream was promised that every acknowledged message arrives, and that first deliveries arrive in
//! the order of publication. At QoS 2 each message arrives once. At QoS 1 it may arrive again only
//! with DUP set, or if its publisher sent it again.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;

/// How often a message may arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Promise {
    /// QoS 1 for the publisher or the subscriber.
    AtLeastOnce,
    /// QoS 2 for both.
    ExactlyOnce,
    /// QoS 2 for the members of a shared subscription together. They receive in any order.
    OnceInGroup,
    /// QoS 1 for those members together. A message may be repeated, for any of them.
    AtLeastOnceInGroup,
}

/// One message for one subscriber.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Arrival {
    /// The subscriber that should receive it.
    pub subscriber: String,
    /// The topic, which identifies the stream.
    pub topic: String,
    /// The number of the message in its stream.
    pub number: u64,
}

/// A promise that was not kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Broken {
    /// The message was acknowledged to the publisher and never received.
    Lost(Arrival),
    /// The message was received more often than promised.
    Duplicated(Arrival),
    /// The message was first received after a later one, whose number follows.
    Reordered(Arrival, u64),
    /// The message was received and never sent.
    Invented(Arrival),
    /// The persistent session of this client is gone.
    SessionLost(String),
    /// This node disconnected this client, which had not left deliberately, this many times.
    Disconnected(String, SocketAddr, u32),
    /// The retained message is older than the last one acknowledged, or newer than the last one
    /// sent.
    Retained(RetainedMismatch),
}

/// The retained message that was found, and the ones that would have been correct.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetainedMismatch {
    /// The topic.
    pub topic: String,
    /// The number found.
    pub found: Option<u64>,
    /// The last number acknowledged.
    pub acknowledged: Option<u64>,
    /// The last number sent.
    pub sent: Option<u64>,
}

impl fmt::Display for Broken {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{self:?}")
    }
}

/// Everything that was sent, acknowledged and received in one run.
#[derive(Debug, Default)]
pub struct History {
    streams: BTreeMap<String, Stream>,
    subscriptions: BTreeMap<(String, String), Subscription>,
    retained: BTreeMap<String, Stream>,
    broken: Vec<Broken>,
    /// Number of disconnections by client and node.
    disconnections: BTreeMap<(String, SocketAddr), u32>,
}

/// The publisher's side of one topic.
#[derive(Debug, Default)]
struct Stream {
    /// Number of times that each message was sent. Messages are numbered from 0.
    sent: Vec<u32>,
    acknowledged: BTreeSet<u64>,
}

/// One subscriber's side of one topic.
#[derive(Debug)]
struct Subscription {
    promise: Promise,
    /// Number and DUP flag of each received message, in the order of arrival.
    received: Vec<(u64, bool)>,
}

/// Recording.
impl History {
    /// Records that a subscription was acknowledged.
    pub fn subscribed(&mut self, subscriber: &str, topic: &str, promise: Promise) {
        let key = (subscriber.to_owned(), topic.to_owned());
        self.subscriptions.entry(key).or_insert(Subscription {
            promise,
            received: Vec::new(),
        });
    }

    /// Records that a publisher is about to send a message, for the first time or again.
    pub fn sending(&mut self, topic: &str, number: u64) {
        self.streams.entry(topic.to_owned()).or_default().sending(number);
    }

    /// Records a PUBACK or PUBREC.
    pub fn acknowledged(&mut self, topic: &str, number: u64) {
        self.streams
            .entry(topic.to_owned())
            .or_default()
            .acknowledged
            .insert(number);
    }

    /// Records a received message. At QoS 2, the caller omits repetitions whose packet id it still
    /// keeps.
    pub fn received(&mut self, subscriber: &str, topic: &str, number: u64, dup: bool) {
        let key = (subscriber.to_owned(), topic.to_owned());
        match self.subscriptions.get_mut(&key) {
            Some(subscription) => subscription.received.push((number, dup)),
            None => self.broken.push(Broken::Invented(Arrival {
                subscriber: key.0,
                topic: key.1,
                number,
            })),
        }
    }

    /// Records that a client reconnected and its session was missing.
    pub fn session_lost(&mut self, client: &str) {
        self.broken.push(Broken::SessionLost(client.to_owned()));
    }

    /// Records that a client's connection to this node ended against its will.
    pub fn disconnected(&mut self, client: &str, node: SocketAddr) {
        *self.disconnections.entry((client.to_owned(), node)).or_default() += 1;
    }

    /// Records that a retained message is about to be sent.
    pub fn retaining(&mut self, topic: &str, number: u64) {
        self.retained.entry(topic.to_owned()).or_default().sending(number);
    }

    /// Records that a retained message was acknowledged.
    pub fn retained(&mut self, topic: &str, number: u64) {
        self.retained
            .entry(topic.to_owned())
            .or_default()
            .acknowledged
            .insert(number);
    }

    /// Records the retained message that a new subscriber got while nobody was publishing.
    pub fn found_retained(&mut self, topic: &str, found: Option<u64>) {
        let Some(stream) = self.retained.get(topic) else {
            return;
        };
        let acknowledged = stream.acknowledged.last().copied();
        let sent = (stream.sent.len() as u64).checked_sub(1);
        if found < acknowledged || found > sent {
            let topic = topic.to_owned();
            self.broken.push(Broken::Retained(RetainedMismatch {
                topic,
                found,
                acknowledged,
                sent,
            }));
        }
    }
}

/// Evaluation.
impl History {
    /// Number of acknowledged messages that have not reached a subscriber yet.
    pub fn missing(&self) -> usize {
        self.pairs()
            .map(|(_, _, stream, subscription)| subscription.missing(stream).count())
            .sum()
    }

    /// Number of acknowledged messages, and of deliveries.
    pub fn totals(&self) -> (usize, usize) {
        let acknowledged = self
            .streams
            .values()
            .map(|stream| stream.acknowledged.len())
            .sum();
        let received = self
            .subscriptions
            .values()
            .map(|subscription| subscription.received.len())
            .sum();
        (acknowledged, received)
    }

    /// Every broken promise. Call it when no more messages are in flight.
    pub fn judge(&self) -> Vec<Broken> {
        let mut broken = self.broken.clone();
        for (subscriber, topic, stream, subscription) in self.pairs() {
            subscription.judge(subscriber, topic, stream, &mut broken);
        }
        broken
    }

    /// Clients that were disconnected more than once by the same node.
    pub fn disconnected_again(&self) -> Vec<Broken> {
        let again = self.disconnections.iter().filter(|(_, times)| **times > 1);
        again
            .map(|((client, node), times)| Broken::Disconnected(client.clone(), *node, *times))
            .collect()
    }

    fn pairs(&self) -> impl Iterator<Item = (&str, &str, &Stream, &Subscription)> {
        self.subscriptions
            .iter()
            .filter_map(|((subscriber, topic), subscription)| {
                Some((
                    subscriber.as_str(),
                    topic.as_str(),
                    self.streams.get(topic)?,
                    subscription,
                ))
            })
    }
}

impl Stream {
    fn sending(&mut self, number: u64) {
        let index = number as usize;
        if self.sent.len() <= index {
            self.sent.resize(index + 1, 0);
        }
        self.sent[index] += 1;
    }

    fn times_sent(&self, number: u64) -> u32 {
        self.sent.get(number as usize).copied().unwrap_or(0)
    }
}

impl Subscription {
    fn missing<'a>(&'a self, stream: &'a Stream) -> impl Iterator<Item = u64> + 'a {
        let arrived: BTreeSet<u64> = self.received.iter().map(|(number, _)| *number).collect();
        stream
            .acknowledged
            .iter()
            .copied()
            .filter(move |number| !arrived.contains(number))
    }

    fn judge(&self, subscriber: &str, topic: &str, stream: &Stream, broken: &mut Vec<Broken>) {
        let arrival = |number| Arrival {
            subscriber: subscriber.to_owned(),
            topic: topic.to_owned(),
            number,
        };
        let mut plain_arrivals: BTreeMap<u64, u32> = BTreeMap::new();
        let mut seen = BTreeSet::new();
        for &(number, dup) in &self.received {
            if stream.times_sent(number) == 0 {
                broken.push(Broken::Invented(arrival(number)));
                continue;
            }
            let first = seen.insert(number);
            let plain = plain_arrivals.entry(number).or_default();
            *plain += u32::from(first || !dup);
            let allowed = match self.promise {
                Promise::ExactlyOnce | Promise::OnceInGroup => first,
                Promise::AtLeastOnce => *plain <= stream.times_sent(number),
                Promise::AtLeastOnceInGroup => true,
            };
            let keeps_order = matches!(self.promise, Promise::AtLeastOnce | Promise::ExactlyOnce);
            let latest = seen.last().copied().unwrap_or(number);
            if !allowed {
                broken.push(Broken::Duplicated(arrival(number)));
            } else if first && latest > number && keeps_order {
                broken.push(Broken::Reordered(arrival(number), latest));
            }
        }
        broken.extend(self.missing(stream).map(|number| Broken::Lost(arrival(number))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three_sent(promise: Promise) -> History {
        let mut history = History::default();
        history.subscribed("reader", "t", promise);
        for number in 0..3 {
            history.sending("t", number);
            history.acknowledged("t", number);
        }
        history
    }

    fn after_arrivals(promise: Promise, arrivals: &[(u64, bool)]) -> Vec<Broken> {
        let mut history = three_sent(promise);
        for (number, dup) in arrivals {
            history.received("reader", "t", *number, *dup);
        }
        history.judge()
    }

    fn arrival(number: u64) -> Arrival {
        Arrival {
            subscriber: "reader".to_owned(),
            topic: "t".to_owned(),
            number,
        }
    }

    #[test]
    fn a_history_that_keeps_every_promise_passes() {
        let once = [(0, false), (1, false), (2, true)];
        assert_eq!(after_arrivals(Promise::ExactlyOnce, &once), []);
        let repeated = [(0, false), (1, false), (0, true), (1, true), (2, true)];
        assert_eq!(after_arrivals(Promise::AtLeastOnce, &repeated), []);
    }

    #[test]
    fn a_lost_message_is_caught() {
        let broken = after_arrivals(Promise::AtLeastOnce, &[(0, false), (2, false)]);
        assert_eq!(broken, [Broken::Lost(arrival(1))]);
    }

    #[test]
    fn a_message_that_was_not_acknowledged_may_be_lost() {
        let mut history = three_sent(Promise::AtLeastOnce);
        history.sending("t", 3);
        (0..3).for_each(|number| history.received("reader", "t", number, false));
        assert_eq!((history.judge(), history.missing()), (vec![], 0));
    }

    #[test]
    fn a_second_arrival_is_caught_at_qos_2_whatever_its_dup_says() {
        let broken = after_arrivals(
            Promise::ExactlyOnce,
            &[(0, false), (0, true), (1, false), (2, false)],
        );
        assert_eq!(broken, [Broken::Duplicated(arrival(0))]);
    }

    #[test]
    fn a_second_arrival_without_dup_is_caught_at_qos_1_unless_it_was_sent_twice() {
        let arrivals = [(0, false), (0, false), (1, false), (2, false)];
        let broken = after_arrivals(Promise::AtLeastOnce, &arrivals);
        assert_eq!(broken, [Broken::Duplicated(arrival(0))]);

        let mut history = three_sent(Promise::AtLeastOnce);
        history.sending("t", 0);
        arrivals
            .iter()
            .for_each(|(number, dup)| history.received("reader", "t", *number, *dup));
        assert_eq!(history.judge(), []);
    }

    #[test]
    fn a_changed_order_of_first_arrivals_is_caught() {
        let broken = after_arrivals(Promise::ExactlyOnce, &[(0, false), (2, false), (1, false)]);
        assert_eq!(broken, [Broken::Reordered(arrival(1), 2)]);
    }

    #[test]
    fn a_message_that_nobody_sent_is_caught() {
        let broken = after_arrivals(
            Promise::AtLeastOnce,
            &[(0, false), (1, false), (2, false), (9, false)],
        );
        assert_eq!(broken, [Broken::Invented(arrival(9))]);
    }

    #[test]
    fn a_lost_session_is_caught() {
        let mut history = History::default();
        history.session_lost("reader");
        assert_eq!(history.judge(), [Broken::SessionLost("reader".to_owned())]);
    }

    #[test]
    fn a_second_disconnection_from_the_same_node_is_noticed() {
        let mut history = History::default();
        let [one, other] = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        history.disconnected("reader", one);
        history.disconnected("reader", other);
        history.disconnected("writer", one);
        assert_eq!(history.disconnected_again(), []);
        history.disconnected("reader", one);
        let again = Broken::Disconnected("reader".to_owned(), one, 2);
        assert_eq!(history.disconnected_again(), [again]);
    }

    #[test]
    fn a_retained_message_is_the_last_acknowledged_or_one_sent_after_it() {
        let mut history = History::default();
        for number in 0..3 {
            history.retaining("r", number);
        }
        history.retained("r", 0);
        history.retained("r", 1);
        history.found_retained("r", Some(1));
        history.found_retained("r", Some(2));
        assert_eq!(history.judge(), []);
        history.found_retained("r", Some(0));
        history.found_retained("r", None);
        history.found_retained("r", Some(3));
        assert_eq!(history.judge().len(), 3);
    }
}
