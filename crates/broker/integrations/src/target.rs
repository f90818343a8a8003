//! The interface between the runner and a kind of target.

use std::sync::Arc;

use broker::operator::{Feed, NewMessage, Operator, Outcome as Published, Runner};
use cluster::proto::{Fence, Stream};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use crate::failure::{Failure, Outcome};
use crate::health::{Health, Source};
use crate::message::{Message, short_hash};
use crate::pace::Backoff;

/// Most messages in a batch, unless the configuration says otherwise.
pub(crate) const BATCH_MESSAGES: usize = 1000;

/// A destination of messages. The lanes of all partitions call it at the same time.
pub trait Target: Send + Sync {
    /// Most messages in a batch.
    fn batch_max(&self) -> usize;

    /// Whether fuller batches make fewer requests.
    fn joins_messages(&self) -> bool {
        true
    }

    /// Whether it can be slow for one tenant alone. Each tenant then gets batches of its own.
    fn serves_tenants_apart(&self) -> bool {
        false
    }

    /// Whether a message is meant for this target. Otherwise it counts as filtered.
    fn selects(&self, _message: &Message) -> bool {
        true
    }

    /// Whether a message has waited too long for this target. It then counts as expired.
    /// `is_replaced`: it is retained, and a later retained message of its topic waits too.
    fn is_outdated(&self, _message: &Message, _is_replaced: bool, _now_ms: u64) -> bool {
        false
    }

    /// Sends messages in their order, and returns an outcome for each. It has its own time limit.
    fn send<'a>(&'a self, batch: &'a [Arc<Message>]) -> BoxFuture<'a, Vec<Outcome>>;

    /// Sends no further messages of the open batches, because the run stops. They are untried.
    fn stop_sending(&self) {}

    /// Ends the open batches at once, with the outcomes that are known. Otherwise the run drops
    /// them.
    fn abandon(&self) {}

    /// Describes what it sends for a message, without secrets.
    ///
    /// # Errors
    /// The message does not fit a placeholder.
    fn preview(&self, message: &Message) -> Result<String, String> {
        Ok(String::from_utf8_lossy(&message.publication.payload).into_owned())
    }

    /// Finds mistakes in the configuration without a message.
    fn check(&self) -> BoxFuture<'_, Result<(), Failure>> {
        std::future::ready(Ok(())).boxed()
    }

    /// Runs beside the lanes, until `context.closing` at the latest. The default repeats `check`
    /// until that succeeds.
    fn serve<'a>(&'a self, context: &'a Context) -> BoxFuture<'a, ()> {
        let checks = async {
            let mut backoff = Backoff::default();
            while let Err(failure) = self.check().await {
                context.health.fail(Source::Connection, &Arc::new(failure));
                tokio::time::sleep(backoff.next_delay()).await;
            }
            context.health.pass(Source::Connection);
        };
        context.closing.run_until_cancelled(checks).map(drop).boxed()
    }
}

/// The surroundings of a running target.
#[derive(Clone)]
pub struct Context {
    pub(crate) operator: Operator,
    /// The integration's stream at the start of the run. `None`: an operator tries one message, and
    /// the target must not disturb the one that runs.
    pub(crate) stream: Option<Arc<Stream>>,
    /// The token for messages that it publishes here.
    pub(crate) fence: Option<Fence>,
    pub(crate) health: Arc<Health>,
    /// Cancelled when the lanes have ended.
    pub(crate) closing: CancellationToken,
}

impl Context {
    /// Publishes messages in this cluster.
    pub(crate) async fn publish(
        &self,
        feed: Feed,
        publisher: &str,
        messages: Vec<NewMessage>,
    ) -> Vec<Published> {
        let runner = Runner {
            feed,
            publisher,
            fence: self.fence,
        };
        let mut outcomes = self.operator.publish_as(runner, messages).await;
        // Other nodes drop the messages of a replaced runner, and confirm them all the same.
        if self.is_replaced() {
            outcomes.fill(Published::Failed(
                "another node runs the integration by now".to_owned(),
            ));
        }
        outcomes
    }

    fn is_replaced(&self) -> bool {
        let (Some(stream), Some(fence)) = (&self.stream, self.fence) else {
            return false;
        };
        let present = self.operator.cluster().streams().find(&stream.name);
        present.is_none_or(|stream| stream.runner_epoch != fence.epoch)
    }

    /// An integration's default name at its target. It differs between clusters, unless one has
    /// replaced the other.
    pub(crate) fn default_name(&self, integration: &str) -> String {
        let cluster = short_hash(self.operator.cluster().name_id().as_bytes()) as u32;
        format!("flotilla-{cluster:08x}-{integration}")
    }
}
