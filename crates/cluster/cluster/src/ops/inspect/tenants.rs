//! Adds up what tenants store in the shards, and their traffic on the nodes. Also asks the nodes
//! for their part in a tenant's deletion.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use cluster_proto::inspect::Question;
use cluster_proto::inspected::Answer;
use cluster_proto::{Amount, BoundToken, ForgetTenant, Inspected, TenantQuery, TenantUsage, TokensOf};
use cluster_state::{SessionView, ShardState};

use super::super::Ops;
use super::replica::visit_sessions;
use super::{Gathered, ShardItems};
use crate::shard::{OutboxProgress, READ_TIMEOUT, Slot};

/// The most tenants in one answer.
const PAGE_MAX: u64 = 2000;

impl Ops {
    /// The first tenants that store anything.
    pub async fn tenants_stored(&self, query: &TenantQuery) -> ShardItems<TenantUsage> {
        let question = |_, _: Option<&TenantUsage>| Question::TenantsStored(query.clone());
        let limit = query.limit as usize;
        let found = self.list(limit, question, |page| &mut page.tenants).await;
        ShardItems {
            items: summed(found.items, limit),
            shards: found.shards,
        }
    }

    /// The first tenants that store anything or have had clients.
    pub async fn tenants(&self, query: &TenantQuery) -> Gathered<ShardItems<TenantUsage>> {
        let traffic = self.ask_nodes(Question::TenantsTraffic(query.clone()), |answer| answer.tenants);
        let (mut all, traffic) = tokio::join!(self.tenants_stored(query), traffic);
        traffic.map(|found| {
            all.items.extend(found.into_iter().map(|(_, usage)| usage));
            all.items = summed(all.items, query.limit as usize);
            all
        })
    }

    /// The API tokens that are bound to a tenant on any node.
    pub async fn bound_tokens(&self, tenant: &str) -> Gathered<Vec<BoundToken>> {
        let tenant = tenant.to_owned();
        let tokens = |found: Inspected| match found.answer {
            Some(Answer::Tokens(bound)) => bound.tokens,
            _ => Vec::new(),
        };
        let all = self
            .ask_nodes(Question::Tokens(TokensOf { tenant }), tokens)
            .await;
        all.map(|found| found.into_iter().map(|(_, token)| token).collect())
    }

    /// Makes the nodes forget the stories and refusals of a deleted tenant's clients. A node that
    /// does not answer has most likely lost its memory.
    pub async fn forget_tenant(&self, tenant: &str) {
        let tenant = tenant.to_owned();
        self.ask_nodes(Question::ForgetTenant(ForgetTenant { tenant }), Some)
            .await;
    }

    pub(super) async fn tenants_here(&self, slot: &Arc<Slot>, query: &TenantQuery) -> Option<Inspected> {
        if query.awaits_outbox {
            let index = self.shards.read_index(slot.id, READ_TIMEOUT).await.ok()?;
            let replica = self.shards.replica_at(slot, index).await?;
            let last = replica.machine.read(ShardState::outbox_end) - 1;
            if self.shards.outbox_reached(slot, last).await != OutboxProgress::Passed(last) {
                return None;
            }
        }
        let limit = query.limit.min(PAGE_MAX) as usize;
        let machine = slot.replica()?.machine.clone();
        let mut tenants = machine.read(|state| state.tenants_from(&query.first, limit));
        for tenant in tenants.iter_mut().filter(|tenant| tenant.sessions > 0) {
            tenant.queued = Some(queued(slot, &format!("{}/", tenant.name)).await?);
            tenant.pending = Some(machine.read(|state| state.pending_of(&tenant.name)));
        }
        Some(Inspected {
            tenants,
            ..Inspected::default()
        })
    }
}

/// The messages in the queues of the clients whose ids have this prefix.
async fn queued(slot: &Slot, prefix: &str) -> Option<Amount> {
    let mut queued = Amount::default();
    let add = |_: &ShardState, client: &str, view: SessionView| {
        if !client.starts_with(prefix) {
            return ControlFlow::Break(());
        }
        queued.count += view.queued_messages;
        queued.bytes += view.queued_bytes;
        ControlFlow::Continue(())
    };
    visit_sessions(slot, prefix, add).await?;
    tokio::task::consume_budget().await;
    Some(queued)
}

/// Adds up the parts of each tenant, and keeps the first `limit` tenants.
fn summed(parts: Vec<TenantUsage>, limit: usize) -> Vec<TenantUsage> {
    let add = |sum: &mut Option<Amount>, part: Option<Amount>| {
        *sum = Some(sum.unwrap_or_default() + part.unwrap_or_default());
    };
    let mut by_name = BTreeMap::<String, TenantUsage>::new();
    for part in parts {
        let sum = by_name.entry(part.name.clone()).or_default();
        sum.sessions += part.sessions;
        sum.connections += part.connections;
        sum.refusals += part.refusals;
        add(&mut sum.queued, part.queued);
        add(&mut sum.pending, part.pending);
        add(&mut sum.retained, part.retained);
        add(&mut sum.timers, part.timers);
        add(&mut sum.published, part.published);
        add(&mut sum.sent, part.sent);
        sum.name = part.name;
    }
    by_name.into_values().take(limit).collect()
}
