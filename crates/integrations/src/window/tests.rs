//! Tests of the window, against targets that answer in different ways.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::FutureExt;
use proptest::prelude::*;

use super::retry::PATIENCE;
use super::verdict::REJECTIONS_MAX;
use super::*;
use crate::failure::{Failure, Outcome};

const LATENCY: Duration = Duration::from_millis(1);
const TICK: Duration = Duration::from_millis(250);

/// A lane with its own clock, and a target that answers as a test says.
struct Rig {
    window: Window,
    evidence: Evidence,
    now: Instant,
    /// The publisher and the topic of each message. All are retained.
    backlog: Vec<(&'static str, &'static str)>,
    unlent: BTreeSet<u64>,
    /// The offsets that the target has taken, in their order.
    taken: Vec<u64>,
    finished: Vec<u64>,
    rejected: Vec<u64>,
    requests: usize,
}

fn failed(kind: Kind) -> Outcome {
    Failure::new(kind, "no").into()
}

impl Rig {
    fn new(messages: impl IntoIterator<Item = (&'static str, &'static str)>) -> Self {
        let backlog = Vec::from_iter(messages);
        Self {
            window: Window::new(false),
            evidence: Evidence::default(),
            now: Instant::now(),
            unlent: (0..backlog.len() as u64).collect(),
            backlog,
            taken: Vec::new(),
            finished: Vec::new(),
            rejected: Vec::new(),
            requests: 0,
        }
    }

    fn publish(&mut self, client: &'static str, topic: &'static str) {
        self.unlent.insert(self.backlog.len() as u64);
        self.backlog.push((client, topic));
    }

    fn borrow(&mut self) {
        self.unlent
            .extend(self.window.make_room(self.now).ranges().flatten());
        while self.window.room() > 0
            && let Some(offset) = self.unlent.pop_first()
        {
            let (client, topic) = self.backlog[offset as usize];
            let mut message = Message::example(offset, client, topic, b"");
            message.publication.retain = true;
            self.window.add(message);
        }
    }

    /// Sends until the backlog is empty, or for so many seconds.
    fn run(&mut self, seconds: u64, mut target: impl FnMut(&[Arc<Message>]) -> Vec<Outcome>) {
        let end = self.now + Duration::from_secs(seconds);
        while self.now < end {
            self.borrow();
            if self.window.is_empty() {
                return assert_eq!(self.window.bytes, 0);
            }
            let retry = self.window.next_retry(0, self.now, &self.evidence);
            let mut is_idle = true;
            for batch in retry.into_iter().chain(self.window.next_batch(1000, self.now)) {
                let failure = self.send(batch, &mut target);
                is_idle &= failure.is_some_and(|failure| failure.kind.is_of_target());
            }
            if is_idle {
                self.now += TICK;
            }
        }
    }

    fn send(
        &mut self,
        batch: Batch,
        mut target: impl FnMut(&[Arc<Message>]) -> Vec<Outcome>,
    ) -> Option<Arc<Failure>> {
        let began = self.now;
        let sending = batch.send_with(|messages| {
            self.now += LATENCY;
            self.requests += 1;
            std::future::ready(target(messages))
        });
        let outcomes = sending.now_or_never().unwrap();
        let passed = batch
            .messages
            .iter()
            .zip(&outcomes)
            .filter(|(_, outcome)| outcome.is_done());
        self.taken.extend(passed.map(|(message, _)| message.offset));
        let attempt = Attempt {
            batch,
            outcomes,
            began,
            ended: self.now,
        };
        let settled = self.window.settle(&attempt, &mut self.evidence);
        self.finished.extend(settled.delivered);
        self.rejected
            .extend(settled.rejected.iter().map(|rejection| rejection.message.offset));
        settled.failure
    }
}

fn is_bad(message: &Arc<Message>) -> bool {
    message.publication.topic == "bad"
}

