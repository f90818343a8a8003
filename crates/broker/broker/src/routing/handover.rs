//! Hand-over: a message of a shared subscription goes to another member, on any node, if the chosen
//! one did not get it or left without acknowledging it. [MQTT-4.8.2-5]
//!
//! For example, a worker disconnects with a QoS 1 message in flight. The message goes to the
//! group's backlog (its replicated queue) if there is one, and otherwise to another worker. `TRIES`
//! and `HOPS_MAX` keep a message from circulating.

use std::num::NonZeroU64;
use std::sync::Arc;

use bytestring::ByteString;
use cluster::proto::{self, shard_command::Command};
use cluster::{Clock, NodeId, ProposeError, ShardId};
use futures_util::future::join_all;
use mqtt_codec::QoS;
use mqtt_session::Delivery;
use smallvec::SmallVec;
use tokio::sync::oneshot;

use crate::limits::decision::{Decision, Reply, worse};
use crate::observe::drops::Loss;
use crate::routing::backlog::Appending;
use crate::routing::dispatcher::Dispatcher;
use crate::routing::forward::reply_to;
use crate::routing::mailbox::{DeliveryOptions, LiveMessage};
use crate::routing::message::to_stored;
use crate::routing::outbox_dedup::OutboxId;
use crate::routing::proposal::is_rejected;
use crate::routing::share::{Choice, Chosen, MemberRoute, ShareGroup};

/// Maximum number of members that are tried for one message.
const TRIES: usize = 4;
/// The limits on the messages and bytes that are handed over concurrently.
const BATCH_MESSAGES: usize = 512;
const BATCH_BYTES: usize = 1 << 20;
/// Maximum number of nodes that pass a message on, because its member has just left, before it is
/// dropped.
pub(crate) const HOPS_MAX: u32 = 3;

/// A message that needs another member of a shared subscription.
#[derive(Clone, Debug)]
pub(crate) struct Handover {
    /// The whole `$share/name/filter`.
    pub(crate) group: Arc<str>,
    pub(crate) message: LiveMessage,
    pub(crate) publisher: Arc<str>,
    pub(crate) source: Option<OutboxId>,
    /// Members that could not take it.
    pub(crate) except: SmallVec<ByteString, 1>,
    /// The number of times that a hand-over has forwarded the message to another node.
    pub(crate) hops: u32,
}

impl Handover {
    /// Converts an unacknowledged delivery, if it belongs to a shared subscription.
    pub(crate) fn left_behind(delivery: Delivery) -> Option<Self> {
        Some(Self {
            group: delivery.share?,
            message: LiveMessage {
                expires_at: delivery.expires_at.and_then(NonZeroU64::new),
                ..LiveMessage::new(delivery.publication, delivery.qos, delivery.retain)
            },
            publisher: "".into(),
            source: None,
            except: SmallVec::new(),
            hops: 0,
        })
    }
}

/// Chooses a member by the configured strategy.
pub(crate) fn choose(
    dispatcher: &Dispatcher,
    group: &ShareGroup,
    publisher: &str,
    message: &LiveMessage,
    except: &[ByteString],
) -> Option<Chosen> {
    let policy = dispatcher.share_policy;
    group.choose(&Choice {
        strategy: policy.strategy,
        prefer_connected: policy.prefer_connected,
        prefer_local: policy.prefer_local,
        this_node: dispatcher.cluster.node_id(),
        publisher,
        topic: message.publication.topic(),
        qos: message.qos,
        except,
    })
}

/// Returns the members that still look connected, although their sessions in `shard` say otherwise.
/// A message that one of them has left behind should go to another member.
pub(crate) fn gone(dispatcher: &Dispatcher, group: &ShareGroup, shard: ShardId) -> SmallVec<ByteString, 1> {
    let is_connected = |client: &str| {
        let session = dispatcher.cluster.sessions().session_info(client);
        session.is_some_and(|session| session.connected)
    };
    if dispatcher.share_policy.prefer_connected {
        group.gone(shard, dispatcher.cluster.node_id(), is_connected)
    } else {
        SmallVec::new()
    }
}

/// Hands over messages in order. Returns the worst reply.
pub(crate) async fn all(dispatcher: &Arc<Dispatcher>, messages: Vec<Handover>) -> Reply {
    let mut worst = Ok(Decision::Taken);
    let mut messages = messages.into_iter().peekable();
    while messages.peek().is_some() {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(next) = messages.next_if(|_| batch.len() < BATCH_MESSAGES && bytes < BATCH_BYTES) {
            bytes += next.message.publication.size();
            batch.push(hand_over(dispatcher, next));
        }
        // The futures start in their order.
        worst = join_all(batch).await.into_iter().fold(worst, worse);
    }
    worst
}

