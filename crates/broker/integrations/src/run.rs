//! One run of an integration on this node: the target, and a lane for each partition.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use broker::operator::Operator;
use cluster::fault;
use cluster::proto::{Fence, IntegrationState, Stream, change_integration::Field};
use config::OrderBy;
use futures_util::future::join4;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::attempt::{Attempt, Batch};
use crate::definition::Definition;
use crate::failure::Outcome;
use crate::health::Health;
use crate::lane;
use crate::message::Message;
use crate::metrics::Counters;
use crate::pace::Pace;
use crate::requeue;
use crate::scheduler::{Breaker, Failures};
use crate::target::{Context, Target};

/// Time that a stopping run gives its open batches in any case.
const FINISH_TIMEOUT: Duration = Duration::from_secs(1);
const REKEY_INTERVAL: Duration = Duration::from_secs(2);
/// A busy backlog is never empty. So each attempt to change the key accepts this much more lag.
const REKEY_LAG_STEP: Duration = Duration::from_millis(10);

/// The results that outlast a reload.
#[derive(Default)]
pub(crate) struct History {
    pub(crate) breaker: Mutex<Breaker>,
    /// The failed messages of each lane that has ended.
    pub(crate) failures: Mutex<BTreeMap<usize, Failures>>,
}

/// The parts that the lanes share.
pub(crate) struct IntegrationRun {
    pub(crate) definition: Arc<Definition>,
    pub(crate) stream: Arc<Stream>,
    pub(crate) context: Context,
    pace: Pace,
    pub(crate) history: Arc<History>,
    /// No further batch begins. The open ones get the target's time limit.
    pub(crate) stop: CancellationToken,
    /// Like `stop`, but the open batches get only a second.
    pub(crate) hurry: CancellationToken,
    /// The time for the open batches is over.
    pub(crate) abandon: CancellationToken,
    /// The target has asked for no further messages.
    pub(crate) gone: Notify,
    pub(crate) target: Box<dyn Target>,
}

impl IntegrationRun {
    pub(crate) fn new(
        operator: &Operator,
        definition: &Arc<Definition>,
        stream: Arc<Stream>,
        history: Arc<History>,
    ) -> Self {
        let health = Health::new(
            &definition.name,
            Counters::new(&definition.name),
            stream.shards.len(),
        );
        // A reload may have changed the target that has asked for a pause.
        history.breaker.lock().resume();
        let hurry = CancellationToken::new();
        let mut fence = definition.is_source.then_some(Fence {
            stream: stream.id,
            epoch: stream.runner_epoch,
            keeps_refused: false,
        });
        fault!(operator.cluster().faults(), no_fences => fence = fence.map(|fence| Fence { stream: fence.epoch, ..fence }));
        Self {
            definition: Arc::clone(definition),
            context: Context {
                operator: operator.clone(),
                stream: Some(Arc::clone(&stream)),
                fence,
                health: Arc::new(health),
                closing: CancellationToken::new(),
            },
            stream,
            pace: Pace::new(definition.messages_per_second_max, Instant::now()),
            history,
            stop: hurry.child_token(),
            hurry,
            abandon: CancellationToken::new(),
            gone: Notify::new(),
            target: (definition.open)(),
        }
    }

    /// Delivers messages until `stop`. Each lane has a task, so that they can use several cores.
    pub(crate) async fn deliver(self: Arc<Self>) {
        let mut lanes = JoinSet::new();
        for place in 0..self.stream.shards.len() {
            let run = Arc::clone(&self);
            lanes.spawn(async move { lane::run(&run, place).await });
        }
        let closing = async {
            // A panic has ended the process.
            while lanes.join_next().await.is_some() {}
            self.context.closing.cancel();
        };
        let stopping = self.context.closing.run_until_cancelled(self.follow_stop());
        let rekeying = self.stop.run_until_cancelled(self.rekey());
        join4(closing, stopping, rekeying, self.target.serve(&self.context)).await;
    }

