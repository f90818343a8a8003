//! The one request to the cluster or the login service that a client's later packets wait for.
//!
//! For example, a PUBLISH behind a SUBSCRIBE is not handled until the subscription is stored. This
//! keeps the client's packets in order. During a long wait, pings are still answered, so that the
//! client does not give up its connection.

use std::task::{Context, Poll};

use cluster::SubscribeRoom;
use futures_util::future::BoxFuture;
use mqtt_codec::PacketId;
use mqtt_session::Action;
use tokio::sync::OwnedSemaphorePermit;

use super::Client;
use super::on_behalf::OnBehalf;
use super::publishing::{AskedPublish, PendingPublish};
use super::recheck::{CheckSlot, Decisions, Renewal};
use super::subscribing::Step;
use crate::auth::Judgement;
use crate::limits::decision::NotStored;

/// Time after the CONNACK in which requests count as a part of the CONNECT.
const CONNECT_PHASE_MS: u64 = 10_000;
/// A PINGREQ waits for earlier packets for one or two of these periods. Clients use its answer as
/// a sign that those are handled, so it overtakes only slow ones.
const PING_PERIOD_MS: u64 = 500;

pub(super) enum Answer {
    /// A SUBSCRIBE or UNSUBSCRIBE is ready for its next step.
    Subscribing(Step),
    /// Earlier publishes are complete: handle the action that waited for them.
    CaughtUp(Box<Action>),
    /// A message has waited for room, or for other nodes to count what its quotas depend on.
    Prepared(Box<PendingPublish>, Result<(), NotStored>),
    /// A PUBREL has waited for its turn at the outbox. A timeout or an ending leaves no permit.
    Permitted(PacketId, Option<OwnedSemaphorePermit>),
    /// The login service has answered about a PUBLISH.
    Decided(Box<AskedPublish>),
    /// A renewed token was checked, or could not be.
    TokenChecked(Box<Option<Judgement>>),
    /// The will and the subscriptions were checked for a new login, or could not be.
    Renewed(Box<Renewal>, Option<Box<Decisions>>),
    /// They were checked after the login service's cache was cleared, or could not be.
    Rechecked(CheckSlot, Option<Box<Decisions>>),
}

#[derive(Default)]
pub(super) struct Operation {
    request: Option<BoxFuture<'static, Answer>>,
    /// Whether the login service is asked. The wait then says nothing about a shard's load.
    asks_service: bool,
    /// Whether the request owns a PUBLISH or a PUBREL, which would be dropped together with it.
    is_for_message: bool,
    /// Whether pings wait, because a PINGRESP could seem to confirm that PUBLISH.
    holds_pings: bool,
    /// The time from which pings are answered, in units of `PING_PERIOD_MS`; 0 if nothing waits.
    ping_period: u32,
    /// The part of the shard's capacity for new clients that a new connection's request occupies.
    subscribe_room: Option<SubscribeRoom>,
    /// Changes and checks that operators or the configuration have requested, if any.
    pub(super) on_behalf: Option<Box<OnBehalf>>,
}

impl Operation {
    pub(super) fn start(&mut self, request: impl Future<Output = Answer> + Send + 'static) {
        self.request = Some(Box::pin(request));
        self.asks_service = false;
        self.is_for_message = false;
    }

    pub(super) fn ask_service(&mut self, request: impl Future<Output = Answer> + Send + 'static) {
        self.start(request);
        self.asks_service = true;
    }

    /// Marks the request that has just started as one that owns a PUBLISH. `lets_pings_pass` may
    /// only be true if that PUBLISH gets an acknowledgement of its own.
    pub(super) fn hold_message(&mut self, lets_pings_pass: bool) {
        self.is_for_message = true;
        self.holds_pings = !lets_pings_pass;
    }

    pub(super) fn holds_pings(&self) -> bool {
        self.holds_pings && self.holds_message()
    }

    pub(super) fn holds_message(&self) -> bool {
        self.is_for_message && self.is_running()
    }

    pub(super) fn is_running(&self) -> bool {
        self.request.is_some()
    }

    /// Records whether the client's input waits for the cluster.
    #[inline]
    pub(super) fn note_wait(&mut self, waits: bool, steady: u64) {
        if !waits {
            self.ping_period = 0;
        } else if self.ping_period == 0 {
            self.ping_period = (steady / PING_PERIOD_MS + 2) as u32;
        }
    }

    /// The time from which pings are answered, if the input waits for the cluster.
    #[inline]
    pub(super) fn answers_pings_from(&self) -> Option<u64> {
        (self.ping_period > 0).then(|| u64::from(self.ping_period) * PING_PERIOD_MS)
    }

    #[inline]
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Option<Answer> {
        let Poll::Ready(answer) = self.request.as_mut()?.as_mut().poll(cx) else {
            return None;
        };
        self.request = None;
        Some(answer)
    }

    /// Takes or returns `subscribe_room`. While the first SUBSCRIBEs of a connection wait, fewer
    /// new clients are admitted. Call it at the end of a turn.
    #[inline]
    pub(super) fn count_first_subscribes(&mut self, client: &Client) {
        if !self.is_running() || self.asks_service {
            self.subscribe_room = None;
        } else if self.subscribe_room.is_none()
            && client.now().saturating_sub(client.facts.since_ms) < CONNECT_PHASE_MS
        {
            self.subscribe_room = Some(client.node.cluster.sessions().subscribe_room(client.id()));
        }
    }
}
