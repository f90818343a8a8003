//! Recent refusals of this node, for troubleshooting: refused connections and packets, and
//! connections that the node closed. They contain no passwords, tokens or payloads.

use std::cmp::Reverse;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use access::Certificate;
use cluster::proto::{Refusal, RefusalQuery};
use cluster::{Clock, RefusalKind, TenantKey};
use fair_queue::FairQueue;
use hash_maps::HashMap;
use mqtt_codec::ReasonCode;
use parking_lot::Mutex;

use crate::auth::client_access::ClientAccess;
use crate::cause::Cause;
use crate::net::Origin;
use crate::observe::refusal_page::RefusalPage;

/// Maximum number of refusals kept of each kind. The tenant with the most loses its oldest.
const REFUSALS_MAX: usize = 1000;
/// Maximum length of a text from a client, in characters.
const TEXT_MAX: usize = 256;

/// A refused connection or a denied action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refused {
    /// Refused action: `connect`, `publish`, `subscribe` or `will`; `deliver` or `resume` for
    /// messages and subscriptions withheld from a session; `disconnect` for a closed connection.
    pub action: &'static str,
    /// Client id; empty if it was not known yet.
    pub client_id: String,
    /// The client's tenant, or the one that a refused CONNECT names; empty for none. `None`: only
    /// the client id tells it.
    pub claimed_tenant: Option<String>,
    /// User name: as claimed by the client for `connect`, authenticated otherwise. Empty for
    /// anonymous clients.
    pub user: String,
    /// Client address without the port.
    pub address: String,
    /// Topic or topic filter; empty for a connection.
    pub topic: String,
    /// Reason code of MQTT 5.0; `None` if the connection was closed without sending one.
    pub reason_code: Option<ReasonCode>,
    /// Name of the listener; empty if it is not known.
    pub listener: String,
    /// Kind, reason and advice.
    pub cause: Cause,
    /// Line number of the access rule that decided, counted from 1; `None` if no rule matched.
    pub rule_line: Option<u32>,
}

impl Refused {
    /// The client's tenant, in a cluster with tenants. Empty: none.
    pub(crate) fn tenant(&self) -> &str {
        let of_id = || Some(self.client_id.split_once('/')?.0);
        self.claimed_tenant.as_deref().or_else(of_id).unwrap_or_default()
    }

    /// A refused connection without details, to be filled in.
    pub(crate) fn new(cause: Cause) -> Self {
        Self {
            action: "connect",
            client_id: String::new(),
            claimed_tenant: None,
            user: String::new(),
            address: String::new(),
            topic: String::new(),
            reason_code: None,
            listener: String::new(),
            cause,
            rule_line: None,
        }
    }

    /// A refused connection, of which only the address, the listener and any certificate are known.
    /// The common name stands in for the client id and the user.
    pub(crate) fn connect(origin: &Origin, mut cause: Cause) -> Self {
        let certificate = origin.certificate.as_deref();
        let name = beginning(certificate.and_then(Certificate::common_name).unwrap_or_default());
        if let Some(fingerprint) = certificate.and_then(|certificate| certificate.fingerprint.as_ref()) {
            cause.advice = format!(
                "{} (certificate {name:?}, fingerprint {fingerprint})",
                cause.advice
            )
            .into();
        }
        Self {
            client_id: name.to_owned(),
            user: name.to_owned(),
            address: origin.peer.ip().to_canonical().to_string(),
            listener: origin.listener.to_string(),
            ..Self::new(cause)
        }
    }

    /// A refused action of an authenticated client.
    pub(crate) fn action(action: &'static str, client: &ClientAccess, cause: Cause) -> Self {
        let principal = &client.login.principal;
        Self {
            action,
            client_id: client.client_id_in_cluster_view(),
            claimed_tenant: client.tenant.as_ref().map(|tenant| tenant.name().to_owned()),
            user: client.user().unwrap_or_default().to_owned(),
            address: principal.address.to_canonical().to_string(),
            listener: principal.listener.as_deref().unwrap_or_default().to_owned(),
            ..Self::new(cause)
        }
    }
}

/// The most recent refusals of this node. Each kind has its own list, so that a flood of one kind
/// does not displace the others.
pub(crate) struct Refusals {
    clock: Arc<dyn Clock>,
    by_kind: [Mutex<Recent>; RefusalKind::ALL.len()],
}

#[derive(Default)]
struct Recent {
    /// Sorted by number, so that a tenant's newest refusal is its first.
    lines: FairQueue<TenantKey, Reverse<u64>, Refusal>,
    /// The position of each refusal in `lines`, by its `key_of`.
    positions: HashMap<u64, (TenantKey, Reverse<u64>)>,
    last_number: u64,
}

