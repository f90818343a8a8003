//! What the deletion of a tenant revokes. Its tokens must not open the next tenant of its name, and
//! that tenant must not read its messages.
//!
//! Each revocation is a ban of the kind `token`. So it is listed, backed up and lifted like others.

use std::collections::BTreeMap;

use access::Principal;
use cluster::proto::{BanKind, Stream};
use cluster::{Clock, Cluster, Date, token_digest};
use mqtt_topic::TopicSpace;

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

/// The first date from which a tenant may read a stream, if its name was deleted before. An own
/// stream that was created later has no such limit, so that a restored tenant has its history.
pub fn readable_from(cluster: &Cluster, space: &TopicSpace, stream: &Stream) -> Option<Date> {
    let tenant = space.name();
    let (deleted_ms, last_stream) =
        cluster.read_access(|state| (state.deleted_ms(tenant), state.last_stream_at_deletion(tenant)));
    if stream.id > last_stream && space.owns_stream(&stream.name, &stream.filters) {
        return None;
    }
    // A restored cluster has no record of the deletion, so the date of the revocation counts.
    // Backups round that date down to the second, so the whole second is hidden.
    let margin_ms = if deleted_ms.is_some() { 1 } else { 1000 };
    let deleted_ms = deleted_ms.max(revoked_ms(cluster, &jwt_ban(tenant)))?;
    Some(Date::from_unix_ms(deleted_ms.saturating_add(margin_ms)))
}
