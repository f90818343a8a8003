//! Finds the ban that applies to a client. Bans count for all listeners and login methods.

use std::net::IpAddr;

use access::Cidr;
use cluster::proto::{Ban, BanKind};
use cluster::{Clock, Cluster, shown_user};

use crate::net::Origin;

/// Like `find`, with the address and the certificate of a connection.
pub(crate) fn of_connection(
    cluster: &Cluster,
    origin: &Origin,
    user: Option<&str>,
    client: Option<&str>,
) -> Option<String> {
    find(cluster, Some(origin.peer.ip()), user, client).or_else(|| {
        let fingerprint = origin.certificate.as_ref()?.fingerprint.as_ref()?;
        let now_ms = cluster.clock().now_ms();
        cluster.read_access(|state| {
            let ban = state.bans().get(BanKind::Fingerprint, fingerprint, now_ms);
            ban.map(describe)
        })
    })
}

/// Describes the ban in force for this address, user or client id, for operators. The client id
/// includes the tenant, which may be suspended.
pub(crate) fn find(
    cluster: &Cluster,
    address: Option<IpAddr>,
    user: Option<&str>,
    client: Option<&str>,
) -> Option<String> {
    find_own(cluster, address, user, client).or_else(|| suspension(cluster, client?))
}

/// Describes the suspension of a client's tenant.
pub(crate) fn suspension(cluster: &Cluster, client: &str) -> Option<String> {
    let (tenant, _) = client.split_once('/')?;
    let now_ms = cluster.clock().now_ms();
    let ban = cluster.read_access(|state| state.bans().get(BanKind::Tenant, tenant, now_ms).map(describe));
    ban.filter(|_| cluster.has_tenants())
}

/// Like `find`, without the suspension of a tenant. That keeps its data, such as timers.
pub(crate) fn find_own(
    cluster: &Cluster,
    address: Option<IpAddr>,
    user: Option<&str>,
    client: Option<&str>,
) -> Option<String> {
    let now_ms = cluster.clock().now_ms();
    cluster.read_access(|state| {
        let bans = Some(state.bans()).filter(|bans| !bans.is_empty())?;
        let blocks = bans
            .prefix_lengths()
            .filter_map(|length| Some(Cidr::around(address?, length)?.canonical()));
        let exact = address.map(|address| address.to_canonical().to_string());
        let mut addresses = exact.into_iter().chain(blocks);
        addresses
            .find_map(|address| bans.get(BanKind::Address, &address, now_ms))
            .or_else(|| bans.get(BanKind::User, user?, now_ms))
            .or_else(|| bans.get(BanKind::User, &shown_user(user?), now_ms))
            .or_else(|| bans.get(BanKind::Client, client?, now_ms))
            .map(describe)
    })
}

fn describe(ban: &Ban) -> String {
    let fact = match ban.kind() {
        BanKind::Client => "the client id is banned".to_owned(),
        BanKind::User => "the user is banned".to_owned(),
        BanKind::Address => format!("{} is banned", ban.value),
        BanKind::Fingerprint => "the certificate is banned".to_owned(),
        BanKind::Tenant => "the tenant is suspended".to_owned(),
        BanKind::Token => "the token is revoked".to_owned(),
    };
    match ban.reason.as_str() {
        "" => fact,
        reason => format!("{fact}: {reason}"),
    }
}
