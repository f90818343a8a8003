//! Handles a PUBREC with an error code. A group's message becomes a dead letter, and any other is
//! dropped.

use std::sync::Arc;

use cluster::Streams;
use cluster::proto::{DeadLetter, shard_response::Response};
use cluster::protocol::KEPT_MESSAGES;
use mqtt_codec::ReasonCode;
use mqtt_session::Delivery;
use tracing::warn;

use crate::connection::Client;
use crate::routing::backlog::Appending;
use crate::routing::handover::Handover;

/// `shared` is the message, if a session in memory has it from a shared subscription.
pub(in crate::connection) fn refused(
    client: &Client,
    reason_code: ReasonCode,
    shared: Option<Box<Delivery>>,
) {
    let node = Arc::clone(&client.node);
    let client_id = client.id().clone();
    if node.cluster.protocol() < KEPT_MESSAGES {
        return node.audit.declined(&client_id, reason_code);
    }
    if client.session.is_durable() {
        // The session's shard keeps or counts the message when it removes it from the queue.
        if let Some(left_out) = node.audit.dead_letters.line() {
            warn!(
                ?client_id,
                ?reason_code,
                left_out,
                "QoS 2 message refused by its receiver"
            );
        }
        return;
    }
    let shared = client.in_cluster_view(shared.into_iter().map(|delivery| *delivery).collect());
    let appending = shared.into_iter().find_map(|delivery| {
        let job = Handover::left_behind(delivery)?;
        let stream = node.cluster.streams().find(&job.group)?;
        Some(Appending::new(&stream, &job.message, &job.publisher, None))
    });
    let Some(appending) = appending else {
        return node.audit.declined(&client_id, reason_code);
    };
    let letter = DeadLetter {
        offset: 0,
        deliveries: 1,
        member: client_id.to_string(),
        failed_at_ms: node.clock.now_ms(),
        answer: format!("PUBREC 0x{:02X} {reason_code:?}", reason_code.code()),
    };
    let shard = appending.shard;
    let command = Streams::as_dead_letter(appending.command(&node.dispatcher), letter);
    client.node.cluster.shards().propose(
        shard,
        command,
        Box::new(move |answer| {
            let response = answer.map(|answer| answer.response);
            if let Err(_) | Ok(Some(Response::Rejected(_))) = response {
                node.audit.declined(&client_id, reason_code);
            }
        }),
    );
}
