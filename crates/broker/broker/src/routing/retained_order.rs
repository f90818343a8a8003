//! Routes retained messages in the order in which their shards store them, so that subscribers end
//! on the retained value even if several clients publish at the same time.
//!
//! The leader of a topic's shard stores and routes. Other nodes forward their retained messages to
//! it, unless they have locked the topics: see `locked_batch`.
//!
//! For example, two clients publish `on` and `off` to one topic. If the shard stores `off` last,
//! subscribers must get `off` last. So a batch is routed only when all its shards have answered,
//! and all earlier batches of these shards are routed.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use cluster::proto::{self, RetainedMessage, ShardCommand, ShardResponse, shard_command::Command};
use cluster::{ForwardedRetained, NodeId, ProposeError, RetainedDone, RoundRole, ShardId, TopicTurn};
use futures_util::future::{Either, join_all};
use hash_maps::HashMap;
use mqtt_codec::QoS;
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::limits::decision::{Decision, Fault, Reply, is_failure};
use crate::observe::metrics::Overtaking;
use crate::routing::dispatcher::Dispatcher;
use crate::routing::distribute::{Distribution, PublishedMessage, RoutingResult, distribute, topics_of};
use crate::routing::forward;
use crate::routing::lookup::{LookedUp, look_up};
use crate::routing::message::from_stored;
use crate::routing::outbox_dedup::OutboxId;
use crate::routing::position::Position;
use crate::routing::proposal::{is_fenced, is_rejected};
use crate::routing::registry::Registry;
use crate::routing::untaken::Uptake;

/// Lane for all retained messages to another node, which keeps them in order.
const LANE: &str = "retained";
/// Time for connections and batches to end when the node stops.
const FINISH_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between two checks whether they have ended.
const FINISH_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A retained message in both forms: as the shard stores it, and as subscribers get it.
pub(crate) struct RetainedPublish {
    /// Whether the sync to disk may be put off, because the publisher gets no acknowledgement.
    pub(crate) may_sync_later: bool,
    pub(crate) role: RoundRole,
    pub(crate) stored: proto::Publication,
    pub(crate) published: PublishedMessage,
}

/// Batches of retained messages that are being stored.
#[derive(Default)]
pub(crate) struct RetainedOrder {
    /// Held while a batch is proposed, so that shards store batches in the order of `waiting`.
    proposing: Mutex<()>,
    waiting: Mutex<Waiting>,
    stored: Notify,
}

#[derive(Default)]
struct Waiting {
    batches: HashMap<u64, Batch>,
    next_id: u64,
    /// The batches of each shard, in the order in which it stores them.
    queues: HashMap<ShardId, VecDeque<u64>>,
    /// Stored batches that may be ready to route.
    stored: Vec<u64>,
}

/// Messages of one publisher, which waits for them before it publishes more.
struct Batch {
    messages: Vec<PublishedMessage>,
    /// Whether the messages were forwarded without an answer, and so may be published already.
    is_repeated: bool,
    /// Whether the proposals go out at once, instead of waiting to be sent together with others.
    is_urgent: bool,
    shards: SmallVec<ShardId, 4>,
    /// Number of shards that have not answered.
    unstored: usize,
    /// Shards that failed to store their part, and why.
    failed: SmallVec<(ShardId, Reply), 1>,
    /// Indexes of the wills and requeued dead letters that a newer retained message has kept out.
    outdated: Vec<usize>,
    routed: oneshot::Sender<Routed>,
    /// Keeps other publishers from locking the topics until the destinations have answered.
    turn: Option<TopicTurn>,
}

/// A batch after routing: results of messages that were not stored, and the others in flight.
struct Routed {
    failed: Vec<Option<RoutingResult>>,
    distribution: Distribution,
    _turn: Option<TopicTurn>,
}