/// Gives a message to the group's backlog, or to a member that can take it. Otherwise it is counted
/// as dropped, which is no error for its publisher.
pub(crate) async fn hand_over(dispatcher: &Arc<Dispatcher>, mut handover: Handover) -> Reply {
    if handover
        .message
        .expires_at
        .is_some_and(|at| at.get() <= dispatcher.clock.now_ms())
    {
        dispatcher.metrics.lost(Loss::Expired, &handover.group, 1);
        return Ok(Decision::Taken);
    }
    if let Some(group) = dispatcher
        .router
        .group_route(&handover.group, &dispatcher.cluster)
        && let Some(stream) = group.backlog_for(handover.message.qos)
    {
        let appending = Appending::new(stream, &handover.message, &handover.publisher, None);
        let shard = appending.shard;
        let command = appending.command(dispatcher);
        match dispatcher.cluster.shards().request(shard, command).await {
            Ok(response) if is_rejected(&response) => {}
            Ok(_) => return Ok(Decision::Taken),
            Err(error) => return reply_to(&error),
        }
    }
    for _ in 0..TRIES {
        let Some(group) = dispatcher.router.group(&handover.group) else {
            break;
        };
        let Handover {
            message,
            publisher,
            except,
            ..
        } = &handover;
        let Some(chosen) = choose(dispatcher, &group, publisher, message, except) else {
            break;
        };
        match hand_to_member(dispatcher, &handover, &chosen).await {
            HandoverResult::Taken => return Ok(Decision::Taken),
            HandoverResult::Failed(reply) => return reply,
            HandoverResult::Refused => handover.except.push(chosen.client),
        }
    }
    dispatcher.metrics.no_subscribers.increment(1);
    Ok(Decision::Taken)
}

enum HandoverResult {
    Taken,
    /// This member cannot take it; another one may.
    Refused,
    /// The member may or may not have the message, so no other one is tried.
    Failed(Reply),
}

async fn hand_to_member(
    dispatcher: &Arc<Dispatcher>,
    handover: &Handover,
    chosen: &Chosen,
) -> HandoverResult {
    match &chosen.route {
        MemberRoute::Local { mailbox, grant } => {
            let mut wakers = Vec::new();
            let delivery = Box::new(delivery_for(&handover.message, grant, &handover.group));
            if mailbox.deliver_one(delivery, &mut wakers).is_err() {
                return HandoverResult::Refused;
            }
            wakers.into_iter().for_each(std::task::Waker::wake);
            HandoverResult::Taken
        }
        MemberRoute::Shard(shard) => {
            // `source` is left out: the shard may have seen it for another member, and would skip
            // this.
            let append = proto::Append {
                if_untaken: proto::IfUntaken::Overdraw.into(),
                publication: Some(to_stored(&handover.message, &handover.publisher)),
                only_client: chosen.client.to_string(),
                share_filter: handover.group.to_string(),
                ..proto::Append::default()
            };
            let command = cluster::command(Command::Append(append));
            match dispatcher.cluster.shards().request(*shard, command).await {
                // The member has left meanwhile.
                Ok(response) if is_rejected(&response) => HandoverResult::Refused,
                Ok(_) => HandoverResult::Taken,
                Err(error) => HandoverResult::Failed(reply_to(&error)),
            }
        }
        MemberRoute::Node(_) if handover.hops >= HOPS_MAX => HandoverResult::Refused,
        MemberRoute::Node(node) => forward(dispatcher, handover, *node, &chosen.client).await,
    }
}

async fn forward(
    dispatcher: &Arc<Dispatcher>,
    handover: &Handover,
    node: NodeId,
    client: &str,
) -> HandoverResult {
    if handover.message.qos == QoS::AtMostOnce
        && dispatcher
            .cluster
            .routes()
            .is_forward_congested(node, &handover.publisher)
    {
        return HandoverResult::Refused;
    }
    let message = proto::ForwardMessage {
        publication: Some(to_stored(&handover.message, &handover.publisher)),
        only_client: client.to_owned(),
        share_filter: handover.group.to_string(),
        hops: handover.hops + 1,
        ..proto::ForwardMessage::default()
    };
    let (sender, answer) = oneshot::channel();
    // The receiver may be gone.
    let done = Box::new(move |result| drop(sender.send(result)));
    if dispatcher
        .cluster
        .routes()
        .forward(node, &handover.publisher, vec![message], done)
        .is_err()
    {
        return HandoverResult::Refused;
    }
    dispatcher.metrics.forwarded(1, None);
    match answer.await.unwrap_or(Err(ProposeError::Stopping)) {
        Ok(()) => HandoverResult::Taken,
        Err(ProposeError::Gone) => HandoverResult::Refused,
        Err(error) => HandoverResult::Failed(reply_to(&error)),
    }
}

pub(crate) fn delivery_for(message: &LiveMessage, grant: &DeliveryOptions, group: &Arc<str>) -> Delivery {
    Delivery {
        publication: message.publication.clone(),
        qos: message.qos.min(grant.qos),
        retain: message.retain && grant.retain_as_published,
        subscription_ids: grant.subscription_ids.clone(),
        expires_at: message.expires_at.map(u64::from),
        share: Some(Arc::clone(group)),
    }
}
