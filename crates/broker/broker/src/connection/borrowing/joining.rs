//! The steps of a SUBSCRIBE that concern streams. They end before the SUBACK, so that the client
//! misses no message that is published after it.
//!
//! A persistent subscriber of `$share/g/jobs` makes sure that its group has a backlog. A subscriber
//! of `$stream/NAME` becomes a *reader* of that stream, and gets its starting position.

use std::sync::{Arc, OnceLock};

use cluster::proto::{OpenGroup, ReadRecords, Stream as StreamDefinition, StreamPosition};
use cluster::{Date, ProposeError, RefusalKind, StreamError};
use futures_util::future::try_join_all;
use mqtt_codec::{QoS, ReasonCode};
use mqtt_session::{Delivery, StreamChoice, Subscription};
use mqtt_topic::{StreamFilter, SubscriptionFilter, TopicFilter, TopicName};

use super::offset::parse_offset;
use super::partition::store_position_command;
use super::{Borrower, Borrowing};
use crate::auth::revoked_tokens::readable_from;
use crate::cause::Cause;
use crate::connection::Client;
use crate::connection::handle::SessionHandle;
use crate::connection::subscribing::Subscriptions;
use crate::routing::backlog::opening;

/// Work that has to be complete before a SUBACK.
pub(in crate::connection) struct Joining(Arc<Borrower>, Step);

enum Step {
    /// Gives the group with this name a backlog, unless it has one.
    Open(String, OpenGroup),
    /// Deletes the backlog of a group whose last member had left before this one came. (MQTT 4.8.2)
    Close(Arc<StreamDefinition>),
    /// Stores a reader's starting position in the cell. If the flag is set, the reader wants only
    /// new messages, so the position first gets the present ends of the partitions.
    Start(Arc<OnceLock<StreamPosition>>, StreamPosition, bool),
}

/// Turns a subscription into a reader, if it names a stream that exists or that the session already
/// reads. Its filter is replaced by the topic filter that the access rules have to allow.
pub(in crate::connection) fn choose_stream(
    client: &Client,
    subscriptions: &Subscriptions,
    subscription: &mut Subscription,
    offset: Option<&str>,
) -> Result<(), ReasonCode> {
    let Some(named) = StreamFilter::parse(&subscription.name) else {
        return Ok(());
    };
    let StreamFilter { name, filter, .. } = named;
    let space = client.access.tenant.as_ref().map(|tenant| &tenant.space);
    let name = space.map_or_else(|| name.to_owned(), |space| space.to_global_text(name));
    let streams = client.node.cluster.streams();
    let stream = streams.find(&name).filter(|stream| !stream.is_group());
    if stream.is_none() && !subscriptions.reads_stream(&client.access.in_cluster_view(&subscription.name)) {
        return Ok(());
    }
    let from_ms = start_of(named, offset).map_err(|cause| {
        let code = ReasonCode::ImplementationSpecificError;
        client.record_refused("subscribe", &subscription.name, code, cause);
        code
    })?;
    let clock = client.node.cluster.clock();
    let mut from_ms = from_ms.map(|date_ms| clock.start_of(Date::from_unix_ms(date_ms)));
    if let (Some(space), Some(stream), Some(from_ms)) = (space, &stream, &mut from_ms)
        && let Some(first) = readable_from(&client.node.cluster, space, stream)
    {
        // The date is in the future if the clocks were set back since.
        *from_ms = clock.time_of(first).min(client.node.clock.now_ms()).max(*from_ms);
    }
    let sole_filter = stream
        .as_ref()
        .and_then(|stream| stream.filters.first().filter(|_| stream.filters.len() == 1));
    let sole_filter = sole_filter
        .and_then(|text| space.map_or(Some(text.as_str()), |space| space.to_local_topic_text(text)));
    let checked = TopicFilter::parse(filter.or(sole_filter).unwrap_or("#").into())
        .map_err(|_| ReasonCode::TopicFilterInvalid)?;
    subscription.stream = Some(Box::new(StreamChoice {
        name,
        is_filtered: filter.is_some(),
        from_ms,
    }));
    subscription.filter = SubscriptionFilter::Plain(checked);
    // QoS 2 would need an entry in the log for each message.
    subscription.options.qos = subscription.options.qos.min(QoS::AtLeastOnce);
    Ok(())
}

/// The time at which a new reader starts, or `None` for the next message. A start in the filter
/// overrides `offset`, the value of the user property `stream-offset`.
fn start_of(named: StreamFilter<'_>, offset: Option<&str>) -> Result<Option<u64>, Cause> {
    if named.start.is_some() && named.filter.is_none() {
        let reason = "no topic filter follows the name of the stream";
        return Err(Cause::new(
            RefusalKind::Protocol,
            reason,
            "write $stream@START/NAME/#",
        ));
    }
    let offset = named.start.or(offset).unwrap_or("latest");
    parse_offset(offset).map_err(|advice| {
        let shown: String = offset.chars().take(40).collect();
        let reason = format!("the stream-offset {shown:?} is invalid");
        Cause::new(RefusalKind::Protocol, reason, advice)
    })
}

