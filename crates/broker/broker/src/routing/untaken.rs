//! Decides on a message that some of its receivers have no room for.
//!
//! If another receiver takes the message, it is acknowledged, and those without room miss it. If
//! nobody takes it, its publisher is refused, and nobody has missed anything.
//!
//! A shard knows only its own sessions, so it *returns* such a message without a trace. Once all
//! destinations have answered, `settle` tells it to *skip* the message, before the acknowledgement.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use cluster::proto::returned::Receivers;
use cluster::proto::{Append, IfUntaken, ShardResponse, shard_command::Command, shard_response::Response};
use cluster::{NodeId, RoundRole, ShardId, fault};
use futures_util::future::join_all;
use mqtt_topic::TopicName;
use tokio::sync::oneshot;

use crate::limits::decision::{Decision, Fault, Reply, worse};
use crate::observe::drops::Loss;
use crate::routing::dispatcher::Dispatcher;
use crate::routing::forward::reply_to;
use crate::routing::router::Route;

/// The party that has a message if no queue takes it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Keeper {
    /// The publisher keeps the message, because it is refused.
    Publisher,
    /// Another receiver: a connected client or a stream.
    Receiver,
    /// The store of retained messages.
    Retained,
    /// Nobody keeps the message: it comes from an outbox and was acknowledged earlier.
    Nobody,
}

impl From<Keeper> for IfUntaken {
    fn from(keeper: Keeper) -> Self {
        match keeper {
            Keeper::Publisher => Self::Return,
            Keeper::Receiver | Keeper::Retained => Self::Drop,
            Keeper::Nobody => Self::Overdraw,
        }
    }
}

/// The result for a message at a destination. For several destinations, the highest counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) enum Uptake {
    /// Like `QueuesFull`, and no receiver is connected. Only a consumer's messages get it.
    #[default]
    AbsentQueuesFull,
    /// The queues of all receivers are at the operator's limits.
    QueuesFull,
    /// Only forgotten sessions have matched, or none, or the answer is a repetition without details.
    Unmatched,
    /// Like `NoRoom`, and the receivers are absent sessions.
    AbsentNoRoom,
    /// No receiver has room.
    NoRoom,
    Taken,
}

impl Uptake {
    pub(crate) fn lacks_room(self) -> bool {
        matches!(self, Self::AbsentNoRoom | Self::NoRoom)
    }

    fn of_response(response: &ShardResponse) -> Self {
        match &response.response {
            Some(Response::Appended(appended)) if appended.sessions > 0 => Self::Taken,
            Some(Response::Appended(appended)) if appended.without_room > 0 => Self::NoRoom,
            Some(Response::Appended(appended)) if appended.are_absent => Self::AbsentQueuesFull,
            Some(Response::Appended(appended)) if appended.dropped > 0 => Self::QueuesFull,
            Some(Response::Appended(_)) => Self::Unmatched,
            Some(Response::Returned(returned)) => match (returned.receivers(), returned.are_at_limit) {
                (Receivers::Connected, true) => Self::QueuesFull,
                (_, true) => Self::AbsentQueuesFull,
                (Receivers::Connected, false) => Self::NoRoom,
                (Receivers::Absent, false) => Self::AbsentNoRoom,
                (Receivers::Forgotten, false) => Self::Unmatched,
            },
            _ => Self::Taken,
        }
    }
}

/// The answers of a message's shards so far.
#[derive(Debug, Default)]
pub(crate) struct Fate {
    uptake: Uptake,
    /// The commands that shards have returned.
    returned: Vec<(ShardId, Append)>,
    /// The ids of the backlogs that have refused it, and have left the counting to this node.
    refused_by: Vec<u64>,
    /// Set if the message went to other nodes, too. That does not prove a receiver there: a route
    /// may be that of a watch, or a pattern.
    pub(crate) forwarded: Option<Forwarded>,
}

/// The topic and the route of a message that went to other nodes.
pub(crate) type Forwarded = (TopicName, Arc<Route>);

/// The messages of a batch that a shard has not simply taken, in order.
pub(crate) type Untaken<T> = VecDeque<(T, Fate)>;

impl Fate {
    pub(crate) fn of(uptake: Uptake) -> Self {
        Self {
            uptake,
            ..Self::default()
        }
    }

    /// The fate in one shard, which has answered the commands of a message. `None`: it is taken.
    pub(crate) fn in_shard(shard: ShardId, responses: &[ShardResponse], keeper: Keeper) -> Option<Self> {
        let uptake = responses.iter().map(Uptake::of_response).max()?;
        let is_kept = keeper == Keeper::Receiver || keeper == Keeper::Retained && uptake.lacks_room();
        let mut fate = Self::of(if is_kept { Uptake::Taken } else { uptake });
        for response in responses {
            match &response.response {
                Some(Response::Returned(returned)) => {
                    let append = returned.append.as_deref().cloned();
                    fate.returned.extend(append.map(|append| (shard, append)));
                }
                Some(Response::Appended(appended))
                    if appended.refused_by != 0 && keeper != Keeper::Nobody =>
                {
                    fate.refused_by.push(appended.refused_by);
                }
                _ => {}
            }
        }
        (fate.uptake != Uptake::Taken || fate.may_be_missed()).then_some(fate)
    }

