//! Finds the ban that applies to a client. Bans count for all listeners and login methods.

use std::net::IpAddr;

use access::Cidr;
use cluster::proto::{Ban, BanKind};
use cluster::{Clock, Cluster, shown_user};

/// Describes the ban in force for this address, user or client id, for operators. The client id
/// includes the tenant.
pub(crate) fn find(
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
    let target = match ban.kind() {
        BanKind::Client => "the client id",
        BanKind::User => "the user",
        BanKind::Address => &ban.value,
    };
    match ban.reason.as_str() {
        "" => format!("{target} is banned"),
        reason => format!("{target} is banned: {reason}"),
    }
}
