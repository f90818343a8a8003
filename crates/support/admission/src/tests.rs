//! Tests of the queue, on a simulated clock.

use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio::sync::Semaphore;
use tokio::time::sleep;

use super::*;

/// The duration of a turn. One slot serves 20 clients a second.
const WORK: Duration = Duration::from_millis(50);
const SECONDS: u32 = 60;

/// Offers `load` times the capacity of one slot. Returns the share of the capacity that goes to
/// clients who are still there when their work is done, in the second half of the time.
async fn useful_share<T>(load: u32, patience: Duration, turn: impl AsyncFn() -> Option<T>) -> f64 {
    let begun = Instant::now();
    let client = async |number: u32| {
        sleep(WORK * number / load).await;
        let arrived = Instant::now();
        let _turn = timeout(patience, turn()).await.ok()??;
        sleep(WORK).await;
        let is_counted = (SECONDS / 2..SECONDS).contains(&(begun.elapsed().as_secs() as u32));
        (is_counted && arrived.elapsed() <= patience).then_some(())
    };
    let served = join_all((0..20 * SECONDS * load).map(client)).await;
    served.iter().flatten().count() as f64 / f64::from(10 * SECONDS)
}

#[tokio::test(start_paused = true)]
async fn overload_does_not_lower_the_rate_whatever_the_patience() {
    for load in [1, 3, 10] {
        for patience in [2, 4, 5, 10, 30].map(Duration::from_secs) {
            let queue = Queue::new(1, 10_000, CONNECT_WAIT);
            let share = useful_share(load, patience, async || queue.turn((), Priority::New).await.ok()).await;
            assert!(share > 0.95, "{load} times the capacity, {patience:?}: {share}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_queue_that_turns_nobody_away_is_caught() {
    let slots = Semaphore::new(1);
    let share = useful_share(10, PATIENCE, async || slots.acquire().await.ok()).await;
    assert!(share < 0.1, "{share}");
}

#[tokio::test(start_paused = true)]
async fn turns_go_by_priority_and_the_last_waiter_makes_room() {
    use Priority::{Begun, Last, New, Renewal, Suspect};
    let queue = Queue::new(1, 5, CONNECT_WAIT);
    let served = Mutex::new(Vec::new());
    let client = async |(number, priority)| {
        if let Ok(_turn) = queue.turn((), priority).await {
            served.lock().push(number);
            sleep(WORK).await;
        }
    };
    join_all(
        (0..)
            .zip([Last, Last, Suspect, New, New, Begun, Renewal])
            .map(client),
    )
    .await;
    assert_eq!(*served.lock(), [0, 6, 5, 3, 4, 2]);
}

#[tokio::test(start_paused = true)]
async fn only_new_work_is_turned_away_early() {
    for (priority, expected) in [(Priority::Begun, 160..=160), (Priority::New, 100..=135)] {
        let queue = Queue::new(1, 1000, CONNECT_WAIT);
        let begun = Instant::now();
        let client = async |_| {
            let turn = queue.turn((), priority).await;
            assert!(turn.is_ok() || begun.elapsed() < Duration::from_secs(2));
            sleep(WORK).await;
            turn.ok().map(drop)
        };
        let served = join_all((0..160).map(client)).await.iter().flatten().count();
        assert!(expected.contains(&served), "{priority:?}: {served}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_slot_that_was_given_to_a_gone_waiter_is_passed_on() {
    let queue = Queue::new(0, 10, CONNECT_WAIT);
    let mut gone = Box::pin(queue.turn((), Priority::New));
    assert!((&mut gone).now_or_never().is_none());
    queue.set_slots(1);
    assert!(queue.try_turn(()).is_none());
    drop(gone);
    let turn = queue.try_turn(());
    assert!(turn.is_some() && queue.try_turn(()).is_none());
}

/// The waits of 100 clients that come four times a second, while `flood` gives the tenants of 200
/// others a second, whose work takes `slow`. Clients that are turned away are missing.
async fn waits_beside(slots: usize, slow: Duration, flood: fn(u32) -> u32) -> Vec<Duration> {
    let queue = Queue::new(slots, 10_000, CONNECT_WAIT);
    let client = async |tenant, arrival, work| {
        sleep(arrival).await;
        let arrived = Instant::now();
        let _turn = queue.turn(tenant, Priority::New).await.ok()?;
        let waited = arrived.elapsed();
        sleep(work).await;
        Some(waited)
    };
    let others = (0..6000).map(|number| client(flood(number), WORK * number / 10, slow));
    let modest = (0..100).map(|number| client(MODEST, WORK * (5 * number + 40), WORK));
    let (_, waits) = tokio::join!(join_all(others), join_all(modest));
    waits.into_iter().flatten().collect()
}

const MODEST: u32 = 1;

#[tokio::test(start_paused = true)]
async fn a_tenant_passes_the_flood_of_another() {
    let waits = waits_beside(1, WORK, |_| 2).await;
    assert_eq!(waits.len(), 100);
    assert!(waits.iter().all(|wait| *wait <= 2 * WORK), "{waits:?}");
    let in_one_line = waits_beside(1, WORK, |_| MODEST).await;
    assert!(in_one_line.len() < 100 || in_one_line.iter().any(|wait| *wait > 2 * WORK));
}

#[tokio::test(start_paused = true)]
async fn slow_work_of_other_tenants_leaves_a_slot() {
    for flood in [|_| 2, |number| 2 + number % 3] {
        let waits = waits_beside(RESERVE_FROM, 60 * WORK, flood).await;
        assert_eq!(waits, [Duration::ZERO; 100]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_tenant_that_is_alone_uses_all_slots_but_the_reserve() {
    for (tenant, slots, expected) in [(0, 32, 32), (1, 32, 31), (1, 2, 2)] {
        let queue = Queue::new(slots, 100, CONNECT_WAIT);
        let turns = Vec::from_iter(std::iter::from_fn(|| queue.try_turn(tenant)));
        assert_eq!(turns.len(), expected);
    }
}
