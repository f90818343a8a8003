//! Brings the messages of one partition to the target, one batch at a time, with retries beside it.

use std::future::poll_fn;

use std::task::{Context, Poll};
use std::time::Duration;

use cluster::proto::{Borrow, DeadLetter, RetriedMessage, StreamRecord};
use cluster::{BorrowedPartition, Lent};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::attempt::{Attempt, Purpose};
use crate::failure::Kind;
use crate::health::Source;
use crate::message::{Message, Origin};
use crate::pace::{Backoff, UNTRIED_DELAY};
use crate::run::Run;
use crate::window::{Settled, Window};

/// Time that a stopping lane gives its last commit.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);
/// Intervals at which a lane with failures looks for due retries, and for a skipped message.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const SKIP_INTERVAL: Duration = Duration::from_secs(1);
/// Time for which finished messages are collected. After a crash they are sent again.
const COMMIT_DELAY: Duration = Duration::from_millis(100);
/// Size of uncommitted dead letters from which borrowing waits for their commits.
const LETTER_BYTES_MAX: usize = 256 << 10;

/// Waits for a future, or forever if there is none.
pub(crate) async fn wait_for<T>(future: Option<impl Future<Output = T>>) -> T {
    match future {
        Some(future) => future.await,
        None => std::future::pending().await,
    }
}

