//! Lets a client whose user name has a JWT keep its session when the token is renewed. The node
//! does not verify such a token, so this holds only if the login service has accepted the name.
//!
//! A session can be bound to its user name, and a new token changes that name. Two names count as
//! the same user if their identifying claims, and the text around their tokens, are equal.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cluster::proto::{Connect, SessionFacts, ShardResponse};
use cluster::{Cluster, ProposeError, is_other_user, split_at_token};
use serde_json::{Map, Value};

use crate::auth::LoginMethod;
use crate::auth::client_access::ClientAccess;

/// Claims that identify the holder of a token, or the scope in which its subject is unique.
const IDENTIFYING: [&str; 4] = ["iss", "aud", "sub", "id"];

/// The parts of a user name that a renewal leaves unchanged.
#[derive(PartialEq)]
struct Identity<'a> {
    before: &'a str,
    claims: Map<String, Value>,
    after: &'a str,
}

impl<'a> Identity<'a> {
    /// Returns `None` if the name has no token with a subject.
    fn of(user: &'a str) -> Option<Self> {
        let (before, token, after) = split_at_token(user)?;
        let encoded = token.split('.').nth(1)?.trim_end_matches('=');
        let json = URL_SAFE_NO_PAD.decode(encoded).ok()?;
        let mut claims: Map<String, Value> = serde_json::from_slice(&json).ok()?;
        claims.retain(|name, _| IDENTIFYING.contains(&name.as_str()));
        let subject = claims.get("sub").or_else(|| claims.get("id"))?;
        let has_subject = subject.is_number() || subject.as_str().is_some_and(|text| !text.is_empty());
        has_subject.then_some(Self {
            before,
            claims,
            after,
        })
    }

    /// The client's identity, if the login service has accepted its user name.
    fn vouched(access: &'a ClientAccess) -> Option<Self> {
        if access.login.by != LoginMethod::Http {
            return None;
        }
        Self::of(access.user()?)
    }
}

/// Whether a session that is bound to the user `owner` is open to a client.
pub(super) fn may_resume(owner: &str, access: &ClientAccess) -> bool {
    !is_other_user(owner, access.user().unwrap_or_default())
        || Identity::vouched(access).is_some_and(|own| Identity::of(owner) == Some(own))
}

/// Whether a client's user name has a token that may have been renewed.
pub(super) fn has_token(access: &ClientAccess) -> bool {
    Identity::vouched(access).is_some()
}

/// Proposes a command, as a renewal if the session has an earlier token of this client.
pub(super) async fn connect_as_renewal(
    cluster: &Cluster,
    mut command: Connect,
    access: &ClientAccess,
) -> Result<ShardResponse, ProposeError> {
    let session = session_of(cluster, &command.client).await?;
    // The session of an anonymous client is open to all, but is not this user's own.
    if !session.user.is_empty() && may_resume(&session.user, access) {
        command.renewed_epoch = session.owner.map_or(0, |owner| owner.epoch);
    }
    cluster.sessions().connect(command).await
}

/// Reads a session from a replica, which may be behind. The facts are empty if it has none.
pub(super) async fn session_of(cluster: &Cluster, client: &str) -> Result<SessionFacts, ProposeError> {
    let session = cluster.ops().session(client, 0).await;
    let session = session.map_err(|_| ProposeError::NoQuorum)?;
    Ok(session.map(|session| session.facts).unwrap_or_default())
}
