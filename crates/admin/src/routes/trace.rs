//! Traces of packets and events for the API.

use std::time::Duration;

use api::{TraceLine, TraceQuery};
use axum::Extension;
use axum::extract::ConnectInfo;
use axum::response::Response;
use broker::operator::{Event, Line, Operator, Refused, Subject, Trace, TraceError, TracedPacket};
use tokio::sync::mpsc;
use tracing::info;
use utoipa_axum::routes;

use super::Routes;
use crate::access::{AccessWatch, Granted, Peer};
use crate::error::AdminError;
use crate::http::{Query, stream};
use crate::node::{MemberNames, ThisNode};

/// Capacity of the channel to the HTTP response. Small, because further lines wait in the trace
/// itself, which has a bound and counts the lines it loses.
const LINES_MAX: usize = 1;
/// Default duration of a trace in seconds.
const TRACE_S: u32 = 60;
const TRACE_S_MAX: u32 = 3600;

/// The subject of a trace, as the audit log shows it.
#[derive(Debug)]
enum TraceOf {
    Client(String),
    Topic(String),
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(trace))
}

/// Streams the packets and events of one client or one topic filter on this node: server-sent
/// events, each with a `TraceLine` in JSON. They never contain payloads, passwords or tokens.
///
/// If the reader is too slow, lines are dropped and counted. The last event is `end`.
#[utoipa::path(
    get, path = "/api/v1/trace",
    params(TraceQuery),
    responses(
        (status = 200, content((String = "text/event-stream")), description = "Server-sent events."),
    ),
)]
async fn trace(
    this: ThisNode,
    ConnectInfo(Peer(peer)): ConnectInfo<Peer>,
    Extension(granted): Extension<Granted>,
    Extension(access): Extension<AccessWatch>,
    Query(query): Query<TraceQuery>,
) -> Result<Response, AdminError> {
    let (of, within) = checked(query)?;
    let operator = this.operator()?;
    let subject = match &of {
        TraceOf::Client(client) => Ok(Subject::Client(client.clone())),
        TraceOf::Topic(filter) => Subject::topic(filter),
    };
    let trace = subject.and_then(|subject| operator.trace(subject, within));
    let trace = trace.map_err(|error| match error {
        TraceError::Filter(reason) => AdminError::Invalid(reason),
        error @ TraceError::Busy => AdminError::Unavailable(error.to_string()),
    })?;
    let (sender, receiver) = mpsc::channel(LINES_MAX);
    tokio::spawn(forward(trace, operator, this.name(), sender));
    info!(target: "audit", event = "trace", %peer, by = granted.by, subject = ?of, ?within);
    Ok(stream(receiver, access))
}

fn checked(query: TraceQuery) -> Result<(TraceOf, Duration), AdminError> {
    let invalid = |reason: &str| AdminError::Invalid(reason.to_owned());
    let of = match (query.client, query.topic) {
        (Some(client), None) if !client.is_empty() => TraceOf::Client(client),
        (None, Some(topic)) => TraceOf::Topic(topic),
        _ => return Err(invalid("specify either `client` or `topic`")),
    };
    match query.seconds.unwrap_or(TRACE_S) {
        seconds @ 1..=TRACE_S_MAX => Ok((of, Duration::from_secs(seconds.into()))),
        _ => Err(invalid(&format!("`seconds` must be from 1 to {TRACE_S_MAX}"))),
    }
}

async fn forward(mut trace: Trace, operator: Operator, node: String, sender: mpsc::Sender<TraceLine>) {
    loop {
        let line = tokio::select! {
            line = trace.next() => line,
            () = sender.closed() => return,
        };
        let is_end = line.is_none();
        let line = match line {
            Some(line) => trace_line(&operator, line),
            None => TraceLine {
                at_ms: operator.wall_ms(),
                event: "end".to_owned(),
                lost: trace.dropped_since_last(),
                ..TraceLine::default()
            },
        };
        let line = TraceLine {
            node: node.clone(),
            ..line
        };
        if sender.send(line).await.is_err() || is_end {
            return;
        }
    }
}

fn trace_line(operator: &Operator, line: Line) -> TraceLine {
    let traced = match line.event {
        Event::Received(traced) => packet("received", traced),
        Event::Sent(traced) => packet("sent", traced),
        Event::Connected { address, listener } => TraceLine {
            event: "connected".to_owned(),
            address: Some(address.to_string()),
            listener: Some(listener.to_string()),
            ..TraceLine::default()
        },
        Event::Closed { reason, detail } => TraceLine {
            event: "closed".to_owned(),
            reason: Some(match detail {
                Some(detail) => format!("{reason}: {detail}"),
                None => reason.to_owned(),
            }),
            ..TraceLine::default()
        },
        Event::Refused(refused) => refusal(*refused),
        Event::Place(node) => TraceLine {
            event: "place".to_owned(),
            place: Some(node.map(|node| MemberNames::of(operator).get(node))),
            ..TraceLine::default()
        },
    };
    TraceLine {
        at_ms: operator.wall_at(line.at_ms),
        lost: line.lost,
        client_id: Some(line.client_id),
        ..traced
    }
}

fn packet(event: &str, traced: TracedPacket) -> TraceLine {
    TraceLine {
        event: event.to_owned(),
        packet: Some(traced.packet_type.name().to_owned()),
        bytes: Some(traced.bytes),
        payload_bytes: traced.payload_bytes,
        packet_id: traced.packet_id,
        topic: traced.topic,
        qos: traced.qos.map(|qos| qos as u8),
        flags: traced.flags.into_iter().map(str::to_owned).collect(),
        filters: traced.filters,
        reason_codes: traced.reason_codes.into_iter().map(|code| code as u8).collect(),
        ..TraceLine::default()
    }
}

fn refusal(refused: Refused) -> TraceLine {
    let is_connection = refused.action == "connect";
    TraceLine {
        event: if is_connection { "refused" } else { "denied" }.to_owned(),
        action: (!is_connection).then(|| refused.action.to_owned()),
        topic: (!refused.topic.is_empty()).then_some(refused.topic),
        address: (!refused.address.is_empty()).then_some(refused.address),
        reason_codes: refused.reason_code.iter().map(|code| *code as u8).collect(),
        reason: Some(refused.cause.reason.into_owned()),
        rule_line: refused.rule_line,
        ..TraceLine::default()
    }
}
