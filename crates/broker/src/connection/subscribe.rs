//! SUBSCRIBE and UNSUBSCRIBE. A subscription is stored, announced to every node and acknowledged;
//! then its retained messages follow.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use access::rules::Coverage;
use bytestring::ByteString;
use cluster::proto::{self, shard_command::Command};
use cluster::{LogIndex, ProposeError, Unannounced};
use config::Limits;
use foldhash::HashSet;
use futures_util::FutureExt;
use mqtt_codec::{Limit, PacketId, ProtocolVersion, QoS, ReasonCode, RetainHandling, Unsubscribe};
use mqtt_session::{SubscribeRequest, Subscription};
use mqtt_topic::SubscriptionFilter;
use smallvec::SmallVec;
use tracing::debug;

use crate::auth::client_access::Denied;
use crate::limits::refusal::Limited;
use crate::limits::tenants::CountedSubscription;
use crate::observe::cause::Cause;
use crate::routing::mailbox::DeliveryOptions;
use crate::routing::router::Subscriber;
use crate::routing::share::{Leaving, LocalMember};

use super::attachment::{Attachment, RoutedSubscription};
use super::borrowing::{Joining, join};
use super::first_page::{AnnounceResult, announce, store_first};
use super::refused::unconfirmed;
use super::retained_page::{Part, Reader};
use super::{Answer, Connection, End, FILTERS_PER_BATCH, Stream};

/// A SUBSCRIBE whose filters are in the router, and which other nodes may not know yet.
pub(super) struct PendingSubscribe {
    packet_id: PacketId,
    entries: Vec<Entry>,
}

struct Entry {
    code: ReasonCode,
    /// `None`: it was refused.
    subscription: Option<Subscription>,
    new: bool,
    wants_retained: bool,
}

/// A SUBSCRIBE whose filters are being checked, with the number of checked filters and of new ones
/// among them.
pub(super) struct SubscribeCheck {
    request: SubscribeRequest,
    count: usize,
    new: usize,
}

/// A SUBSCRIBE while its filters are entered into the router.
pub(super) struct Stored {
    requested: std::vec::IntoIter<Result<Subscription, ReasonCode>>,
    existed: std::vec::IntoIter<bool>,
    unannounced: Option<Unannounced>,
    joinings: Vec<Joining>,
    entering: PendingSubscribe,
}

impl Entry {
    fn refused(code: ReasonCode) -> Self {
        Self {
            code,
            subscription: None,
            new: false,
            wants_retained: false,
        }
    }
}

impl PendingSubscribe {
    /// The subscriptions that want retained messages.
    fn wanted(&self) -> impl Iterator<Item = (usize, &Subscription)> {
        let wanting = self
            .entries
            .iter()
            .enumerate()
            .filter(|(_, entry)| entry.wants_retained);
        wanting.filter_map(|(place, entry)| Some((place, entry.subscription.as_ref()?)))
    }
}

impl<S: Stream> Connection<S> {
    /// Handles every SUBSCRIBE: checks it, stores it in the session's shard, enters it into the
    /// router, announces it to every node, reads retained messages, and answers. Steps without
    /// anything to wait for happen at once.
    pub(super) fn subscribe(&mut self, request: SubscribeRequest, now: u64) {
        for _ in 0..request.too_deep {
            self.node.metrics.exceeded(Limit::TopicLevels);
        }
        self.record_invalid_filters(&request);
        let judged = SubscribeCheck {
            request,
            count: 0,
            new: 0,
        };
        self.check_filters(judged, now);
    }

    /// Checks filters against rules and limits, a slice in each turn. Refused ones are replaced by
    /// their reason codes.
    pub(super) fn check_filters(&mut self, mut judged: SubscribeCheck, now: u64) {
        let live = self.node.live();
        let limits = &live.limits;
        let entries = judged.request.entries.iter_mut().enumerate();
        for (place, entry) in entries.skip(judged.count).take(FILTERS_PER_BATCH) {
            judged.count += 1;
            let Ok(subscription) = entry else { continue };
            if place >= limits.filters_per_packet_max as usize {
                self.node.metrics.exceeded(Limit::FiltersPerPacket);
                *entry = Err(ReasonCode::QuotaExceeded);
                continue;
            }
            let admitted = self
                .choose_stream(subscription, judged.request.stream_offset.as_deref())
                .and_then(|()| self.enter_subscription(subscription))
                .and_then(|()| self.admit(subscription, judged.new, limits));
            match admitted {
                Ok(is_new) => judged.new += usize::from(is_new),
                Err(reason_code) => *entry = Err(reason_code),
            }
        }
        if judged.count < judged.request.entries.len() {
            return self.yield_turn(Answer::Checking(judged));
        }
        self.store(judged.request, now);
    }

