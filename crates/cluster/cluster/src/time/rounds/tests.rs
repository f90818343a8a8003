//! The lengths of rounds under different loads, and the times at which proposals are due.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, advance};

use super::{
    ASKED_FOR, Capacity, Clock, FaultInjection, GATHER, LONG_ROUND, ROUND_MAX, RoundRole, Rounds,
    SECOND_STEP, STEPS,
};

const MILLISECOND: Duration = Duration::from_millis(1);
const SMALL: Capacity = Capacity {
    cores: 2,
    sync: Duration::from_micros(100),
};

struct PausedClock(Instant);

impl Clock for PausedClock {
    fn now_ms(&self) -> u64 {
        self.0.elapsed().as_millis() as u64
    }
}

fn node(capacity: Capacity, are_allowed: bool) -> Rounds {
    let clock = Arc::new(PausedClock(Instant::now()));
    Rounds::new(clock, move || capacity, are_allowed, FaultInjection::default())
}

fn length_ms(rounds: &Rounds) -> u128 {
    rounds.length().unwrap_or_default().as_millis()
}

/// Proposes at random times for some seconds. Returns the lengths that the rounds have had, in ms.
async fn lengths_under(rounds: &Rounds, role: RoundRole, rate: u32, seconds: u32) -> Vec<u128> {
    const TRIES_PER_MS: u32 = 20;
    let mut random = SmallRng::seed_from_u64(rate.into());
    let mut lengths = Vec::new();
    for _ in 0..seconds * 1000 {
        for _ in 0..TRIES_PER_MS {
            if random.random_ratio(rate, 1000 * TRIES_PER_MS) {
                rounds.timing(role, || false);
            }
        }
        advance(MILLISECOND).await;
        lengths.push(length_ms(rounds));
    }
    lengths.dedup();
    lengths
}

#[tokio::test(start_paused = true)]
async fn rounds_grow_with_the_share_of_the_cores_or_of_the_disk() {
    let large = Capacity { cores: 16, ..SMALL };
    let with_sync_of = |sync| Capacity { sync, ..large };
    for (capacity, rate, expected_ms) in [
        (SMALL, 100, 0),
        (SMALL, 400, 0),
        (SMALL, 900, 2),
        (SMALL, 2000, 4),
        (SMALL, 10_000, 16),
        (large, 2000, 0),
        (large, 15_000, 4),
        (with_sync_of(MILLISECOND), 100, 0),
        (with_sync_of(MILLISECOND), 2000, 4),
        (with_sync_of(20 * MILLISECOND), 50, 16),
    ] {
        let rounds = node(capacity, true);
        lengths_under(&rounds, RoundRole::Starts, rate, 2).await;
        let Capacity { cores, sync } = capacity;
        assert_eq!(
            length_ms(&rounds),
            expected_ms,
            "{rate}/s, {cores} cores, {sync:?}"
        );
        advance(Duration::from_secs(2)).await;
        assert_eq!(rounds.length(), None, "rounds outlast their load");
    }
}

#[tokio::test(start_paused = true)]
async fn a_steady_load_keeps_its_length_even_at_a_border() {
    for rate in [625, 1000, 1250, 2500, 5000] {
        let rounds = node(SMALL, true);
        let lengths = lengths_under(&rounds, RoundRole::Starts, rate, 20).await;
        assert!(lengths.is_sorted(), "{rate}/s: {lengths:?}");
        assert_ne!(length_ms(&rounds), 0, "{rate}/s");
    }
}

#[tokio::test(start_paused = true)]
async fn proposals_that_skip_or_join_rounds_start_none() {
    for role in [RoundRole::Skips, RoundRole::Joins] {
        assert_eq!(lengths_under(&node(SMALL, true), role, 10_000, 1).await, [0]);
    }
}

#[tokio::test(start_paused = true)]
async fn only_first_steps_wait_for_the_next_round() {
    for length in [ROUND_MAX / 4, ROUND_MAX] {
        let rounds = node(SMALL, true);
        let due = |role, leads| rounds.timing(role, || leads).due;
        let (next, step) = (Instant::now() + length, length / STEPS);
        rounds.join(length);
        assert_eq!(
            due(RoundRole::Follows, false),
            Instant::now() + SECOND_STEP * step
        );
        advance(length / 2).await;
        assert_eq!(due(RoundRole::Starts, true), next + GATHER * step);
        assert_eq!(due(RoundRole::Starts, false), next);
        assert_eq!(due(RoundRole::Joins, false), next);
        assert_eq!(due(RoundRole::Follows, false), Instant::now());
        assert_eq!(due(RoundRole::Skips, false), Instant::now());
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_keeps_to_the_longest_rounds_of_its_leaders_and_does_not_pass_them_on() {
    let leader = node(SMALL, true);
    leader.count_forwarded(1000);
    advance(super::PERIOD).await;
    assert_eq!(leader.count_forwarded(1), 4 * MILLISECOND);

    let asked = node(SMALL, true);
    let mut lengths = BTreeSet::new();
    for length_asked in [4, 2] {
        asked.join(length_asked * MILLISECOND);
        lengths.insert(length_ms(&asked));
    }
    assert_eq!(lengths, [4].into());
    assert_eq!(asked.count_forwarded(1), Duration::ZERO);
    advance(ASKED_FOR).await;
    assert_eq!(asked.length(), None);
}

#[tokio::test(start_paused = true)]
async fn long_rounds_are_shared_and_keep_each_limit() {
    let began = Instant::now();
    let rounds = node(SMALL, true);
    for _ in 0..100 {
        advance(Duration::from_millis(7)).await;
        let now = Instant::now();
        assert_eq!(rounds.timing_within(ROUND_MAX).due, now + ROUND_MAX);
        let due = rounds.timing_within(LONG_ROUND).due;
        assert!((now..=now + LONG_ROUND).contains(&due));
        assert_eq!((due - began).as_millis() % LONG_ROUND.as_millis(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_without_rounds_neither_waits_nor_asks_others_to() {
    let rounds = node(SMALL, false);
    rounds.join(ROUND_MAX);
    for _ in 0..1000 {
        assert_eq!(rounds.timing(RoundRole::Starts, || true).due, Instant::now());
        assert_eq!(rounds.count_forwarded(100), Duration::ZERO);
        assert_eq!(rounds.length(), None);
        advance(MILLISECOND).await;
    }
}
