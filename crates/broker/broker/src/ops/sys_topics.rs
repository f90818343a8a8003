//! Publishes the `$SYS` topics, compatible with Mosquitto, and updates gauges.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use bytes::Bytes;
use cluster::RoundRole;
use metrics::gauge;
use mqtt_codec::{Publication, QoS};
use mqtt_topic::TopicName;
use tokio::time::MissedTickBehavior;

use crate::limits::overload::resident_bytes;
use crate::net::certificates;
use crate::node::Node;
use crate::observe::traffic::Sums;
use crate::ops::sys_load::Loads;
use crate::routing::distribute;
use crate::routing::mailbox::LiveMessage;
use crate::routing::publisher::Publisher;

/// Publishes the values regularly until the node stops.
pub(crate) async fn run(node: Arc<Node>) {
    let interval = node.config.mqtt.sys_interval.get();
    if interval.is_zero() {
        return;
    }
    let started = Instant::now();
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut loads = Loads::default();
    let mut last_update = started;
    let mut publisher: Publisher<usize> = Publisher::new("".into());
    loop {
        ticks.tick().await;
        let now = Instant::now();
        let traffic = node.metrics.traffic.sums();
        loads.add(now - last_update, sums(&node, &traffic));
        last_update = now;
        let values = values(&node, &traffic, started).into_iter();
        let values = values
            .map(|(topic, value)| (topic.to_owned(), value))
            .chain(loads.values());
        for (topic, value) in values {
            let Ok(topic) = TopicName::parse(format!("$SYS/broker/{topic}").into()) else {
                continue;
            };
            let publication = Publication::new(topic, Bytes::from(value));
            let message = LiveMessage::new(publication, QoS::AtMostOnce, true);
            node.sys.replace(&message);
            let route = publisher.route(&node.dispatcher, message.publication.topic());
            // The next update replaces a value whose stream is just switching to more partitions.
            if !route.is_paused_for_growth() {
                publisher.publish(&node.dispatcher, (message, route), 0, None);
            }
        }
        // Every node publishes its own values, so only messages for streams and for members of shared
        // subscriptions leave it.
        let mut outgoing = publisher.flush(&node.dispatcher);
        for batch in &mut outgoing.forwards {
            batch.messages.retain(|message| !message.only_client.is_empty());
        }
        distribute::send(&node.dispatcher, publisher.lane(), outgoing, RoundRole::Skips);
    }
}