/// Stores and routes retained messages of one publisher, in order for each topic. Returns when all
/// destinations have answered.
pub(crate) async fn publish(
    dispatcher: &Arc<Dispatcher>,
    messages: Vec<RetainedPublish>,
) -> Vec<RoutingResult> {
    let mut results = vec![RoutingResult::UNCONFIRMED; messages.len()];
    let mut by_node: Vec<(Option<NodeId>, Vec<usize>, Vec<RetainedPublish>)> = Vec::new();
    // Each shard's leader is read once, so that a change of leader cannot split its messages.
    let shards = dispatcher.cluster.shards();
    let mut leaders = HashMap::default();
    for (index, message) in messages.into_iter().enumerate() {
        let topic = &message.stored.topic;
        let leader = leaders.entry(shards.shard_of_topic(topic));
        let node = *leader.or_insert_with(|| shards.leader_elsewhere(topic));
        match by_node.iter_mut().find(|(known, ..)| *known == node) {
            Some((_, indexes, messages)) => {
                indexes.push(index);
                messages.push(message);
            }
            None => by_node.push((node, vec![index], vec![message])),
        }
    }
    let parts = by_node.into_iter().map(async |(node, indexes, messages)| {
        let results = match node {
            Some(node) => publish_there(dispatcher, node, messages).await,
            None => publish_here(dispatcher, messages, false).await,
        };
        (indexes, results)
    });
    for (indexes, part) in join_all(parts).await {
        for (index, result) in indexes.into_iter().zip(part) {
            results[index] = result;
        }
    }
    results
}

/// Forwards messages to the leader of their shards. Falls back to this node if the leader cannot
/// take them.
async fn publish_there(
    dispatcher: &Arc<Dispatcher>,
    node: NodeId,
    messages: Vec<RetainedPublish>,
) -> Vec<RoutingResult> {
    let request = messages.iter().map(|message| RetainedMessage {
        publication: Some(message.published.position.stamp(message.stored.clone())),
        source_shard: message.published.source.map(|source| u32::from(source.shard)),
        is_unordered: message.published.is_unordered,
        source_number: message.published.source.map_or(0, |source| source.number),
        source_gaps: message.published.source.and_then(OutboxId::source_gaps),
        follows: message.published.follows,
        may_wait: message.role != RoundRole::Skips,
        follows_backlog: message.published.follows_backlog,
        login: message.published.login.as_deref().cloned(),
        fence: message.published.fence,
    });
    match dispatcher
        .cluster
        .shards()
        .publish_retained(node, request.collect())
        .await
    {
        ForwardedRetained::Done(answers) => answers.into_iter().map(RoutingResult::from).collect(),
        ForwardedRetained::NotDone => publish_here(dispatcher, messages, false).await,
        ForwardedRetained::Unknown => {
            dispatcher.metrics.overtaking(Overtaking::RetainedResent);
            publish_here(dispatcher, messages, true).await
        }
    }
}

/// Handles retained messages forwarded by another node.
pub(crate) fn publish_for_peer(
    dispatcher: Arc<Dispatcher>,
    messages: Vec<RetainedMessage>,
    answer: RetainedDone,
) {
    let count = messages.len();
    let messages: Vec<RetainedPublish> = messages.into_iter().filter_map(from_peer).collect();
    if messages.len() < count {
        // Dropping `answer` makes the other node publish them itself.
        return;
    }
    // Proposed before this returns, which fixes the order.
    let published = publish_here(&dispatcher, messages, false);
    tokio::spawn(async move {
        let results = published.await.into_iter();
        answer(results.map(proto::RetainedAnswer::from).collect());
    });
}

fn from_peer(message: RetainedMessage) -> Option<RetainedPublish> {
    let stored = message.publication?;
    let shard = message.source_shard.and_then(ShardId::decode);
    Some(RetainedPublish {
        may_sync_later: false,
        role: if message.may_wait {
            RoundRole::Starts
        } else {
            RoundRole::Skips
        },
        published: PublishedMessage {
            publisher: stored.publisher.as_str().into(),
            message: from_stored(&stored)?,
            source: shard.map(|shard| OutboxId {
                shard,
                number: message.source_number,
                gaps: message.source_gaps.as_deref().copied(),
            }),
            is_unordered: message.is_unordered,
            share: None,
            follows: message.follows,
            follows_backlog: message.follows_backlog,
            position: Position::of(&stored),
            login: message.login.map(Arc::new),
            fence: message.fence,
        },
        stored,
    })
}