/// Prefixes a message's topic if the reader's subscription asks for that. Returns `None` if the
/// topic becomes too long.
pub(super) fn with_reader_topic(client: &Client, subscription: &str, delivery: Delivery) -> Option<Delivery> {
    let subscription = match &client.access.tenant {
        Some(tenant) => tenant.space.to_local_topic_text(subscription)?,
        None => subscription,
    };
    let own = delivery.publication.topic().as_str();
    let Some(topic) = StreamFilter::parse(subscription).and_then(|named| named.delivered_topic(own)) else {
        return Some(delivery);
    };
    let topic = TopicName::parse(topic.into()).ok()?;
    Some(Delivery {
        publication: delivery.publication.with_topic(topic),
        ..delivery
    })
}

impl Borrowing {
    /// The work, if any, for a subscription that was just added. `is_new` is false if it replaces
    /// one.
    pub(in crate::connection) fn joining(
        &mut self,
        handle: &SessionHandle,
        subscription: &Subscription,
        is_new: bool,
    ) -> Option<Joining> {
        let name = &subscription.name;
        let dispatcher = &handle.node.dispatcher;
        if subscription.stream.is_none() && subscription.filter.share().is_none() {
            return None;
        }
        // The version is read before the members: one that joins later changes it.
        let stream = handle.node.cluster.streams().find(name);
        let stream = stream.filter(|stream| !stream.is_declared);
        let abandoned = stream.filter(|_| is_new && !handle.has_other_member(name, false));
        let is_persistent = handle.persistent && subscription.options.qos > QoS::AtMostOnce;
        let step = match &subscription.stream {
            Some(stream) => {
                let start = self.latest_named(name)?.reader.clone();
                let start = start.filter(|start| start.get().is_none())?;
                Step::Start(start, position_of(subscription, stream), stream.from_ms.is_none())
            }
            None if is_persistent && dispatcher.share_policy.prefer_connected => Step::Open(
                name.to_string(),
                opening(dispatcher, abandoned.map_or(0, |stream| stream.version)),
            ),
            None => Step::Close(abandoned?),
        };
        Some(Joining(Arc::clone(&self.borrower), step))
    }
}

fn position_of(subscription: &Subscription, stream: &StreamChoice) -> StreamPosition {
    StreamPosition {
        subscription: subscription.name.to_string(),
        qos: subscription.options.qos as u32,
        stream_name: stream.name.clone(),
        filter: subscription.filter.filter().as_str().to_owned(),
        is_filtered: stream.is_filtered,
        from_ms: stream.from_ms.unwrap_or(0),
        ..StreamPosition::default()
    }
}

/// Does the work of new subscriptions. The cluster must already know them as members of groups.
pub(in crate::connection) async fn join(joinings: Vec<Joining>) -> Result<(), ProposeError> {
    match try_join_all(joinings.into_iter().map(Joining::run)).await {
        Ok(_) => Ok(()),
        Err(StreamError::Unavailable(error)) => Err(error),
        Err(_) => Err(ProposeError::NoQuorum),
    }
}

impl Joining {
    async fn run(self) -> Result<(), StreamError> {
        let Self(borrower, step) = self;
        let cluster = &borrower.node.cluster;
        let streams = cluster.streams();
        match step {
            Step::Open(name, mut open) => {
                open.tenant_streams_max = borrower.node.tenants().streams_max_for(&name);
                streams.open_group(&name, open).await.map(drop)
            }
            Step::Close(stream) => match streams.close(&stream).await {
                // A persistent member has joined meanwhile.
                Err(StreamError::Conflict(_)) => Ok(()),
                result => result,
            },
            Step::Start(start, mut position, is_latest) => {
                if is_latest && let Some(stream) = streams.find(&position.stream_name) {
                    let end = ReadRecords {
                        from: u64::MAX,
                        ..ReadRecords::default()
                    };
                    let ends =
                        try_join_all((0..stream.shards.len()).map(|index| streams.read(&stream, index, end)))
                            .await?;
                    position.stream = stream.id;
                    position.offsets = ends.iter().map(|answer| answer.end).collect();
                }
                if borrower.is_persistent {
                    let (shard, command) = store_position_command(&borrower, position.clone());
                    cluster.shards().request(shard, command).await?;
                }
                let _ = start.set(position);
                Ok(())
            }
        }
    }
}
