//! Presence events, which report that a client has connected or disconnected. They go through the
//! outbox of the client's shard, a replicated queue that its leader publishes. So they keep their
//! order across takeovers, and outlive the node of the connection.

use cluster_proto::{Connect, DisconnectReason, LastDisconnect, Presence, PresenceEvent};

use super::session::SessionId;
use super::{ApplyContext, Effect, OutboxBody, ShardState};

/// The cause of a connection's end.
#[derive(Clone, Copy)]
pub(super) struct Departure {
    pub(super) reason: i32,
    /// Whether the session is discarded, because the next connection has a clean start.
    pub(super) is_discarded: bool,
}

impl From<DisconnectReason> for Departure {
    fn from(reason: DisconnectReason) -> Self {
        Self {
            reason: reason.into(),
            is_discarded: false,
        }
    }
}

/// The event for a new connection, or `None` if the command asks for no presence events.
pub(super) fn arrival(context: &ApplyContext, command: &Connect) -> Option<Box<PresenceEvent>> {
    let connection = Presence {
        connected_at_ms: context.now_ms,
        ..command.presence.as_deref()?.clone()
    };
    Some(Box::new(PresenceEvent {
        client: command.client.clone(),
        user: command.user.clone(),
        connection: Some(connection),
        clean_start: command.clean_start,
        session_expiry_s: command.session_expiry_s,
        ..PresenceEvent::default()
    }))
}

impl ShardState {
    /// Publishes the end of a session's connection, if its start was published.
    pub(super) fn report_departure(
        &mut self,
        context: &ApplyContext,
        id: SessionId,
        departure: Departure,
        effects: &mut Vec<Effect>,
    ) {
        let Some((client, session)) = self.sessions.get_mut(id) else {
            return;
        };
        let Some(connection) = session.presence.take() else {
            return;
        };
        let event = PresenceEvent {
            client: client.to_string(),
            user: session.user.to_string(),
            connection: Some(*connection),
            ending: Some(LastDisconnect {
                at_ms: context.now_ms,
                reason: departure.reason,
                reason_code: None,
            }),
            is_discarded: departure.is_discarded,
            ..PresenceEvent::default()
        };
        self.sessions.session_changed(id);
        // The client's own messages do not wait for the event.
        self.put_in_outbox(OutboxBody::Presence(Box::new(event)), "", effects);
    }
}
