//! Forwarding to other nodes: messages are collected while a publisher's packets are read, and sent
//! as one batch. The batch is answered when the node has it, or is down.
//!
//! A batch travels on a lane, one of the ordered channels to a node. Consecutive messages that
//! differ only in their payloads, such as a sensor's readings, form a bundle and share one
//! `ForwardMessage`.

use std::sync::Arc;

use cluster::proto::ForwardMessage;
use cluster::{ForwardDone, NodeId, ProposeError};
use smallvec::SmallVec;

use crate::limits::decision::{Decision, Fault, Reply};
use crate::routing::dispatcher::Dispatcher;
use crate::routing::distribute::DestinationAnswer;
use crate::routing::handover::{self, Handover};
use crate::routing::incoming::outgoing;
use crate::routing::mailbox::{Follows, LiveMessage};
use crate::routing::message::to_stored;
use crate::routing::outbox_dedup::OutboxId;
use crate::routing::position::Position;
use crate::routing::router::Route;

/// The maximum number of messages in a bundle.
const BUNDLE_MESSAGES_MAX: usize = 64;
/// The maximum size of a bundle's payloads together.
const BUNDLE_BYTES_MAX: usize = 32 << 10;

/// Messages of one publisher for one node, in order.
#[derive(Debug)]
pub(crate) struct NodeBatch<T> {
    pub(crate) node: NodeId,
    /// The lane to the node is congested: QoS 0 messages are dropped.
    pub(crate) congested: bool,
    pub(crate) messages: Vec<ForwardMessage>,
    /// The payload bytes of the last bundle.
    bundle_bytes: usize,
    /// Route of the last message. The same route means the same topic.
    route: Option<Arc<Route>>,
    /// The caller's identifiers, such as packet ids, of the messages that await the node's answer.
    pub(crate) tickets: SmallVec<T, 4>,
    /// Messages of shared subscriptions. If the node dies before it has them, other members get
    /// them.
    pub(crate) handovers: Vec<Handover>,
}

impl<T> NodeBatch<T> {
    /// Tells the node that these messages must not overtake their publisher's queued ones. Only
    /// QoS 0 could, but a subscription may downgrade any message to that.
    pub(crate) fn follow(&mut self, follows: Follows) {
        let follows_ms = Some(follows.at.elapsed().as_millis() as u64);
        for message in &mut self.messages {
            message.follows_ms = follows_ms;
        }
    }

    /// Adds a later batch for the same node.
    pub(crate) fn append(&mut self, later: Self) {
        self.congested = later.congested;
        self.messages.extend(later.messages);
        (self.bundle_bytes, self.route) = (later.bundle_bytes, later.route);
        self.tickets.extend(later.tickets);
        self.handovers.extend(later.handovers);
    }
}

impl<T: Send + 'static> NodeBatch<T> {
    pub(crate) fn new(node: NodeId, congested: bool) -> Self {
        Self {
            node,
            congested,
            messages: Vec::new(),
            bundle_bytes: 0,
            route: None,
            tickets: SmallVec::new(),
            handovers: Vec::new(),
        }
    }

    /// Adds a message for all subscribers on the node. It joins the last message if only the
    /// payload differs.
    pub(crate) fn push(
        &mut self,
        message: &LiveMessage,
        publisher: &str,
        position: Position,
        source: Option<OutboxId>,
        route: &Arc<Route>,
    ) {
        let payload = message.publication.payload();
        if let Some(last) = self.messages.last_mut()
            && source.is_none()
            && last.more_payloads.len() + 1 < BUNDLE_MESSAGES_MAX
            && self.bundle_bytes + payload.len() <= BUNDLE_BYTES_MAX
            && self.route.as_ref().is_some_and(|last| Arc::ptr_eq(last, route))
            && is_alike(last, message, position)
        {
            self.bundle_bytes += payload.len();
            return last.more_payloads.push(payload);
        }
        self.bundle_bytes = payload.len();
        self.route = Some(Arc::clone(route));
        self.messages
            .push(outgoing(position.stamp(to_stored(message, publisher)), source));
    }

    /// Sends the batch. `answer` is called once, unless no publish waits for it.
    pub(crate) fn send(
        self,
        dispatcher: &Arc<Dispatcher>,
        lane: &str,
        answer: impl FnOnce(DestinationAnswer<T>) + Send + 'static,
    ) {
        let Self {
            node,
            messages,
            tickets,
            handovers,
            ..
        } = self;
        if messages.is_empty() {
            return;
        }
        let count = messages.iter().map(count_of).sum();
        let qos_0 = messages.iter().filter(|message| is_qos_0(message));
        let qos_0 = qos_0.map(count_of).sum();
        let done: ForwardDone = if tickets.is_empty() {
            Box::new(drop)
        } else {
            let dispatcher = Arc::clone(dispatcher);
            Box::new(move |result| settle(dispatcher, handovers, tickets, result, answer))
        };
        let sent = dispatcher.cluster.routes().forward(node, lane, messages, done);
        dispatcher
            .metrics
            .forwarded(count, sent.is_err().then_some(qos_0));
    }
}

