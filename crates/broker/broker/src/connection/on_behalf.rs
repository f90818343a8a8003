//! Subscriptions that the broker changes for a client: the configured ones at CONNECT, and those of
//! operators. They take the path of a SUBSCRIBE or UNSUBSCRIBE, but the client gets no answer.

use std::collections::VecDeque;
use std::task::{Context, Poll};

use cluster::proto::ChangeSubscription;
use futures_util::future::BoxFuture;
use hash_maps::HashSet;
use mqtt_codec::{
    PacketId, ReasonCode, RetainHandling, Subscribe, SubscribeFilter, SubscriptionOptions, Unsubscribe,
};
use mqtt_session::Action;
use mqtt_topic::SubscriptionFilter;
use tokio::sync::oneshot;

use super::recheck::CheckSlot;
use super::{Client, Connection, End, Operation, Stream};
use crate::routing::mailbox::OperatorChange;
use crate::routing::message::qos_of;

/// Changes by operators that wait for one connection. Further ones fail.
const WAITING_MAX: usize = 256;

#[derive(Default)]
pub(super) struct OnBehalf {
    /// The author of the running change.
    running: Option<Requester>,
    waiting: VecDeque<OperatorChange>,
    /// The wait for a slot to ask the login service again, after an operator has cleared its cache.
    pub(super) service_check: Option<BoxFuture<'static, CheckSlot>>,
}

enum Requester {
    Configuration,
    Operator(oneshot::Sender<u32>),
}

impl Operation {
    /// Whether the configured subscriptions are under way. The CONNACK is not written until they
    /// are in effect.
    #[inline]
    pub(super) fn holds_connack(&self) -> bool {
        self.on_behalf
            .as_ref()
            .is_some_and(|own| matches!(own.running, Some(Requester::Configuration)))
    }

    /// Whether the running SUBSCRIBE or UNSUBSCRIBE is not the client's own.
    pub(super) fn is_on_behalf(&self) -> bool {
        self.on_behalf.as_ref().is_some_and(|own| own.running.is_some())
    }

    pub(super) fn queue_change(&mut self, change: OperatorChange) {
        let waiting = &mut self.on_behalf.get_or_insert_default().waiting;
        if waiting.len() < WAITING_MAX {
            waiting.push_back(change);
        }
    }

    /// Reports the result of a SUBSCRIBE or UNSUBSCRIBE to its requester. Returns false if the
    /// request is the client's own, which the caller has to answer.
    pub(super) fn report_on_behalf(&mut self, codes: &[ReasonCode]) -> bool {
        let Some(requester) = self.on_behalf.as_mut().and_then(|own| own.running.take()) else {
            return false;
        };
        if let Requester::Operator(done) = requester {
            // The operator may have given up.
            let _ = done.send(codes[0] as u32);
        }
        true
    }

    /// Whether a fault of the running SUBSCRIBE or UNSUBSCRIBE is answered with an error code.
    /// `has_code` is false if the client's own answer could not carry one.
    pub(super) fn reports_faults(&self, client: &Client, has_code: bool) -> bool {
        match self.on_behalf.as_ref().and_then(|own| own.running.as_ref()) {
            Some(Requester::Operator(_)) => true,
            // The client cannot repeat a subscription that it does not know of, except by a
            // reconnect.
            Some(Requester::Configuration) => false,
            None => has_code && client.wants_fault_codes(),
        }
    }
}

