//! Tests of the admission of CONNECTs.

use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::*;

/// The first window with 16 shards.
const WINDOW: usize = 64;

fn connect_queue() -> Arc<ConnectQueue> {
    ConnectQueue::of_shards(16, &LongWork::new(), FaultInjection::default()).swap_remove(0)
}

fn tickets(connect_queue: &Arc<ConnectQueue>, count: usize) -> Vec<ConnectTicket> {
    (0..count)
        .map(|_| connect_queue.ticket(TenantKey::NONE).unwrap())
        .collect()
}

/// The turns that these tickets get without a wait.
fn free_turns(tickets: &[ConnectTicket]) -> Vec<ConnectTurn<'_>> {
    let turns = tickets
        .iter()
        .filter_map(|ticket| ticket.turn(Priority::New).now_or_never());
    turns.map(Result::unwrap).collect()
}

/// Connects all at once. Returns for each when its turn began or it was refused.
async fn storm(count: usize, commit: impl Fn(usize) -> Duration) -> Vec<Result<Duration, Duration>> {
    let (connect_queue, begun) = (connect_queue(), Instant::now());
    let connect = async |number| {
        let ticket = connect_queue
            .ticket(TenantKey::NONE)
            .map_err(|_| begun.elapsed())?;
        let turn = ticket.turn(Priority::New).await.map_err(|_| begun.elapsed())?;
        let waited = begun.elapsed();
        sleep(commit(number)).await;
        turn.committed();
        Ok(waited)
    };
    join_all((0..count).map(connect)).await
}

#[tokio::test(start_paused = true)]
async fn begun_connect_gets_the_next_turn() {
    let tickets = tickets(&connect_queue(), WINDOW + 2);
    let mut turns = free_turns(&tickets);
    assert_eq!(turns.len(), WINDOW);
    let mut later = Box::pin(tickets[WINDOW + 1].turn(Priority::New));
    let mut earlier = Box::pin(tickets[WINDOW].turn(Priority::Begun));
    assert!((&mut later).now_or_never().is_none() && (&mut earlier).now_or_never().is_none());
    turns.pop();
    assert!((&mut later).now_or_never().is_none());
    // It has the turn, but its client is gone.
    drop(earlier);
    assert!(later.now_or_never().is_some_and(|turn| turn.is_ok()));
}

#[tokio::test(start_paused = true)]
async fn subscribes_take_room_but_never_all() {
    let connect_queue = connect_queue();
    let tickets = tickets(&connect_queue, WINDOW);
    let mut rooms: Vec<_> = (0..2 * WINDOW).map(|_| connect_queue.subscribe_room()).collect();
    assert_eq!(free_turns(&tickets).len(), TURNS_MIN);
    rooms.truncate(10);
    assert_eq!(free_turns(&tickets).len(), WINDOW - 10);
}

#[tokio::test(start_paused = true)]
async fn connects_that_would_wait_too_long_are_refused_early() {
    let outcomes = storm(1100, |number| Duration::from_millis(1000 + number as u64 / 8)).await;
    let admitted = outcomes.iter().take_while(|outcome| outcome.is_ok()).count();
    assert!((500..1024).contains(&admitted), "{admitted}");
    assert!(outcomes[admitted..].iter().all(Result::is_err));
    assert_eq!(outcomes[1024], Err(Duration::ZERO), "the queue is full");
    assert!(outcomes[1023].is_err_and(|after| after < Duration::from_secs(4)));
}

#[tokio::test(start_paused = true)]
async fn an_election_refuses_nobody() {
    let meets_election = |number| (200..600).contains(&number);
    let commit = |number| Duration::from_millis(if meets_election(number) { 2000 } else { 5 });
    assert!(storm(1000, commit).await.iter().all(Result::is_ok));
}

#[tokio::test(start_paused = true)]
async fn shard_without_commits_is_unavailable_not_busy() {
    let tickets = tickets(&connect_queue(), WINDOW + 1);
    let mut turns = free_turns(&tickets);
    let last = &tickets[WINDOW];
    assert_eq!(
        last.turn(Priority::New).await.err(),
        Some(NotAdmitted::Unavailable)
    );
    let mut waiting = Box::pin(last.turn(Priority::New));
    assert!((&mut waiting).now_or_never().is_none());
    turns.pop().unwrap().failed();
    let refusal = waiting.now_or_never().and_then(Result::err);
    assert_eq!(refusal, Some(NotAdmitted::Unavailable));
}

#[tokio::test(start_paused = true)]
async fn only_a_storm_waits_for_an_overdue_renewal() {
    let connect_queue = connect_queue();
    let begun = Instant::now();
    let overdue_for = Duration::from_secs(1);
    connect_queue.long_work.hold_during(begun..begun + overdue_for);
    let slots = connect_queue.state.lock().slots();
    let connects = (0..3 * slots).map(async |_| {
        let ticket = connect_queue.ticket(TenantKey::NONE).unwrap();
        let _turn = ticket.turn(Priority::New).await.unwrap();
        let waited = begun.elapsed();
        tokio::time::sleep(Duration::from_millis(1)).await;
        waited
    });
    let waits = futures_util::future::join_all(connects).await;
    let admitted_early = waits.iter().filter(|waited| **waited < overdue_for);
    assert_eq!(admitted_early.count(), slots);
}
