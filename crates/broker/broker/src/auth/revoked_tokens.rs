//! The tokens that the deletion of a tenant revokes. They must not open the next tenant of its
//! name.
//!
//! Each revocation is a ban of the kind `token`. So it is listed, backed up and lifted like others.

use std::collections::BTreeMap;

use access::Principal;
use cluster::proto::BanKind;
use cluster::{Clock, Cluster, token_digest};

/// The most by which the clock of an issuer may be ahead.
const AHEAD_MAX_MS: u64 = 60_000;

/// The value of the ban of a tenant's static token.
pub fn static_token_ban(tenant: &str, secret: &str) -> String {
    format!("{tenant}/{}", token_digest(secret))
}

/// The value of the ban of all JWTs for a tenant that were issued before that ban.
pub fn jwt_ban(tenant: &str) -> String {
    format!("{tenant}/jwt")
}

/// The date of a token's ban, in milliseconds since the Unix epoch.
pub fn revoked_ms(cluster: &Cluster, ban: &str) -> Option<u64> {
    let clock = cluster.clock();
    let now_ms = clock.now_ms();
    let since_ms = cluster.read_access(|state| Some(state.bans().get(BanKind::Token, ban, now_ms)?.since_ms));
    Some(clock.date_of(since_ms?).unix_ms())
}

/// The claim `iat` in milliseconds since the Unix epoch. A JWT counts as very old without it, or if
/// it lies in the future.
pub fn issued_ms(claims: &BTreeMap<String, Vec<String>>, now_ms: u64) -> u64 {
    let seconds = claims
        .get("iat")
        .and_then(|values| values.first()?.parse::<f64>().ok());
    let issued_ms = (seconds.unwrap_or(0.0) * 1000.0) as u64;
    if issued_ms > now_ms + AHEAD_MAX_MS {
        0
    } else {
        issued_ms
    }
}

/// Whether a client's JWT is from before the deletion of its tenant.
pub(crate) fn is_jwt_revoked(cluster: &Cluster, tenant: &str, client: &Principal) -> bool {
    revoked_ms(cluster, &jwt_ban(tenant)).is_some_and(|revoked_ms| {
        let clock = cluster.clock();
        issued_ms(&client.claims, clock.date_of(clock.now_ms()).unix_ms()) <= revoked_ms
    })
}
