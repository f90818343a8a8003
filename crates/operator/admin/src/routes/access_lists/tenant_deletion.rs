//! Previews and deletes what a tenant owns.

use std::collections::BTreeMap;

use api::{Belongings, DeletionPreview, DeletionStep};
use axum::extract::Path;
use broker::auth::revoked_tokens::jwt_ban;
use broker::config::Config;
use broker::operator::{self, Operator};
use cluster::proto::{Ban, BanKind, ChangeAccess};
use mqtt_topic::TopicSpace;
use tracing::info;

use super::Lists;
use super::tenants::{suspend, suspension};
use crate::error::AdminError;
use crate::http::{Json, Reply};
use crate::node::{MemberNames, ThisNode};
use crate::routes::tenants::space_of;
use crate::routes::topics::may_overlap;

pub(crate) async fn preview_tenant_deletion(
    this: ThisNode,
    Path(name): Path<String>,
) -> Reply<DeletionPreview> {
    let operator = this.ready()?;
    let space = space_of(&operator, &name)?;
    let removes = view(
        operator
            .belongings(&space)
            .await
            .map_err(AdminError::Unavailable)?,
    );
    let mut leaves = other_holders(&operator, &this.config, &space);
    let (tokens, silent) = tokens_of(&operator, &name).await;
    leaves.extend(silent);
    let revokes = tokens
        .iter()
        .map(|(ban, text)| format!("{text} ({ban})"))
        .collect();
    Ok(Json(DeletionPreview {
        removes,
        revokes,
        leaves,
    }))
}

/// Describes a tenant's tokens, by the values of their bans. Also names the nodes that are silent.
async fn tokens_of(operator: &Operator, tenant: &str) -> (BTreeMap<String, String>, Vec<String>) {
    let bound = operator.cluster().ops().bound_tokens(tenant).await;
    let mut tokens = BTreeMap::from([(jwt_ban(tenant), "the JWTs from before the deletion".to_owned())]);
    for token in bound.found {
        let text = match token.name.as_str() {
            "" => "a static token without a name".to_owned(),
            name => format!("the static token `{name:.64}`"),
        };
        tokens.insert(token.ban, text);
    }
    let names = MemberNames::of(operator);
    let silent = bound.missing.into_iter().map(|node| {
        format!(
            "the tokens that only {} has, since it does not respond",
            names.get(node)
        )
    });
    (tokens, silent.collect())
}

async fn revoke_tokens(operator: &Operator, lists: &Lists, tenant: &str) -> Result<(), AdminError> {
    let (tokens, _) = tokens_of(operator, tenant).await;
    let ban = |(value, reason)| Ban {
        kind: BanKind::Token.into(),
        value,
        reason,
        since_ms: lists.now_ms(),
        until_ms: None,
    };
    let change = ChangeAccess {
        bans: tokens.into_iter().map(ban).collect(),
        ..ChangeAccess::default()
    };
    lists.propose(change).await
}

fn has_revoked_since_suspension(lists: &Lists, tenant: &str) -> bool {
    let now_ms = lists.now_ms();
    lists.read(|state| {
        let revocation = state.bans().get(BanKind::Token, &jwt_ban(tenant), now_ms);
        let suspension = state.bans().get(BanKind::Tenant, tenant, now_ms);
        revocation
            .zip(suspension)
            .is_some_and(|(revocation, suspension)| revocation.since_ms >= suspension.since_ms)
    })
}

pub(crate) async fn delete_tenant(
    this: ThisNode,
    lists: Lists,
    Path(name): Path<String>,
) -> Reply<DeletionStep> {
    let operator = this.ready()?;
    let space = space_of(&operator, &name)?;
    if suspension(&lists, &name).is_none_or(|ban| ban.until_ms.is_some()) {
        suspend(&lists, &name, "deleted".to_owned()).await?;
    }
    // Only the first and the last step revoke. The last one covers the tokens issued meanwhile.
    let is_first_step = !has_revoked_since_suspension(&lists, &name);
    if is_first_step {
        revoke_tokens(&operator, &lists, &name).await?;
    }
    let mut removed = operator::Belongings::default();
    let step = operator.remove_belongings(&space, &mut removed).await;
    info!(target: "audit", event = "tenant data deleted", tenant = ?name, users = removed.users,
        sessions = removed.sessions, retained = removed.retained, timers = removed.timers,
        streams = ?removed.streams);
    let is_done = step.map_err(AdminError::Unavailable)?;
    if is_done && !is_first_step {
        revoke_tokens(&operator, &lists, &name).await?;
    }
    Ok(Json(DeletionStep {
        is_done,
        removed: view(removed),
    }))
}

fn view(owned: operator::Belongings) -> Belongings {
    Belongings {
        users: owned.users,
        sessions: owned.sessions,
        retained: owned.retained,
        timers: owned.timers,
        streams: owned.streams,
    }
}

/// Describes what may hold the tenant's data or bring it back, but is the operator's.
fn other_holders(operator: &Operator, config: &Config, space: &TopicSpace) -> Vec<String> {
    let own_filters = space.filters();
    let overlaps = |filter: &String| own_filters.iter().any(|own| may_overlap(filter, own));
    let mut holders = Vec::new();
    for stream in operator.cluster().streams().all().iter() {
        if !space.owns_stream(&stream.name, &stream.filters) && stream.filters.iter().any(overlaps) {
            holders.push(format!("its messages in `{}`", stream.name));
        }
    }
    let declared = config
        .streams
        .iter()
        .filter(|block| space.owns_stream(&block.name, &block.filters));
    holders.extend(declared.map(|block| {
        format!(
            "the block of `{}` in the configuration, which declares it again",
            block.name
        )
    }));
    let settings = operator.tenant_settings();
    let others = [
        (
            settings.without == broker::config::WithoutTenant::Allow,
            "the queues of clients without a tenant, and what those publish to its topics later",
        ),
        (
            operator.cluster().streams().has_integrations(),
            "what bridges and consumers of Kafka publish to its topics later",
        ),
        (
            config.auth.password_file.is_some(),
            "its users in `auth.password_file`",
        ),
        (
            settings.quotas.contains_key(space.name()),
            "its entry in `tenants.quotas`",
        ),
        (
            config.admin.jwt_settings().has_tokens() || config.auth.has_tokens(),
            "its claim at the identity provider: drop it there, or new JWTs open the next tenant of this name",
        ),
        (
            settings.from.contains(&broker::config::TenantSource::Certificate),
            "the certificates that name it: revoke them before you give its name to another customer",
        ),
        (
            true,
            "its messages in streams whose filters were wider once, rules and bans that name it, \
             its traffic counters, the audit log, and backups",
        ),
    ];
    holders.extend(
        others
            .iter()
            .filter(|(exists, _)| *exists)
            .map(|(_, text)| (*text).to_owned()),
    );
    holders
}
