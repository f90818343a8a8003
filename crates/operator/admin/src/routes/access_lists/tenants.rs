//! Suspends and resumes a tenant. A suspension is a ban of all its clients.

use access_lists::bans;
use api::{BanRequest, Suspend};
use axum::extract::Path;
use broker::auth::revoked_tokens::{jwt_ban, revoked_ms};
use cluster::proto::{Ban, BanKind, ChangeAccess};
use tracing::info;

use super::{Changed, Conditional, Lists, invalid};
use crate::error::AdminError;
use crate::http::Json;
use crate::node::ThisNode;
use crate::routes::tenants::space_of;

pub(crate) async fn suspend_tenant(
    this: ThisNode,
    Conditional(lists): Conditional,
    Path(name): Path<String>,
    Json(request): Json<Suspend>,
) -> Changed {
    space_of(&this.operator()?, &name)?;
    suspend(&lists, &name, request.reason).await
}

pub(super) async fn suspend(lists: &Lists, tenant: &str, reason: String) -> Changed {
    let request = BanRequest {
        kind: bans::kind_name(BanKind::Tenant).to_owned(),
        value: tenant.to_owned(),
        reason,
        duration_s: None,
    };
    let change = ChangeAccess {
        bans: vec![bans::checked(&request, lists.now_ms()).map_err(invalid)?],
        ..ChangeAccess::default()
    };
    let changed = lists.commit(change).await?;
    info!(target: "audit", event = "tenant suspended", ?tenant, reason = ?request.reason);
    Ok(changed)
}

pub(crate) async fn resume_tenant(Conditional(lists): Conditional, Path(tenant): Path<String>) -> Changed {
    let Some(suspension) = suspension(&lists, &tenant) else {
        return Err(AdminError::NotFound(format!(
            "the tenant {tenant:?} is not suspended"
        )));
    };
    let was_deleted = revoked_ms(&lists.cluster, &jwt_ban(&tenant)).is_some();
    if was_deleted {
        // The login service's answers about the old customer must not open the new one. A node that
        // is silent now keeps them for `auth.http.allow_for` at most.
        lists.cluster.ops().forget_answers().await;
    }
    let change = ChangeAccess {
        lifted_bans: vec![suspension],
        ..ChangeAccess::default()
    };
    let mut changed = lists.commit(change).await?;
    info!(target: "audit", event = "tenant resumed", ?tenant);
    if was_deleted {
        changed.0.push(format!(
            "the tokens from before its deletion stay revoked: `flotilla ctl bans --filter {tenant}/` lists them"
        ));
    }
    Ok(changed)
}

pub(super) fn suspension(lists: &Lists, tenant: &str) -> Option<Ban> {
    let now_ms = lists.now_ms();
    lists.read(|state| state.bans().get(BanKind::Tenant, tenant, now_ms).cloned())
}
