//! Brings the messages of one partition to the target, one batch at a time.

use std::sync::Arc;
use std::time::Duration;

use cluster::proto::OffsetRecord;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep_until, timeout};

use crate::failure::{Failure, Kind};
use crate::health::Source;
use crate::message::{Message, Origin};
use crate::pace::Backoff;
use crate::partition::{Event, Partition};
use crate::probe::Probe;
use crate::run::{Attempt, Run};
use crate::window::{Settled, Window};

/// Time that a stopping lane gives its batch, and then its last commit.
const FINISH_TIMEOUT: Duration = Duration::from_secs(1);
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
    partition: Partition,
    window: Window,
    probe: &'a Probe,
    sending: Option<BoxFuture<'a, Attempt>>,
    backoff: Backoff,
    retry_at: Instant,
    /// The target is away. Further messages would only take memory.
    is_stalled: bool,
}

/// Runs the lane of a partition until the run stops.
pub(crate) async fn run(run: &Run, place: usize) {
    let (cluster, now_ms) = (run.context.operator.cluster(), run.context.operator.now_ms());
    let origin = Origin::new(&cluster.cluster_id(), run.stream.id, place);
    let probe = Probe::new(place, origin);
    let mut lane = Lane {
        run,
        source: Source::Lane(place),
        origin,
        partition: Partition::new(cluster, &run.stream, place, now_ms),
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
    // Otherwise the partition notices the silence.
    let _ = timeout(FINISH_TIMEOUT, lane.partition.leave()).await;
}

impl Lane<'_> {
    /// Handles one event. False: the run stops.
    async fn step(&mut self) -> bool {
        let due = self.retry_at.max(self.run.pace.resumes_at());
        if self.sending.is_none() && due <= Instant::now() {
            self.send();
        }
        let is_waiting = self.sending.is_none() && !self.window.is_empty();
        let room = if self.is_stalled && !self.window.is_empty() {
            0
        } else {
            self.window.room()
        };
        tokio::select! {
            biased;
            () = self.run.stop.cancelled() => return false,
            event = self.partition.next(room) => match event {
                Event::Lent(records) => self.take(records),
                Event::Rewound(records) => {
                    (self.window, self.sending) = (Window::new(), None);
                    self.take(records);
                }
                Event::Committed => {}
            },
            attempt = wait_for(self.sending.as_mut()) => {
                self.sending = None;
                self.settle(&attempt);
            }
            () = sleep_until(due), if is_waiting => {}
        }
        true
    }

    fn take(&mut self, records: Vec<OffsetRecord>) {
        for lent in records {
            let mut record = lent.record.unwrap_or_default();
            if self.run.definition.has_one_order {
                record.publisher_key = 0;
            }
            match Message::new(self.origin, lent.offset, record) {
                Ok(message) => self.window.add(message),
                Err(record) => self.bury(lent.offset, record, "the stored message is damaged"),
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
        let (run, probe) = (self.run, self.probe);
        let search = self.window.search_for(&batch, run.passed());
        self.sending = Some(Box::pin(async move {
            let attempt = run.attempt(batch).await;
            // The probe comes second, so that a target that has recovered gets all in order.
            if let Some(search) = search.filter(|_| attempt.is_in_doubt()) {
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
        let (health, now) = (&self.run.context.health, Instant::now());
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
        self.partition.finish(&settled.delivered, &settled.expired);
        let counters = &self.run.context.health.counters;
        counters.delivered.increment(settled.delivered.len() as u64);
        for (message, failure) in &settled.rejected {
            self.bury(message.offset, message.record.clone(), &failure.text);
        }
    }

    fn bury(&mut self, offset: u64, record: cluster::proto::StreamRecord, answer: &str) {
        let (health, now_ms) = (&self.run.context.health, self.run.context.operator.now_ms());
        health.counters.rejected.increment(1);
        health.note("a message became a dead letter", answer);
        self.partition.bury(offset, record, answer, now_ms);
    }
}