struct Lane<'a> {
    run: &'a Run,
    place: usize,
    origin: Origin,
    partition: BorrowedPartition,
    /// The last request, without its offsets and credit.
    member: Borrow,
    commit_at: Instant,
    /// The size of the dead letters since the last time that none waited for a commit.
    letter_bytes: usize,
    window: Window,
    attempts: FuturesUnordered<BoxFuture<'a, Attempt>>,
    /// One of the attempts is not a retry.
    has_open_batch: bool,
    /// Ends with the offset of the first failing message, if that has left the backlog.
    skip_check: Option<BoxFuture<'a, Option<u64>>>,
    backoff: Backoff,
    next_batch_at: Instant,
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

    let mut lane = Lane {
        run,
        place,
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
        letter_bytes: 0,
        window: Window::new(run.definition.has_one_order),
        attempts: FuturesUnordered::new(),
        has_open_batch: false,
        skip_check: None,
        backoff: Backoff::default(),
        next_batch_at: Instant::now(),
        is_stalled: false,
    };
    lane.window
        .inherit(run.history.failures.lock().remove(&place).unwrap_or_default());
    while lane.step().await {}
    run.history
        .failures
        .lock()
        .insert(place, lane.window.take_failures(Instant::now()));
    lane.attempts.clear();
    let last = lane.next_request(0);
    // Otherwise the partition notices the silence.
    let _ = timeout(LEAVE_TIMEOUT, lane.partition.leave(last, usize::MAX)).await;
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
        let is_stopping = self.run.stop.is_cancelled();
        if is_stopping && self.attempts.is_empty() {
            return false;
        }
        let now = Instant::now();
        if !is_stopping && self.run.pace.resumes_at() <= now {
            self.send(now);
        }
        self.return_parked(now);
        if !self.partition.has_dead_letters() {
            self.letter_bytes = 0;
        }
        let due = self.next_due(now);
        let credit = self.credit();
        if self.partition.needs_request(credit) {
            let request = self.next_request(credit);
            self.partition.request_loans(request);
        }
        tokio::select! {
            biased;
            () = self.run.stop.cancelled(), if !is_stopping => {}
            () = sleep_until(self.commit_at), if self.partition.may_commit() => self.partition.commit(),
            event = poll_fn(|cx| poll_event(&mut self.partition, cx)) => match event {
                Event::Answered(Some(lent)) => self.take(lent),
                Event::Answered(None) => {}
                Event::CommitEnded { has_succeeded } => self.schedule_commit(has_succeeded),
            },
            Some(attempt) = self.attempts.next() => self.settle(&attempt),
            // It comes behind the attempts, which the target may have ended for it.
            () = self.run.abandon.cancelled() => return false,
            skipped = wait_for(self.skip_check.as_mut()) => self.end_skip_check(skipped),
            () = wait_for(due.map(sleep_until)) => {}
        }
        true
    }

    /// The time at which it may have something to send without an event.
    fn next_due(&self, now: Instant) -> Option<Instant> {
        if self.window.has_failures() {
            return Some(now + RETRY_INTERVAL);
        }
        let due = self.next_batch_at.max(self.run.pace.resumes_at());
        (due > now && !self.window.is_empty()).then_some(due)
    }

    /// Ends the loans of parked messages whose turn has come. The partition lends them again first.
    fn return_parked(&mut self, now: Instant) {
        let returned = self.window.make_room(now);
        if !returned.is_empty() {
            for offset in returned.ranges().flatten() {
                self.partition.release(offset);
            }
            // The answer to the open request would have later messages.
            self.partition.cancel_request();
        }
    }

    /// The number of messages to ask the partition for.
    fn credit(&self) -> u32 {
        let is_held_up = self.is_stalled && !self.window.is_empty();
        if is_held_up || self.letter_bytes >= LETTER_BYTES_MAX {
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

    /// Sets the time of the next commit.
    fn schedule_commit(&mut self, has_succeeded: bool) {
        let is_urgent = has_succeeded && self.letter_bytes >= LETTER_BYTES_MAX;
        self.commit_at = Instant::now() + if is_urgent { Duration::ZERO } else { COMMIT_DELAY };
    }

    fn take(&mut self, answer: Lent) {
        if answer.is_rewound {
            self.window = Window::new(self.run.definition.has_one_order);
            self.attempts.clear();
            self.has_open_batch = false;
            self.skip_check = None;
            self.report_retried();
        }
        for lent in answer.page.records {
            match Message::new(self.origin, lent.offset, lent.record.unwrap_or_default()) {
                Ok(message) if self.run.definition.selects(&message) => self.window.add(message),
                Ok(_) => {
                    self.run.context.health.counters.filtered.increment(1);
                    self.partition.finish(lent.offset);
                }
                Err(record) => self.dead_letter(lent.offset, record, 1, "the stored message is damaged"),
            }
        }
        if self.window.is_empty() {
            self.run.context.health.pass(Source::Lane(self.place));
        }
    }

    /// Begins the retries and the batch that are due.
    fn send(&mut self, now: Instant) {
        let run = self.run;
        let is_batch_due = !self.has_open_batch && self.next_batch_at <= now;
        if !is_batch_due && !self.window.has_failures() {
            return;
        }
        let expired = self.window.expire(run.context.operator.now_ms());
        if !expired.expired.is_empty() {
            self.finish(&expired);
        }
        loop {
            let open = self.attempts.len() - usize::from(self.has_open_batch);
            let Some(retry) = self.window.next_retry(open, now, &run.history.evidence.lock()) else {
                break;
            };
            self.attempts.push(Box::pin(run.attempt(retry)));
        }
        if is_batch_due {
            let batch = self.window.next_batch(run.batch_max(), now);
            self.has_open_batch = batch.is_some();
            self.is_stalled &= batch.is_some();
            if let Some(batch) = batch {
                self.attempts.push(Box::pin(run.attempt(batch)));
            }
        }
    }

    fn settle(&mut self, attempt: &Attempt) {
        let settled = self.window.settle(attempt, &mut self.run.history.evidence.lock());
        self.finish(&settled);
        let health = &self.run.context.health;
        let source = Source::Lane(self.place);
        let has_advanced = attempt.has_passed() || !settled.rejected.is_empty();
        if has_advanced {
            self.backoff = Backoff::default();
            self.next_batch_at = attempt.ended;
            health.progress();
        }
        match &settled.failure {
            Some(failure) if failure.kind != Kind::Split => health.fail(source, failure),
            None if has_advanced && !self.window.has_failures() => health.pass(source),
            _ => {}
        }
        if let Some(time) = settled.pause {
            self.run.pace.pause(time, attempt.ended);
        }
        let kind = settled.failure.map(|failure| failure.kind);
        if kind == Some(Kind::Gone) {
            self.run.gone.notify_one();
        }
        if attempt.batch.purpose == Purpose::First {
            let delay = match kind {
                Some(kind) if kind.is_of_target() || kind == Kind::Busy => self.backoff.next_delay(),
                None if !has_advanced => UNTRIED_DELAY,
                _ => Duration::ZERO,
            };
            self.has_open_batch = false;
            self.is_stalled = !delay.is_zero();
            self.next_batch_at = attempt.ended + delay;
        }
    }

    /// Shows the first failing message to operators, and watches whether they skip it.
    fn report_retried(&mut self) {
        let run = self.run;
        let place = self.place;
        let Some((message, retry)) = self.window.first_failure() else {
            return run.context.health.set_retried(place, None);
        };
        let offset = message.offset;
        let report = RetriedMessage {
            partition: place as u32,
            offset,
            id: message.id(),
            topic: message.publication.topic.clone(),
            client: message.publication.publisher.clone(),
            answer: retry.failure.text.clone(),
            attempts: retry.attempts,
        };
        run.context.health.set_retried(place, Some((retry.since, report)));
        self.skip_check.get_or_insert_with(|| {
            Box::pin(async move {
                sleep(SKIP_INTERVAL).await;
                let streams = run.context.operator.cluster().streams();
                let stored = streams.unfinished(&run.stream, place, offset).await;
                matches!(stored, Ok(None)).then_some(offset)
            })
        });
    }

    fn end_skip_check(&mut self, skipped: Option<u64>) {
        self.skip_check = None;
        let Some(offset) = skipped else {
            return self.report_retried();
        };
        self.partition.release(offset);
        let settled = self.window.forget(offset);
        self.finish(&settled);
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
        for rejection in &settled.rejected {
            let message = &rejection.message;
            self.dead_letter(
                message.offset,
                message.record.clone(),
                rejection.attempts,
                &rejection.failure.text,
            );
        }
        self.report_retried();
    }

    fn dead_letter(&mut self, offset: u64, record: StreamRecord, deliveries: u32, answer: &str) {
        let health = &self.run.context.health;
        health.counters.rejected.increment(1);
        health.note("a message became a dead letter", answer);
        let letter = DeadLetter {
            offset,
            deliveries,
            member: self.member.client.clone(),
            failed_at_ms: self.run.context.operator.now_ms(),
            answer: answer.to_owned(),
        };
        self.letter_bytes += record.publication.len() + answer.len();
        self.partition.dead_letter(letter, record);
    }
}
