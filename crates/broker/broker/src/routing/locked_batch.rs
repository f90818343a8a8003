//! Stores and routes a batch (consecutive messages of one publisher) on the publisher's own node.
//!
//! Normally the leader of a topic's shard routes its retained messages. Suppose a gateway sends
//! `a/state` (retained), `a/event`, `b/state` (retained), `b/event`. To stay in order, each message
//! would have to wait until the one before it has arrived. With a lock, the exclusive right to
//! store and route these retained topics, this node stores both states at once, and then sends all
//! four in order. The next batch is stored meanwhile.
//!
//! A retained message is routed only after it is stored. Batches are routed in order, and a lock is
//! held until the destinations of its batch and of all earlier batches have answered.
//!
//! A stage of an outbox (a shard's numbered messages) is such a batch too. It is routed whole or
//! not at all, so that no message overtakes an earlier one that the outbox has to repeat.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::proto::{Publication, ShardCommand};
use cluster::{ProposeError, RoundRole, ShardId, TopicLock, fault};
use futures_util::future::OptionFuture;
use mqtt_codec::QoS;
use tokio::sync::oneshot;

use crate::limits::decision::{Decision, Reply, is_failure};
use crate::routing::dispatcher::Dispatcher;
use crate::routing::distribute::{Distribution, PublishedMessage, RoutingResult, distribute};
use crate::routing::lookup::look_up;
use crate::routing::retained_order::{is_kept_out, outcome, retain};

pub(crate) struct BatchMessage {
    /// The message as its shard stores it, if it is retained.
    pub(crate) stored: Option<Publication>,
    pub(crate) published: PublishedMessage,
}

/// The progress of a publisher's batches so far. Each receiver completes when its sender is
/// dropped.
#[derive(Default)]
pub(crate) struct EarlierBatches {
    routed: Option<oneshot::Receiver<()>>,
    arrived: Option<oneshot::Receiver<()>>,
    /// Whether the last batch ends with QoS 0, which a following higher QoS has to wait for.
    ends_with_qos_0: bool,
}

/// Messages with their indexes in the batch.
type Placed = Vec<(usize, PublishedMessage)>;

struct LockedBatch {
    dispatcher: Arc<Dispatcher>,
    role: RoundRole,
    earlier: EarlierBatches,
    results: Vec<RoutingResult>,
    /// The parts that await their destinations' answers, with the indexes of their messages.
    under_way: Vec<(Vec<usize>, Distribution)>,
}

/// An outbox's messages do not count: they are always synced, and its stages keep QoS 0 in order.
fn has_qos_0(published: &PublishedMessage) -> bool {
    published.message.qos == QoS::AtMostOnce && published.source.is_none()
}

/// Proposes the retained messages before it returns. A task does the rest, so stored messages are
/// routed even if their publisher is gone. Without `lock`, the caller holds it.
pub(crate) fn publish(
    dispatcher: &Arc<Dispatcher>,
    lock: Option<TopicLock>,
    mut messages: Vec<BatchMessage>,
    role: RoundRole,
    earlier: &mut EarlierBatches,
) -> oneshot::Receiver<Vec<RoutingResult>> {
    let stored = store(dispatcher, &mut messages, role);
    let (routing, routed) = oneshot::channel();
    let (travelling, arrived) = oneshot::channel();
    let with_this = EarlierBatches {
        routed: Some(routed),
        arrived: Some(arrived),
        ends_with_qos_0: messages.last().is_some_and(|last| has_qos_0(&last.published)),
    };
    let mut batch = LockedBatch {
        dispatcher: Arc::clone(dispatcher),
        role: if role == RoundRole::Skips {
            role
        } else {
            RoundRole::Follows
        },
        earlier: std::mem::replace(earlier, with_this),
        results: vec![RoutingResult::UNCONFIRMED; messages.len()],
        under_way: Vec::new(),
    };
    fault!(dispatcher.cluster.faults(), overtakes_batches => batch.earlier = EarlierBatches::default());
    let (answer, answered) = oneshot::channel();
    tokio::spawn(async move {
        let messages = batch.without_failed(messages, &stored.await);
        batch.route(messages).await;
        drop(routing);
        while !batch.under_way.is_empty() {
            batch.await_last_part().await;
        }
        OptionFuture::from(batch.earlier.arrived).await;
        drop((lock, travelling));
        drop(answer.send(batch.results));
    });
    answered
}