/// Counters for the load averages, with Mosquitto's names.
fn sums(node: &Node, traffic: &Sums) -> [(&'static str, u64); 9] {
    let totals = &node.sys.totals;
    let Sums { received, sent } = traffic;
    [
        ("messages/received", received.packets()),
        ("messages/sent", sent.packets()),
        ("publish/received", received.messages()),
        ("publish/sent", sent.messages()),
        ("publish/dropped", node.metrics.dropped_total()),
        ("bytes/received", received.bytes()),
        ("bytes/sent", sent.bytes()),
        ("connections", totals.connections.load(Relaxed)),
        ("sockets", totals.connections.load(Relaxed)),
    ]
}

fn values(node: &Node, traffic: &Sums, started: Instant) -> Vec<(&'static str, String)> {
    let totals = node.cluster.shards().totals();
    let sums = &node.sys.totals;
    let Sums { received, sent } = traffic;
    let connected = node.registry.len() as u64;
    let of = |sum: &AtomicU64| sum.load(Relaxed).to_string();
    let disconnected = totals.sessions.saturating_sub(totals.connected);
    // Mosquitto also counts retained messages as stored.
    let stored_messages = totals.queued_messages + totals.retained_messages;
    let stored_bytes = totals.queued_bytes + totals.retained_bytes;
    let mut values = vec![
        ("version", format!("Flotilla {}", env!("CARGO_PKG_VERSION"))),
        ("uptime", format!("{} seconds", started.elapsed().as_secs())),
        ("clients/total", (connected + disconnected).to_string()),
        ("clients/connected", connected.to_string()),
        ("clients/active", connected.to_string()),
        ("clients/disconnected", disconnected.to_string()),
        ("clients/inactive", disconnected.to_string()),
        ("clients/maximum", of(&sums.connected_max)),
        (
            "clients/expired",
            node.metrics.sessions_expired.total().to_string(),
        ),
        ("messages/received", received.packets().to_string()),
        ("messages/sent", sent.packets().to_string()),
        ("publish/messages/received", received.messages().to_string()),
        ("publish/messages/sent", sent.messages().to_string()),
        (
            "publish/messages/dropped",
            node.metrics.dropped_total().to_string(),
        ),
        ("publish/bytes/received", received.payload_bytes.to_string()),
        ("publish/bytes/sent", sent.payload_bytes.to_string()),
        ("bytes/received", received.bytes().to_string()),
        ("bytes/sent", sent.bytes().to_string()),
        ("retained messages/count", totals.retained_messages.to_string()),
        ("messages/stored", stored_messages.to_string()),
        ("store/messages/count", stored_messages.to_string()),
        ("store/messages/bytes", stored_bytes.to_string()),
        (
            "subscriptions/count",
            (totals.subscriptions + sums.subscriptions.load(Relaxed)).to_string(),
        ),
    ];
    // The heap size alone is not available, so report resident memory, which includes it.
    if let Some(resident) = resident_bytes() {
        let max = sums.resident_max.fetch_max(resident, Relaxed).max(resident);
        values.push(("heap/current", resident.to_string()));
        values.push(("heap/maximum", max.to_string()));
    }
    values
}

/// Updates gauges that would be too expensive to update with every change.
pub(crate) async fn gauges(node: Arc<Node>) {
    let mut ticks = tokio::time::interval(std::time::Duration::from_secs(5));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    const CERTIFICATES_INTERVAL_S: u64 = 600;
    let mut certificates_checked_s = 0;
    loop {
        ticks.tick().await;
        let totals = node.cluster.shards().totals();
        let disconnected = totals.sessions.saturating_sub(totals.connected);
        gauge!("flotilla_sessions", "state" => "connected").set(totals.connected as f64);
        gauge!("flotilla_sessions", "state" => "disconnected").set(disconnected as f64);
        gauge!("flotilla_subscriptions").set(totals.subscriptions as f64);
        gauge!("flotilla_topic_filters").set(node.dispatcher.router.filters() as f64);
        gauge!("flotilla_shared_subscription_groups").set(node.dispatcher.router.groups() as f64);
        gauge!("flotilla_retained_messages").set(totals.retained_messages as f64);
        gauge!("flotilla_retained_bytes").set(totals.retained_bytes as f64);
        gauge!("flotilla_timers").set(totals.timers as f64);
        gauge!("flotilla_receipts_pending").set(totals.pending_receipts as f64);
        gauge!("flotilla_queued_messages").set(totals.queued_messages as f64);
        gauge!("flotilla_queued_bytes").set(totals.queued_bytes as f64);
        let near = node.cluster.shards().queues_near_limit();
        gauge!("flotilla_queues_near_limit").set(near as f64);
        let now_s = node.steady_ms() / 1000;
        let deliveries = node.registry.check_deliveries(now_s as u32, |client| {
            let session = node.cluster.sessions().session_info(client);
            session.map_or(0, |session| session.queued_bytes)
        });
        gauge!("flotilla_inflight_messages").set(deliveries.in_flight as f64);
        gauge!("flotilla_subscribers_stalled").set(deliveries.stalled as f64);
        *node.stalled_clients.lock() = deliveries.first_stalled.iter().map(ToString::to_string).collect();
        let locked_out = node.logins.locked_out(node.registry.len(), now_s);
        gauge!("flotilla_clients_locked_out").set(locked_out as f64);
        let wall_s = certificates::now_s();
        let ending = &node.audit.ending_certificates;
        if wall_s.abs_diff(certificates_checked_s) >= CERTIFICATES_INTERVAL_S {
            certificates_checked_s = wall_s;
            node.registry.note_certificates(ending, wall_s);
        }
        gauge!("flotilla_client_certificates_expiring").set(ending.count(wall_s) as f64);
    }
}
