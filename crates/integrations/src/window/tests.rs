//! Tests of the window, against targets that answer in different ways.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

/// A window with a target that answers as a test says.
struct Rig {
    window: Window,
    evidence: Evidence,
    /// The offsets that the target has taken, in their order.
    taken: Vec<u64>,
    finished: Vec<u64>,
    rejected: Vec<u64>,
    attempts: u64,
}

fn failed(kind: Kind) -> Outcome {
    Failure::new(kind, "no").into()
}

impl Rig {
    /// Each message has a publisher and a topic.
    fn new<'a>(messages: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let mut window = Window::new();
        for (offset, (client, topic)) in (0..).zip(messages) {
            window.add(Message::example(offset, client, topic, b""));
        }
        Self {
            window,
            evidence: Evidence::default(),
            taken: Vec::new(),
            finished: Vec::new(),
            rejected: Vec::new(),
            attempts: 0,
        }
    }

    /// Sends batches until the window is empty, or for so many rounds.
    fn run(&mut self, rounds: usize, mut target: impl FnMut(&[Arc<Message>]) -> Vec<Outcome>) {
        for _ in 0..rounds {
            let batch = self.window.next_batch(1000);
            assert_eq!(batch.is_empty(), self.window.is_empty());
            if batch.is_empty() {
                return assert_eq!(self.window.bytes, 0);
            }
            self.attempts += 1;
            self.evidence.begun = self.attempts;
            let outcomes = target(&batch);
            let settled = self.window.settle(&batch, &outcomes, self.evidence);
            for (message, _) in batch
                .iter()
                .zip(&outcomes)
                .filter(|(_, outcome)| matches!(outcome, Outcome::Done))
            {
                self.taken.push(message.offset);
                self.evidence.passed = self.attempts;
            }
            self.finished.extend(settled.delivered);
            self.rejected
                .extend(settled.rejected.iter().map(|(message, _)| message.offset));
        }
    }
}

fn is_bad(message: &Arc<Message>) -> bool {
    message.publication.topic == "bad"
}

/// A target that answers each message, as a broker does.
fn each(kind: Kind) -> impl Fn(&[Arc<Message>]) -> Vec<Outcome> {
    move |batch| {
        batch
            .iter()
            .map(|message| {
                if is_bad(message) {
                    failed(kind)
                } else {
                    Outcome::Done
                }
            })
            .collect()
    }
}

/// A target that takes all messages of a batch or none, as a database does.
fn whole(kind: Kind) -> impl Fn(&[Arc<Message>]) -> Vec<Outcome> {
    move |batch| match batch.iter().any(is_bad) {
        true => vec![Failure::new(kind, "no").shared_by(batch.len()).into(); batch.len()],
        false => vec![Outcome::Done; batch.len()],
    }
}

/// A target that closes the connection at a bad message.
fn dropping(batch: &[Arc<Message>]) -> Vec<Outcome> {
    let good = batch.iter().position(is_bad).unwrap_or(batch.len());
    (0..batch.len())
        .map(|index| {
            if index < good {
                Outcome::Done
            } else {
                failed(Kind::Dropped)
            }
        })
        .collect()
}

fn one_bad(count: usize, bad: usize) -> Rig {
    Rig::new((0..count).map(|index| ("device", if index == bad { "bad" } else { "good" })))
}

#[test]
fn a_failed_batch_is_split_in_order_and_only_the_bad_message_is_rejected() {
    let mut rig = one_bad(1000, 613);
    rig.run(50, whole(Kind::Rejected));
    assert_eq!(rig.rejected, [613]);
    assert_eq!(
        rig.taken,
        Vec::from_iter((0..1000).filter(|offset| *offset != 613))
    );
}

#[test]
fn failures_of_all_messages_reject_none() {
    for kind in [
        Kind::Retry,
        Kind::Blocked,
        Kind::Gone,
        Kind::Doubtful,
        Kind::Dropped,
    ] {
        let mut rig = Rig::new((0..50).map(|index| (["a", "b"][index % 2], "bad")));
        rig.run(500, each(kind));
        assert_eq!((rig.rejected.len(), rig.finished.len()), (0, 0), "{kind:?}");
        rig.run(500, |batch| vec![Outcome::Done; batch.len()]);
        assert_eq!((rig.rejected.len(), rig.finished.len()), (0, 50), "{kind:?}");
    }
}

#[test]
fn a_message_that_ends_the_connection_is_rejected_while_others_pass() {
    let mut rig = one_bad(100, 40);
    rig.run(50, dropping);
    assert_eq!((rig.rejected, rig.finished.len()), (vec![40], 99));
}

#[test]
fn a_broken_connection_changes_no_order() {
    let mut rig = one_bad(10, 0);
    rig.run(3, dropping);
    rig.run(50, |batch| vec![Outcome::Done; batch.len()]);
    assert_eq!(rig.taken, Vec::from_iter(0..10));
}

