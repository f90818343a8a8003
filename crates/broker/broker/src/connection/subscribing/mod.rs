//! SUBSCRIBE and UNSUBSCRIBE. `Subscriptions` is all that an idle connection keeps. The state of a
//! packet in progress is a `Step`, which waits in the connection's `Operation`.
//!
//! A persistent session's subscription is stored in its shard (its Raft group), entered into this
//! node's router, and *announced* to the other nodes. It is then *settled*: an identical SUBSCRIBE
//! needs no further commit.

mod admission;
mod batch;
mod faults;
mod first_page;
mod resume;
mod routing;
mod stored_filters;
mod subscribe;
mod unsubscribe;

use std::sync::atomic::Ordering::Relaxed;

use access::rules::Coverage;
use bytestring::ByteString;
use cluster::{ProposeError, proto};
use futures_util::FutureExt;
use hash_maps::{HashMap, HashSet};
use mqtt_codec::{PacketId, ReasonCode, SubscriptionOptions, Unsubscribe};
use mqtt_session::{SubscribeRequest, Subscription};
use mqtt_topic::SubscriptionFilter;

use crate::auth::client_access::ClientAccess;
use crate::limits::decision::Fault;
use crate::limits::tenants::CountedSubscription;

use super::asking::Wanted;
use super::delivering::retained_page::Part;
use super::{Answer, Borrowing, Client, Delivering, End, Operation, Publishing};
use first_page::AnnounceResult;
use resume::{StoredSubscription, Suspension};
use subscribe::{PendingSubscribe, Stored, SubscribeCheck};

/// The subscriptions of a connection.
#[derive(Default)]
pub(super) struct Subscriptions {
    /// The subscriptions by their filter as the client wrote it, plus the tenant's prefix.
    by_name: HashMap<ByteString, Box<RoutedSubscription>>,
    /// The state of the subscriptions that are shared or read a stream, if there are any.
    borrowing: Option<Box<Borrowing>>,
    /// The end of the queue when the session was resumed.
    resumed_queue_end: u64,
    suspension: Option<Box<Suspension>>,
}

/// A subscription of this connection in the router.
struct RoutedSubscription {
    filter: SubscriptionFilter,
    /// The granted QoS, on which an `acl` may depend.
    qos: u8,
    /// Whether messages above QoS 0 reach the client through the session's shard.
    from_shard: bool,
    /// Whether the subscription reads a stream, and so is not in the router.
    reads_stream: bool,
    /// The options and the Subscription Identifier with which the subscription is settled.
    settled: Option<(SubscriptionOptions, u32)>,
    /// The subscription's share in the tenant's quota.
    counted: Option<CountedSubscription>,
    /// The stored form, while the access rules deny the subscription and keep it out of the router.
    suspended: Option<Box<StoredSubscription>>,
}

impl RoutedSubscription {
    fn is_in_router(&self) -> bool {
        !self.reads_stream && self.suspended.is_none()
    }
}

impl Subscriptions {
    pub(super) fn names(&self) -> impl Iterator<Item = &ByteString> {
        self.by_name.keys()
    }

    /// Records that the shard has a subscription, and that all nodes route by it. Members of groups
    /// and readers of streams are left out: their SUBSCRIBE has further effects.
    fn settle(&mut self, subscription: &Subscription) {
        if let Some(known) = self.by_name.get_mut(&subscription.name)
            && known.is_in_router()
            && known.filter.share().is_none()
        {
            known.settled = Some((subscription.options, subscription.subscription_id));
        }
    }

    /// Marks a subscription as not settled, before a command whose outcome may stay unknown.
    fn unsettle(&mut self, name: &str) {
        if let Some(known) = self.by_name.get_mut(name) {
            known.settled = None;
        }
    }

    /// Whether storing a subscription would change nothing.
    fn is_settled(&self, wanted: &Subscription) -> bool {
        let settled = self.by_name.get(&wanted.name).and_then(|known| known.settled);
        wanted.stream.is_none() && settled == Some((wanted.options, wanted.subscription_id))
    }

    pub(super) fn qos_of(&self, name: &str) -> Option<u8> {
        self.by_name.get(name).map(|known| known.qos)
    }

    /// All subscriptions, as the login service gets them.
    pub(super) fn wanted(&self, access: &ClientAccess) -> impl Iterator<Item = Wanted> {
        let all = self.by_name.values();
        all.filter_map(|known| Some((access.seen_filter(&known.filter)?, known.qos)))
    }

    /// Forgets the login service's grants for subscriptions that have ended, once they outnumber
    /// the current ones.
    fn trim_grants(&self, access: &mut ClientAccess) {
        if access
            .grants
            .as_ref()
            .is_none_or(|grants| grants.subscribed.len() <= 2 * self.by_name.len())
        {
            return;
        }
        let used: HashSet<Wanted> = self.wanted(access).collect();
        access
            .grants
            .get_or_insert_default()
            .subscribed
            .retain(|wanted| used.contains(wanted));
    }

    pub(super) fn reads_stream(&self, name: &str) -> bool {
        self.by_name.get(name).is_some_and(|known| known.reads_stream)
    }

    pub(super) fn borrowing(&self) -> Option<&Borrowing> {
        self.borrowing.as_deref()
    }

    pub(super) fn borrowing_mut(&mut self) -> Option<&mut Borrowing> {
        self.borrowing.as_deref_mut()
    }

