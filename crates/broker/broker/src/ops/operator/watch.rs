//! Live view of messages for operators: a subscription without a client.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use cluster::ProposeError;
use mqtt_codec::{MessageProperties, QoS};
use mqtt_topic::TopicFilter;
use smallvec::SmallVec;

use super::{Operator, WaitingPlace};
use crate::node::Node;
use crate::routing::mailbox::{DeliveryOptions, Event, Mailbox};
use crate::routing::router::Subscriber;

/// Maximum number of watches at the same time.
const WATCHES_MAX: usize = 16;
/// Maximum size of the messages waiting for the reader.
const BYTES_MAX: usize = 1024 * 1024;

/// Reason why a watch cannot start.
#[derive(Debug, thiserror::Error)]
pub enum WatchError {
    /// The topic filter is invalid.
    #[error("{0}")]
    Filter(String),
    /// Too many watches are running.
    #[error("too many watches are running")]
    Busy,
    /// The subscription could not be announced to the other nodes.
    #[error(transparent)]
    Cluster(#[from] ProposeError),
}

/// A message seen by a watch.
#[derive(Clone, Debug)]
pub struct Watched {
    /// The cluster's time at which the message has reached this node.
    pub at_ms: u64,
    /// Client id of the publisher.
    pub client: String,
    /// Topic name.
    pub topic: String,
    /// QoS of the publisher.
    pub qos: u8,
    /// Retain flag as set by the publisher.
    pub retain: bool,
    /// Payload.
    pub payload: Bytes,
    /// MQTT 5.0 properties.
    pub properties: MessageProperties,
}

/// A running watch; it ends when it is dropped. If the reader is too slow, messages are dropped and
/// counted.
pub struct Watch {
    node: Arc<Node>,
    filter: TopicFilter,
    mailbox: Arc<Mailbox>,
    events: Vec<Event>,
    pending: VecDeque<Watched>,
    place: Option<WaitingPlace>,
}

impl Operator {
    /// Starts a watch on all messages in the cluster whose topic matches the filter.
    ///
    /// # Errors
    /// The filter is invalid, too many watches are running, or the other nodes could not be
    /// reached.
    pub async fn watch(&self, filter: &str) -> Result<Watch, WatchError> {
        let tenant = self.node.cluster.tenant_key(filter);
        let place = self.watches.take(tenant, WATCHES_MAX).ok_or(WatchError::Busy)?;
        let bytes_max = self.node.live().queues.live_bytes_max.as_usize().min(BYTES_MAX);
        let mut watch = self.subscribe_to(filter, bytes_max).await?;
        watch.place = Some(place);
        Ok(watch)
    }

    /// Starts a watch that does not count towards `WATCHES_MAX`.
    pub(super) async fn subscribe_to(&self, filter: &str, bytes_max: usize) -> Result<Watch, WatchError> {
        let watch = self.subscribe_here(filter, bytes_max)?;
        self.node.cluster.routes().announced(&[filter], None).await?;
        Ok(watch)
    }

    /// Starts a watch of which the other nodes may not know yet.
    pub(super) fn subscribe_here(&self, filter: &str, bytes_max: usize) -> Result<Watch, WatchError> {
        let filter =
            TopicFilter::parse(filter.into()).map_err(|error| WatchError::Filter(error.to_string()))?;
        let node = Arc::clone(&self.node);
        let mailbox = Mailbox::new(
            node.next_connection(),
            "".into(),
            bytes_max,
            bytes_max,
            &node.quotas.memory.holder(""),
        );
        let grant = DeliveryOptions {
            qos: QoS::ExactlyOnce,
            no_local: false,
            retain_as_published: true,
            subscription_ids: SmallVec::new(),
        };
        let subscriber = Subscriber {
            mailbox: Arc::clone(&mailbox),
            grant: Arc::new(grant),
            own_grant: None,
            persistent: false,
        };
        node.dispatcher.router.subscribe(&filter, subscriber);
        node.cluster.routes().add_subscriber(filter.as_str(), false);
        Ok(Watch {
            node,
            filter,
            mailbox,
            events: Vec::new(),
            pending: VecDeque::new(),
            place: None,
        })
    }
}

impl Watch {
    /// The next message; `None` when the node stops, or another tenant needs the place.
    pub async fn next(&mut self) -> Option<Watched> {
        let stopping = self.node.stopping.clone();
        let displaced = self
            .place
            .as_ref()
            .map(|place| place.ended.clone())
            .unwrap_or_default();
        tokio::select! {
            () = displaced.cancelled() => None,
            watched = std::future::poll_fn(|context| self.poll_next(context)) => Some(watched),
            () = stopping.cancelled() => None,
        }
    }

    fn poll_next(&mut self, context: &mut std::task::Context<'_>) -> Poll<Watched> {
        if let Some(watched) = self.pending.pop_front() {
            return Poll::Ready(watched);
        }
        self.mailbox.take(&mut self.events, context.waker());
        for event in self.events.drain(..) {
            let Event::Deliver { batch, .. } = event else {
                continue;
            };
            let arrival = batch.arrival.clone().unwrap_or_default();
            self.pending.extend(batch.messages.iter().map(|message| Watched {
                at_ms: arrival.at_ms,
                client: arrival.client.clone(),
                topic: message.publication.topic().as_str().to_owned(),
                qos: message.qos as u8,
                retain: message.retain,
                payload: message.publication.payload(),
                properties: message.publication.properties(),
            }));
        }
        match self.pending.pop_front() {
            Some(watched) => Poll::Ready(watched),
            None => Poll::Pending,
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let router = &self.node.dispatcher.router;
        router.unsubscribe(&self.filter, self.mailbox.id);
        let routes = self.node.cluster.routes();
        routes.remove_subscriber(self.filter.as_str(), false);
    }
}
