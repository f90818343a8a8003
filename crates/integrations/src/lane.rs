//! Brings the messages of one partition to the target, one batch at a time.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use cluster::proto::{Borrow, DeadLetter, StreamRecord};
use cluster::{BorrowedPartition, Lent};
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep_until, timeout};

use crate::failure::{Failure, Kind};
use crate::health::Source;
use crate::message::{Message, Origin};
use crate::pace::Backoff;
use crate::probe::Probe;
use crate::run::{Attempt, Run};
use crate::window::{Settled, Window};

/// Time that a stopping lane gives its batch, and then its last commit.
const FINISH_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which finished messages are collected. After a crash they are sent again.
const COMMIT_DELAY: Duration = Duration::from_millis(100);
/// Pause after a batch of which nothing was sent.
const UNTRIED_DELAY: Duration = Duration::from_millis(10);

/// Waits for a future, or forever if there is none.
pub(crate) async fn wait_for<T>(future: Option<impl Future<Output = T>>) -> T {
    match future {
        Some(future) => future.await,
        None => std::future::pending().await,
    }
}

struct Lane<'a> {
    run: &'a Run,
    source: Source,
    origin: Origin,
    partition: BorrowedPartition,
    /// The last request, without its offsets and credit.
    member: Borrow,
    commit_at: Instant,
    window: Window,
    probe: &'a Probe,
    sending: Option<BoxFuture<'a, Attempt>>,
    backoff: Backoff,
    retry_at: Instant,
    /// The target is away. Further messages would only take memory.
    is_stalled: bool,
}

/// News from the partition.
enum Event {
    /// `None`: the request has failed.
    Answered(Option<Lent>),
    CommitEnded {
        has_succeeded: bool,
    },
}

/// Runs the lane of a partition until the run stops.
pub(crate) async fn run(run: &Run, place: usize) {
    let cluster = run.context.operator.cluster();
    let origin = Origin::new(&cluster.cluster_id(), run.stream.id, place);
    let probe = Probe::new(place, origin);
    let mut lane = Lane {
        run,
        source: Source::Lane(place),
        origin,
        partition: BorrowedPartition::new(cluster.streams(), &run.stream, place),
        member: Borrow {
            // Members with one client id exclude each other, so two nodes never have messages.
            client: run.stream.name.clone(),
            epoch: cluster.node_id().0,
            // It differs from that of this node's earlier runs.
            membership: run.context.operator.now_ms(),
            ..Borrow::default()
        },
        commit_at: Instant::now(),
        window: Window::new(),
        probe: &probe,
        sending: None,
        backoff: Backoff::default(),
        retry_at: Instant::now(),
        is_stalled: false,
    };
    while lane.step().await {}
    if let Some(sending) = lane.sending.take()
        && let Ok(attempt) = timeout(FINISH_TIMEOUT, sending).await
    {
        lane.settle(&attempt);
    }
    let last = lane.next_request(0);
    // Otherwise the partition notices the silence.
    let _ = timeout(FINISH_TIMEOUT, lane.partition.leave(last, usize::MAX)).await;
}

fn poll_event(partition: &mut BorrowedPartition, cx: &mut Context<'_>) -> Poll<Event> {
    match partition.poll_commit(cx) {
        Poll::Ready(has_succeeded) => Poll::Ready(Event::CommitEnded { has_succeeded }),
        Poll::Pending => partition.poll_answer(cx).map(Event::Answered),
    }
}