    /// Continues in another turn, after other tasks.
    fn yield_turn(&mut self, rest: Answer) {
        self.operation = Some(Box::pin(std::future::ready(rest)));
    }

    fn store(&mut self, request: SubscribeRequest, now: u64) {
        if !self.session.is_durable() {
            return self.subscribe_stored(request, Some(proto::Subscribed::default()), now);
        }
        let valid = request.entries.iter().flatten();
        let subscriptions = valid.map(to_proto).collect();
        let stored = self.attachment.stored_filters().subscribe(subscriptions);
        self.operation = Some(Box::pin(async move { Answer::Subscribe(request, stored.await) }));
    }

    /// Checks the access rules, then puts the subscription into the tenant's topic space.
    fn enter_subscription(&self, subscription: &mut Subscription) -> Result<(), ReasonCode> {
        // The filter of a shared subscription is the part behind the share name.
        let filter = subscription.filter.filter();
        // Server topics are outside every tenant's space.
        let is_reserved = self.access.tenant.is_some() && filter.is_reserved();
        let coverage = match is_reserved {
            true => Coverage::Nothing,
            false => self.access.coverage(filter, subscription.options.qos as u8),
        };
        match coverage {
            Coverage::Whole => {}
            Coverage::Part => self
                .access
                .filter_deliveries(&self.attachment.mailbox.receive_filter),
            Coverage::Nothing => {
                self.node
                    .audit
                    .denied(&self.access, Denied::Subscribe, &subscription.name);
                return Err(ReasonCode::NotAuthorized);
            }
        }
        let Some(tenant) = &self.access.tenant else {
            return Ok(());
        };
        let entered = tenant.enter_filter(&subscription.filter, self.node.topic_bounds());
        let entered = entered.map_err(|limit| {
            self.refuse_long_filter(&self.access.in_cluster_view(&subscription.name), limit)
        })?;
        subscription.name = match subscription.stream {
            Some(_) => tenant.space.to_global_topic_text(&subscription.name).into(),
            None => entered.to_string().into(),
        };
        subscription.filter = entered;
        Ok(())
    }

    /// Checks the limits. `new`: subscriptions of the same packet that are new. The result says
    /// whether this one is, too.
    fn admit(&self, subscription: &Subscription, new: usize, limits: &Limits) -> Result<bool, ReasonCode> {
        let known = &self.attachment.subscriptions;
        if known.contains_key(&subscription.name) {
            return Ok(false);
        }
        let tenant = self.access.tenant.as_ref();
        let limited = if known.len() + new >= limits.subscriptions_per_client_max as usize {
            Limited::Subscriptions
        } else if let Some(short) = self
            .node
            .refuses_persistence()
            .filter(|_| self.session.is_durable())
        {
            short
        } else if tenant.is_some_and(|tenant| !tenant.admits_subscription(new)) {
            Limited::SubscriptionsPerTenant
        } else if subscription.name.len() > usize::from(limits.topic_bytes_max) {
            return Err(self.refuse_long_filter(&subscription.name, Limit::TopicBytes));
        } else {
            return Ok(true);
        };
        self.node.metrics.limited(limited);
        let cause = Cause::limited(limited);
        self.record_refused("subscribe", &subscription.name, ReasonCode::QuotaExceeded, cause);
        Err(ReasonCode::QuotaExceeded)
    }

    /// Continues with a SUBSCRIBE that the session's shard has stored, if it keeps the session.
    pub(super) fn subscribe_stored(
        &mut self,
        request: SubscribeRequest,
        stored: Option<proto::Subscribed>,
        now: u64,
    ) {
        // Messages that the client published before are not for the new subscriptions.
        self.flush_publishes();
        let Some(stored) = stored else {
            let filter = request
                .entries
                .iter()
                .flatten()
                .next()
                .map_or("", |first| &first.name);
            self.record_refused("subscribe", filter, ReasonCode::UnspecifiedError, unconfirmed());
            let codes = vec![ReasonCode::UnspecifiedError; request.entries.len()];
            self.session.subscribed(request.packet_id, codes, &mut self.out);
            self.superseded.end_reading();
            return;
        };
        let unannounced = (!stored.unannounced.is_empty()).then_some(Unannounced {
            shard: self.attachment.shard,
            filters: stored.unannounced,
            version: LogIndex(stored.index),
        });
        let stored = Stored {
            requested: request.entries.into_iter(),
            existed: stored.existed.into_iter(),
            unannounced,
            joinings: Vec::new(),
            entering: PendingSubscribe {
                packet_id: request.packet_id,
                entries: Vec::new(),
            },
        };
        self.enter_stored(stored, now);
    }

