//! The checks that follow accepted credentials, at CONNECT and at each re-authentication.

use std::sync::atomic::Ordering;

use crate::auth::client_access::ClientAccess;
use crate::auth::revoked_tokens::is_jwt_revoked;
use crate::auth::{AcceptedLogin, LoginMethod};
use crate::limits::refusal::Rejected;
use crate::node::Node;

/// Finds the tenant and the permissions of a login. Bans are left to the caller, since they apply
/// throughout a connection.
///
/// # Errors
/// The client is not authorized. The text is for the client.
pub(super) fn access_of(
    node: &Node,
    mut accepted: AcceptedLogin,
) -> Result<ClientAccess, (Rejected, &'static str)> {
    // The users may have been reloaded since the login began.
    if !node.authenticator.still_accepts(&accepted) {
        let detail = "the user was changed or removed during the login";
        return Err((Rejected::Credentials, detail));
    }
    let tenants = node.tenants();
    let tenant = tenants.of(&accepted.principal, node.steady_ms());
    let tenant = tenant.map_err(|detail| (Rejected::Tenant, detail))?;
    if let Some(tenant) = &tenant
        && accepted.by == LoginMethod::Jwt
        && is_jwt_revoked(&node.cluster, tenant.name(), &accepted.principal)
    {
        let detail = "the deletion of its tenant has revoked the token: it needs a later `iat`";
        return Err((Rejected::Tenant, detail));
    }
    if tenant.is_none() && tenants.is_on() {
        // Without a tenant, a superuser would reach the topics of all tenants.
        accepted.demote();
    }
    let wide = node.config.auth.wide_subscriptions;
    let mut access = ClientAccess::new(&*node.authenticator, wide, accepted, tenant);
    access.cache_generation = node.cache_generation.load(Ordering::Acquire);
    Ok(access)
}
