//! Keeps the runtime's queue short when very many connections wake at once, as for a message to a
//! whole fleet, a reload, or the restart of a load balancer.
//!
//! tokio has no priorities, so heartbeats, leases and other clients would wait for the whole crowd.
//! A connection that finds the queue long therefore steps aside into a line, which costs far less
//! than its turn. The lines are released as fast as the runtime works them off.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeMetrics};
use tokio::time::{Instant, sleep};

/// The runtime is crowded if more tasks than this wait in its global queue.
const QUEUED_MAX: usize = 1024;
/// The number of tasks that are released together. `Urgency::Asked` may always use all of it. The
/// other lines share what it and the tasks in the global queue leave over.
const RELEASED_MAX: usize = 32;
/// Tasks that each line releases in any case, so that none starves.
const RELEASED_MIN: usize = 4;
/// A node whose tasks wait this long for their turn is saturated.
const TURN_WAIT_MAX: Duration = Duration::from_millis(25);
/// The longest pause of a saturated node's listener. New connections wait in the kernel meanwhile.
const GIVE_WAY_MAX: Duration = Duration::from_millis(100);

/// The reason why a task wants to run, from the highest priority to the lowest. Each has a line.
#[derive(Clone, Copy)]
pub(crate) enum Urgency {
    /// A connected client has sent something, or its deadline has come.
    Asked,
    /// Longer work goes on: a connection begins, ends or resumes, or a shard has answered.
    UnderWay,
    /// The node has something for the client, and may have the same for all others.
    Unasked,
}

/// The tasks that have stepped aside. Each is at most once in each line.
pub struct Crowd {
    runtime: RuntimeMetrics,
    lines: Mutex<Lines>,
}

#[derive(Default)]
struct Lines {
    by_urgency: [Line; 3],
    is_releasing: bool,
}

#[derive(Default)]
struct Line {
    wakers: VecDeque<Waker>,
    /// The number of the last task that has left the line.
    released: u64,
}

/// A task's number in each line, or 0 where it does not wait.
#[derive(Default, PartialEq)]
pub(crate) struct Tickets([u64; 3]);

impl Line {
    fn join(&mut self, ticket: &mut u64, waker: &Waker) {
        if *ticket == 0 {
            self.wakers.push_back(waker.clone());
            *ticket = self.released + self.wakers.len() as u64;
        }
    }

    /// Clears a ticket and returns true, if its task has been released.
    fn redeem(&self, ticket: &mut u64) -> bool {
        let is_released = (1..=self.released).contains(ticket);
        if is_released {
            *ticket = 0;
        }
        is_released
    }

    fn release(&mut self, count: usize, released: &mut Vec<Waker>) {
        let count = count.max(RELEASED_MIN).min(self.wakers.len());
        released.extend(self.wakers.drain(..count));
        self.released += count as u64;
        if self.wakers.is_empty() {
            self.wakers.shrink_to(QUEUED_MAX);
        }
    }
}

