//! Previews and deletes what a tenant owns.

use api::{Belongings, DeletionPreview, DeletionStep};
use axum::extract::Path;
use broker::config::Config;
use broker::operator::{self, Operator};
use mqtt_topic::TopicSpace;
use tracing::info;

use super::Lists;
use super::tenants::{suspend, suspension};
use crate::error::AdminError;
use crate::http::{Json, Reply};
use crate::node::ThisNode;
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
    let leaves = other_holders(&operator, &this.config, &space);
    Ok(Json(DeletionPreview { removes, leaves }))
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
    let mut removed = operator::Belongings::default();
    let step = operator.remove_belongings(&space, &mut removed).await;
    info!(target: "audit", event = "tenant data deleted", tenant = ?name, users = removed.users,
        sessions = removed.sessions, retained = removed.retained, timers = removed.timers,
        streams = ?removed.streams);
    Ok(Json(DeletionStep {
        is_done: step.map_err(AdminError::Unavailable)?,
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
            true,
            "rules and bans that name it, its traffic counters, the audit log, and backups",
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
