//! One run of an integration on this node: the target, and a lane for each partition.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use broker::operator::Operator;
use cluster::proto::{Stream, change_integration::Field};
use futures_util::future::{join, join_all};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::definition::Definition;
use crate::failure::{Kind, Outcome};
use crate::health::Health;
use crate::lane;
use crate::message::Message;
use crate::metrics::Counters;
use crate::pace::Pace;
use crate::target::{Context, Target};
use crate::window::Evidence;

/// The parts that the lanes share.
pub(crate) struct Run {
    pub(crate) definition: Arc<Definition>,
    pub(crate) stream: Arc<Stream>,
    pub(crate) context: Context,
    pub(crate) pace: Pace,
    pub(crate) stop: CancellationToken,
    /// The target has asked for no further messages.
    pub(crate) gone: Notify,
    target: Box<dyn Target>,
    /// The numbers of the last attempt that has begun, and of the last that has delivered anything.
    begun: AtomicU64,
    passed: AtomicU64,
}

/// A batch that was sent.
pub(crate) struct Attempt {
    pub(crate) batch: Vec<Arc<Message>>,
    pub(crate) outcomes: Vec<Outcome>,
    pub(crate) evidence: Evidence,
}

impl Attempt {
    /// Whether it has failed as a whole, and the answer does not say who is at fault.
    pub(crate) fn is_in_doubt(&self) -> bool {
        let first = self.outcomes.iter().find_map(Outcome::failure);
        !self.has_passed()
            && first.is_some_and(|failure| matches!(failure.kind, Kind::Doubtful | Kind::Dropped))
    }

    /// Whether the target has taken any of its messages.
    pub(crate) fn has_passed(&self) -> bool {
        self.outcomes
            .iter()
            .any(|outcome| matches!(outcome, Outcome::Done))
    }
}

impl Run {
    pub(crate) fn new(operator: &Operator, definition: &Arc<Definition>, stream: Arc<Stream>) -> Self {
        let health = Health::new(
            &definition.name,
            Counters::new(&definition.name),
            stream.shards.len(),
        );
        Self {
            definition: Arc::clone(definition),
            context: Context {
                operator: operator.clone(),
                stream: Some(Arc::clone(&stream)),
                health: Arc::new(health),
                closing: CancellationToken::new(),
            },
            stream,
            pace: Pace::new(definition.messages_per_second_max, Instant::now()),
            stop: CancellationToken::new(),
            gone: Notify::new(),
            target: (definition.open)(),
            begun: AtomicU64::new(0),
            passed: AtomicU64::new(0),
        }
    }

    /// Delivers messages until `stop`.
    pub(crate) async fn deliver(self: Arc<Self>) {
        let lanes = join_all((0..self.stream.shards.len()).map(|place| lane::run(&self, place)));
        let stopping = async {
            self.stop.run_until_cancelled(self.pause_when_gone()).await;
            self.target.stop_sending();
        };
        let closing = async {
            join(lanes, stopping).await;
            self.context.closing.cancel();
        };
        join(closing, self.target.serve(&self.context)).await;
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

    pub(crate) fn batch_max(&self) -> usize {
        self.target.batch_max().min(self.pace.batch_max())
    }

    /// Sends a batch as soon as the rate permits.
    pub(crate) async fn attempt(&self, batch: Vec<Arc<Message>>) -> Attempt {
        let now = Instant::now();
        let due = self.pace.reserve(batch.len(), now);
        if due > now {
            sleep_until(due).await;
        }
        let number = self.begun.fetch_add(1, Relaxed) + 1;
        let passed = self.passed();
        let outcomes = self.target.send(&batch).await;
        let begun = self.begun.load(Relaxed);
        let attempt = Attempt {
            batch,
            outcomes,
            evidence: Evidence { passed, begun },
        };
        if attempt.has_passed() {
            self.passed.fetch_max(number, Relaxed);
        }
        attempt
    }

    /// The number of the last attempt that has delivered anything.
    pub(crate) fn passed(&self) -> u64 {
        self.passed.load(Relaxed)
    }
}
