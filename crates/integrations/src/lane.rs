//! Brings the messages of one partition to the target, one batch at a time, with retries beside it.

use std::future::poll_fn;

use std::task::{Context, Poll};
use std::time::Duration;

use cluster::proto::{Borrow, DeadLetter, RetriedMessage, StreamRecord};
use cluster::{BorrowedPartition, Lent};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::attempt::{Attempt, Track};
use crate::failure::Kind;
use crate::health::Source;
use crate::message::{Message, Origin};
use crate::pace::UNTRIED_DELAY;
use crate::run::Run;
use crate::window::{Failures, Retry, Scheduler};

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
    window: Scheduler,
    attempts: FuturesUnordered<BoxFuture<'a, Attempt>>,
    /// Ends with the offset of the first failing message, if that has left the backlog.
    skip_check: Option<BoxFuture<'a, Option<u64>>>,
    /// Attempts since the last one that finished a message.
    fruitless_attempts: u32,
    makes_room_at: Instant,
    next_batch_at: Instant,
    /// The target is not connected. Further messages would only take memory.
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
    let failures = run.history.failures.lock().remove(&place).unwrap_or_default();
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
        window: Scheduler::new(run.definition.order_by, run.definition.has_one_order, failures),
        attempts: FuturesUnordered::new(),
        skip_check: None,
        fruitless_attempts: 0,
        makes_room_at: Instant::now(),
        next_batch_at: Instant::now(),
        is_stalled: false,
    };
    while lane.step().await {}
    run.history
        .failures
        .lock()
        .insert(place, std::mem::take(&mut lane.window.failures));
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
        if !is_stopping && self.resumes_at() <= now {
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
        let tick = self.window.is_troubled().then_some(now + RETRY_INTERVAL);
        let ready_at = self.window.ready_at();
        [tick, ready_at, Some(self.resumes_at())]
            .into_iter()
            .flatten()
            .filter(|due| *due > now)
            .min()
    }

    /// The time from which it may send. After a pause for all, the lane that has failed most often
    /// goes first. Otherwise the same lanes would always use up the target's quota.
    fn resumes_at(&self) -> Instant {
        let Some(pause_end) = self.run.history.breaker.lock().resumes_at else {
            return self.next_batch_at;
        };
        self.next_batch_at
            .max(pause_end + RETRY_INTERVAL / self.fruitless_attempts.saturating_add(1))
    }

    /// Ends the loans of parked messages whose turn has come. The partition lends them again first.
    fn return_parked(&mut self, now: Instant) {
        if !self.window.is_troubled() || now < self.makes_room_at {
            return;
        }
        self.makes_room_at = now + RETRY_INTERVAL;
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
        let is_held_up = self.is_stalled && self.window.ready_at().is_some();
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
        let definition = &self.run.definition;
        if answer.is_rewound {
            self.window = Scheduler::new(definition.order_by, definition.has_one_order, Failures::new());
            self.attempts.clear();
            self.skip_check = None;
            self.report_retried();
        }
        let now = Instant::now();
        let now_ms = self.run.context.operator.now_ms();
        let batch_wait = self.run.batch_wait(now);
        for lent in answer.page.records {
            match Message::new(self.origin, lent.offset, lent.record.unwrap_or_default()) {
                Ok(message) if definition.selects(&message) => {
                    definition.hints.lock().observe(&message, &definition.each, true);
                    let age = Duration::from_millis(now_ms.saturating_sub(message.record.stored_at_ms));
                    self.window.add(message, now + batch_wait.saturating_sub(age));
                }
                Ok(message) => {
                    definition.hints.lock().observe(&message, &definition.each, false);
                    self.run.context.health.counters.filtered.increment(1);
                    self.partition.finish(lent.offset);
                }
                Err(record) => self.dead_letter(lent.offset, record, 1, "the stored message is damaged"),
            }
        }
        if self.window.ready_at().is_none() {
            self.run.context.health.pass(Source::Lane(self.place));
        }
    }

    /// Begins the batches that are due.
    fn send(&mut self, now: Instant) {
        let run = self.run;
        let count_max = run.batch_max();
        for track in Track::ALL {
            if !self
                .window
                .may_send(track, count_max, now, &run.history.breaker.lock())
            {
                continue;
            }
            self.expire();
            let breaker = run.history.breaker.lock();
            if let Some(batch) = self.window.next_batch(track, count_max, now, &breaker) {
                self.attempts.push(Box::pin(run.attempt(batch)));
            }
        }
    }

    fn expire(&mut self) {
        let now_ms = self.run.context.operator.now_ms();
        for offset in self.window.remove(|message| message.has_expired(now_ms)) {
            self.partition.expire(offset);
        }
    }

    fn settle(&mut self, attempt: &Attempt) {
        let settled = self.window.settle(attempt, &mut self.run.history.breaker.lock());
        let health = &self.run.context.health;
        for offset in &settled.delivered {
            self.partition.finish(*offset);
        }
        health
            .counters
            .delivered
            .increment(settled.delivered.len() as u64);
        for letter in &settled.dead_letters {
            let record = letter.message.record.clone();
            self.dead_letter(
                letter.message.offset,
                record,
                letter.attempts,
                &letter.failure.text,
            );
        }
        self.report_retried();

        let has_advanced = attempt.has_passed() || !settled.dead_letters.is_empty();
        self.fruitless_attempts = self.fruitless_attempts.saturating_add(1);
        if has_advanced {
            self.fruitless_attempts = 0;
            health.progress();
        }
        let source = Source::Lane(self.place);
        match &settled.failure {
            Some(failure) => health.fail(source, failure),
            None if has_advanced && self.window.failures.is_empty() => health.pass(source),
            None => {}
        }
        let kind = settled.failure.map(|failure| failure.kind);
        if kind == Some(Kind::Gone) {
            self.run.gone.notify_one();
        }
        self.is_stalled = !has_advanced && attempt.failures().next().is_none();
        if self.is_stalled {
            self.next_batch_at = attempt.ended + UNTRIED_DELAY;
        }
    }

    /// Shows the first failing message to operators, and watches whether they skip it.
    fn report_retried(&mut self) {
        let run = self.run;
        let place = self.place;
        let may_be_at_fault = |retry: &&Retry| !retry.failure.kind.is_of_target();
        let Some(retry) = self.window.failures.values().find(may_be_at_fault) else {
            return run.context.health.set_retried(place, None);
        };
        let message = &retry.message;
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
        // A message that is being sent stays until the next check.
        for offset in self.window.remove(|message| Some(message.offset) == skipped) {
            self.partition.release(offset);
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