#[test]
fn with_one_order_for_all_another_publisher_is_tried_first() {
    let mut rig = Rig::new([]);
    for offset in 0..100 {
        let client = if offset < 99 { "denied" } else { "other" };
        let mut message = Message::example(offset, client, &offset.to_string(), b"");
        message.record.publisher_key = 0;
        rig.window.add(message);
    }
    rig.window.limit = 1;
    rig.run(4, |batch| match batch[0].offset {
        99 => vec![Outcome::Done],
        _ => vec![failed(Kind::Doubtful)],
    });
    assert_eq!(rig.taken, [99]);
}

#[test]
fn a_denied_topic_is_rejected_at_once_after_its_first_message() {
    let mut rig = one_bad(3, 1);
    rig.run(10, each(Kind::Doubtful));
    assert_eq!(rig.rejected, [1]);
    rig.window.add(Message::example(3, "device", "bad", b""));
    rig.run(1, each(Kind::Doubtful));
    assert_eq!(rig.rejected, [1, 3]);
}

#[test]
fn a_target_that_rejects_everything_stops_making_dead_letters() {
    let mut rig = Rig::new((0..3000).map(|_| ("device", "bad")));
    rig.run(100, each(Kind::Rejected));
    assert_eq!(rig.rejected.len(), REJECTIONS_MAX);
}

#[test]
fn expired_messages_leave_and_free_those_that_overtook_them() {
    let mut rig = Rig::new([]);
    let mut expiring = Message::example(0, "device", "bad", b"");
    expiring.record.expires_at_ms = 5;
    rig.window.add(expiring);
    rig.window.add(Message::example(1, "device", "good", b""));
    rig.run(1, each(Kind::Doubtful));
    assert_eq!(rig.window.expire(4).expired, [0; 0]);
    let settled = rig.window.expire(5);
    assert_eq!((settled.expired, settled.delivered), (vec![0], vec![1]));
}

proptest! {
    #[test]
    fn every_good_message_arrives_and_last_deliveries_are_in_order(
        messages in prop::collection::vec((0..3usize, prop::bool::weighted(0.1)), 1..60),
        outages in prop::collection::vec(prop::option::of((0..4usize, any::<u64>())), 0..12),
        style in 0..5,
    ) {
        // The last messages are the evidence against the bad ones.
        let all = messages.iter().copied().chain([(0, false), (1, false), (2, false)]);
        let topic = |is_bad| if is_bad { "bad" } else { "good" };
        let all: Vec<_> = all.map(|(client, is_bad)| (["a", "b", "c"][client], topic(is_bad))).collect();
        let mut rig = Rig::new(all.iter().copied());
        let mut outages = outages.into_iter();
        let mut target = |batch: &[Arc<Message>]| {
            let mut outcomes = match style {
                0 => each(Kind::Rejected)(batch),
                1 => each(Kind::Doubtful)(batch),
                2 => whole(Kind::Rejected)(batch),
                3 => whole(Kind::Doubtful)(batch),
                _ => dropping(batch),
            };
            if let Some((kind, hits)) = outages.next().flatten() {
                let hit = outcomes.iter_mut().enumerate().filter(|(index, _)| hits >> (index % 64) & 1 == 1);
                let outage = [failed(Kind::Retry), failed(Kind::Blocked), Outcome::Untried, failed(Kind::Split)];
                hit.for_each(|(_, outcome)| *outcome = outage[kind].clone());
            }
            outcomes
        };
        let mut clients: Vec<_> = all.iter().map(|(client, _)| *client).collect();
        for _ in 0..100 {
            rig.run(20, &mut target);
            if !rig.window.is_empty() {
                rig.window.add(Message::example(clients.len() as u64, "late", "good", b""));
                clients.push("late");
            }
        }
        prop_assert!(rig.window.is_empty());
        let is_bad = |offset: &u64| all.get(*offset as usize).is_some_and(|(_, topic)| *topic == "bad");
        let (bad, good): (Vec<u64>, Vec<u64>) = (0..clients.len() as u64).partition(is_bad);
        rig.rejected.sort_unstable();
        rig.finished.sort_unstable();
        prop_assert_eq!((&rig.rejected, &rig.finished), (&bad, &good));
        let last: BTreeMap<u64, usize> = rig.taken.iter().copied().zip(0..).collect();
        prop_assert_eq!(Vec::from_iter(last.keys().copied()), good);
        for client in ["a", "b", "c", "late"] {
            let own = last.iter().filter(|(offset, _)| clients[**offset as usize] == client);
            prop_assert!(own.map(|(_, place)| place).is_sorted(), "{}: {:?}", client, rig.taken);
        }
    }
}
