//! A lane: the task that delivers one partition of an integration's backlog to the target.
//!
//! The partition's leader, which may be another node, *lends* messages to the lane. They stay
//! stored until the lane *commits* them as finished. The [`BatchScheduler`] decides what is sent
//! and retried, and the lane does the I/O and the waiting for it.
//!
//! For example, the lane borrows offsets 0 to 99, and sends them as one batch. The target rejects 7
//! for good and takes the rest. The next commit finishes all 100, with 7 as a dead letter. If the
//! node crashes before that commit, the next lane sends them again.
//!
//! Invariants:
//! - A message is finished only if it is delivered, filtered out, expired or a dead letter.
//! - The lane asks for no more messages than the scheduler has room for.

use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Duration;

use cluster::proto::{Borrow, DeadLetter, RetriedMessage, StreamRecord};
use cluster::{BorrowedPartition, Lent};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::attempt::{Attempt, Track, tenant_of_key};
use crate::failure::Kind;
use crate::health::Source;
use crate::message::{Message, Origin};
use crate::pace::UNTRIED_DELAY;
use crate::run::IntegrationRun;
use crate::scheduler::{BatchScheduler, Failures, RetryState};

/// Time that a stopping lane gives its last commit.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);
/// Intervals at which a lane with failures looks for due retries, and for a skipped message.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const SKIP_INTERVAL: Duration = Duration::from_secs(1);
/// Time for which finished messages are collected. After a crash they are sent again.
const COMMIT_DELAY: Duration = Duration::from_millis(100);
/// Size of uncommitted dead letters from which borrowing waits for their commits.
const DEAD_LETTER_BYTES_MAX: usize = 256 << 10;

/// Waits for a future, or forever if there is none.
pub(crate) async fn wait_for<T>(future: Option<impl Future<Output = T>>) -> T {
    match future {
        Some(future) => future.await,
        None => std::future::pending().await,
    }
}

struct Lane<'a> {
    run: &'a IntegrationRun,
    /// The index of the partition in its stream.
    place: usize,
    /// The part of each message id that identifies the partition.
    origin: Origin,
    partition: BorrowedPartition,
    /// The template for requests to borrow: this lane's identity, and the last request's number.
    member: Borrow,
    commit_at: Instant,
    /// The bytes of dead letters made since all of them were last committed.
    dead_letter_bytes: usize,
    scheduler: BatchScheduler,
    attempts: FuturesUnordered<BoxFuture<'a, Attempt>>,
    /// A check whether an operator has skipped the first failing message. If so, it yields the
    /// offset.
    skip_check: Option<BoxFuture<'a, Option<u64>>>,
    /// Attempts since the last one that finished a message.
    fruitless_attempts: u32,
    /// The earliest time for the next `return_parked`, which scans all messages.
    makes_room_at: Instant,
    next_batch_at: Instant,
    /// Whether the last attempt tried no message, as when the target is not connected. Borrowing
    /// more would then only take memory.
    is_stalled: bool,
    /// Whether the lane marks each message with its tenant. This never changes while the lane runs,
    /// because all messages of an order key must belong to one tenant.
    names_tenants: bool,
}

/// News from the partition.
enum Event {
    /// The answer to a request to borrow, or `None` if the request failed.
    Answered(Option<Lent>),
    CommitEnded {
        has_succeeded: bool,
    },
}