impl Refusals {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            by_kind: Default::default(),
        }
    }

    /// Adds a refusal at the current time, or counts it with an equal one.
    pub(crate) fn note(&self, refused: Refused) {
        self.note_times(refused, 1);
    }

    /// Like `note`, for several occurrences.
    pub(crate) fn note_times(&self, refused: Refused, count: u64) {
        let list = &self.by_kind[refused.cause.kind as usize];
        let tenant = TenantKey::of(refused.claimed_tenant.as_deref().filter(|name| !name.is_empty()));
        let mut new = to_proto(refused, count, self.clock.now_ms());
        let key = key_of(&new);
        let recent = &mut *list.lock();
        recent.last_number += 1;
        let number = Reverse(recent.last_number);
        if let Some((line, earlier)) = recent.positions.insert(key, (tenant, number)) {
            new.count += recent.lines.remove(line, earlier).map_or(0, |equal| equal.count);
        }
        recent.lines.insert(tenant, number, new);
        if recent.lines.len() > REFUSALS_MAX
            && let Some(dropped) = recent.lines.drop_from_longest()
        {
            recent.positions.remove(&key_of(&dropped));
        }
    }

    pub(crate) fn forget(&self, is_forgotten: impl Fn(&Refusal) -> bool) {
        for list in &self.by_kind {
            let Recent { lines, positions, .. } = &mut *list.lock();
            let all = lines.lengths().flat_map(|(tenant, _)| lines.line(tenant));
            for (_, refusal) in all.filter(|(_, refusal)| is_forgotten(refusal)) {
                positions.remove(&key_of(refusal));
            }
            lines.retain(|refusal| !is_forgotten(refusal));
        }
    }

    /// The most recent refusals that match the query.
    pub(crate) fn newest(&self, query: &RefusalQuery) -> RefusalPage {
        let mut page = RefusalPage::default();
        for list in &self.by_kind {
            let lines = &list.lock().lines;
            for (tenant, _) in lines.lengths() {
                page.search(query, lines.line(tenant).map(|(_, refusal)| refusal));
            }
            page.keep_newest(query);
        }
        page
    }
}

/// A hash that the repeats of a refusal share.
fn key_of(one: &Refusal) -> u64 {
    let client = (&one.tenant, &one.client, &one.user, &one.address, &one.listener);
    let cause = (
        &one.action,
        &one.topic,
        &one.reason,
        one.reason_code,
        one.rule_line,
    );
    BuildHasherDefault::<DefaultHasher>::default().hash_one((client, cause))
}

fn to_proto(refused: Refused, count: u64, at_ms: u64) -> Refusal {
    Refusal {
        at_ms,
        count,
        tenant: beginning(refused.tenant()).to_owned(),
        action: refused.action.to_owned(),
        client: shortened(refused.client_id),
        user: beginning(&cluster::shown_user(&refused.user)).to_owned(),
        address: refused.address,
        topic: shortened(refused.topic),
        reason_code: refused.reason_code.map(|code| code as u32),
        reason: shortened(refused.cause.reason.into_owned()),
        rule_line: refused.rule_line,
        kind: refused.cause.kind.as_str().to_owned(),
        listener: refused.listener,
        advice: refused.cause.advice.into_owned(),
    }
}

/// The first `TEXT_MAX` characters of a text.
pub(super) fn beginning(text: &str) -> &str {
    if text.len() <= TEXT_MAX {
        return text;
    }
    text.char_indices()
        .nth(TEXT_MAX)
        .map_or(text, |(end, _)| &text[..end])
}