/// Proposes messages before it returns, unless another publisher has locked one of their topics.
/// The future waits for their destinations.
fn publish_here(
    dispatcher: &Arc<Dispatcher>,
    messages: Vec<RetainedPublish>,
    is_repeated: bool,
) -> impl Future<Output = Vec<RoutingResult>> + Send + use<> {
    let topics = messages.iter().map(|message| message.stored.topic.as_str());
    let turn = dispatcher.cluster.shards().topic_turn(topics);
    // An outbox owns its locks under the number of its shard.
    let source = messages.first().and_then(|first| first.published.source);
    let sender = source.map(|source| u64::from(source.shard.0));
    if turn.has_come(sender) {
        return Either::Left(publish_in_turn(dispatcher, messages, turn, is_repeated));
    }
    let dispatcher = Arc::clone(dispatcher);
    Either::Right(async move {
        turn.wait(sender).await;
        publish_in_turn(&dispatcher, messages, turn, is_repeated).await
    })
}

fn publish_in_turn(
    dispatcher: &Arc<Dispatcher>,
    messages: Vec<RetainedPublish>,
    turn: TopicTurn,
    is_repeated: bool,
) -> impl Future<Output = Vec<RoutingResult>> + Send + use<> {
    let count = messages.len();
    let (routed, is_routed) = oneshot::channel();
    let mut commands: Vec<(ShardId, RoundRole, Vec<ShardCommand>)> = Vec::new();
    let mut published = Vec::with_capacity(count);
    let mut shard_of_each = Vec::with_capacity(count);
    for message in messages {
        let shard = dispatcher.cluster.shards().shard_of_topic(&message.stored.topic);
        shard_of_each.push(shard);
        let stored = dispatcher.cluster.shards().dated(message.stored);
        let mut command = retain(stored, message.published.source, message.may_sync_later);
        command.fence = message.published.fence.map(Box::new);
        published.push(message.published);
        match commands.iter_mut().find(|(known, ..)| *known == shard) {
            Some((.., commands)) => commands.push(command),
            None => commands.push((shard, message.role, vec![command])),
        }
    }
    let order = &dispatcher.retained_order;
    let proposing = order.proposing.lock();
    let shards: SmallVec<ShardId, 4> = commands.iter().map(|(shard, ..)| *shard).collect();
    let id = order.enter(Batch {
        messages: published,
        is_repeated,
        is_urgent: commands.iter().any(|(_, role, _)| *role == RoundRole::Skips),
        unstored: shards.len(),
        shards,
        failed: SmallVec::new(),
        outdated: Vec::new(),
        routed,
        turn: Some(turn),
    });
    for (shard, role, commands) in commands {
        let later = Arc::clone(dispatcher);
        let indexes = Vec::from_iter((0..count).filter(|index| shard_of_each[*index] == shard));
        let stored = move |result: Result<Vec<ShardResponse>, ProposeError>| {
            let answered = indexes.into_iter().zip(result.iter().flatten());
            let outdated = answered.filter_map(|(index, response)| is_kept_out(response).then_some(index));
            later
                .retained_order
                .note_stored(id, shard, outcome(&result), outdated.collect());
        };
        dispatcher
            .cluster
            .shards()
            .propose_batch_as(shard, commands, role, Box::new(stored));
    }
    drop(proposing);
    async move {
        match is_routed.await {
            Ok(routed) => routed.results().await,
            // The node is stopping.
            Err(_) => vec![RoutingResult::UNCONFIRMED; count],
        }
    }
}

pub(super) fn retain(
    publication: proto::Publication,
    source: Option<OutboxId>,
    may_sync_later: bool,
) -> ShardCommand {
    let retain = proto::Retain {
        only_if_missing: false,
        if_tag: None,
        line: None,
        may_sync_later,
        // A copy for a new subscription has no place among the publisher's messages.
        publication: Some(Position::default().stamp(publication)),
        source_shard: source.map(|source| cluster::retained_source(source.shard)),
        source_number: source.map_or(0, |source| cluster::source_number(source.number)),
        source_gaps: source.and_then(OutboxId::source_gaps),
    };
    cluster::command(Command::Retain(retain))
}

/// Whether the topic has kept the message that it had.
pub(super) fn is_kept_out(response: &ShardResponse) -> bool {
    matches!(&response.response, Some(proto::shard_response::Response::Done(done)) if done.existed == [true])
}

/// The reply to a batch, which is committed whole or not at all.
pub(super) fn outcome(result: &Result<Vec<ShardResponse>, ProposeError>) -> Reply {
    match result {
        Ok(responses) if responses.iter().any(is_fenced) => Err(Fault::Unconfirmed),
        Ok(responses) if responses.iter().any(is_rejected) => Ok(Decision::Refused),
        Ok(_) => Ok(Decision::Taken),
        Err(error) => forward::reply_to(error),
    }
}

