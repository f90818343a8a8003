//! Decides whether a client gets a client id whose session belongs to another user.
//!
//! The shard refuses every such CONNECT, so the usual one pays nothing for these rules. The node
//! then checks whether the id is free again, and repeats the command with a clean start. So the new
//! user inherits nothing. The command names the epoch of the session that was checked, and has no
//! effect if its owner has returned since.

use cluster::ProposeError;
use cluster::proto::{Connect, ShardResponse, rejected::Reason, shard_response::Response};
use config::Config;
use tracing::info;

use super::renewed_token::{has_token, may_resume, session_of};
use crate::auth::client_access::ClientAccess;
use crate::node::Node;

/// Whether the shard has refused a CONNECT because the session belongs to another user.
pub(super) fn names_other_user(answer: &ShardResponse) -> bool {
    matches!(&answer.response, Some(Response::Rejected(rejected)) if rejected.reason() == Reason::OtherUser)
}

/// Repeats a refused command if the client has renewed its token, or if the id is free again.
/// Otherwise returns `refusal`.
pub(super) async fn connect_again(
    node: &Node,
    mut command: Connect,
    access: &ClientAccess,
    refusal: ShardResponse,
) -> Result<ShardResponse, ProposeError> {
    let session = session_of(&node.cluster, &command.client).await?;
    command.renewed_epoch = session.owner.map_or(0, |owner| owner.epoch);
    // Restored sessions, and those of earlier versions, do not tell how their users have logged in.
    let had_password = session
        .has_password
        .unwrap_or_else(|| takes_only_passwords(&node.config));
    let reason = if has_token(access) && may_resume(&session.user, access) {
        None
    } else if is_named_by_certificate(&node.config, access) {
        command.is_bound_to_user = false;
        Some("certificate")
    } else if session.is_forgotten {
        Some("absence")
    } else if had_password && is_removed(node, &session.user).await {
        Some("user_removed")
    } else {
        return Ok(refusal);
    };
    command.clean_start |= reason.is_some();
    let answer = node.cluster.sessions().connect(command).await?;
    if names_other_user(&answer) {
        // The replica that was read is behind, so the client should try again.
        return Err(ProposeError::NoQuorum);
    }
    if let (Some(reason), Some(Response::Connected(_))) = (reason, &answer.response) {
        info!(target: "audit", event = "session replaced", client_id = ?access.client_id_in_cluster_view(),
            user = ?cluster::shown_user(access.user().unwrap_or_default()), address = %access.login.principal.address,
            previous_user = ?cluster::shown_user(&session.user), reason);
    }
    Ok(answer)
}

async fn is_removed(node: &Node, user: &str) -> bool {
    let is_missing_here = !user.is_empty() && !node.authenticator.has_user(user);
    is_missing_here && node.cluster.ops().lacks_user_everywhere(user).await
}

fn is_named_by_certificate(config: &Config, access: &ClientAccess) -> bool {
    let principal = &access.login.principal;
    let source = config
        .certificate_client_id(principal.listener.as_deref().unwrap_or_default())
        .unwrap_or(config.auth.certificate_user);
    let certificate = principal.certificate.as_ref();
    certificate.is_some_and(|certificate| certificate.name(source) == Some(&principal.client_id))
}

/// Whether every user of this node is stored in the cluster, or is in a password file.
fn takes_only_passwords(config: &Config) -> bool {
    let mut listeners = config.listeners.iter();
    let takes_certificates = listeners.any(|listener| listener.client_ca.is_some() || listener.is_proxied());
    !takes_certificates && !config.auth.has_tokens() && config.auth.http.url.is_none()
}
