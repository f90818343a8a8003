//! SUBSCRIBE: a subscription is stored, announced to every node and acknowledged; then its retained
//! messages follow.
//!
//! A message that is published on any node after the SUBACK reaches the subscription. A step that
//! has to wait, such as for the session's shard (its Raft group), ends with a `Step` that names the
//! next one. The client's later packets wait meanwhile.
//!
//! Shared subscriptions and *readers* of a stream (a stored log) fetch, or *borrow*, their
//! messages. They *join* their source before the SUBACK. Retained messages are read in pages, with
//! a `Part` for each filter. From `begin_subscribe` to `take_first_page`, live values are tracked
//! so that no older retained one follows them. A failed SUBSCRIBE must end that too.

use std::sync::Arc;

use admission::Priority;
use cluster::{LogIndex, ProposeError, Unannounced, proto};
use config::DenyAction;
use futures_util::FutureExt;
use mqtt_codec::{Limit, PacketId, QoS, ReasonCode, RetainHandling};
use mqtt_session::{SubscribeRequest, Subscription};

use super::admission::{authorize, is_judged_otherwise};
use super::first_page::{AnnounceResult, announce, store_first};
use super::{Part, Step, SubscribeHandler, stored_filters};
use crate::connection::asking::{self, Wanted};
use crate::connection::borrowing::{Joining, choose_stream, join};
use crate::connection::{Answer, FILTERS_PER_BATCH};
use crate::limits::decision::Fault;

/// A SUBSCRIBE whose filters are in the router, and which other nodes may not know yet.
pub(crate) struct PendingSubscribe {
    /// The packet id and number of filters of each SUBSCRIBE that was merged into this one.
    packets: Vec<(PacketId, usize)>,
    entries: Vec<Entry>,
}

pub(super) struct Entry {
    pub(super) code: ReasonCode,
    /// The subscription, unless it was refused.
    pub(super) subscription: Option<Subscription>,
    pub(super) new: bool,
    wants_retained: bool,
}

/// A SUBSCRIBE whose filters are being checked, with the number of checked filters and of new ones
/// among them.
pub(crate) struct SubscribeCheck {
    request: SubscribeRequest,
    count: usize,
    new: usize,
}

/// A SUBSCRIBE while its filters are entered into the router.
pub(crate) struct Stored {
    requested: std::vec::IntoIter<Result<Subscription, ReasonCode>>,
    existed: std::vec::IntoIter<bool>,
    unannounced: Option<Unannounced>,
    joinings: Vec<Joining>,
    pending: PendingSubscribe,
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

    /// `is_known` says whether the connection has the subscription, and `existed` whether its
    /// shard had it.
    fn accepted(subscription: Subscription, is_known: bool, existed: Option<bool>) -> Self {
        let replaced = existed.unwrap_or(is_known);
        let handling = subscription.options.retain_handling;
        let send = handling == RetainHandling::SendAtSubscribe
            || (handling == RetainHandling::SendIfNew && !replaced);
        Self {
            code: granted(subscription.options.qos),
            wants_retained: send && subscription.filter.share().is_none() && subscription.stream.is_none(),
            new: !replaced && !is_known,
            subscription: Some(subscription),
        }
    }
}

impl PendingSubscribe {
    fn accepted(&self) -> impl Iterator<Item = &Subscription> {
        self.entries
            .iter()
            .filter_map(|entry| entry.subscription.as_ref())
    }

    /// The subscriptions that the session did not have before.
    pub(super) fn added(&self) -> impl Iterator<Item = &Subscription> {
        let new = self.entries.iter().filter(|entry| entry.new);
        new.filter_map(|entry| entry.subscription.as_ref())
    }

    /// The subscriptions that want retained messages.
    pub(super) fn wanted(&self) -> impl Iterator<Item = (usize, &Subscription)> {
        let wanting = self
            .entries
            .iter()
            .enumerate()
            .filter(|(_, entry)| entry.wants_retained);
        wanting.filter_map(|(place, entry)| Some((place, entry.subscription.as_ref()?)))
    }
}

