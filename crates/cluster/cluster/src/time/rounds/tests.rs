//! The lengths of rounds under different loads, and the times at which proposals are due.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, advance};

use super::{
    ASKED_FOR, Clock, FaultInjection, GATHER, LONG_ROUND, ROUND_MAX, RoundRole, Rounds, SECOND_STEP, STEPS,
    Usage,
};

const MILLISECOND: Duration = Duration::from_millis(1);
/// The CPU time of a message, whether or not it shares its entry.
const MESSAGE_CPU: Duration = Duration::from_micros(5);

#[derive(Clone, Copy, Debug)]
struct Machine {
    cores: usize,
    entry_cpu: Duration,
    sync: Duration,
    /// The CPU time that other work takes in each millisecond.
    other_cpu: Duration,
}

const SMALL: Machine = Machine {
    cores: 2,
    entry_cpu: Duration::from_micros(400),
    sync: Duration::from_micros(100),
    other_cpu: Duration::ZERO,
};

struct PausedClock(Instant);

impl Clock for PausedClock {
    fn now_ms(&self) -> u64 {
        self.0.elapsed().as_millis() as u64
    }
}

/// A node with one shard, whose proposals share an entry if they are due in the same round.
struct Node {
    machine: Machine,
    usage: Arc<Mutex<Usage>>,
    rounds: Rounds,
}

impl Node {
    fn new(machine: Machine, has_rounds: bool) -> Self {
        let usage = Arc::new(Mutex::new(Usage {
            cores: machine.cores,
            sync: machine.sync,
            ..Usage::default()
        }));
        let clock = Arc::new(PausedClock(Instant::now()));
        let shared = usage.clone();
        let rounds = Rounds::new(
            clock,
            move || *shared.lock(),
            has_rounds,
            FaultInjection::default(),
        );
        Self {
            machine,
            usage,
            rounds,
        }
    }

    fn write_entries(&self, count: u32) {
        let mut usage = self.usage.lock();
        usage.entries += u64::from(count);
        usage.cpu_time += count * self.machine.entry_cpu;
    }

    /// Proposes at random times. Returns the lengths that the rounds have had, in ms.
    async fn lengths_under(&self, role: RoundRole, rate: u32, seconds: u32) -> Vec<u128> {
        const TRIES_PER_MS: u32 = 20;
        let mut random = SmallRng::seed_from_u64(rate.into());
        let mut lengths = Vec::new();
        let mut last_due = Instant::now();
        for _ in 0..seconds * 1000 {
            for _ in (0..TRIES_PER_MS).filter(|_| random.random_ratio(rate, 1000 * TRIES_PER_MS)) {
                let timing = self.rounds.timing(role, || false);
                self.write_entries(u32::from(!timing.is_in_round || timing.due != last_due));
                self.usage.lock().cpu_time += MESSAGE_CPU;
                last_due = timing.due;
            }
            self.usage.lock().cpu_time += self.machine.other_cpu;
            advance(MILLISECOND).await;
            lengths.push(length_ms(&self.rounds));
        }
        lengths.dedup();
        lengths
    }
}

fn rounds() -> Rounds {
    Node::new(SMALL, true).rounds
}

fn length_ms(rounds: &Rounds) -> u128 {
    rounds.length().unwrap_or_default().as_millis()
}

#[tokio::test(start_paused = true)]
async fn rounds_grow_with_the_share_of_the_cores_or_of_the_disk() {
    let large = Machine { cores: 16, ..SMALL };
    let slow = Machine {
        entry_cpu: 3 * SMALL.entry_cpu,
        ..SMALL
    };
    let busy = Machine {
        other_cpu: MILLISECOND,
        ..SMALL
    };
    let with_sync_of = |sync| Machine { sync, ..large };
    for (machine, rate, expected_ms) in [
        (SMALL, 100, 0),
        (SMALL, 400, 0),
        (SMALL, 900, 2),
        (SMALL, 1700, 4),
        (SMALL, 10_000, 16),
        (slow, 1200, 8),
        (busy, 50, 0),
        (busy, 2000, 16),
        (large, 2000, 0),
        (with_sync_of(MILLISECOND), 100, 0),
        (with_sync_of(MILLISECOND), 2000, 4),
        (with_sync_of(20 * MILLISECOND), 50, 16),
    ] {
        let node = Node::new(machine, true);
        node.lengths_under(RoundRole::Starts, rate, 3).await;
        assert_eq!(length_ms(&node.rounds), expected_ms, "{rate}/s on {machine:?}");
        advance(Duration::from_secs(3)).await;
        assert_eq!(node.rounds.length(), None, "rounds outlast their load");
    }
}

#[tokio::test(start_paused = true)]
async fn a_steady_load_keeps_its_length_even_at_a_border() {
    for rate in [625, 1000, 1200, 2300, 4000] {
        let node = Node::new(SMALL, true);
        let lengths = node.lengths_under(RoundRole::Starts, rate, 20).await;
        assert!(lengths.is_sorted(), "{rate}/s: {lengths:?}");
        assert_ne!(length_ms(&node.rounds), 0, "{rate}/s");
    }
}

#[tokio::test(start_paused = true)]
async fn proposals_that_skip_or_join_rounds_start_none() {
    for role in [RoundRole::Skips, RoundRole::Joins] {
        assert_eq!(Node::new(SMALL, true).lengths_under(role, 10_000, 1).await, [0]);
    }
}

#[tokio::test(start_paused = true)]
async fn only_first_steps_wait_for_the_next_round() {
    for length in [ROUND_MAX / 4, ROUND_MAX] {
        let rounds = rounds();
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
    let leader = Node::new(SMALL, true);
    leader.rounds.count_forwarded(1000);
    leader.write_entries(1000);
    advance(super::PERIOD).await;
    assert_eq!(leader.rounds.count_forwarded(1), 4 * MILLISECOND);

    let asked = rounds();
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
    let rounds = rounds();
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
    let rounds = Node::new(SMALL, false).rounds;
    rounds.join(ROUND_MAX);
    for _ in 0..1000 {
        assert_eq!(rounds.timing(RoundRole::Starts, || true).due, Instant::now());
        assert_eq!(rounds.count_forwarded(100), Duration::ZERO);
        assert_eq!(rounds.length(), None);
        advance(MILLISECOND).await;
    }
}