impl RetainedOrder {
    fn enter(&self, batch: Batch) -> u64 {
        let mut waiting = self.waiting.lock();
        let id = waiting.next_id;
        waiting.next_id += 1;
        for shard in &batch.shards {
            waiting.queues.entry(*shard).or_default().push_back(id);
        }
        waiting.batches.insert(id, batch);
        id
    }

    fn note_stored(&self, id: u64, shard: ShardId, reply: Reply, outdated: Vec<usize>) {
        let mut waiting = self.waiting.lock();
        let Some(batch) = waiting.batches.get_mut(&id) else {
            return;
        };
        batch.unstored -= 1;
        batch.outdated.extend(outdated);
        if is_failure(reply) {
            batch.failed.push((shard, reply));
        }
        if batch.unstored == 0 {
            waiting.stored.push(id);
            self.stored.notify_one();
        }
    }

    fn take_stored(&self) -> Vec<Batch> {
        self.waiting.lock().take_stored()
    }

    fn is_empty(&self) -> bool {
        self.waiting.lock().batches.is_empty()
    }
}

impl Waiting {
    /// Takes the batches that are ready to route: stored, and the first of each of their shards.
    fn take_stored(&mut self) -> Vec<Batch> {
        let mut ready = Vec::new();
        while let Some(id) = self.stored.pop() {
            let Some(batch) = self.batches.get(&id).filter(|batch| batch.unstored == 0) else {
                continue;
            };
            let is_first = |shard| {
                self.queues
                    .get(shard)
                    .is_some_and(|queue| queue.front() == Some(&id))
            };
            if !batch.shards.iter().all(is_first) {
                // It is checked again when the batch before it has been taken.
                continue;
            }
            let Some(batch) = self.batches.remove(&id) else {
                continue;
            };
            for shard in &batch.shards {
                if let Some(queue) = self.queues.get_mut(shard) {
                    queue.pop_front();
                    self.stored.extend(queue.front());
                }
            }
            ready.push(batch);
        }
        ready
    }
}