    /// Checks all subscriptions against changed rules. Fails if one that is not suspended is
    /// denied.
    pub(super) fn review(&self, access: &ClientAccess) -> Result<Review, End> {
        let mut review = Review::default();
        for (name, entered) in &self.by_name {
            let coverage = access.coverage_of_entered(&entered.filter, entered.qos, entered.reads_stream);
            review.is_wide |= coverage == Coverage::Part;
            match (coverage, entered.suspended.is_some()) {
                (Coverage::Nothing, false) => return Err(End::Revoked),
                (Coverage::Whole | Coverage::Part, true) => review.allowed_again.push(name.clone()),
                _ => {}
            }
        }
        review.allowed_again.sort_unstable();
        Ok(review)
    }

    /// Updates the number that operators see. Shards count the subscriptions of their sessions.
    fn count(&self, client: &Client) {
        if !client.session.is_durable() {
            client
                .facts
                .subscriptions
                .store(self.by_name.len() as u32, Relaxed);
        }
    }
}

/// The effect of changed rules on the subscriptions.
#[derive(Default)]
pub(super) struct Review {
    /// Whether the rules allow only a part of some subscription.
    pub(super) is_wide: bool,
    /// Suspended subscriptions that are allowed now.
    pub(super) allowed_again: Vec<ByteString>,
}

/// The point that a SUBSCRIBE or UNSUBSCRIBE has reached.
pub(super) enum Step {
    /// The login service has answered about the filters of a SUBSCRIBE.
    Asked(SubscribeRequest, Option<Vec<(Wanted, bool)>>),
    /// The first filters of a SUBSCRIBE are checked.
    Checking(SubscribeCheck),
    /// A denied filter of a SUBSCRIBE ends the connection. None of its filters is stored.
    Denied,
    /// A fault has kept a SUBSCRIBE from completing, and ends the connection.
    Failed(Fault),
    /// A SUBSCRIBE has waited for a burst of new data to pass.
    Paced(SubscribeCheck, Result<(), Fault>),
    /// The session's shard has stored a SUBSCRIBE, or has failed to (`None`).
    Subscribe(SubscribeRequest, Option<proto::Subscribed>),
    /// The first filters of a SUBSCRIBE are in the router.
    Stored(Box<Stored>),
    /// All nodes route by a SUBSCRIBE, and its first retained messages are read.
    Announced(PendingSubscribe, AnnounceResult),
    /// The session's shard has stored the first retained messages of a SUBSCRIBE.
    Queued(PendingSubscribe, Result<Vec<Part>, ProposeError>),
    /// The session's shard has removed the filters of an UNSUBSCRIBE. The error is the number of
    /// filters that it removed before it failed.
    Unsubscribe(Unsubscribe, Result<(), usize>),
    /// The first filters of an UNSUBSCRIBE, one for each reason code, are no longer in the router.
    Forgotten(Unsubscribe, Vec<ReasonCode>),
}

/// Handles a SUBSCRIBE or UNSUBSCRIBE, with the parts of the connection that it changes.
pub(super) struct SubscribeHandler<'a> {
    pub(super) subscriptions: &'a mut Subscriptions,
    pub(super) client: &'a mut Client,
    pub(super) publishing: &'a mut Publishing,
    pub(super) delivering: &'a mut Delivering,
    pub(super) operation: &'a mut Operation,
}

impl SubscribeHandler<'_> {
    pub(super) fn continue_with(&mut self, step: Step) -> Result<(), End> {
        match step {
            Step::Asked(request, decided) => {
                let is_new_grant = |((filter, qos), is_allowed): &(Wanted, bool)| {
                    *is_allowed && !self.client.access.is_granted(filter, *qos)
                };
                if decided.iter().flatten().any(is_new_grant) {
                    self.delivering.recheck_held();
                }
                self.subscribe_decided(request, decided);
            }
            Step::Checking(check) => self.check_filters(check),
            Step::Denied => return Err(End::Denied),
            Step::Failed(fault) => return Err(End::Fault(fault)),
            Step::Paced(check, paced) => self.subscribe_paced(check, paced),
            Step::Subscribe(request, result) => self.subscribe_stored(request, result),
            Step::Stored(stored) => self.enter_stored(*stored),
            Step::Announced(pending, announced) => self.subscribe_announced(pending, announced),
            Step::Queued(pending, parts) => self.finish_subscribe(pending, parts),
            Step::Unsubscribe(packet, result) => {
                if packet
                    .filters
                    .iter()
                    .any(|name| self.subscriptions.is_suspended(name))
                {
                    self.delivering.recheck_held();
                }
                self.finish_unsubscribe(packet, result)?;
            }
            Step::Forgotten(packet, codes) => self.forget_next(packet, codes),
        }
        Ok(())
    }

    fn answer_subscribe(&mut self, packets: &[(PacketId, usize)], codes: Vec<ReasonCode>) {
        if !self.operation.report_on_behalf(&codes) {
            let mut codes = codes.into_iter();
            for &(packet_id, filters) in packets {
                let codes = codes.by_ref().take(filters).collect();
                self.client
                    .session
                    .subscribed(packet_id, codes, &mut self.client.out);
            }
        }
    }

    fn answer_unsubscribe(&mut self, packet_id: PacketId, codes: Vec<ReasonCode>) {
        if !self.operation.report_on_behalf(&codes) {
            self.client
                .session
                .unsubscribed(packet_id, codes, &mut self.client.out);
        }
    }

    /// Continues when a step is ready. Later packets wait for it.
    fn wait_for(&mut self, step: impl Future<Output = Step> + Send + 'static) {
        self.operation.start(step.map(Answer::Subscribing));
    }

    /// Continues in another turn, after other tasks.
    fn yield_turn(&mut self, rest: Step) {
        self.wait_for(std::future::ready(rest));
    }
}