/// Proposes the retained messages. The future returns the indexes of those that must not be
/// routed, with the reasons.
fn store(
    dispatcher: &Dispatcher,
    messages: &mut [BatchMessage],
    role: RoundRole,
) -> impl Future<Output = BTreeMap<usize, Reply>> + use<> {
    let shards = dispatcher.cluster.shards();
    let mut commands: BTreeMap<ShardId, (Vec<usize>, Vec<ShardCommand>)> = BTreeMap::new();
    for (place, BatchMessage { stored, published }) in messages.iter_mut().enumerate() {
        if let Some(stored) = stored.take() {
            let (places, of_shard) = commands.entry(shards.shard_of_topic(&stored.topic)).or_default();
            places.push(place);
            let stored = shards.dated(stored);
            of_shard.push(retain(stored, published.source, has_qos_0(published)));
        }
    }
    let mut answers = Vec::new();
    for (shard, (places, commands)) in commands {
        let (done, answer) = oneshot::channel();
        let done = move |result| _ = done.send(result);
        shards.propose_batch_as(shard, commands, role, Box::new(done));
        answers.push((places, answer));
    }
    async move {
        let mut failed = BTreeMap::new();
        for (places, answer) in answers {
            let result = answer.await.unwrap_or(Err(ProposeError::Stopping));
            let reply = outcome(&result);
            let mut responses = result.iter().flatten();
            for place in places {
                if is_failure(reply) {
                    failed.insert(place, reply);
                } else if responses.next().is_some_and(is_kept_out) {
                    failed.insert(place, Ok(Decision::NoSubscribers));
                }
            }
        }
        failed
    }
}

impl LockedBatch {
    /// Records the failures of retained messages that are not stored, and returns the others.
    fn without_failed(&mut self, messages: Vec<BatchMessage>, failed: &BTreeMap<usize, Reply>) -> Placed {
        let has_fault = failed.values().any(Result::is_err);
        let mut placed = Vec::with_capacity(messages.len());
        for (place, BatchMessage { published, .. }) in messages.into_iter().enumerate() {
            if let Some(reply) = failed.get(&place) {
                self.results[place] = RoutingResult::failed(*reply);
            } else if !has_fault || published.source.is_none() {
                placed.push((place, published));
            }
        }
        placed
    }

    /// Routes messages in parts: QoS 0 takes another path to persistent sessions than a higher QoS.
    async fn route(&mut self, messages: Placed) {
        // The look-up follows the storing, so a subscriber that it misses reads the retained value.
        let topics: Vec<_> = messages
            .iter()
            .map(|(_, one)| one.message.publication.topic().clone())
            .collect();
        OptionFuture::from(self.earlier.routed.take()).await;
        let mut generation = self.dispatcher.cluster.streams().generation();
        let mut routes = look_up(&self.dispatcher, &topics).await;
        let mut follows_qos_0 = self.earlier.ends_with_qos_0;
        let mut messages = messages.into_iter().peekable();
        while let Some((_, first)) = messages.peek() {
            let is_qos_0 = has_qos_0(first);
            let lane = Arc::clone(&first.publisher);
            if follows_qos_0 && !is_qos_0 {
                OptionFuture::from(self.earlier.arrived.take()).await;
                self.await_last_part().await;
                // A stream may have got more partitions meanwhile.
                let current = self.dispatcher.cluster.streams().generation();
                if std::mem::replace(&mut generation, current) != current {
                    routes = Box::pin(look_up(&self.dispatcher, &topics)).await;
                }
            }
            follows_qos_0 = is_qos_0;
            let (places, part) =
                std::iter::from_fn(|| messages.next_if(|(_, next)| has_qos_0(next) == is_qos_0)).unzip();
            self.under_way.push((
                places,
                distribute(&self.dispatcher, &lane, part, &routes, self.role),
            ));
        }
    }

    async fn await_last_part(&mut self) {
        let Some((places, distribution)) = self.under_way.pop() else {
            return;
        };
        for (place, result) in places.into_iter().zip(distribution.results().await) {
            self.results[place] = result;
        }
    }
}