fn healthy(batch: &[Arc<Message>]) -> Vec<Outcome> {
    vec![Outcome::Done; batch.len()]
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

/// A target that takes all messages of a batch or none.
fn whole(kind: Kind) -> impl Fn(&[Arc<Message>]) -> Vec<Outcome> {
    move |batch| {
        if !batch.iter().any(is_bad) {
            return healthy(batch);
        }
        vec![Failure::new(kind, "no").shared_by(batch.len()).into(); batch.len()]
    }
}

/// A target that gets one request after the other, until one fails.
fn chain(kind: Kind) -> impl Fn(&[Arc<Message>]) -> Vec<Outcome> {
    move |batch| {
        let mut outcomes = healthy(batch);
        if let Some(bad) = batch.iter().position(is_bad) {
            outcomes[bad..].fill(Outcome::Untried);
            outcomes[bad] = failed(kind);
        }
        outcomes
    }
}

fn one_publisher(count: u64, is_bad: impl Fn(u64) -> bool) -> Rig {
    Rig::new((0..count).map(|offset| ("device", if is_bad(offset) { "bad" } else { "good" })))
}

#[test]
fn a_failed_batch_is_split_in_order_and_only_the_bad_message_is_rejected() {
    let mut rig = one_publisher(1000, |offset| offset == 613);
    rig.run(1, whole(Kind::Rejected));
    assert_eq!(rig.rejected, [613]);
    assert_eq!(
        rig.taken,
        Vec::from_iter((0..1000).filter(|offset| *offset != 613))
    );
    assert!(rig.requests <= 50, "{}", rig.requests);
}

#[test]
fn failures_of_all_messages_reject_none_and_keep_the_order() {
    for kind in [
        Kind::Retry,
        Kind::Busy,
        Kind::Blocked,
        Kind::Gone,
        Kind::Refused,
        Kind::Doubtful,
        Kind::Unclear,
    ] {
        let mut rig = Rig::new((0..50).map(|index| (["a", "b"][index % 2], "bad")));
        rig.run(600, chain(kind));
        assert_eq!((rig.rejected.len(), rig.finished.len()), (0, 0), "{kind:?}");
        rig.run(25, healthy);
        assert_eq!(
            (rig.rejected.len(), rig.finished.len(), rig.taken.len()),
            (0, 50, 50),
            "{kind:?}"
        );
        assert!(rig.taken.iter().filter(|offset| *offset % 2 == 0).is_sorted());
    }
}

#[test]
fn a_failing_message_holds_up_only_its_publisher_and_only_for_its_patience() {
    // The other message lies beyond all that a window holds.
    let count = 3 * MESSAGES_MAX as u64;
    let mut rig = one_publisher(count, |offset| offset == 0);
    rig.publish("other", "good");
    rig.run(3, chain(Kind::Unclear));
    assert_eq!(rig.taken, [count]);
    assert_eq!(rig.window.entries.len(), MESSAGES_MAX);
    rig.run(PATIENCE.as_secs() - 3, chain(Kind::Unclear));
    assert!(rig.rejected.is_empty());
    rig.run(15, chain(Kind::Unclear));
    assert_eq!(rig.rejected, [0]);
    assert_eq!(rig.taken[1..], Vec::from_iter(1..count));
}

#[test]
fn a_throttled_message_is_never_rejected_and_can_be_skipped() {
    let mut rig = one_publisher(2, |offset| offset == 0);
    for _ in 0..20 {
        rig.publish("other", "good");
        rig.run(5, chain(Kind::Busy));
    }
    assert_eq!((&rig.rejected[..], &rig.taken), (&[][..], &Vec::from_iter(2..22)));
    rig.window.forget(0);
    rig.run(1, chain(Kind::Busy));
    assert_eq!(rig.taken.last(), Some(&1));
}

#[test]
fn a_lone_publisher_with_many_bad_messages_waits_only_once() {
    let is_bad = |offset| offset % 100 == 7 || (500..530).contains(&offset);
    let mut rig = one_publisher(3000, is_bad);
    rig.run(PATIENCE.as_secs() + 30, chain(Kind::Unclear));
    let (bad, good): (Vec<u64>, Vec<u64>) = (0..3000).partition(|offset| is_bad(*offset));
    assert_eq!((rig.rejected, rig.taken), (bad, good));
    assert!(rig.requests < 500, "{}", rig.requests);
}

#[test]
fn a_target_that_fails_at_random_after_an_outage_gets_all_messages() {
    let mut rig = Rig::new((0..100).map(|index| (["a", "b", "c"][index % 3], "bad")));
    rig.run(100, chain(Kind::Unclear));
    let mut turns = [true, false, false, true, false, false, false]
        .into_iter()
        .cycle();
    rig.run(300, |batch| {
        let mut outcomes = chain(Kind::Unclear)(batch);
        if turns.next() == Some(true) {
            outcomes[0] = Outcome::Done;
        }
        outcomes
    });
    assert_eq!((rig.rejected.len(), rig.taken.len()), (0, 100));
}

#[test]
fn a_bad_message_takes_no_patience_from_another_publisher() {
    let mut rig = one_publisher(2, |offset| offset == 0);
    rig.run(30, chain(Kind::Unclear));
    rig.publish("other", "bad");
    rig.publish("other", "good");
    rig.run(5, chain(Kind::Unclear));
    rig.run(10, healthy);
    assert_eq!((rig.rejected, rig.taken), (vec![0], vec![1, 2, 3]));
}

#[test]
fn retry_after_pauses_all_only_when_a_second_publisher_gets_it() {
    let mut rig = Rig::new([("a", "bad"), ("b", "bad")]);
    rig.borrow();
    for expected in [None, Some(PATIENCE)] {
        let failure = Failure {
            retry_after: Some(PATIENCE),
            ..Failure::new(Kind::Busy, "429")
        };
        let batch = rig.window.next_batch(1, rig.now).unwrap();
        let attempt = Attempt {
            batch,
            outcomes: vec![failure.into()],
            began: rig.now,
            ended: rig.now,
        };
        assert_eq!(rig.window.settle(&attempt, &mut rig.evidence).pause, expected);
    }
    rig.run(PATIENCE.as_secs() - 1, healthy);
    assert!(rig.taken.is_empty());
}

#[test]
fn frequent_reloads_do_not_extend_the_patience() {
    let mut rig = one_publisher(2, |offset| offset == 0);
    for _ in 0..3 {
        let failures = rig.window.take_failures(rig.now);
        rig.window = Window::new(false);
        rig.window.inherit(failures);
        rig.unlent.extend(0..2);
        rig.run(9, chain(Kind::Unclear));
    }
    rig.run(9, chain(Kind::Unclear));
    assert_eq!((rig.rejected, rig.taken), (vec![0], vec![1]));
}

#[test]
fn many_failing_publishers_hold_up_no_other_and_recover_in_batches() {
    let mut rig = Rig::new((0..200).map(|number| (&*number.to_string().leak(), "bad")));
    rig.window = Window::new(true);
    rig.run(1, each(Kind::Unclear));
    rig.publish("other", "good");
    rig.run(3, each(Kind::Unclear));
    assert_eq!(rig.taken, [200]);

    let mut rig = Rig::new(rig.backlog[..200].to_vec());
    rig.run(30, each(Kind::Unclear));
    rig.run(30, healthy);
    assert!(rig.taken.len() == 200 && rig.requests < 40, "{}", rig.requests);
}

#[test]
fn a_success_just_before_an_outage_rejects_nothing() {
    let mut rig = Rig::new([("a", "bad"), ("b", "good")]);
    rig.run(1, chain(Kind::Unclear));
    rig.publish("b", "bad");
    rig.run(100, chain(Kind::Unclear));
    assert_eq!((rig.rejected, rig.taken), (vec![], vec![1]));
}

#[test]
fn a_bridge_keeps_the_order_of_a_retained_topic_across_publishers() {
    let mut rig = Rig::new([("a", "bad"), ("a", "lamp"), ("b", "lamp"), ("c", "door")]);
    rig.window = Window::new(true);
    rig.run(5, chain(Kind::Unclear));
    rig.run(15, healthy);
    assert_eq!(rig.taken, [3, 0, 1, 2]);
}

#[test]
fn a_denied_topic_is_rejected_at_once_after_its_first_message() {
    let mut rig = one_publisher(3, |offset| offset == 1);
    rig.run(1, each(Kind::Refused));
    rig.publish("device", "bad");
    rig.run(1, each(Kind::Refused));
    assert_eq!((rig.rejected, rig.requests), (vec![1, 3], 2));
}

#[test]
fn a_target_that_rejects_everything_stops_making_dead_letters() {
    let mut rig = one_publisher(3000, |_| true);
    rig.run(60, each(Kind::Rejected));
    assert_eq!(rig.rejected.len(), REJECTIONS_MAX);
}

#[test]
fn expired_messages_leave_and_free_those_that_overtook_them() {
    let mut rig = Rig::new([]);
    let mut expiring = Message::example(0, "device", "bad", b"");
    expiring.record.expires_at_ms = 5;
    rig.window.add(expiring);
    rig.window.add(Message::example(1, "device", "good", b""));
    rig.run(1, each(Kind::Unclear));
    assert_eq!(rig.window.expire(4).expired, [0; 0]);
    let settled = rig.window.expire(5);
    assert_eq!((settled.expired, settled.delivered), (vec![0], vec![1]));
}

proptest! {
    #[test]
    fn every_good_message_arrives_and_last_deliveries_are_in_order(
        messages in prop::collection::vec((0..3usize, prop::bool::weighted(0.1)), 1..60),
        outages in prop::collection::vec(prop::option::of((0..5usize, any::<u64>())), 0..12),
        kind in prop::sample::select(&[Kind::Rejected, Kind::Refused, Kind::Doubtful, Kind::Unclear]),
        style in 0..3,
        has_one_order: bool,
    ) {
        let topic = |is_bad| if is_bad { "bad" } else { "good" };
        let mut rig = Rig::new(messages.iter().map(|(client, is_bad)| (["a", "b", "c"][*client], topic(*is_bad))));
        rig.window = Window::new(has_one_order);
        let may_repeat = style == 0 || outages.iter().any(Option::is_some);
        let mut outages = outages.into_iter();
        let mut target = |batch: &[Arc<Message>]| {
            let mut outcomes = match style {
                0 => each(kind)(batch),
                1 => whole(kind)(batch),
                _ => chain(kind)(batch),
            };
            if let Some((kind, hits)) = outages.next().flatten() {
                let hit = outcomes.iter_mut().enumerate().filter(|(index, _)| hits >> (index % 64) & 1 == 1);
                let kinds = [Kind::Retry, Kind::Busy, Kind::Blocked, Kind::Split];
                hit.for_each(|(_, outcome)| *outcome = kinds.get(kind).map_or(Outcome::Untried, |kind| failed(*kind)));
            }
            outcomes
        };
        for _ in 0..100 {
            rig.run(5, &mut target);
            if !rig.window.is_empty() {
                rig.publish("late", "news");
            }
        }
        prop_assert!(rig.window.is_empty());
        let is_bad = |offset: &u64| rig.backlog[*offset as usize].1 == "bad";
        let (bad, good): (Vec<u64>, Vec<u64>) = (0..rig.backlog.len() as u64).partition(is_bad);
        rig.rejected.sort_unstable();
        rig.finished.sort_unstable();
        prop_assert_eq!((&rig.rejected, &rig.finished), (&bad, &good));
        prop_assert!(may_repeat || rig.taken.len() == good.len());
        let last: BTreeMap<u64, usize> = rig.taken.iter().copied().zip(0..).collect();
        prop_assert_eq!(Vec::from_iter(last.keys().copied()), good);
        for client in ["a", "b", "c", "late"] {
            let own = last.iter().filter(|(offset, _)| rig.backlog[**offset as usize].0 == client);
            prop_assert!(own.map(|(_, place)| place).is_sorted(), "{}: {:?}", client, rig.taken);
        }
    }
}
