//! The loads that start rounds, and the times at which proposals are due.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, advance};

use super::{BUSY_FOR, Clock, FaultInjection, GATHER, LONG_ROUND, ROUND, RoundRole, Rounds, SECOND_STEP};

struct PausedClock(Instant);

impl Clock for PausedClock {
    fn now_ms(&self) -> u64 {
        self.0.elapsed().as_millis() as u64
    }
}

fn rounds() -> Rounds {
    Rounds::new(
        Arc::new(PausedClock(Instant::now())),
        true,
        FaultInjection::default(),
    )
}

/// Calls `propose` 32 times, and returns its last result.
async fn repeat<T>(pause: Duration, propose: impl Fn() -> T) -> T {
    for _ in 1..32 {
        propose();
        advance(pause).await;
    }
    propose()
}

#[tokio::test(start_paused = true)]
async fn only_a_steady_flow_that_can_wait_starts_rounds() {
    for (role, pause, starts) in [
        (RoundRole::Starts, ROUND, true),
        (RoundRole::Starts, Duration::ZERO, false),
        (RoundRole::Starts, 3 * ROUND, false),
        (RoundRole::Joins, ROUND, false),
        (RoundRole::Skips, ROUND, false),
    ] {
        let rounds = rounds();
        let last = repeat(pause, || rounds.timing(role, || false)).await;
        assert_eq!(rounds.are_on(), starts, "{role:?} every {pause:?}");
        assert_eq!(last.due > Instant::now(), starts, "{role:?} every {pause:?}");
        advance(BUSY_FOR).await;
        assert!(!rounds.are_on(), "rounds outlast their load");
    }
}

#[tokio::test(start_paused = true)]
async fn only_first_steps_wait_for_the_next_round() {
    let rounds = rounds();
    let next = Instant::now() + ROUND;
    rounds.join();
    assert_eq!(
        rounds.timing(RoundRole::Follows, || false).due,
        Instant::now() + SECOND_STEP
    );
    advance(ROUND / 2).await;
    assert_eq!(rounds.timing(RoundRole::Starts, || true).due, next + GATHER);
    assert_eq!(rounds.timing(RoundRole::Starts, || false).due, next);
    assert_eq!(rounds.timing(RoundRole::Joins, || false).due, next);
    assert_eq!(rounds.timing(RoundRole::Follows, || false).due, Instant::now());
    assert_eq!(rounds.timing(RoundRole::Skips, || false).due, Instant::now());
}

#[tokio::test(start_paused = true)]
async fn a_busy_leader_asks_for_rounds_and_nobody_passes_that_on() {
    let leader = rounds();
    assert!(repeat(ROUND, || leader.count_forwarded()).await);
    let asked = rounds();
    asked.join();
    assert!(asked.are_on());
    assert!(!asked.count_forwarded());
    advance(BUSY_FOR).await;
    assert!(!asked.are_on());
}

#[tokio::test(start_paused = true)]
async fn long_rounds_are_shared_and_keep_each_limit() {
    let began = Instant::now();
    let rounds = rounds();
    for _ in 0..100 {
        advance(Duration::from_millis(7)).await;
        let now = Instant::now();
        assert_eq!(rounds.timing_within(ROUND).due, now + ROUND);
        let due = rounds.timing_within(LONG_ROUND).due;
        assert!((now..=now + LONG_ROUND).contains(&due));
        assert_eq!((due - began).as_millis() % LONG_ROUND.as_millis(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_without_rounds_neither_waits_nor_asks_others_to() {
    let rounds = Rounds::new(
        Arc::new(PausedClock(Instant::now())),
        false,
        FaultInjection::default(),
    );
    rounds.join();
    for _ in 0..1000 {
        assert_eq!(rounds.timing(RoundRole::Starts, || true).due, Instant::now());
        assert!(!rounds.count_forwarded() && !rounds.are_on());
        tokio::time::advance(Duration::from_millis(1)).await;
    }
}