/// Does the work that remains when a batch is answered.
fn settle<T: Send + 'static>(
    dispatcher: Arc<Dispatcher>,
    handovers: Vec<Handover>,
    tickets: SmallVec<T, 4>,
    result: Result<(), ProposeError>,
    answer: impl FnOnce(DestinationAnswer<T>) + Send + 'static,
) {
    let then = move |reply| {
        answer(DestinationAnswer {
            tickets,
            reply,
            untaken: None,
        })
    };
    if let Err(error) = &result {
        dispatcher.metrics.not_forwarded(error);
    }
    match result {
        Err(ProposeError::Gone) if !handovers.is_empty() => {
            // Bounded by the number of messages that a lane holds.
            tokio::spawn(async move { then(handover::all(&dispatcher, handovers).await) });
        }
        // Clients of a dead node are disconnected, so nobody is left to receive it.
        Ok(()) | Err(ProposeError::Gone) => {
            for Handover { source, group, .. } in &handovers {
                if let Some(source) = source {
                    dispatcher.outbox_dedup.share_taken(*source, group);
                }
            }
            then(Ok(Decision::Taken));
        }
        Err(error) => then(reply_to(&error)),
    }
}

/// The reply for a message that a destination did not take.
pub(crate) fn reply_to(error: &ProposeError) -> Reply {
    match error {
        ProposeError::TooLarge => Ok(Decision::TooManyCopies),
        ProposeError::Busy => Err(Fault::Congested),
        ProposeError::NoQuorum | ProposeError::Gone | ProposeError::Stopping | ProposeError::Storage(_) => {
            Err(Fault::Unconfirmed)
        }
    }
}

/// Number of messages that are sent as this one.
pub(crate) fn count_of(message: &ForwardMessage) -> u64 {
    1 + message.more_payloads.len() as u64
}

/// Whether a message differs from the last one in its payload only. Publisher and topic are the
/// same.
fn is_alike(last: &ForwardMessage, message: &LiveMessage, position: Position) -> bool {
    let Some(stored) = &last.publication else {
        return false;
    };
    let properties = message.publication.properties_wire();
    last.only_client.is_empty()
        && last.source_shard.is_none()
        && stored.qos == message.qos as u32
        && Position::of(stored) == position
        && stored.retain == message.retain
        && stored.expires_at_ms == message.expires_at.map_or(0, u64::from)
        && stored.has_zero_expiry == message.has_zero_expiry()
        // Comparing two empty slices is slow in glibc, because they point to no memory.
        && (stored.properties.is_empty() && properties.is_empty() || stored.properties == properties)
}

fn is_qos_0(message: &ForwardMessage) -> bool {
    message
        .publication
        .as_ref()
        .is_none_or(|publication| publication.qos == 0)
}

#[cfg(test)]
mod tests {
    use mqtt_codec::QoS;
    use tokio::sync::oneshot;

    use super::*;
    use crate::routing::message::from_stored;
    use crate::routing::share::ClusterMember;
    use crate::testing::{grant, message, node, received, subscribe};

    fn kept(client: &str, payload: &str) -> Handover {
        let stored = message("p", "t", payload, 1).publication.unwrap();
        Handover {
            group: "$share/g/t".into(),
            message: from_stored(&stored).unwrap(),
            publisher: "p".into(),
            source: None,
            except: SmallVec::from_iter([client.into()]),
            hops: 0,
        }
    }

    #[tokio::test]
    async fn shared_messages_a_node_died_with_go_to_other_members_before_they_are_acknowledged() {
        let (_files, node) = node().await;
        let stays = subscribe(&node, "b", "$share/g/t", grant(QoS::AtLeastOnce), false);
        let dead = ClusterMember {
            qos: QoS::AtLeastOnce,
            shard: None,
            node: NodeId(u64::MAX),
        };
        node.dispatcher
            .router
            .group("$share/g/t")
            .unwrap()
            .learn("a", dead);
        let (sender, answer) = oneshot::channel();
        settle(
            Arc::clone(&node.dispatcher),
            vec![kept("a", "1"), kept("a", "2")],
            SmallVec::from_iter([7]),
            Err(ProposeError::Gone),
            move |answer: DestinationAnswer<i32>| {
                sender.send((answer.tickets.to_vec(), answer.reply)).unwrap()
            },
        );
        assert_eq!(answer.await.unwrap(), (vec![7], Ok(Decision::Taken)));
        let payloads: Vec<_> = received(&stays).into_iter().map(|(payload, _)| payload).collect();
        assert_eq!(payloads, ["1", "2"]);
    }

    #[tokio::test]
    async fn a_node_that_died_is_not_waited_for() {
        let (_files, node) = node().await;
        let (sender, answer) = oneshot::channel();
        settle(
            Arc::clone(&node.dispatcher),
            Vec::new(),
            SmallVec::from_iter([7]),
            Err(ProposeError::Gone),
            move |answer: DestinationAnswer<i32>| sender.send(answer.reply).unwrap(),
        );
        assert_eq!(answer.await.unwrap(), Ok(Decision::Taken));
    }
}