impl Crowd {
    /// The crowd of the current runtime.
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            runtime: Handle::current().metrics(),
            lines: Mutex::default(),
        })
    }

    /// Ready if the task may work now. Otherwise it is woken for its turn.
    pub(crate) fn poll_turn(
        self: &Arc<Self>,
        tickets: &mut Tickets,
        cx: &Context<'_>,
        urgency: impl FnOnce() -> Urgency,
    ) -> Poll<()> {
        let is_crowded = self.runtime.global_queue_depth() > QUEUED_MAX;
        if !is_crowded && *tickets == Tickets::default() {
            return Poll::Ready(());
        }
        let urgency = urgency() as usize;
        let mut lines = self.lines.lock();
        let mut is_released = false;
        for (line, ticket) in lines.by_urgency.iter().zip(&mut tickets.0) {
            is_released |= line.redeem(ticket);
        }
        if is_released || !is_crowded {
            return Poll::Ready(());
        }
        lines.by_urgency[urgency].join(&mut tickets.0[urgency], cx.waker());
        if !std::mem::replace(&mut lines.is_releasing, true) {
            tokio::spawn(Arc::clone(self).release_all());
        }
        Poll::Pending
    }

    /// Wraps a future so that each poll waits for its turn. It serves the start and the end of an
    /// MQTT connection, and a whole connection to the API.
    pub fn in_turns<F: Future>(self: &Arc<Self>, work: F) -> impl Future<Output = F::Output> + use<F> {
        let crowd = Arc::clone(self);
        let mut work = Box::pin(work);
        let mut tickets = Tickets::default();
        std::future::poll_fn(move |cx| {
            ready!(crowd.poll_turn(&mut tickets, cx, || Urgency::UnderWay));
            work.as_mut().poll(cx)
        })
    }

    /// Lets the waiting tasks and begun connections run, and rests if that took long. A listener
    /// calls this, so that a reconnect storm waits in the kernel.
    pub(crate) async fn give_way(&self) {
        let begun = Instant::now();
        tokio::task::yield_now().await;
        let mut ticket = 0;
        let line_has_passed = std::future::poll_fn(|cx| {
            let line = &mut self.lines.lock().by_urgency[Urgency::UnderWay as usize];
            if line.wakers.is_empty() || line.redeem(&mut ticket) {
                return Poll::Ready(());
            }
            line.join(&mut ticket, cx.waker());
            Poll::Pending
        });
        line_has_passed.await;
        let waited = begun.elapsed();
        if waited > TURN_WAIT_MAX {
            sleep(waited.min(GIVE_WAY_MAX)).await;
        }
    }

    async fn release_all(self: Arc<Self>) {
        while self.release_some() {
            // This also lets the runtime look at sockets and timers.
            tokio::task::yield_now().await;
        }
    }

    /// Wakes the first tasks of the lines. Returns false if there were none.
    fn release_some(&self) -> bool {
        let room = RELEASED_MAX.saturating_sub(self.runtime.global_queue_depth());
        let mut released = Vec::new();
        let mut lines = self.lines.lock();
        let [asked, under_way, unasked] = &mut lines.by_urgency;
        asked.release(RELEASED_MAX, &mut released);
        under_way.release(room.saturating_sub(released.len()), &mut released);
        unasked.release(room.saturating_sub(released.len()), &mut released);
        let any = !released.is_empty();
        lines.is_releasing = any;
        drop(lines);
        released.into_iter().for_each(Waker::wake);
        any
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use super::*;

    const TASKS: usize = 50_000;

    /// Queues many tasks at once. Returns how many of them have worked before each one. A task
    /// without an urgency is not a connection, and never steps aside.
    fn turns(urgency_of: fn(usize) -> Option<Urgency>) -> Vec<usize> {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let crowd = runtime.block_on(async { Crowd::new() });
        let worked = Arc::new(AtomicUsize::new(0));
        let spawn = |number| {
            let crowd = Arc::clone(&crowd);
            let worked = Arc::clone(&worked);
            let mut tickets = Tickets::default();
            runtime.spawn(std::future::poll_fn(move |cx| {
                if let Some(urgency) = urgency_of(number) {
                    ready!(crowd.poll_turn(&mut tickets, cx, || urgency));
                }
                Poll::Ready(worked.fetch_add(1, Relaxed))
            }))
        };
        let tasks: Vec<_> = (0..TASKS).map(spawn).collect();
        tasks
            .into_iter()
            .map(|task| runtime.block_on(task).unwrap())
            .collect()
    }

    #[test]
    fn the_cluster_and_waiting_clients_pass_a_crowd_that_is_served_in_order() {
        let turns = turns(|number| match number {
            40_000 => None,
            40_001 => Some(Urgency::Asked),
            _ => Some(Urgency::Unasked),
        });
        assert!(turns[40_000] < 4000 && turns[40_001] < 4000);
        assert!(turns[..40_000].is_sorted());
    }

    #[test]
    fn without_the_lines_a_task_waits_for_the_whole_crowd() {
        assert_eq!(turns(|_| None)[40_000], 40_000);
    }

    #[test]
    fn deliveries_do_not_starve_behind_a_storm() {
        let turns = turns(|number| match number {
            40_000 => Some(Urgency::Unasked),
            _ => Some(Urgency::UnderWay),
        });
        assert!(turns[40_000] < 4000);
    }
}