/// Runs the lane of a partition until the run stops.
pub(crate) async fn run(run: &IntegrationRun, place: usize) {
    let cluster = run.context.operator.cluster();
    let origin = Origin::new(&cluster.first_id(), run.stream.id, place);
    let failures = run.history.failures.lock().remove(&place).unwrap_or_default();
    let mut lane = Lane {
        run,
        place,
        origin,
        partition: BorrowedPartition::new(cluster.streams(), &run.stream, place),
        member: Borrow {
            // The partition lends nothing to a client id with two members. All nodes use this id,
            // so two of them never hold messages at once.
            client: run.stream.name.clone(),
            epoch: cluster.node_id().0,
            // The time tells this run from earlier runs on the same node.
            membership: run.context.operator.now_ms(),
            ..Borrow::default()
        },
        commit_at: Instant::now(),
        dead_letter_bytes: 0,
        scheduler: BatchScheduler::new(run.definition.order_by, run.definition.has_one_order, failures),
        attempts: FuturesUnordered::new(),
        skip_check: None,
        fruitless_attempts: 0,
        makes_room_at: Instant::now(),
        next_batch_at: Instant::now(),
        is_stalled: false,
        names_tenants: run.serves_tenants_apart(),
    };
    while lane.step().await {}
    run.history
        .failures
        .lock()
        .insert(place, std::mem::take(&mut lane.scheduler.failures));
    lane.attempts.clear();
    let last = lane.next_request(0);
    // If leaving fails, the partition ends the loans once it notices the lane's silence.
    let _ = timeout(LEAVE_TIMEOUT, lane.partition.leave(last, usize::MAX)).await;
}

fn poll_event(partition: &mut BorrowedPartition, cx: &mut Context<'_>) -> Poll<Event> {
    match partition.poll_commit(cx) {
        Poll::Ready(has_succeeded) => Poll::Ready(Event::CommitEnded { has_succeeded }),
        Poll::Pending => partition.poll_answer(cx).map(Event::Answered),
    }
}