    /// Enters subscriptions into the router, a slice in each turn.
    pub(super) fn enter_stored(&mut self, mut stored: Stored, now: u64) {
        for entry in stored.requested.by_ref().take(FILTERS_PER_BATCH) {
            let entered = match entry {
                Err(code) => Entry::refused(code),
                Ok(subscription) => self.enter_filter(subscription, stored.existed.next()),
            };
            let subscription = entered.subscription.as_ref();
            stored
                .joinings
                .extend(subscription.and_then(|subscription| self.joining(subscription, entered.new)));
            stored.entering.entries.push(entered);
        }
        if stored.requested.len() > 0 {
            return self.yield_turn(Answer::Stored(Box::new(stored)));
        }
        let Stored {
            entering,
            unannounced,
            joinings,
            ..
        } = stored;
        let cursors = entering.wanted();
        let cursors = cursors.map(|(place, wanted)| (place, self.cursor(wanted.clone(), None)));
        let (reader, room) = (Reader::new(&self.attachment), self.page_room(false));
        let entered = entering
            .entries
            .iter()
            .filter_map(|entry| entry.subscription.as_ref());
        let filters = entered.map(|subscription| subscription.name.clone()).collect();
        let cursors = cursors.collect();
        let mut announcing = async move {
            let told = announce(reader, (filters, unannounced), cursors, room).await?;
            join(joinings).await.map(|()| told)
        }
        .boxed();
        // A node that is alone seldom has to wait.
        match (&mut announcing).now_or_never() {
            Some(told) => self.subscribe_announced(entering, told, now),
            None => self.operation = Some(Box::pin(announcing.map(|told| Answer::Announced(entering, told)))),
        }
    }

    /// Enters a subscription into the router. `existed`: whether the session's shard had it before.
    fn enter_filter(&mut self, subscription: Subscription, existed: Option<bool>) -> Entry {
        let known = self.attachment.subscriptions.contains_key(&subscription.name);
        let replaced = existed.unwrap_or(known);
        self.attachment.enter(&subscription);
        self.count_subscriptions();
        let handling = subscription.options.retain_handling;
        let send = handling == RetainHandling::SendAtSubscribe
            || (handling == RetainHandling::SendIfNew && !replaced);
        Entry {
            code: granted(subscription.options.qos),
            wants_retained: send && subscription.filter.share().is_none() && subscription.stream.is_none(),
            new: !replaced && !known,
            subscription: Some(subscription),
        }
    }

    /// Continues with a SUBSCRIBE that was announced. A durable session stores its first retained
    /// messages before the SUBACK, so that they all arrive even if the connection ends.
    pub(super) fn subscribe_announced(
        &mut self,
        mut entering: PendingSubscribe,
        told: AnnounceResult,
        now: u64,
    ) {
        let (mut parts, unreadable) = match told {
            Ok(told) => told,
            Err(error) => {
                entering
                    .entries
                    .iter_mut()
                    .for_each(|entry| self.take_back(entry, &error));
                return self.finish_subscribe(entering, Ok(Vec::new()), now);
            }
        };
        for (place, error) in unreadable {
            self.take_back(&mut entering.entries[place], &error);
        }
        self.note_page(&parts);
        let reader = Reader::new(&self.attachment);
        if !parts.iter().any(|part| reader.has_to_store(part, true)) {
            return self.finish_subscribe(entering, Ok(parts), now);
        }
        self.may_pull = false;
        self.operation = Some(Box::pin(async move {
            let stored = store_first(&reader, &mut parts).await;
            Answer::Queued(entering, stored.map(|()| parts))
        }));
    }