impl SubscribeHandler<'_> {
    /// Handles every SUBSCRIBE: checks it, stores it in the session's shard, enters it into the
    /// router, announces it to every node, reads retained messages, and answers. Steps without
    /// anything to wait for happen at once.
    pub(crate) fn subscribe(&mut self, request: SubscribeRequest) {
        self.delivering.begin_subscribe();
        for _ in 0..request.too_deep {
            self.client.node.metrics.exceeded(Limit::TopicLevels);
        }
        self.client.record_invalid_filters(&request);
        if self.client.node.config.auth.http.subscribe_url.is_some() {
            self.ask_service(request);
        } else {
            self.begin_check(request);
        }
    }

    /// Asks the HTTP login service to authorize the filters that no access rule decides.
    fn ask_service(&mut self, mut request: SubscribeRequest) {
        self.subscriptions.trim_grants(&mut self.client.access);
        let client = &*self.client;
        let mut wanted = Vec::new();
        for entry in request
            .entries
            .iter_mut()
            .take(client.node.live().limits.filters_per_packet_max as usize)
        {
            let Ok(mut subscription) = entry.clone() else {
                continue;
            };
            if let Err(code) = choose_stream(
                client,
                self.subscriptions,
                &mut subscription,
                request.stream_offset.as_deref(),
            ) {
                *entry = Err(code);
                continue;
            }
            wanted.push((subscription.filter, subscription.options.qos as u8));
        }
        wanted.retain(|(filter, qos)| client.access.needs_service(filter, *qos));
        let asked = asking::about_filters(
            &client.node,
            &client.access,
            &client.origin,
            wanted,
            Priority::Begun,
        );
        self.operation
            .ask_service(asked.map(|decided| Answer::Subscribing(Step::Asked(request, decided))));
    }

    /// Continues a SUBSCRIBE with the login service's answer, if it has given one.
    pub(super) fn subscribe_decided(
        &mut self,
        request: SubscribeRequest,
        decided: Option<Vec<(Wanted, bool)>>,
    ) {
        let Some(decided) = decided else {
            return self.fail_request(&request, Fault::Undecided);
        };
        if decided
            .iter()
            .any(|((filter, qos), is_allowed)| !is_allowed && self.client.access.is_granted(filter, *qos))
        {
            // The client may have this subscription from an earlier SUBSCRIBE.
            self.client.handle.mailbox.recheck();
        }
        asking::note(&mut self.client.access, decided);
        self.begin_check(request);
    }

    fn begin_check(&mut self, request: SubscribeRequest) {
        let check = SubscribeCheck {
            request,
            count: 0,
            new: 0,
        };
        self.check_filters(check);
    }

    /// Continues a SUBSCRIBE that has waited for a burst of new data to pass.
    pub(super) fn subscribe_paced(&mut self, check: SubscribeCheck, paced: Result<(), Fault>) {
        match paced {
            Ok(()) => self.check_filters(check),
            Err(fault) => self.fail_request(&check.request, fault),
        }
    }

    /// Checks filters against rules and limits, yielding after each batch. Refused ones are
    /// replaced by their reason codes.
    pub(super) fn check_filters(&mut self, mut check: SubscribeCheck) {
        if self.client.node.cluster.room().exceeded().is_some() {
            let node = Arc::clone(&self.client.node);
            return self.wait_for(async move { Step::Paced(check, node.await_pace().await) });
        }
        let limits = &self.client.limits();
        let entries = check.request.entries.iter_mut().enumerate();
        for (place, entry) in entries.skip(check.count).take(FILTERS_PER_BATCH) {
            check.count += 1;
            let Ok(subscription) = entry else { continue };
            if place >= limits.filters_per_packet_max as usize {
                self.client.node.metrics.exceeded(Limit::FiltersPerPacket);
                *entry = Err(ReasonCode::QuotaExceeded);
                continue;
            }
            let offset = check.request.stream_offset.as_deref();
            let admitted = choose_stream(self.client, self.subscriptions, subscription, offset)
                .and_then(|()| authorize(self.client, subscription))
                .and_then(|()| {
                    self.subscriptions
                        .admit(self.client, subscription, check.new, limits)
                });
            match admitted {
                Ok(is_new) => check.new += usize::from(is_new),
                Err(reason_code) => *entry = Err(reason_code),
            }
        }
        if check.count < check.request.entries.len() {
            return self.yield_turn(Step::Checking(check));
        }
        if self.ends_connection(&check.request) {
            self.delivering.take_first_page(self.client, Vec::new());
            return self.yield_turn(Step::Denied);
        }
        self.store(check.request);
    }

    /// Whether a denied filter ends the connection. A filter that an operator or the configuration
    /// adds on the client's behalf does not, since that could lock the client out.
    fn ends_connection(&self, request: &SubscribeRequest) -> bool {
        self.client.node.config.auth.deny_action == DenyAction::Disconnect
            && !self.operation.is_on_behalf()
            && request
                .entries
                .iter()
                .any(|entry| matches!(entry, Err(ReasonCode::NotAuthorized)))
    }

    fn store(&mut self, request: SubscribeRequest) {
        let valid = || request.entries.iter().flatten();
        // Many devices subscribe again after each CONNECT. That changes nothing in the shard.
        if !self.client.session.is_durable() || valid().all(|one| self.subscriptions.is_settled(one)) {
            return self.subscribe_stored(request, Some(proto::Subscribed::default()));
        }
        valid().for_each(|one| self.subscriptions.unsettle(&one.name));
        let subscriptions = valid().map(to_proto).collect();
        let stored = stored_filters::subscribe(self.client.handle.clone(), subscriptions);
        self.wait_for(async move { Step::Subscribe(request, stored.await) });
    }

    /// Continues a SUBSCRIBE after the write to the session's shard. `stored` is `None` if the
    /// write has failed, and empty if none was needed.
    pub(super) fn subscribe_stored(&mut self, request: SubscribeRequest, stored: Option<proto::Subscribed>) {
        // Messages that the client published before are not for the new subscriptions.
        self.publishing.flush(&self.client.handle);
        let Some(stored) = stored else {
            return self.store_failed(request);
        };
        let unannounced = (!stored.unannounced.is_empty()).then_some(Unannounced {
            shard: self.client.handle.shard,
            filters: stored.unannounced,
            version: LogIndex(stored.index),
        });
        let stored = Stored {
            requested: request.entries.into_iter(),
            existed: stored.existed.into_iter(),
            unannounced,
            joinings: Vec::new(),
            pending: PendingSubscribe {
                packets: request.packets,
                entries: Vec::new(),
            },
        };
        self.enter_stored(stored);
    }

    /// Fails a SUBSCRIBE whose write has no answer. The shard may still apply it.
    fn store_failed(&mut self, request: SubscribeRequest) {
        if self.reports_faults() {
            return self.fail_request(&request, Fault::Unconfirmed);
        }
        let entries = request.entries.into_iter().flatten().map(|subscription| {
            let is_known = self.subscriptions.by_name.contains_key(&subscription.name);
            Entry::accepted(subscription, is_known, None)
        });
        let pending = PendingSubscribe {
            packets: request.packets,
            entries: entries.collect(),
        };
        self.postpone(&pending);
    }

    /// Enters subscriptions into the router, yielding after each batch.
    pub(super) fn enter_stored(&mut self, mut stored: Stored) {
        for entry in stored.requested.by_ref().take(FILTERS_PER_BATCH) {
            let entered = match entry {
                Err(code) => Entry::refused(code),
                Ok(subscription) => self.enter_filter(subscription, stored.existed.next()),
            };
            if let Some(subscription) = &entered.subscription
                && let Some(borrowing) = &mut self.subscriptions.borrowing
            {
                stored
                    .joinings
                    .extend(borrowing.joining(&self.client.handle, subscription, entered.new));
            }
            stored.pending.entries.push(entered);
        }
        if stored.requested.len() > 0 {
            return self.yield_turn(Step::Stored(Box::new(stored)));
        }
        let Stored {
            pending,
            unannounced,
            joinings,
            ..
        } = stored;
        let cursors = pending.wanted();
        let cursors =
            cursors.map(|(place, wanted)| (place, self.delivering.cursor(self.client, wanted.clone(), None)));
        let handle = self.client.handle.clone();
        let room = self.delivering.page_room(self.client, false);
        let filters = pending
            .accepted()
            .map(|subscription| subscription.name.clone())
            .collect();
        let cursors = cursors.collect();
        let mut announcing = async move {
            let announced = announce(handle, filters, unannounced, cursors, room).await?;
            join(joinings).await.map(|()| announced)
        }
        .boxed();
        // A cluster's only node seldom has to wait.
        match (&mut announcing).now_or_never() {
            Some(announced) => self.subscribe_announced(pending, announced),
            None => self.wait_for(announcing.map(|announced| Step::Announced(pending, announced))),
        }
    }

    /// Enters a subscription into the router. `existed` says whether the shard had it before.
    fn enter_filter(&mut self, subscription: Subscription, existed: Option<bool>) -> Entry {
        let is_known = self.subscriptions.by_name.contains_key(&subscription.name);
        let node = &self.client.node;
        if let Some(doubt) = node.config.doubt_about_filter(&subscription.name) {
            node.audit.doubt(self.client.id(), &doubt);
        }
        self.subscriptions
            .enter(&self.client.handle, &self.client.access, &subscription);
        self.subscriptions.count(self.client);
        Entry::accepted(subscription, is_known, existed)
    }

    /// Continues with a SUBSCRIBE that was announced. A persistent session stores its first
    /// retained messages before the SUBACK, with a cursor for the rest, so that they arrive even if
    /// the connection ends.
    pub(super) fn subscribe_announced(&mut self, mut pending: PendingSubscribe, announced: AnnounceResult) {
        let is_complete = matches!(&announced, Ok((_, unreadable)) if unreadable.is_empty());
        if !is_complete && !self.reports_faults() {
            return self.postpone(&pending);
        }
        let (mut parts, unreadable) = match announced {
            Ok(announced) => announced,
            Err(error) => {
                for entry in &mut pending.entries {
                    self.take_back(entry, &error);
                }
                return self.finish_subscribe(pending, Ok(Vec::new()));
            }
        };
        for (place, error) in unreadable {
            self.take_back(&mut pending.entries[place], &error);
        }
        self.delivering.note_page(&parts);
        let handle = self.client.handle.clone();
        if !parts.iter().any(|part| part.has_to_store(&handle, true)) {
            return self.finish_subscribe(pending, Ok(parts));
        }
        self.delivering.pause_queue();
        self.wait_for(async move {
            let stored = store_first(&handle, &mut parts).await;
            Step::Queued(pending, stored.map(|()| parts))
        });
    }

    /// Answers a SUBSCRIBE, and sends its first retained messages.
    pub(super) fn finish_subscribe(
        &mut self,
        mut pending: PendingSubscribe,
        page: Result<Vec<Part>, ProposeError>,
    ) {
        self.delivering.resume_queue();
        if let Err(error) = &page {
            if !self.reports_faults() {
                return self.postpone(&pending);
            }
            let wanting = pending.entries.iter_mut().filter(|entry| entry.wants_retained);
            wanting.for_each(|entry| self.take_back(entry, error));
        }
        if pending
            .accepted()
            .any(|subscription| is_judged_otherwise(self.client, subscription))
        {
            // The rules have changed while it was stored and announced.
            self.client.handle.mailbox.recheck();
        }
        if let Some(borrowing) = &mut self.subscriptions.borrowing {
            borrowing.look_up_streams();
        }
        if self.client.session.is_durable() {
            pending.accepted().for_each(|one| self.subscriptions.settle(one));
        }
        let codes = pending.entries.iter().map(|entry| entry.code).collect();
        self.answer_subscribe(&pending.packets, codes);
        self.delivering
            .take_first_page(self.client, page.unwrap_or_default());
        self.delivering.send_waiting(self.client);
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