    /// Whether some receivers miss the message if it is acknowledged.
    fn may_be_missed(&self) -> bool {
        !self.returned.is_empty() || !self.refused_by.is_empty()
    }

    /// Adds the answer of a destination, in the order of its batch. `untaken` is `None` for a node.
    pub(crate) fn record<T: PartialEq>(&mut self, ticket: &T, untaken: Option<&mut Untaken<T>>) {
        let Some(untaken) = untaken else {
            if self.forwarded.is_none() {
                self.uptake = Uptake::Taken;
            }
            return;
        };
        match untaken.pop_front_if(|(known, _)| known == ticket) {
            Some((_, mut fate)) => {
                self.uptake = self.uptake.max(fate.uptake);
                self.returned.append(&mut fate.returned);
                self.refused_by.append(&mut fate.refused_by);
            }
            None => self.uptake = Uptake::Taken,
        }
    }

    /// The result after the last answer, or `None` if only `settle` can tell.
    pub(crate) fn result(&self) -> Option<Uptake> {
        let uptake = self.present_uptake();
        let is_open = if uptake.lacks_room() {
            self.forwarded.is_some()
        } else {
            uptake >= Uptake::Unmatched && self.may_be_missed()
        };
        (!is_open).then_some(uptake)
    }

    fn present_uptake(&self) -> Uptake {
        if self.forwarded.is_some() && !self.uptake.lacks_room() {
            Uptake::Taken
        } else {
            self.uptake
        }
    }
}

/// Completes the fates that have no result yet. Returns the results, and the shards' reply.
pub(crate) async fn settle<T>(
    dispatcher: &Dispatcher,
    mut open: Untaken<T>,
    role: RoundRole,
) -> (Untaken<T>, Reply) {
    find_takers(dispatcher, &mut open).await;
    let mut skips = BTreeMap::<ShardId, Vec<_>>::new();
    for (_, fate) in &mut open {
        let settled = std::mem::replace(fate, Fate::of(fate.present_uptake()));
        if fate.uptake.lacks_room() {
            continue;
        }
        for stream in settled.refused_by {
            dispatcher.metrics.lost_by_stream(Loss::NoRoom, stream, 1);
        }
        fault!(dispatcher.cluster.faults(), hides_gaps => continue);
        for (shard, append) in settled.returned {
            skips.entry(shard).or_default().push(skip(append));
        }
    }
    let answers = skips.into_iter().map(|(shard, commands)| {
        let (done, answer) = oneshot::channel();
        // The receiver is gone if the node stops.
        let report = Box::new(move |result| drop(done.send(result)));
        let shards = dispatcher.cluster.shards();
        shards.propose_batch_as(shard, commands, role, report);
        answer
    });
    let mut reply = Ok(Decision::Taken);
    for answer in Vec::from_iter(answers) {
        match answer.await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => reply = worse(reply, reply_to(&error)),
            Err(_) => reply = Err(Fault::Unconfirmed),
        }
    }
    (open, reply)
}

/// The command with which the receivers of a returned message miss it.
fn skip(mut append: Append) -> cluster::proto::ShardCommand {
    append.set_if_untaken(IfUntaken::Skip);
    // Only a receipt needs the body.
    if append.tracking == 0
        && let Some(publication) = &mut append.publication
    {
        publication.payload.clear();
    }
    cluster::command(Command::Append(append))
}

/// Asks other nodes about the messages that only their clients can have taken.
async fn find_takers<T>(dispatcher: &Dispatcher, open: &mut Untaken<T>) {
    let mut by_node = BTreeMap::<NodeId, (Vec<usize>, Vec<String>)>::new();
    for (index, (_, fate)) in open.iter().enumerate() {
        if let Some((topic, route)) = &fate.forwarded
            && fate.uptake.lacks_room()
        {
            for node in route.nodes.iter().filter(|node| !node.qos_0_only) {
                let (indexes, topics) = by_node.entry(node.node).or_default();
                indexes.push(index);
                topics.push(topic.as_str().to_owned());
            }
        }
    }
    let ops = dispatcher.cluster.ops();
    let asked = by_node
        .into_iter()
        .map(|(node, (indexes, topics))| async move { (indexes, ops.takers_on(node, topics).await) });
    for (indexes, has_takers) in join_all(Vec::from_iter(asked)).await {
        for (index, has_taker) in indexes.into_iter().zip(has_takers) {
            if has_taker {
                open[index].1.uptake = Uptake::Taken;
            }
        }
    }
}
