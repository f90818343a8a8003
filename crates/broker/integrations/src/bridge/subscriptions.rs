//! Makes the session at the remote broker have the configured subscriptions. With MQTT 5.0, each
//! connection repeats them. Before that version, a repetition brings the retained messages again,
//! so they are repeated only if the session may lack them.

use std::sync::Arc;
use std::time::Duration;

use flotilla_client::net::{describe, subscribe, unsubscribe};
use mqtt_codec::{Packet, PacketId, ProtocolVersion, ReasonCode, RetainHandling, SubscriptionOptions};
use mqtt_topic::SubscriptionFilter;
use tokio::sync::watch;
use tokio::time::Instant;

use super::settings::Settings;
use super::state::State;
use crate::failure::{Failure, Kind};
use crate::health::Source;
use crate::target::Context;

/// The limit of AWS IoT Core.
pub(super) const FILTERS_PER_PACKET: usize = 8;
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// Above the ids of messages. There is one request at a time.
pub(super) const PACKET_ID: u16 = u16::MAX;

pub(super) struct Subscriptions<'a> {
    settings: &'a Settings,
    context: &'a Context,
    state: &'a watch::Sender<State>,
    open: Option<OpenRequest>,
    /// Filters that the session is known to have, with the present options.
    confirmed: Vec<String>,
    /// Filters that the remote broker has refused, and the time at which they are tried again.
    refused: Vec<String>,
    pub(super) retry_at: Option<Instant>,
    is_complete: bool,
    /// The SUBSCRIBE packets bring retained messages. Otherwise the comparison fetches them later.
    pub(super) replays: bool,
}

/// A SUBSCRIBE or UNSUBSCRIBE without an answer.
struct OpenRequest {
    filters: Vec<String>,
    subscribes: bool,
    sent_at: Instant,
}

impl<'a> Subscriptions<'a> {
    pub(super) fn new(
        settings: &'a Settings,
        context: &'a Context,
        state: &'a watch::Sender<State>,
        has_session: bool,
        is_session_unknown: bool,
    ) -> Self {
        if !has_session && !state.borrow().remote_filters.is_empty() {
            state.send_modify(|state| state.remote_filters.clear());
            if !settings.entry.subscribe.is_empty() && !settings.entry.clean_session {
                context.health.counters.sessions_lost.increment(1);
                context.health.note(
                    "the remote broker has lost the bridge's session",
                    "its waiting messages are lost",
                );
            }
        }
        Self {
            settings,
            context,
            state,
            open: None,
            confirmed: if is_session_unknown || settings.version == ProtocolVersion::V5 {
                Vec::new()
            } else {
                state.borrow().remote_filters.clone()
            },
            refused: Vec::new(),
            retry_at: None,
            is_complete: context.stream.is_none(),
            replays: !settings.entry.subscribe.is_empty()
                && match settings.version {
                    ProtocolVersion::V5 => !has_session && !settings.topics.may_loop,
                    _ => {
                        is_session_unknown
                            || settings
                                .entry
                                .subscribe
                                .iter()
                                .any(|filter| !state.borrow().remote_filters.contains(filter))
                    }
                },
        }
    }

    /// Whether the remote broker has answered for all filters.
    pub(super) fn is_complete(&self) -> bool {
        self.is_complete
    }

    pub(super) fn is_busy(&self) -> bool {
        self.open.is_some()
    }

    /// The time by which the open request should be answered.
    pub(super) fn answer_due(&self) -> Option<Instant> {
        Some(self.open.as_ref()?.sent_at + self.settings.timeout)
    }

    /// Adds the filters of the open request to the failure of a connection. They may be its cause.
    pub(super) fn explain(&self, failure: Failure) -> Failure {
        match &self.open {
            Some(OpenRequest { filters, .. }) => Failure::new(
                failure.kind,
                format!("{}; the filters {filters:?} were unanswered", failure.text),
            ),
            None => failure,
        }
    }

    pub(super) fn next_request(&mut self, now: Instant) -> Option<Packet> {
        if self.retry_at.take_if(|at| *at <= now).is_some() {
            self.refused.clear();
            self.replays = true;
            self.is_complete = false;
        }
        if self.is_complete || self.is_busy() {
            return None;
        }
        let wanted = &self.settings.entry.subscribe;
        let present = self.state.borrow().remote_filters.clone();
        let part = |of: &[String], without: &[String]| -> Vec<String> {
            let filters = of
                .iter()
                .filter(|filter| !without.contains(filter) && !self.refused.contains(filter));
            filters.take(FILTERS_PER_PACKET).cloned().collect()
        };
        let missing = part(wanted, &self.confirmed);
        let surplus = part(&present, wanted);
        self.is_complete = missing.is_empty() && surplus.is_empty();
        if self.is_complete {
            if self.refused.is_empty() {
                self.context.health.pass(Source::Subscriptions);
            }
            return None;
        }
        // Subscribing comes first, so that a changed filter leaves no gap.
        let subscribes = !missing.is_empty();
        let filters = if subscribes { missing } else { surplus };
        let packet = self.packet(&filters, subscribes);
        self.open = Some(OpenRequest {
            filters,
            subscribes,
            sent_at: now,
        });
        packet
    }

    fn packet(&self, filters: &[String], subscribes: bool) -> Option<Packet> {
        let packet_id = PacketId::new(PACKET_ID)?;
        if !subscribes {
            return Some(unsubscribe(packet_id, filters));
        }
        let retain_handling = if self.replays {
            RetainHandling::SendAtSubscribe
        } else {
            RetainHandling::DoNotSend
        };
        Some(subscribe(packet_id, filters, |filter| {
            let is_shared =
                SubscriptionFilter::parse(filter.into()).is_ok_and(|parsed| parsed.share().is_some());
            options(self.settings, is_shared, retain_handling)
        }))
    }

    /// Takes in SUBACK or UNSUBACK.
    pub(super) fn answered(&mut self, packet_id: PacketId, codes: &[ReasonCode]) {
        if packet_id.get() != PACKET_ID {
            return;
        }
        let Some(OpenRequest {
            filters, subscribes, ..
        }) = self.open.take()
        else {
            return;
        };
        if !subscribes {
            return self
                .state
                .send_modify(|state| state.remote_filters.retain(|known| !filters.contains(known)));
        }
        for (place, filter) in filters.into_iter().enumerate() {
            match codes.get(place).copied().unwrap_or(ReasonCode::UnspecifiedError) {
                code if code.is_error() => {
                    let text = format!(
                        "the remote broker refused the filter {filter:?}: {}",
                        describe(code, None, "")
                    );
                    self.context.health.fail(
                        Source::Subscriptions,
                        &Arc::new(Failure::new(Kind::Blocked, text)),
                    );
                    self.refused.push(filter);
                    self.retry_at = Some(Instant::now() + RETRY_DELAY);
                }
                _ => {
                    if !self.state.borrow().remote_filters.contains(&filter) {
                        self.state
                            .send_modify(|state| state.remote_filters.push(filter.clone()));
                    }
                    self.confirmed.push(filter);
                }
            }
        }
    }
}

pub(super) fn options(
    settings: &Settings,
    is_shared: bool,
    retain_handling: RetainHandling,
) -> SubscriptionOptions {
    match settings.version {
        ProtocolVersion::V5 => SubscriptionOptions {
            qos: settings.qos,
            // It is a protocol error in a shared subscription. [MQTT-3.8.3-4]
            no_local: !is_shared,
            retain_as_published: true,
            retain_handling,
        },
        _ => SubscriptionOptions::with_qos(settings.qos),
    }
}
