//! Usage by tenant for Prometheus. Names of customers are not public, so it is part of the API.
//!
//! Each node reports its own traffic. Only the leader of the meta group reports what is stored, so
//! the sum over all nodes is right for every metric.

use std::collections::BTreeMap;

use axum::http::header;
use axum::response::{IntoResponse, Response};
use broker::operator::{COUNTED_TENANTS_MAX, Operator};
use cluster::proto::{Amount, TenantQuery, TenantUsage};

use super::tenants::stream_amounts;
use crate::METRICS_CONTENT_TYPE;
use crate::error::AdminError;
use crate::exposition::{head, labels, series};
use crate::node::ThisNode;

const PAGE: usize = 1000;

/// A metric's name after `flotilla_tenant_`, its description, and its value.
type Metric = (&'static str, &'static str, fn(&TenantUsage) -> u64);

const TRAFFIC: [Metric; 6] = [
    ("connections", "Clients connected to this node", |one| {
        one.connections
    }),
    ("published_messages_total", "Messages from its clients", |one| {
        count(one.published)
    }),
    ("published_bytes_total", "Their payloads", |one| {
        bytes(one.published)
    }),
    ("sent_messages_total", "Messages sent to its clients", |one| {
        count(one.sent)
    }),
    ("sent_bytes_total", "Their payloads", |one| bytes(one.sent)),
    ("refusals_total", "Refused connections and packets", |one| {
        one.refusals
    }),
];
const STORED: [Metric; 5] = [
    ("sessions", "Sessions in the cluster", |one| one.sessions),
    ("queued_bytes", "Messages in the queues of its sessions", |one| {
        bytes(one.queued)
    }),
    (
        "pending_bytes",
        "Wills, QoS 2 messages and receipts that are not published yet",
        |one| bytes(one.pending),
    ),
    ("retained_bytes", "Retained messages", |one| bytes(one.retained)),
    ("timer_bytes", "Messages of timers", |one| bytes(one.timers)),
];

pub(crate) async fn tenant_metrics(this: ThisNode) -> Result<Response, AdminError> {
    let operator = this.operator()?;
    let counting = operator.clone();
    let traffic = tokio::task::spawn_blocking(move || counting.own_tenant_traffic());
    let mut text = String::new();
    write_metrics(
        &mut text,
        &TRAFFIC,
        &traffic.await.map_err(AdminError::unavailable)?,
    );
    let status = operator.cluster().ops().status();
    if status.meta_leader == Some(status.node)
        && operator.cluster().has_tenants()
        && let Some((stored, streams)) = all_stored(&operator).await
    {
        write_metrics(&mut text, &STORED, &stored);
        let name = "flotilla_tenant_stream_bytes";
        head(&mut text, name, "Messages in its streams and groups");
        for (tenant, amount) in &streams {
            series(&mut text, name, &labels(&[("tenant", tenant)]), amount.bytes);
        }
    }
    Ok(([(header::CONTENT_TYPE, METRICS_CONTENT_TYPE)], text).into_response())
}

/// Returns `None` if a shard does not respond: a gap is better than amounts that are too low.
async fn all_stored(operator: &Operator) -> Option<(Vec<TenantUsage>, BTreeMap<String, Amount>)> {
    let cluster = operator.cluster();
    let mut all = Vec::<TenantUsage>::new();
    loop {
        let query = TenantQuery {
            first: all
                .last()
                .map(|last| format!("{}\0", last.name))
                .unwrap_or_default(),
            limit: PAGE as u64,
            ..TenantQuery::default()
        };
        let page = cluster.ops().tenants_stored(&query).await;
        if page.shards < usize::from(cluster.shards().count()) {
            return None;
        }
        let is_last = page.items.len() < PAGE;
        all.extend(page.items);
        if is_last || all.len() >= COUNTED_TENANTS_MAX {
            return Some((all, stream_amounts(operator).await));
        }
    }
}

fn count(amount: Option<Amount>) -> u64 {
    amount.unwrap_or_default().count
}

fn bytes(amount: Option<Amount>) -> u64 {
    amount.unwrap_or_default().bytes
}

fn write_metrics(text: &mut String, metrics: &[Metric], tenants: &[TenantUsage]) {
    let labels: Vec<_> = tenants
        .iter()
        .map(|one| labels(&[("tenant", &one.name)]))
        .collect();
    for (name, help, value) in metrics {
        let name = format!("flotilla_tenant_{name}");
        head(text, &name, help);
        for (tenant, labels) in tenants.iter().zip(&labels) {
            series(text, &name, labels, value(tenant));
        }
    }
}