impl Lane<'_> {
    /// Starts the work that is due, and handles one event. Returns false when the lane has to stop.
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
            self.dead_letter_bytes = 0;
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
                Event::Answered(Some(lent)) => self.add_lent(lent),
                Event::Answered(None) => {}
                Event::CommitEnded { has_succeeded } => self.schedule_commit(has_succeeded),
            },
            Some(attempt) = self.attempts.next() => self.settle(&attempt),
            // Attempts are polled first: the target may have just ended them with partial results.
            () = self.run.abandon.cancelled() => return false,
            skipped = wait_for(self.skip_check.as_mut()) => self.end_skip_check(skipped),
            () = wait_for(due.map(sleep_until)) => {}
        }
        true
    }

    /// The next time at which the lane has to wake up even without an event.
    fn next_due(&self, now: Instant) -> Option<Instant> {
        let tick = self.scheduler.needs_upkeep().then_some(now + RETRY_INTERVAL);
        let ready_at = self.scheduler.ready_at();
        [tick, ready_at, Some(self.resumes_at())]
            .into_iter()
            .flatten()
            .filter(|due| *due > now)
            .min()
    }

    /// The earliest time at which the lane may send. After the target has paused all lanes, the one
    /// with the most failures goes first. Otherwise the same lanes would always use up the quota.
    fn resumes_at(&self) -> Instant {
        let Some(pause_end) = self.run.history.breaker.lock().resumes_at else {
            return self.next_batch_at;
        };
        self.next_batch_at
            .max(pause_end + RETRY_INTERVAL / self.fruitless_attempts.saturating_add(1))
    }

    /// Gives *parked* messages back once they can be sent, so that the partition lends them again.
    /// The scheduler has dropped them from memory while they waited behind a failing message.
    fn return_parked(&mut self, now: Instant) {
        if !self.scheduler.needs_upkeep() || now < self.makes_room_at {
            return;
        }
        self.makes_room_at = now + RETRY_INTERVAL;
        let returned = self.scheduler.make_room(now);
        if !returned.is_empty() {
            for offset in returned.ranges().flatten() {
                self.partition.release(offset);
            }
            // The pending request would bring later messages ahead of the returned ones.
            self.partition.cancel_request();
        }
    }

    /// The number of messages to ask the partition for.
    fn credit(&self) -> u32 {
        let is_held_up = self.is_stalled && self.scheduler.ready_at().is_some();
        if is_held_up || self.dead_letter_bytes >= DEAD_LETTER_BYTES_MAX {
            return 0;
        }
        self.scheduler.room() as u32
    }

    fn next_request(&mut self, credit: u32) -> Borrow {
        self.member.number += 1;
        Borrow {
            credit,
            ..self.member.clone()
        }
    }

    fn schedule_commit(&mut self, has_succeeded: bool) {
        let is_urgent = has_succeeded && self.dead_letter_bytes >= DEAD_LETTER_BYTES_MAX;
        self.commit_at = Instant::now() + if is_urgent { Duration::ZERO } else { COMMIT_DELAY };
    }

    /// Passes borrowed messages to the scheduler, except those that are filtered out or damaged.
    fn add_lent(&mut self, answer: Lent) {
        let definition = &self.run.definition;
        if answer.is_rewound {
            // An operator has moved the stream's position, which voids all earlier loans.
            self.scheduler =
                BatchScheduler::new(definition.order_by, definition.has_one_order, Failures::new());
            self.attempts.clear();
            self.skip_check = None;
            self.report_retried();
        }
        let now = Instant::now();
        let now_ms = self.run.context.operator.now_ms();
        let batch_wait = self.run.batch_wait(now);
        for lent in answer.page.records {
            match Message::new(self.origin, lent.offset, lent.record.unwrap_or_default()) {
                Ok(mut message) if definition.selects(&message) && self.run.target.selects(&message) => {
                    if self.names_tenants {
                        message.tenant = tenant_of_key(&message, definition.order_by);
                    }
                    definition.observe(&message, true);
                    let age = Duration::from_millis(now_ms.saturating_sub(message.record.stored_at_ms));
                    self.scheduler.add(message, now + batch_wait.saturating_sub(age));
                }
                Ok(message) => {
                    definition.observe(&message, false);
                    self.run.context.health.counters.filtered.increment(1);
                    self.partition.finish(lent.offset);
                }
                Err(record) => self.dead_letter(lent.offset, record, 1, "the stored message is damaged"),
            }
        }
        if self.scheduler.ready_at().is_none() {
            self.run.context.health.pass(Source::Lane(self.place));
        }
    }

    /// Begins the batches that are due.
    fn send(&mut self, now: Instant) {
        let run = self.run;
        let count_max = run.batch_max();
        for track in Track::ALL {
            if !self
                .scheduler
                .may_send(track, count_max, now, &run.history.breaker.lock())
            {
                continue;
            }
            self.expire();
            let breaker = run.history.breaker.lock();
            while let Some(batch) = self.scheduler.next_batch(track, count_max, now, &breaker) {
                self.attempts.push(Box::pin(run.attempt(batch)));
                if !self.scheduler.may_send(track, count_max, now, &breaker) {
                    break;
                }
            }
        }
    }

    fn expire(&mut self) {
        let now_ms = self.run.context.operator.now_ms();
        let replaced = self.scheduler.replaced_offsets();
        let has_expired = |message: &Message| {
            self.run
                .has_expired(message, replaced.contains(&message.offset), now_ms)
        };
        for offset in self.scheduler.remove(has_expired) {
            self.partition.expire(offset);
        }
    }

    /// Passes the results of an attempt on to the partition, the metrics and the reported state.
    fn settle(&mut self, attempt: &Attempt) {
        let has_tenants = self.run.context.operator.cluster().has_tenants();
        let settled = {
            let mut breaker = self.run.history.breaker.lock();
            breaker.has_tenants = has_tenants;
            self.scheduler.settle(attempt, &mut breaker)
        };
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
            None if has_advanced && self.scheduler.failures.is_empty() => health.pass(source),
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
        let may_be_at_fault = |retry: &&RetryState| !retry.failure.kind.is_target_wide();
        let Some(retry) = self.scheduler.failures.values().find(may_be_at_fault) else {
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
        for offset in self.scheduler.remove(|message| Some(message.offset) == skipped) {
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
        self.dead_letter_bytes += record.publication.len() + answer.len();
        self.partition.dead_letter(letter, record);
    }
}