impl Lane<'_> {
    /// Handles one event. False: the run stops.
    async fn step(&mut self) -> bool {
        let due = self.retry_at.max(self.run.pace.resumes_at());
        if self.sending.is_none() && due <= Instant::now() {
            self.send();
        }
        let is_waiting = self.sending.is_none() && !self.window.is_empty();
        let credit = self.credit();
        if self.partition.needs_request(credit) {
            let request = self.next_request(credit);
            self.partition.request_loans(request);
        }
        tokio::select! {
            biased;
            () = self.run.stop.cancelled() => return false,
            () = sleep_until(self.commit_at), if self.partition.may_commit() => self.partition.commit(),
            event = poll_fn(|cx| poll_event(&mut self.partition, cx)) => match event {
                Event::Answered(Some(lent)) => self.take(lent),
                Event::Answered(None) => {}
                Event::CommitEnded { has_succeeded } => self.schedule_commit(has_succeeded),
            },
            attempt = wait_for(self.sending.as_mut()) => {
                self.sending = None;
                self.settle(&attempt);
            }
            () = sleep_until(due), if is_waiting => {}
        }
        true
    }

    /// The number of messages to ask the partition for.
    fn credit(&self) -> u32 {
        let is_held_up = self.is_stalled && !self.window.is_empty();
        if is_held_up || self.partition.has_dead_letters() {
            return 0;
        }
        self.window.room() as u32
    }

    fn next_request(&mut self, credit: u32) -> Borrow {
        self.member.number += 1;
        Borrow {
            credit,
            ..self.member.clone()
        }
    }

    /// Sets the time of the next commit. Dead letters hold up borrowing, so they do not wait.
    fn schedule_commit(&mut self, has_succeeded: bool) {
        let has_more = has_succeeded && self.partition.has_dead_letters();
        self.commit_at = Instant::now() + if has_more { Duration::ZERO } else { COMMIT_DELAY };
    }

    fn take(&mut self, answer: Lent) {
        if answer.is_rewound {
            self.window = Window::new();
            self.sending = None;
        }
        for lent in answer.page.records {
            let mut record = lent.record.unwrap_or_default();
            if self.run.definition.has_one_order {
                record.publisher_key = 0;
            }
            match Message::new(self.origin, lent.offset, record) {
                Ok(message) => self.window.add(message),
                Err(record) => self.dead_letter(lent.offset, record, "the stored message is damaged"),
            }
        }
        if self.window.is_empty() {
            self.run.context.health.pass(self.source);
        }
    }

    fn send(&mut self) {
        let expired = self.window.expire(self.run.context.operator.now_ms());
        self.finish(&expired);
        let batch = self.window.next_batch(self.run.batch_max());
        if batch.is_empty() {
            return;
        }
        let run = self.run;
        let probe = self.probe;
        let search = self.window.search_for(&batch, run.passed());
        self.sending = Some(Box::pin(async move {
            let attempt = run.attempt(batch).await;
            // The probe comes second, so that a target that has recovered gets all in order.
            if let Some(search) = search
                && attempt.is_in_doubt()
            {
                probe.send(run, &search).await;
            }
            attempt
        }));
    }

    fn settle(&mut self, attempt: &Attempt) {
        let settled = self
            .window
            .settle(&attempt.batch, &attempt.outcomes, attempt.evidence);
        self.finish(&settled);
        let health = &self.run.context.health;
        let now = Instant::now();
        let has_advanced = attempt.has_passed() || !settled.rejected.is_empty();
        if has_advanced {
            self.backoff = Backoff::default();
            health.progress();
        }
        self.is_stalled = match &settled.failure {
            Some(failure) if failure.kind == Kind::Split => false,
            Some(failure) => self.fail(failure, now),
            None if has_advanced => {
                if !self.window.has_doubts() {
                    health.pass(self.source);
                }
                false
            }
            None => {
                self.retry_at = now + UNTRIED_DELAY;
                true
            }
        };
    }

    /// Backs off. True: the failure is not about any message.
    fn fail(&mut self, failure: &Arc<Failure>, now: Instant) -> bool {
        self.run.context.health.fail(self.source, failure);
        self.retry_at = now + self.backoff.next_delay();
        if let Some(time) = failure.retry_after {
            self.run.pace.pause(time, now);
        }
        if failure.kind == Kind::Gone {
            self.run.gone.notify_one();
        }
        !self.window.has_doubts()
    }

    fn finish(&mut self, settled: &Settled) {
        for offset in &settled.delivered {
            self.partition.finish(*offset);
        }
        for offset in &settled.expired {
            self.partition.expire(*offset);
        }
        let counters = &self.run.context.health.counters;
        counters.delivered.increment(settled.delivered.len() as u64);
        for (message, failure) in &settled.rejected {
            self.dead_letter(message.offset, message.record.clone(), &failure.text);
        }
    }

    fn dead_letter(&mut self, offset: u64, record: StreamRecord, answer: &str) {
        let health = &self.run.context.health;
        health.counters.rejected.increment(1);
        health.note("a message became a dead letter", answer);
        let letter = DeadLetter {
            offset,
            deliveries: 1,
            member: self.member.client.clone(),
            failed_at_ms: self.run.context.operator.now_ms(),
            answer: answer.to_owned(),
        };
        self.partition.dead_letter(letter, record);
    }
}