    /// Makes `order_by` the key that selects partitions. It waits until the backlog is delivered,
    /// since new messages would overtake it in other partitions.
    async fn rekey(&self) {
        let operator = &self.context.operator;
        let streams = operator.cluster().streams();
        let name = &self.stream.name;
        let by_topic = self.definition.order_by == OrderBy::Topic;
        let mut lag = Duration::ZERO;
        loop {
            if streams.may_rekey(name, by_topic) {
                let finished_until_ms = operator.now_ms().saturating_sub(lag.as_millis() as u64);
                // After a failure, the next round tries again.
                let _ = streams.rekey(name, by_topic, finished_until_ms).await;
                lag = (lag + REKEY_LAG_STEP).min(self.definition.batch_wait + self.definition.timeout);
            }
            sleep(REKEY_INTERVAL).await;
        }
    }

    /// Waits for `stop`, and limits the time for the open batches.
    async fn follow_stop(&self) {
        self.stop.run_until_cancelled(self.pause_when_gone()).await;
        self.target.stop_sending();
        let passed_at = self.history.breaker.lock().passed_at;
        // A reload that mends a failing integration should not wait for its time limit.
        if passed_at.is_some_and(|at| at.elapsed() < self.definition.timeout)
            || matches!(
                self.context.health.state(),
                IntegrationState::Running | IntegrationState::Starting
            )
        {
            let _ = timeout(self.definition.timeout, self.hurry.cancelled()).await;
        }
        sleep(FINISH_TIMEOUT).await;
        self.target.abandon();
        self.abandon.cancel();
    }

    async fn pause_when_gone(&self) {
        let streams = self.context.operator.cluster().streams();
        loop {
            self.gone.notified().await;
            warn!(
                integration = self.definition.name,
                "pausing the integration, since its target is gone: resume it with `flotilla ctl integrations resume`"
            );
            // After a failure, the next retry comes here again.
            let _ = streams
                .change_integration(&self.stream.name, Field::IsPaused(true))
                .await;
        }
    }

    pub(crate) fn has_expired(&self, message: &Message, is_replaced: bool, now_ms: u64) -> bool {
        message.has_expired(now_ms) || self.target.is_outdated(message, is_replaced, now_ms)
    }

    /// Whether each tenant gets batches of its own.
    pub(crate) fn serves_tenants_apart(&self) -> bool {
        let cluster = self.context.operator.cluster();
        fault!(cluster.faults(), mixes_tenants => return false);
        cluster.has_tenants() && self.target.serves_tenants_apart()
    }

    pub(crate) fn batch_max(&self) -> usize {
        self.target.batch_max().min(self.pace.batch_max())
    }

    /// The time for which a batch waits to fill. Throttling lengthens it.
    pub(crate) fn batch_wait(&self, now: Instant) -> Duration {
        let streams = self.context.operator.cluster().streams();
        let mut configured = self.definition.batch_wait;
        if streams.may_rekey(&self.stream.name, self.definition.order_by == OrderBy::Topic) {
            // The backlog has to catch up first.
            configured = Duration::ZERO;
        }
        if !self.target.joins_messages() {
            return configured;
        }
        configured + self.history.breaker.lock().batch_wait(now)
    }

    pub(crate) async fn attempt(&self, batch: Batch) -> Attempt {
        let began = Instant::now();
        let outcomes = batch.send_with(|messages| self.send(messages)).await;
        Attempt {
            batch,
            outcomes,
            began,
            ended: Instant::now(),
        }
    }

    /// Sends messages as soon as the rate permits.
    async fn send(&self, messages: &[Arc<Message>]) -> Vec<Outcome> {
        let now = Instant::now();
        let due = self.pace.reserve(messages.len(), now);
        if due > now {
            self.stop.run_until_cancelled(sleep_until(due)).await;
        }
        if self.stop.is_cancelled() {
            return vec![Outcome::Untried; messages.len()];
        }
        // Only a bridge and a `republish` pass retained values on.
        if self.definition.has_one_order
            && let Err(failure) = requeue::mark_superseded(&self.context, messages).await
        {
            return vec![failure.into(); messages.len()];
        }
        self.target.send(messages).await
    }
}
