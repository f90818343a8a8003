//! Traces of packets and events for the API.

use std::collections::HashMap;
use std::time::Duration;

use api::encoding::encode;
use api::{TraceLine, TraceQuery};
use axum::Extension;
use axum::extract::ConnectInfo;
use axum::response::Response;
use broker::operator::beginning;
use broker::operator::{Operator, Subject, Trace, TraceError};
use cluster::NodeId;
use cluster::proto::TracedEvent;
use futures_util::stream::{Stream, StreamExt, unfold};
use tracing::info;

use crate::access::{AccessWatch, Granted, Peer};
use crate::error::AdminError;
use crate::http::{Query, stream};
use crate::node::{MemberNames, ThisNode};

/// Default duration of a trace in seconds.
const TRACE_S: u32 = 60;
const TRACE_S_MAX: u32 = 3600;

pub(crate) async fn trace(
    this: ThisNode,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Extension(granted): Extension<Granted>,
    Extension(access): Extension<AccessWatch>,
    Query(query): Query<TraceQuery>,
) -> Result<Response, AdminError> {
    let payloads = query.payloads;
    let (subject, within) = checked(query)?;
    let operator = this.operator()?;
    let trace = operator
        .trace(subject.clone(), payloads, within)
        .await
        .map_err(failure)?;
    info!(target: "audit", event = "trace", %peer, by = granted.by, %subject, ?within, payloads);
    Ok(stream(lines(trace, operator), access))
}

fn failure(error: TraceError) -> AdminError {
    match error {
        TraceError::Filter(reason) => AdminError::Invalid(reason),
        TraceError::Busy => AdminError::Unavailable(error.to_string()),
    }
}

fn checked(query: TraceQuery) -> Result<(Subject, Duration), AdminError> {
    let invalid = |reason: &str| AdminError::Invalid(reason.to_owned());
    let of = match (query.client, query.topic) {
        (Some(client), None) if !client.is_empty() => Subject::Client(client),
        (None, Some(topic)) => Subject::topic(&topic).map_err(failure)?,
        _ => return Err(invalid("specify either `client` or `topic`")),
    };
    match query.seconds.unwrap_or(TRACE_S) {
        seconds @ 1..=TRACE_S_MAX => Ok((of, Duration::from_secs(seconds.into()))),
        _ => Err(invalid(&format!("`seconds` must be from 1 to {TRACE_S_MAX}"))),
    }
}

fn lines(trace: Trace, operator: Operator) -> impl Stream<Item = TraceLine> {
    let mut names = HashMap::from([(0, operator.node_name())]);
    let events = unfold(Some((trace, operator.clone())), |running| async move {
        let (mut trace, operator) = running?;
        if let Some(event) = trace.next().await {
            return Some((event, Some((trace, operator))));
        }
        let end = TracedEvent {
            at_ms: operator.now_ms(),
            event: "end".to_owned(),
            lost: trace.dropped_since_last(),
            ..TracedEvent::default()
        };
        Some((end, None))
    });
    events.map(move |event| {
        trace_line(&operator, event, |node| {
            let look_up = || MemberNames::of(&operator).get(NodeId(node));
            names.entry(node).or_insert_with(look_up).clone()
        })
    })
}

fn trace_line(operator: &Operator, event: TracedEvent, mut name_of: impl FnMut(u64) -> String) -> TraceLine {
    let shown = event.payload.as_ref().map(|payload| {
        let is_whole = event.payload_bytes == Some(payload.len() as u64);
        encode(if is_whole {
            payload
        } else {
            beginning(payload, payload.len())
        })
    });
    let (payload, encoding) = shown.unzip();
    TraceLine {
        at_ms: operator.date_of(event.at_ms).unix_ms(),
        node: name_of(event.node),
        event: event.event,
        client_id: event.client,
        lost: event.lost,
        packet: event.packet,
        bytes: event.bytes.map(|bytes| bytes as usize),
        payload_bytes: event.payload_bytes.map(|bytes| bytes as usize),
        payload,
        encoding,
        packet_id: event.packet_id.map(|id| id as u16),
        topic: event.topic,
        qos: event.qos.map(|qos| qos as u8),
        flags: event.flags,
        filters: event.filters,
        reason_codes: event.reason_codes.into_iter().map(|code| code as u8).collect(),
        address: event.address,
        listener: event.listener,
        action: event.action,
        reason: event.reason,
        rule_line: event.rule_line,
        place: event.place.map(|node| (node != 0).then(|| name_of(node))),
    }
}