/// Cuts a text to its beginning, and frees the memory of the rest.
fn shortened(text: String) -> String {
    let kept = beginning(&text);
    if kept.len() < text.len() {
        kept.to_owned()
    } else {
        text
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    #[derive(Default)]
    struct Ticks(AtomicU64);

    impl Clock for Ticks {
        fn now_ms(&self) -> u64 {
            self.0.fetch_add(1, Ordering::Relaxed)
        }
    }

    fn of(client_id: &str) -> Refused {
        Refused {
            client_id: client_id.to_owned(),
            ..Refused::new(Cause::new(RefusalKind::Login, "wrong", "correct it"))
        }
    }

    fn query(limit: u64) -> RefusalQuery {
        RefusalQuery {
            limit,
            ..RefusalQuery::default()
        }
    }

    #[test]
    fn newest_come_first_and_oldest_are_dropped() {
        let refusals = Refusals::new(Arc::new(Ticks::default()));
        for number in 0..=REFUSALS_MAX {
            refusals.note(of(&number.to_string()));
        }
        let all = refusals.newest(&query(u64::MAX)).items;
        assert_eq!(all.len(), REFUSALS_MAX);
        assert_eq!((all[0].client.as_str(), all[0].at_ms), ("1000", 1000));
        assert_eq!(all[REFUSALS_MAX - 1].client, "1");
        assert_eq!(refusals.newest(&query(3)).items.len(), 3);
        let wanted = refusals.newest(&RefusalQuery {
            client: Some("7".to_owned()),
            ..query(10)
        });
        assert_eq!(wanted.items.len(), 1);
    }

    #[test]
    fn repeated_refusals_are_counted_in_one_entry() {
        let refusals = Refusals::new(Arc::new(Ticks::default()));
        refusals.note(of("quiet"));
        for _ in 0..2000 {
            refusals.note(of("loud"));
            refusals.note(of("louder"));
        }
        let all = refusals.newest(&query(u64::MAX)).items;
        let told: Vec<_> = all.iter().map(|one| (one.client.as_str(), one.count)).collect();
        assert_eq!(told, [("louder", 2000), ("loud", 2000), ("quiet", 1)]);
        assert_eq!(all[0].at_ms, 4000);
    }

    #[test]
    fn retries_of_a_fleet_displace_nothing() {
        let refusals = Refusals::new(Arc::new(Ticks::default()));
        refusals.note(of("quiet"));
        for attempt in 0..5000 {
            refusals.note(of(&(attempt % 500).to_string()));
        }
        let all = refusals.newest(&query(u64::MAX)).items;
        assert_eq!((all.len(), all[500].client.as_str()), (501, "quiet"));
        assert!(all[..500].iter().all(|one| one.count == 10));
    }

    #[test]
    fn dropped_and_forgotten_refusals_leave_no_position() {
        let refusals = Refusals::new(Arc::new(Ticks::default()));
        let positions = || {
            refusals.by_kind[RefusalKind::Login as usize]
                .lock()
                .positions
                .len()
        };
        (0..2 * REFUSALS_MAX).for_each(|number| refusals.note(of(&number.to_string())));
        assert_eq!(positions(), REFUSALS_MAX);
        refusals.forget(|one| one.client != "1500");
        assert_eq!(positions(), 1);
    }

    #[test]
    fn a_flood_of_one_kind_leaves_the_others() {
        let refusals = Refusals::new(Arc::new(Ticks::default()));
        refusals.note(Refused::new(Cause::new(RefusalKind::Tls, "rare", "look")));
        for number in 0..3 * REFUSALS_MAX {
            refusals.note(of(&number.to_string()));
        }
        let found = refusals.newest(&RefusalQuery {
            kind: Some("tls".to_owned()),
            ..query(1)
        });
        assert_eq!(found.items[0].reason, "rare");
        assert_eq!((found.counts["tls"], found.counts["login"]), (1, 1000));
    }

    #[test]
    fn a_flood_of_one_tenant_leaves_the_others() {
        let refusals = Refusals::new(Arc::new(Ticks::default()));
        let note = |tenant: &str, client: &str| {
            refusals.note(Refused {
                claimed_tenant: Some(tenant.to_owned()),
                ..of(client)
            });
        };
        note("globex", "door");
        (0..3 * REFUSALS_MAX).for_each(|number| note("acme", &number.to_string()));
        let all = refusals.newest(&query(u64::MAX)).items;
        assert_eq!(
            (all.len(), all[REFUSALS_MAX - 1].client.as_str()),
            (REFUSALS_MAX, "door")
        );
    }

    #[test]
    fn a_search_finds_any_case_an_address_with_its_port_a_block_and_a_topic() {
        let refusals = Refusals::new(Arc::new(Ticks::default()));
        for (client, address, topic) in [("Door", "10.1.0.7", "site/Gate"), ("lamp", "fd00::7", "")] {
            refusals.note(Refused {
                address: address.to_owned(),
                topic: topic.to_owned(),
                ..of(client)
            });
        }
        let found = |query| Vec::from_iter(refusals.newest(&query).items.into_iter().map(|one| one.client));
        for part in ["dOOR", "gate", "10.1.0.7:50312", "10.1.0.0/16"] {
            let part = part.to_owned();
            assert_eq!(found(RefusalQuery { part, ..query(9) }), ["Door"]);
        }
        for address in ["fd00::7", "[fd00::7]:50312", "FD00::/8"] {
            let address = Some(address.to_owned());
            assert_eq!(found(RefusalQuery { address, ..query(9) }), ["lamp"]);
        }
    }

    #[test]
    fn long_texts_from_clients_are_truncated() {
        let refusals = Refusals::new(Arc::new(Ticks::default()));
        refusals.note(of(&"ä".repeat(5000)));
        assert_eq!(refusals.newest(&query(1)).items[0].client, "ä".repeat(TEXT_MAX));
    }
}