    /// Answers a SUBSCRIBE, and sends its first retained messages.
    pub(super) fn finish_subscribe(
        &mut self,
        mut entering: PendingSubscribe,
        page: Result<Vec<Part>, ProposeError>,
        now: u64,
    ) {
        self.may_pull = true;
        if let Err(error) = &page {
            let wanting = entering.entries.iter_mut().filter(|entry| entry.wants_retained);
            wanting.for_each(|entry| self.take_back(entry, error));
        }
        let mut entered = entering
            .entries
            .iter()
            .filter_map(|entry| entry.subscription.as_ref());
        if entered.any(|subscription| self.is_judged_otherwise(subscription)) {
            // The rules have changed while it was stored and announced.
            self.attachment.mailbox.recheck();
        }
        if let Some(borrowing) = &mut self.attachment.borrowing {
            borrowing.look_up_streams();
        }
        let codes = entering.entries.iter().map(|entry| entry.code).collect();
        self.session.subscribed(entering.packet_id, codes, &mut self.out);
        self.take_first_page(page.unwrap_or_default());
        self.superseded.end_reading();
        self.send_waiting(now);
    }

    /// Whether changed rules judge an accepted subscription differently.
    fn is_judged_otherwise(&self, subscription: &Subscription) -> bool {
        match self
            .access
            .coverage_of_entered(subscription.filter.filter(), subscription.options.qos as u8)
        {
            Coverage::Whole => false,
            Coverage::Part => !self.attachment.mailbox.receive_filter.is_set(),
            Coverage::Nothing => true,
        }
    }

    /// Takes back a subscription that could not be announced to all nodes. The client gets an
    /// error.
    fn take_back(&mut self, entry: &mut Entry, error: &ProposeError) {
        let Some(subscription) = entry.subscription.take() else {
            return;
        };
        debug!(client_id = ?&*self.attachment.client, filter = ?&*subscription.name, %error, "subscription removed again: it could not be announced to all nodes");
        entry.code = match self.session.version() {
            ProtocolVersion::V5 => ReasonCode::ImplementationSpecificError,
            _ => ReasonCode::UnspecifiedError,
        };
        self.record_refused("subscribe", &subscription.name, entry.code, unconfirmed());
        if !entry.new {
            return;
        }
        self.forget(&subscription.name);
        if !self.session.is_durable() {
            return;
        }
        let command = Command::Unsubscribe(proto::Unsubscribe {
            client: self.attachment.client.to_string(),
            epoch: self.attachment.epoch.0,
            filters: vec![subscription.name.to_string()],
            ..proto::Unsubscribe::default()
        });
        let command = cluster::command(command);
        self.node
            .cluster
            .shards()
            .propose_soon(self.attachment.shard, command, Duration::ZERO);
    }

    /// Handles all filters of an UNSUBSCRIBE: `filters_per_packet_max` does not apply, since
    /// UNSUBACK has no code for it.
    pub(super) fn unsubscribe(&mut self, mut packet: Unsubscribe) -> Result<(), End> {
        for name in &mut packet.filters {
            // A session of an older version may have `$queue/FILTER` as an ordinary filter.
            if let Some(shared) = mqtt_topic::queue_as_share(name)
                && !self
                    .attachment
                    .subscriptions
                    .contains_key(&*self.access.in_cluster_view(name))
            {
                *name = shared;
            }
        }
        if let Some(tenant) = &self.access.tenant {
            let bounds = self.node.topic_bounds();
            for name in &mut packet.filters {
                // A filter that is too long for the tenant's space cannot be subscribed to.
                let entered = SubscriptionFilter::parse(name.clone())
                    .ok()
                    .and_then(|filter| tenant.enter_filter(&filter, bounds).ok());
                *name = entered.map_or_else(|| name.clone(), |entered| entered.to_string().into());
            }
        }
        if !self.session.is_durable() {
            return self.finish_unsubscribe(packet, Ok(()));
        }
        let filters = self.known_of(&packet).map(ToString::to_string).collect();
        let hand_over = self.shares_handed_over(&packet);
        let sent_before = self.session.next_sequence();
        // Stop fetching: the shard hands over what was not sent yet.
        self.may_pull = false;
        let stored = self.attachment.stored_filters();
        let stored = stored.unsubscribe(filters, hand_over, sent_before);
        self.operation = Some(Box::pin(async move { Answer::Unsubscribe(packet, stored.await) }));
        Ok(())
    }