/// Routes stored batches until the node stops and its connections have ended.
pub(crate) async fn run(dispatcher: Arc<Dispatcher>, registry: Arc<Registry>, stopping: CancellationToken) {
    let lane: Arc<str> = LANE.into();
    let serve = async {
        loop {
            dispatcher.retained_order.stored.notified().await;
            let batches = dispatcher.retained_order.take_stored();
            // The look-up follows the storing, so a subscriber that it misses reads the stored
            // value.
            let topics: Vec<_> = batches
                .iter()
                .flat_map(|batch| topics_of(&batch.messages))
                .collect();
            let routes = look_up(&dispatcher, topics).await;
            for batch in batches {
                batch.route(&dispatcher, &lane, &routes);
            }
        }
    };
    let stop = async {
        stopping.cancelled().await;
        let deadline = Instant::now() + FINISH_TIMEOUT;
        let is_used = || registry.len() > 0 || !dispatcher.retained_order.is_empty();
        while is_used() && Instant::now() < deadline {
            tokio::time::sleep(FINISH_POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        () = serve => {}
        () = stop => {}
    }
    // Dropping the batches fails the publishers that still wait.
    dispatcher.retained_order.waiting.lock().batches.clear();
}

impl Batch {
    /// The reason why a message is not routed.
    fn failure(&self, dispatcher: &Dispatcher, published: &PublishedMessage) -> Option<Reply> {
        // QoS 0 must not arrive twice, and receivers detect a repetition only by its `source`.
        if self.is_repeated && published.message.qos == QoS::AtMostOnce && published.source.is_none() {
            return Some(Err(Fault::Unconfirmed));
        }
        let topic = published.message.publication.topic().as_str();
        let shards = dispatcher.cluster.shards();
        let failed = self
            .failed
            .iter()
            .find(|(shard, _)| *shard == shards.shard_of_topic(topic));
        failed.map(|(_, reply)| *reply)
    }

    fn route(self, dispatcher: &Arc<Dispatcher>, lane: &Arc<str>, routes: &LookedUp) {
        let result_of = |message| self.failure(dispatcher, message).map(RoutingResult::failed);
        let mut failed: Vec<_> = self.messages.iter().map(result_of).collect();
        let mut messages = self.messages;
        for index in self.outdated {
            // An integration's dead letter is still delivered, and a will is not.
            if messages[index].fence.is_some() {
                messages[index].message.retain = false;
            } else {
                failed[index] = Some(RoutingResult::failed(Ok(Decision::NoSubscribers)));
            }
        }
        let mut is_routed = failed.iter().map(Option::is_none);
        messages.retain(|_| is_routed.next().unwrap_or(false));
        let role = if self.is_urgent {
            RoundRole::Skips
        } else {
            RoundRole::Follows
        };
        let distribution = distribute(dispatcher, lane, messages, routes, role);
        // The publisher may be gone; its messages are routed anyway.
        drop(self.routed.send(Routed {
            failed,
            distribution,
            _turn: self.turn,
        }));
    }
}

impl Routed {
    async fn results(self) -> Vec<RoutingResult> {
        let mut stored = self.distribution.results().await.into_iter();
        let failed = self.failed.into_iter();
        failed
            .map(|failed| failed.unwrap_or_else(|| stored.next().unwrap_or(RoutingResult::UNCONFIRMED)))
            .collect()
    }
}

/// The numbers of replies between nodes. Any other reply travels as `UNCONFIRMED_NUMBER`.
const REPLY_NUMBERS: [(Reply, u32); 6] = [
    (Ok(Decision::Taken), 0x00),
    (Ok(Decision::NoSubscribers), 0x10),
    (Ok(Decision::Refused), 0x83),
    (Ok(Decision::TooManyCopies), 0x95),
    (Err(Fault::ShardLost), 0x88),
    (Err(Fault::Congested), 0x97),
];
const UNCONFIRMED_NUMBER: u32 = 0x80;

impl From<RoutingResult> for proto::RetainedAnswer {
    fn from(result: RoutingResult) -> Self {
        let known = REPLY_NUMBERS.iter().find(|(reply, _)| *reply == result.reply);
        Self {
            reason_code: known.map_or(UNCONFIRMED_NUMBER, |(_, number)| *number),
            destinations: u32::try_from(result.destinations).unwrap_or(u32::MAX),
            without_room: result.uptake <= Uptake::QueuesFull,
            are_absent: result.uptake == Uptake::AbsentQueuesFull,
        }
    }
}

impl From<proto::RetainedAnswer> for RoutingResult {
    fn from(answer: proto::RetainedAnswer) -> Self {
        let known = REPLY_NUMBERS
            .iter()
            .find(|(_, number)| *number == answer.reason_code);
        Self {
            reply: known.map_or(Err(Fault::Unconfirmed), |(reply, _)| *reply),
            destinations: answer.destinations as usize,
            uptake: if answer.are_absent {
                Uptake::AbsentQueuesFull
            } else if answer.without_room {
                Uptake::QueuesFull
            } else {
                Uptake::Taken
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn enter(order: &RetainedOrder, shards: &[ShardId]) -> u64 {
        order.enter(Batch {
            messages: Vec::new(),
            shards: shards.iter().copied().collect(),
            is_repeated: false,
            turn: None,
            is_urgent: true,
            unstored: shards.len(),
            failed: SmallVec::new(),
            outdated: Vec::new(),
            routed: oneshot::channel().0,
        })
    }

    /// The first shards of the batches that are ready.
    fn ready(order: &RetainedOrder) -> Vec<u16> {
        let ready = order.take_stored().into_iter();
        ready.map(|batch| batch.shards[0].0).collect()
    }

    #[test]
    fn batches_of_a_shard_are_routed_in_the_order_in_which_it_stores_them() {
        let order = RetainedOrder::default();
        let first = enter(&order, &[ShardId(1), ShardId(2)]);
        let second = enter(&order, &[ShardId(2), ShardId(3)]);
        let third = enter(&order, &[ShardId(3)]);
        let other = enter(&order, &[ShardId(4)]);
        for (batch, shard) in [(third, 3), (second, 2), (second, 3), (other, 4), (first, 2)] {
            order.note_stored(batch, ShardId(shard), Ok(Decision::Taken), Vec::new());
        }
        assert_eq!(ready(&order), [4], "all others are behind the first batch");

        order.note_stored(first, ShardId(1), Err(Fault::Unconfirmed), Vec::new());

        assert_eq!(ready(&order), [1, 2, 3]);
        assert!(order.is_empty());
    }
}
