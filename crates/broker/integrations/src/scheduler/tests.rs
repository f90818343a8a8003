//! Tests of the scheduler, against targets that answer in different ways.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::FutureExt;
use proptest::prelude::*;

use super::parking::MESSAGES_MAX;
use super::*;
use crate::attempt::Attempt;
use crate::failure::{Failure, Outcome};

const LATENCY: Duration = Duration::from_millis(1);
const TICK: Duration = Duration::from_millis(100);

/// A lane with its own clock, and a target that answers as a test says.
struct Rig {
    scheduler: BatchScheduler,
    breaker: Breaker,
    now: Instant,
    makes_room_at: Instant,
    latency: Duration,
    /// The publisher and the topic of each message. All are retained.
    backlog: Vec<(&'static str, &'static str)>,
    unlent: BTreeSet<u64>,
    /// The offsets that the target has taken, in their order.
    taken: Vec<u64>,
    finished: Vec<u64>,
    rejected: Vec<u64>,
    requests: usize,
    batch_wait: Duration,
}

fn failed(kind: Kind) -> Outcome {
    Failure::new(kind, "no").into()
}

impl Rig {
    fn new(messages: impl IntoIterator<Item = (&'static str, &'static str)>) -> Self {
        let backlog = Vec::from_iter(messages);
        Self {
            scheduler: BatchScheduler::new(OrderBy::Publisher, false, Failures::new()),
            breaker: Breaker::default(),
            now: Instant::now(),
            makes_room_at: Instant::now(),
            latency: LATENCY,
            unlent: (0..backlog.len() as u64).collect(),
            backlog,
            taken: Vec::new(),
            finished: Vec::new(),
            rejected: Vec::new(),
            requests: 0,
            batch_wait: Duration::ZERO,
        }
    }

    fn publish(&mut self, client: &'static str, topic: &'static str) {
        self.unlent.insert(self.backlog.len() as u64);
        self.backlog.push((client, topic));
    }

    fn borrow(&mut self) {
        if self.scheduler.needs_upkeep() && self.now >= self.makes_room_at {
            self.makes_room_at = self.now + TICK;
            self.unlent
                .extend(self.scheduler.make_room(self.now).ranges().flatten());
        }
        while self.scheduler.room() > 0
            && let Some(offset) = self.unlent.pop_first()
        {
            let (client, topic) = self.backlog[offset as usize];
            let mut message = Message::example(offset, client, topic, b"");
            message.publication.retain = true;
            self.scheduler.add(
                message,
                self.now + self.batch_wait.max(self.breaker.batch_wait(self.now)),
            );
        }
    }

    /// Sends for so many seconds.
    fn run(&mut self, seconds: u64, mut target: impl FnMut(&[Arc<Message>]) -> Vec<Outcome>) {
        let end = self.now + Duration::from_secs(seconds);
        while self.now < end {
            self.borrow();
            if self.finished.len() + self.rejected.len() == self.backlog.len()
                && self.scheduler.entries.is_empty()
            {
                self.now = end;
                return assert_eq!(self.scheduler.bytes, 0);
            }
            let mut batches = Vec::new();
            for track in Track::ALL {
                if self.breaker.resumes_at <= Some(self.now)
                    && self.scheduler.may_send(track, 1000, self.now, &self.breaker)
                {
                    batches.extend(self.scheduler.next_batch(track, 1000, self.now, &self.breaker));
                }
            }
            let is_idle = batches.is_empty();
            for batch in batches {
                self.send(batch, &mut target);
            }
            if is_idle {
                self.now += TICK;
            }
        }
    }