    /// The filters among those of an UNSUBSCRIBE that the client is subscribed to.
    fn known_of<'a>(&'a self, packet: &'a Unsubscribe) -> impl Iterator<Item = &'a ByteString> {
        let known = &self.attachment.subscriptions;
        packet.filters.iter().filter(|name| known.contains_key(*name))
    }

    /// The shared subscriptions that a client leaves to other members.
    fn shares_handed_over(&self, packet: &Unsubscribe) -> HashSet<String> {
        let names = self.known_of(packet).filter(|name| {
            let entered = &self.attachment.subscriptions[*name];
            entered.filter.share().is_some() && self.attachment.has_other_member(name, false)
        });
        names.map(ToString::to_string).collect()
    }

    /// Answers an UNSUBSCRIBE. `stored`: the error is the number of filters that were removed
    /// before the shard failed. Err: filters are left, and this version has no reason code for
    /// that.
    pub(super) fn finish_unsubscribe(
        &mut self,
        packet: Unsubscribe,
        stored: Result<(), usize>,
    ) -> Result<(), End> {
        self.flush_publishes();
        self.may_pull = true;
        let Err(out) = stored else {
            self.forget_next(packet, Vec::new());
            return Ok(());
        };
        if self.session.version() != ProtocolVersion::V5 {
            return Err(End::Unavailable);
        }
        let out: HashSet<ByteString> = self.known_of(&packet).take(out).cloned().collect();
        let judge = |name: &ByteString| match out.contains(name) {
            true => self.forget(name),
            false => ReasonCode::UnspecifiedError,
        };
        let codes = packet.filters.iter().map(judge).collect();
        self.session.unsubscribed(packet.packet_id, codes, &mut self.out);
        Ok(())
    }

    /// Removes filters of an UNSUBSCRIBE from the router, a slice in each turn.
    pub(super) fn forget_next(&mut self, packet: Unsubscribe, mut codes: Vec<ReasonCode>) {
        let next = packet.filters.iter().skip(codes.len()).take(FILTERS_PER_BATCH);
        let forgotten: Vec<ReasonCode> = next.map(|name| self.forget(name)).collect();
        codes.extend(forgotten);
        if codes.len() < packet.filters.len() {
            return self.yield_turn(Answer::Forgotten(packet, codes));
        }
        self.session.unsubscribed(packet.packet_id, codes, &mut self.out);
    }

    fn forget(&mut self, name: &ByteString) -> ReasonCode {
        let Some(entered) = self.attachment.subscriptions.remove(name) else {
            return ReasonCode::NoSubscriptionExisted;
        };
        self.drop_cursor(name);
        if let Some(borrowing) = &mut self.attachment.borrowing {
            borrowing.retire(name);
        }
        self.attachment
            .withdrawal(Leaving::Unsubscribed)
            .withdraw(name, &entered);
        self.count_subscriptions();
        ReasonCode::Success
    }

    /// Updates the number that operators see. Shards count the subscriptions of their sessions.
    fn count_subscriptions(&self) {
        if !self.session.is_durable() {
            let count = self.attachment.subscriptions.len() as u32;
            self.facts.subscriptions.store(count, Relaxed);
        }
    }
}

impl Attachment {
    /// Enters a subscription into the router, and announces it without waiting.
    pub(super) fn enter(&mut self, subscription: &Subscription) {
        let options = subscription.options;
        let identifier = (subscription.subscription_id != 0).then_some(subscription.subscription_id);
        let grant = Arc::new(DeliveryOptions {
            qos: options.qos,
            no_local: options.no_local,
            retain_as_published: options.retain_as_published,
            subscription_ids: SmallVec::from_iter(identifier),
        });
        if subscription.stream.is_some() || subscription.filter.share().is_some() {
            self.borrow_for(subscription, Arc::clone(&grant));
        }
        let (router, cluster, mailbox) = (
            &self.node.dispatcher.router,
            &self.node.cluster,
            Arc::clone(&self.mailbox),
        );
        let (name, filter) = (&subscription.name, &subscription.filter);
        let from_shard = self.durable && options.qos > QoS::AtMostOnce;
        let entered = RoutedSubscription {
            filter: filter.clone(),
            qos: options.qos as u8,
            from_shard,
            reads_stream: subscription.stream.is_some(),
            counted: self.tenant.as_ref().map(CountedSubscription::of),
            suspended: None,
        };
        let previous = self.subscriptions.insert(name.clone(), Box::new(entered));
        if !self.durable && previous.is_none() {
            self.node.sys.totals.subscribed();
        }
        let previous = previous.filter(|previous| previous.is_in_router());
        if subscription.stream.is_some() {
            // It was an ordinary filter while the stream did not exist.
            if let Some(previous) = previous {
                router.unsubscribe(previous.filter.filter(), mailbox.id);
                cluster.routes().unwant(name, previous.from_shard);
            }
            return;
        }
        if filter.share().is_some() {
            let shard = self.durable.then_some(self.shard);
            cluster.routes().join_share(
                name,
                proto::ShareMember {
                    client: self.client.to_string(),
                    qos: u32::from(options.qos as u8),
                    shard: shard.map(u32::from),
                    node: cluster.node_id().0,
                    no_local: options.no_local,
                    epoch: self.epoch.0,
                },
            );
            let here = LocalMember {
                mailbox,
                grant,
                shard,
            };
            router.join(name, filter.filter(), here);
            return;
        }
        let subscriber = Subscriber {
            mailbox,
            grant,
            own_grant: None,
            durable: self.durable,
        };
        router.subscribe(filter.filter(), subscriber);
        cluster.routes().want(name, from_shard);
        if let Some(previous) = previous {
            cluster.routes().unwant(name, previous.from_shard);
        }
    }
}

