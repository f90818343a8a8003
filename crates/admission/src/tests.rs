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
            let share = useful_share(load, patience, async || queue.turn(Priority::New).await.ok()).await;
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
        if let Ok(_turn) = queue.turn(priority).await {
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
            let turn = queue.turn(priority).await;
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
    let mut gone = Box::pin(queue.turn(Priority::New));
    assert!((&mut gone).now_or_never().is_none());
    queue.set_slots(1);
    assert!(queue.try_turn().is_none());
    drop(gone);
    let turn = queue.try_turn();
    assert!(turn.is_some() && queue.try_turn().is_none());
}