    fn send(&mut self, batch: Batch, mut target: impl FnMut(&[Arc<Message>]) -> Vec<Outcome>) {
        let began = self.now;
        let sending = batch.send_with(|messages| {
            self.now += self.latency;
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
        let settled = self.scheduler.settle(&attempt, &mut self.breaker);
        self.finished.extend(settled.delivered);
        self.rejected
            .extend(settled.dead_letters.iter().map(|letter| letter.message.offset));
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
    rig.run(1, whole(Kind::Permanent));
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
        Kind::Unavailable,
        Kind::Busy,
        Kind::Throttled,
        Kind::Blocked,
        Kind::Gone,
        Kind::LikelyPermanent,
        Kind::RetryableRefusal,
        Kind::RetryableError,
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
fn a_failing_message_holds_up_only_its_publisher_and_only_until_its_count_ends() {
    // The other message lies beyond all that the scheduler holds.
    let count = 3 * MESSAGES_MAX as u64;
    let mut rig = one_publisher(count, |offset| offset == 0);
    rig.publish("other", "good");
    rig.run(3, chain(Kind::RetryableError));
    assert_eq!(rig.taken, [count]);
    assert_eq!(rig.scheduler.entries.len(), MESSAGES_MAX);
    rig.run(2, chain(Kind::RetryableError));
    assert!(rig.rejected.is_empty());
    rig.run(15, chain(Kind::RetryableError));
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
    rig.scheduler.remove(|message| message.offset == 0);
    rig.run(1, chain(Kind::Busy));
    assert_eq!(rig.taken.last(), Some(&1));
}

#[test]
fn a_lone_publisher_gets_past_single_bad_messages_and_a_run_of_them() {
    let is_bad = |offset| offset % 100 == 7 || (50..80).contains(&offset);
    let mut rig = one_publisher(300, is_bad);
    rig.run(600, chain(Kind::RetryableError));
    let (bad, good): (Vec<u64>, Vec<u64>) = (0..300).partition(|offset| is_bad(*offset));
    assert_eq!((rig.rejected, rig.taken), (bad, good));
    assert!(rig.requests < 600, "{}", rig.requests);
}

#[test]
fn a_target_that_fails_at_random_after_an_outage_gets_all_messages() {
    let mut rig = Rig::new((0..100).map(|index| (["a", "b", "c"][index % 3], "bad")));
    rig.run(100, chain(Kind::RetryableError));
    let mut turns = [true, false, false, true, false, false, false]
        .into_iter()
        .cycle();
    rig.run(300, |batch| {
        let mut outcomes = chain(Kind::RetryableError)(batch);
        if turns.next() == Some(true) {
            outcomes[0] = Outcome::Done;
        }
        outcomes
    });
    assert_eq!((rig.rejected.len(), rig.taken.len()), (0, 100));
}

#[test]
fn a_bad_message_does_not_count_against_another_publisher() {
    let mut rig = one_publisher(2, |offset| offset == 0);
    rig.run(30, chain(Kind::RetryableError));
    rig.publish("other", "bad");
    rig.publish("other", "good");
    rig.run(5, chain(Kind::RetryableError));
    rig.run(10, healthy);
    assert_eq!((rig.rejected, rig.taken), (vec![0], vec![1, 2, 3]));
}

#[test]
fn retry_after_pauses_all_only_when_a_second_publisher_gets_it() {
    let mut rig = Rig::new([]);
    for (client, pauses_all) in [("a", false), ("b", true)] {
        rig.publish(client, "good");
        rig.run(1, |batch| throttled(batch, 20));
        assert_eq!(rig.breaker.resumes_at.is_some(), pauses_all);
    }
    rig.run(18, healthy);
    assert!(rig.taken.is_empty());
}

#[test]
fn retry_after_pauses_a_tenant_and_only_with_a_second_tenant_all() {
    let mut rig = Rig::new([]);
    rig.breaker.has_tenants = true;
    for client in ["acme/a", "acme/b"] {
        rig.publish(client, "acme/alarm");
        rig.run(1, |batch| throttled(batch, 30));
    }
    // More than the scheduler keeps in memory.
    (0..5000).for_each(|_| rig.publish("acme/c", "acme/alarm"));
    rig.publish("globex/a", "globex/alarm");
    rig.run(5, healthy);
    assert_eq!(rig.taken, [5002]);

    rig.publish("globex/a", "globex/alarm");
    rig.run(1, |batch| throttled(batch, 20));
    assert!(rig.breaker.resumes_at > Some(rig.now));
    rig.run(90, healthy);
    assert_eq!(rig.taken.len(), 5004);
}

#[test]
fn frequent_reloads_do_not_keep_a_bad_message() {
    let mut rig = one_publisher(2, |offset| offset == 0);
    for _ in 0..4 {
        rig.unlent
            .extend(rig.scheduler.entries.iter().map(|entry| entry.message.offset));
        rig.scheduler = BatchScheduler::new(OrderBy::Publisher, false, rig.scheduler.failures);
        rig.run(1, chain(Kind::RetryableError));
    }
    assert_eq!((rig.rejected, rig.taken), (vec![0], vec![1]));
}

#[test]
fn many_failing_publishers_hold_up_no_other_and_recover_in_batches() {
    let mut rig = Rig::new((0..200).map(|number| (&*number.to_string().leak(), "bad")));
    rig.scheduler = BatchScheduler::new(OrderBy::Publisher, true, Failures::new());
    rig.run(1, each(Kind::RetryableError));
    rig.publish("other", "good");
    rig.run(3, each(Kind::RetryableError));
    assert_eq!(rig.taken, [200]);

    let mut rig = Rig::new(rig.backlog[..200].to_vec());
    rig.run(30, each(Kind::RetryableError));
    rig.run(30, healthy);
    assert!(rig.taken.len() == 200 && rig.requests < 40, "{}", rig.requests);
}

#[test]
fn a_success_just_before_an_outage_rejects_nothing() {
    let mut rig = Rig::new([("a", "bad"), ("b", "good")]);
    rig.run(1, chain(Kind::RetryableError));
    rig.publish("b", "bad");
    rig.run(100, chain(Kind::RetryableError));
    assert_eq!((rig.rejected, rig.taken), (vec![], vec![1]));
}

#[test]
fn a_bridge_keeps_the_order_of_a_retained_topic_across_publishers() {
    let mut rig = Rig::new([("a", "bad"), ("a", "lamp"), ("b", "lamp"), ("c", "door")]);
    rig.scheduler = BatchScheduler::new(OrderBy::Publisher, true, Failures::new());
    rig.run(3, chain(Kind::RetryableError));
    rig.run(15, healthy);
    assert_eq!(rig.taken, [3, 0, 1, 2]);
}

#[test]
fn a_refusal_is_definite_if_others_of_its_batch_pass() {
    let mut rig = one_publisher(3000, |offset| offset % 100 == 99);
    rig.run(1, each(Kind::LikelyPermanent));
    assert_eq!((rig.rejected.len(), rig.taken.len(), rig.requests), (30, 2970, 3));
}

#[test]
fn refusals_stay_definite_through_a_reconnect_until_the_publisher_has_a_success() {
    let mut rig = Rig::new([("a", "bad"), ("b", "good")]);
    rig.run(1, each(Kind::LikelyPermanent));
    rig.publish("a", "bad");
    rig.run(1, each(Kind::Unavailable));
    rig.run(3, each(Kind::LikelyPermanent));
    assert_eq!(rig.rejected, [0, 2]);
    for topic in ["good", "bad"] {
        rig.publish("a", topic);
        rig.run(3, each(Kind::LikelyPermanent));
    }
    assert_eq!(rig.rejected, [0, 2]);
}

#[test]
fn a_probe_that_fails_once_by_chance_is_not_overtaken() {
    let mut rig = one_publisher(3, |offset| offset == 0);
    let mut resets = true;
    rig.run(5, |batch| {
        if batch[0].offset == 1 && std::mem::take(&mut resets) {
            return vec![failed(Kind::RetryableError); batch.len()];
        }
        chain(Kind::LikelyPermanent)(batch)
    });
    assert_eq!((rig.rejected, rig.taken), (vec![0], vec![1, 2]));
}

#[test]
fn a_target_that_rejects_everything_makes_dead_letters_of_everything() {
    let mut rig = one_publisher(3000, |_| true);
    rig.run(1, each(Kind::Permanent));
    assert_eq!(rig.rejected.len(), 3000);
}

#[test]
fn a_batch_waits_until_it_is_full_or_its_time_is_over() {
    let mut rig = one_publisher(1010, |_| false);
    rig.batch_wait = Duration::from_secs(5);
    rig.run(4, healthy);
    assert_eq!((rig.taken.len(), rig.requests), (1000, 1));
    rig.publish("other", "good");
    rig.run(2, healthy);
    assert_eq!((rig.taken.len(), rig.requests), (1011, 2));
}

#[test]
fn an_order_by_topic_holds_up_only_the_failing_topic() {
    let mut rig = Rig::new([("a", "bad"), ("b", "bad"), ("a", "good")]);
    rig.scheduler = BatchScheduler::new(OrderBy::Topic, false, Failures::new());
    rig.run(5, chain(Kind::Throttled));
    rig.run(15, healthy);
    assert_eq!(rig.taken, [2, 0, 1]);
}

#[test]
fn one_success_in_an_outage_makes_one_dead_letter_at_most() {
    for publishers in [1, 3] {
        let mut rig = Rig::new((0..90).map(|index| (["a", "b", "c"][index % publishers], "bad")));
        rig.run(2, chain(Kind::RetryableRefusal));
        rig.publish("other", "good");
        rig.run(100, chain(Kind::RetryableRefusal));
        assert_eq!(rig.rejected.len(), 1);
    }
}

#[test]
fn ten_failing_publishers_get_dead_letters_when_as_many_messages_pass() {
    let mut rig = Rig::new((0..10).map(|number| (&*number.to_string().leak(), "bad")));
    rig.run(2, each(Kind::RetryableRefusal));
    (0..10).for_each(|_| rig.publish("other", "good"));
    rig.run(15, each(Kind::RetryableRefusal));
    assert_eq!(rig.rejected.len(), 10);
}

#[test]
fn a_brief_failure_in_a_pipelined_batch_makes_no_dead_letter() {
    let mut rig = one_publisher(2, |offset| offset == 0);
    rig.run(1, each(Kind::RetryableError));
    rig.run(2, healthy);
    assert_eq!(rig.finished, [0, 1]);
}

#[test]
fn a_throttled_payload_frees_the_rest_of_its_batch_while_others_pass() {
    let mut rig = Rig::new([("a", "good"), ("b", "bad"), ("c", "good"), ("d", "good")]);
    for _ in 0..100 {
        rig.run(2, whole(Kind::Throttled));
        rig.publish("other", "good");
    }
    assert!([0, 2, 3].iter().all(|offset| rig.taken.contains(offset)));
    assert!(rig.rejected.is_empty());
}

#[test]
fn several_publishers_are_overtaken_late_and_in_turns() {
    let mut rig = Rig::new((0..100).map(|number| (&*(number % 50).to_string().leak(), "bad")));
    rig.run(1, each(Kind::RetryableError));
    rig.run(18, |batch| {
        assert!(batch.iter().all(|message| message.offset < 50));
        each(Kind::RetryableError)(batch)
    });
    let mut rig = Rig::new([("a", "bad"), ("a", "bad"), ("b", "bad"), ("b", "good")]);
    rig.run(90, chain(Kind::RetryableError));
    assert_eq!(rig.taken, [3]);
}

#[test]
fn publishers_that_all_wait_for_a_bad_message_get_on() {
    for (publishers, with_successors) in [(10, 10), (100, 100), (30, 1)] {
        let name = |number: usize| &*number.to_string().leak();
        let mut rig = Rig::new((0..publishers).rev().map(|number| (name(number), "bad")));
        rig.run(1, each(Kind::RetryableError));
        (0..4 * with_successors).for_each(|number| rig.publish(name(number / 4), "good"));
        rig.run(80, each(Kind::RetryableError));
        assert_eq!(rig.finished.len(), 4 * with_successors, "{publishers}");
    }
}

#[test]
fn throttling_makes_batches_wait_until_it_has_ended() {
    let mut rig = Rig::new([]);
    let mut largest = 0;
    for second in 0..60 {
        rig.publish(second.to_string().leak(), "good");
        let mut is_free = second % 3 == 0;
        rig.run(1, |batch| {
            if !std::mem::take(&mut is_free) {
                return vec![failed(Kind::Throttled); batch.len()];
            }
            largest = largest.max(batch.len());
            healthy(batch)
        });
        assert!(rig.scheduler.failures.values().all(|retry| retry.halvings == 0));
    }
    assert!(rig.breaker.batch_wait(rig.now) > Duration::from_secs(1) && largest > 2);
    rig.run(90, healthy);
    assert_eq!(rig.breaker.batch_wait(rig.now), Duration::ZERO);
}

#[test]
fn slow_and_long_runs_of_bad_messages_take_minutes() {
    for (kind, count, latency) in [
        (Kind::RetryableError, 7, 1000 * LATENCY),
        (Kind::LikelyPermanent, 1000, LATENCY),
    ] {
        let mut rig = one_publisher(count + 1, |offset| offset < count);
        rig.latency = latency;
        rig.run(240, chain(kind));
        assert_eq!(rig.taken, [count], "{kind:?}");
    }
}

#[test]
fn further_bad_messages_of_a_lone_publisher_take_about_a_second_each() {
    let mut rig = one_publisher(200, |offset| offset % 10 == 7);
    rig.run(30, chain(Kind::RetryableError));
    assert_eq!((rig.rejected.len(), rig.taken.len()), (20, 180));
}

#[test]
fn a_bridge_keeps_its_order_after_a_dead_letter() {
    let mut rig = Rig::new([("a", "bad")]);
    rig.scheduler = BatchScheduler::new(OrderBy::Publisher, true, Failures::new());
    rig.run(1, each(Kind::Permanent));
    rig.publish("b", "lamp");
    rig.publish("a", "door");
    rig.run(1, healthy);
    assert_eq!(rig.taken, [1, 2]);
}

#[test]
fn counted_failures_do_not_lengthen_the_pause_after_an_outage() {
    let mut rig = Rig::new([("a", "bad"), ("b", "good")]);
    rig.run(3, chain(Kind::RetryableError));
    rig.run(1, chain(Kind::Unavailable));
    rig.run(2, healthy);
    assert_eq!(rig.taken, [1, 0]);
}

#[test]
fn no_batch_is_sought_apart_without_a_message_for_it() {
    let mut rig = Rig::new([("a", "bad")]);
    rig.run(1, each(Kind::Permanent));
    rig.publish("b", "bad");
    rig.run(1, each(Kind::RetryableError));
    assert!(
        !rig.scheduler
            .may_send(Track::Quarantine, 1, rig.now, &rig.breaker)
    );
}

#[test]
fn an_expired_message_leaves_and_frees_the_next() {
    let mut rig = Rig::new([]);
    let mut expiring = Message::example(0, "device", "bad", b"");
    expiring.record.expires_at_ms = 5;
    rig.scheduler.add(expiring, rig.now);
    rig.scheduler
        .add(Message::example(1, "device", "good", b""), rig.now);
    rig.run(1, chain(Kind::RetryableError));
    assert!(rig.scheduler.remove(|message| message.has_expired(4)).is_empty());
    assert_eq!(rig.scheduler.remove(|message| message.has_expired(5)), [0]);
    rig.run(1, chain(Kind::RetryableError));
    assert_eq!((rig.finished, rig.scheduler.failures.len()), (vec![1], 0));
}

fn throttled(batch: &[Arc<Message>], seconds: u64) -> Vec<Outcome> {
    let mut failure = Failure::new(Kind::Throttled, "429");
    failure.retry_after = Some(Duration::from_secs(seconds));
    vec![failure.into(); batch.len()]
}

/// The behaviour of a target that takes all messages of a request or none.
#[derive(Clone, Copy, Debug)]
enum Model {
    /// Every request fails for half a minute.
    Outage(Kind),
    /// It takes one request in two seconds.
    Throttle,
    /// All messages of the first publisher fail.
    BadPublisher(Kind),
    /// One request in ten fails.
    Flaky,
}

/// Publishes 20 messages a second for a minute, and lets the backlog drain.
fn simulate(model: Model, publishers: usize, mut seed: u64) -> Rig {
    let mut random = |end: usize| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (seed >> 33) as usize % end
    };
    let mut rig = Rig::new([]);
    let start = random(20);
    for second in 0..120 {
        for _ in 0..if second < 60 { 20 } else { 0 } {
            let client = ["a", "b", "c", "d", "e", "f", "g", "h"][random(publishers)];
            let is_bad = client == "a" && matches!(model, Model::BadPublisher(_));
            rig.publish(client, if is_bad { "bad" } else { "good" });
        }
        let mut requests = 0;
        rig.run(1, |batch| {
            requests += 1;
            let fail = |kind| vec![Failure::new(kind, "no").shared_by(batch.len()).into(); batch.len()];
            match model {
                Model::Outage(kind) if (start..start + 30).contains(&second) => fail(kind),
                Model::Throttle if requests > 1 || second % 2 == 0 => throttled(batch, 1),
                Model::BadPublisher(kind) => whole(kind)(batch),
                Model::Flaky if random(10) == 0 => fail(Kind::RetryableError),
                _ => healthy(batch),
            }
        });
    }
    rig
}

#[test]
fn modelled_targets_get_each_good_message_once_in_order_with_few_requests() {
    for (model, publishers, requests_max) in [
        (Model::Outage(Kind::Unavailable), 8, 90),
        (Model::Outage(Kind::Busy), 8, 90),
        (Model::Outage(Kind::Throttled), 8, 60),
        (Model::Outage(Kind::RetryableError), 8, 90),
        (Model::Outage(Kind::RetryableError), 1, 90),
        (Model::Outage(Kind::RetryableRefusal), 8, 90),
        (Model::Outage(Kind::RetryableRefusal), 1, 90),
        (Model::Throttle, 8, 120),
        (Model::BadPublisher(Kind::Permanent), 8, 260),
        (Model::BadPublisher(Kind::RetryableRefusal), 8, 2000),
        (Model::Flaky, 8, 120),
        (Model::Flaky, 1, 120),
    ] {
        for seed in 0..3 {
            let case = format!("{model:?}, {publishers} publishers, seed {seed}");
            let mut rig = simulate(model, publishers, seed);
            let of = |offset: &u64| rig.backlog[*offset as usize];
            let mut good = Vec::from_iter((0..1200).filter(|offset| of(offset).1 == "good"));
            // A stable sort keeps each publisher's order.
            good.sort_by_key(of);
            rig.taken.sort_by_key(of);
            assert!(rig.taken == good, "{case}");
            assert!(rig.rejected.iter().all(|offset| of(offset).1 == "bad"), "{case}");
            assert_eq!(rig.finished.len() + rig.rejected.len(), 1200, "{case}");
            assert!(rig.requests <= requests_max, "{case}: {}", rig.requests);
        }
    }
}

proptest! {
    #[test]
    fn every_good_message_arrives_and_last_deliveries_are_in_order(
        messages in prop::collection::vec((0..3usize, prop::bool::weighted(0.1)), 1..60),
        outages in prop::collection::vec(prop::option::of((0..6usize, any::<u64>())), 0..12),
        kind in prop::sample::select(&[
            Kind::Permanent, Kind::LikelyPermanent, Kind::RetryableRefusal, Kind::RetryableError,
        ]),
        style in 0..3,
        has_one_order: bool,
    ) {
        let topic = |is_bad| if is_bad { "bad" } else { "good" };
        let mut rig = Rig::new(messages.iter().map(|(client, is_bad)| (["a", "b", "c"][*client], topic(*is_bad))));
        rig.scheduler = BatchScheduler::new(OrderBy::Publisher, has_one_order, Failures::new());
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
                let kinds = [Kind::Unavailable, Kind::Busy, Kind::Throttled, Kind::Blocked, Kind::Split];
                hit.for_each(|(_, outcome)| *outcome = kinds.get(kind).map_or(Outcome::Untried, |kind| failed(*kind)));
            }
            outcomes
        };
        for _ in 0..100 {
            rig.run(5, &mut target);
            if !rig.scheduler.entries.is_empty() {
                rig.publish("late", "news");
            }
        }
        prop_assert!(rig.scheduler.entries.is_empty());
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