fn granted(qos: QoS) -> ReasonCode {
    match qos {
        QoS::AtMostOnce => ReasonCode::Success,
        QoS::AtLeastOnce => ReasonCode::GrantedQoS1,
        QoS::ExactlyOnce => ReasonCode::GrantedQoS2,
    }
}

fn to_proto(subscription: &Subscription) -> proto::Subscription {
    let options = subscription.options;
    proto::Subscription {
        filter: subscription.name.to_string(),
        // The shard queues nothing for a reader of a stream.
        qos: if subscription.stream.is_some() {
            0
        } else {
            options.qos as u32
        },
        no_local: options.no_local,
        retain_as_published: options.retain_as_published,
        retain_handling: options.retain_handling as u32,
        subscription_id: subscription.subscription_id,
    }
}

#[cfg(test)]
mod tests {
    use mqtt_codec::SubscriptionOptions;

    use super::*;
    use crate::connection::testing::connect;
    use crate::testing::node;

    fn unsubscribe(filters: &[&'static str]) -> Unsubscribe {
        Unsubscribe {
            packet_id: PacketId::new(1).unwrap(),
            filters: filters.iter().map(|filter| (*filter).into()).collect(),
            user_properties: Vec::new(),
        }
    }

    #[tokio::test]
    async fn an_unsubscribe_that_was_not_stored_is_not_said_to_be_done() {
        let (_files, node) = node().await;
        for (version, is_ended) in [(ProtocolVersion::V3_1_1, true), (ProtocolVersion::V5, false)] {
            let (mut connection, _client) = connect(&node, "c", version, false).await;
            assert!(connection.session.is_durable());
            let before = connection.out.len();
            let finished = connection.finish_unsubscribe(unsubscribe(&["t"]), Err(0));
            assert_eq!(matches!(finished, Err(End::Unavailable)), is_ended, "{version:?}");
            assert_eq!(connection.out.len() > before, !is_ended, "{version:?}");
        }
    }

    #[tokio::test]
    async fn of_an_unsubscribe_that_was_stored_in_part_that_part_is_done() {
        let (_files, node) = node().await;
        let (mut connection, _client) = connect(&node, "c", ProtocolVersion::V5, false).await;
        for name in ["a", "b"] {
            connection.attachment.enter(&Subscription {
                stream: None,
                filter: SubscriptionFilter::parse(name.into()).unwrap(),
                name: name.into(),
                options: SubscriptionOptions {
                    qos: QoS::AtLeastOnce,
                    no_local: false,
                    retain_as_published: false,
                    retain_handling: RetainHandling::DoNotSend,
                },
                subscription_id: 0,
            });
        }
        let finished = connection.finish_unsubscribe(unsubscribe(&["never", "a", "b"]), Err(1));
        assert!(finished.is_ok());
        let left = connection.attachment.subscriptions.keys().collect::<Vec<_>>();
        assert_eq!(left, ["b"]);
        let codes = [
            ReasonCode::UnspecifiedError,
            ReasonCode::Success,
            ReasonCode::UnspecifiedError,
        ];
        let answer = connection.out.copy_behind(0);
        assert!(answer.ends_with(&codes.map(|code| code as u8)));
    }
}