impl<S: Stream> Connection<S> {
    /// Begins the configured subscriptions that the session lacks.
    pub(super) fn auto_subscribe(&mut self) {
        let Client { node, access, .. } = &self.client;
        if node.auto_subscriptions.is_empty() {
            return;
        }
        let user = access.user().unwrap_or_default();
        let principal = &access::Principal {
            stored_claims: node.cluster.read_access(|state| state.claims().of(user).into()),
            ..access.login.principal.clone()
        };
        let groups = node.authenticator.groups(principal);
        let groups: Vec<&str> = groups.iter().map(String::as_str).collect();
        let mut filters = Vec::new();
        let mut names = HashSet::default();
        for entry in &node.auto_subscriptions {
            let qos = entry.qos.min(node.config.mqtt.maximum_qos);
            let options = SubscriptionOptions {
                qos: qos_of(qos.into()),
                no_local: entry.no_local,
                retain_as_published: entry.retain_as_published,
                retain_handling: if entry.no_retained {
                    RetainHandling::DoNotSend
                } else {
                    RetainHandling::SendIfNew
                },
            };
            for filter in entry.filters(principal, &groups) {
                let name = access.in_cluster_view(&mqtt_topic::expand_queue(&filter));
                let is_missing = self.attachment.subscriptions.qos_of(&name) < Some(qos);
                // As with access rules, the first entry for a filter counts.
                if names.insert(name) && is_missing {
                    filters.push(SubscribeFilter {
                        filter: filter.into(),
                        options,
                    });
                }
            }
        }
        if !filters.is_empty()
            && let Some(Action::Subscribe(request)) = subscribing(&self.client, filters)
        {
            self.client.begin_turn();
            self.operation.on_behalf.get_or_insert_default().running = Some(Requester::Configuration);
            self.subscribe_handler().subscribe(request);
        }
    }

    /// Starts an operator's next change or check if no packet is in progress. Returns true if it
    /// does.
    #[inline]
    pub(super) fn start_on_behalf(&mut self, cx: &mut Context<'_>) -> Result<bool, End> {
        if self.operation.on_behalf.is_none() || self.operation.is_running() {
            return Ok(false);
        }
        let mut own = self.operation.on_behalf.take().unwrap_or_default();
        let Some(OperatorChange { change, done }) = own.waiting.pop_front() else {
            return Ok(self.poll_service_check(own, cx));
        };
        own.running = Some(Requester::Operator(done));
        self.operation.on_behalf = Some(own);
        match action_for(&self.client, &change) {
            Some(action) => self.act(action)?,
            None => {
                self.operation.report_on_behalf(&[ReasonCode::TopicFilterInvalid]);
            }
        }
        Ok(true)
    }

    /// Starts a waiting check once it has a slot, and returns true if it does.
    fn poll_service_check(&mut self, mut own: Box<OnBehalf>, cx: &mut Context<'_>) -> bool {
        let Some(waiting) = &mut own.service_check else {
            return false;
        };
        let Poll::Ready(slot) = waiting.as_mut().poll(cx) else {
            own.running = None;
            self.operation.on_behalf = Some(own);
            return false;
        };
        self.access_handler().check_with_service(slot);
        true
    }
}

/// The request that the client would make for a change, or `None` if it could not make one.
fn action_for(client: &Client, change: &ChangeSubscription) -> Option<Action> {
    let filter = SubscriptionFilter::parse(change.filter.as_str().into()).ok()?;
    client.access.seen_filter(&filter)?;
    let filter = client.access.seen(&filter).into();
    match change.qos {
        Some(qos) => subscribing(
            client,
            vec![SubscribeFilter {
                filter,
                options: SubscriptionOptions {
                    retain_handling: RetainHandling::SendIfNew,
                    ..SubscriptionOptions::with_qos(qos_of(qos))
                },
            }],
        ),
        None => Some(Action::Unsubscribe(Unsubscribe {
            packet_id: PacketId::new(1)?,
            filters: vec![filter],
            user_properties: Vec::new(),
        })),
    }
}

fn subscribing(client: &Client, filters: Vec<SubscribeFilter>) -> Option<Action> {
    let packet = Subscribe {
        packet_id: PacketId::new(1)?,
        subscription_id: None,
        user_properties: Vec::new(),
        filters,
    };
    client.session.check_subscribe(packet).ok().map(Action::Subscribe)
}
