//! `[tenants]`: how clients are assigned to tenants, and the quotas of each tenant.

use std::collections::BTreeMap;

use mqtt_topic::TopicSpace;
use serde::{Deserialize, Serialize};

use super::section::{Problem, Section};
use super::{ByteSize, CertificateName, TenantSource, WithoutTenant};

section! {
    /// Tenants: customers, sites or fleets that share a broker and are isolated from each other.
    /// Each has its own topics, sessions and client ids; `docs/guides/tenants.md` explains them. There
    /// are no tenants as long as `from` is empty on all nodes.
    #[marks(Reloadable)]
    pub struct Tenants {
        /// Sources of a client's tenant name, in this order: its certificate, the claims of its
        /// token or of the answer of `auth.http`, its user name. The first source that has a name
        /// counts. A name is one topic level of at most 64 bytes, without `+`, `#` and control
        /// characters, and does not start with `$`. Clients with an invalid name are refused with
        /// 0x87 (not authorized).
        #[marks(NeedsRestart, MustAgree, Ordered)]
        from: Vec<TenantSource> = Vec::new();
        /// Name in a client certificate that is the tenant name.
        #[marks(NeedsRestart, MustAgree)]
        certificate_name: CertificateName = CertificateName::Dns;
        /// Claim with the tenant name.
        #[marks(NeedsRestart, MustAgree)]
        claim: String = String::from("tenant");
        /// Separator between the tenant name and the rest of a user name, as in `acme.anna`.
        #[marks(NeedsRestart, MustAgree)]
        user_separator: String = String::from(".");
        /// Handling of clients without a tenant. `refuse` refuses them with 0x87 (not authorized).
        /// `allow` accepts them; they see the topics of all tenants, prefixed with the tenant name,
        /// as far as the access rules permit. This requires access rules, and client ids without a
        /// `/`.
        #[marks(NeedsRestart, MustAgree)]
        without: WithoutTenant = WithoutTenant::Refuse;
        /// Connections of one tenant to one node. Further ones are refused with 0x97 (quota
        /// exceeded). 0: no limit.
        connections_max: u32 = 0, 0 => 10_000_000;
        /// Sessions of one tenant in the whole cluster, counted and refused as for
        /// `limits.sessions_max`. 0: no limit.
        sessions_max: u32 = 0, 0 => 100_000_000;
        /// Subscriptions of one tenant's connected clients on one node, including those of resumed
        /// sessions. Further ones are refused with 0x97 (quota exceeded) in SUBACK. Subscriptions
        /// that are still being stored do not count yet. If its staff subscribe an absent session,
        /// those of all absent sessions count too. 0: no limit.
        subscriptions_max: u32 = 0, 0 => 100_000_000;
        /// Messages that one tenant's clients may publish per second on one node, with bursts of
        /// one second's worth. Above the limit, the node reads from the tenant's clients in turn,
        /// at this rate. 0: no limit.
        publish_messages_per_second_max: u32 = 0, 0 => 10_000_000;
        /// Bytes that one tenant's clients may publish per second on one node, limited in the same
        /// way. 0B: no limit.
        publish_bytes_per_second_max: ByteSize = ByteSize::from_bytes(0), ByteSize::from_bytes(0) => ByteSize::from_gib(64);
        /// Retained messages of one tenant in the whole cluster, counted and refused as for
        /// `limits.retained_messages_max`. It replaces `limits.retained_messages_per_user_max` for
        /// the clients of tenants. 0: no limit.
        retained_messages_max: u32 = 0, 0 => 100_000_000;
        /// Bytes of retained messages of one tenant, in the same way. 0B: no limit.
        retained_bytes_max: ByteSize = ByteSize::from_bytes(0), ByteSize::from_bytes(0) => ByteSize::from_gib(1024);
        /// Timers of one tenant in the whole cluster, as for `limits.timers_max`. 0: no limit.
        timers_max: u32 = 0, 0 => 100_000_000;
        /// Bytes of the messages of one tenant's timers. 0B: no limit.
        timer_bytes_max: ByteSize = ByteSize::from_bytes(0), ByteSize::from_bytes(0) => ByteSize::from_gib(1024);
        /// Streams and stored groups of one tenant. Beyond it, its declarations are refused, and
        /// its further groups queue in their members' sessions. Operators can declare more. 0: as
        /// many as remain free of the cluster's 1,000.
        streams_max: u32 = 0, 0 => 1000;
        /// Bytes of all messages that one tenant stores in the whole cluster: in queues, as wills,
        /// retained, in timers, and in its streams and groups. Beyond it, messages from the tenant
        /// that would be stored are refused with 0x97 (quota exceeded). 0B: no limit.
        stored_bytes_max: ByteSize = ByteSize::from_bytes(0), ByteSize::from_bytes(0) => ByteSize::from_gib(1024 * 1024);
        /// Different quotas for single tenants, by name: `{ acme = { connections_max = 500 } }`, or
        /// a section `[tenants.quotas.acme]`.
        quotas: BTreeMap<String, TenantQuotas> = BTreeMap::new();
    }
}

/// Quotas of one tenant, which replace the common ones.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TenantQuotas {
    /// Quotas of one tenant, which replace those for all tenants.
    pub connections_max: Option<u32>,
    /// See `tenants.connections_max`.
    pub sessions_max: Option<u32>,
    /// See `tenants.subscriptions_max`.
    pub subscriptions_max: Option<u32>,
    /// See `tenants.publish_messages_per_second_max`.
    pub publish_messages_per_second_max: Option<u32>,
    /// See `tenants.publish_bytes_per_second_max`.
    pub publish_bytes_per_second_max: Option<ByteSize>,
    /// See `tenants.retained_messages_max`.
    pub retained_messages_max: Option<u32>,
    /// See `tenants.retained_bytes_max`.
    pub retained_bytes_max: Option<ByteSize>,
    /// See `tenants.timers_max`.
    pub timers_max: Option<u32>,
    /// See `tenants.timer_bytes_max`.
    pub timer_bytes_max: Option<ByteSize>,
    /// See `tenants.streams_max`.
    pub streams_max: Option<u32>,
    /// See `tenants.stored_bytes_max`.
    pub stored_bytes_max: Option<ByteSize>,
}

impl Tenants {
    /// Whether tenants are configured.
    pub fn is_on(&self) -> bool {
        !self.from.is_empty()
    }

    /// The beginning of the names of a tenant's users, if user names can select this tenant.
    pub fn user_prefix(&self, tenant: &str) -> Option<String> {
        let prefix = format!("{tenant}{}", self.user_separator);
        let selects_it = prefix.find(&self.user_separator) == Some(tenant.len());
        (selects_it && self.from.contains(&TenantSource::User)).then_some(prefix)
    }

    /// Whether a client's user name decides its tenant before any other source can.
    pub fn user_name_decides(&self) -> bool {
        self.from.first() == Some(&TenantSource::User)
    }

    /// The quotas of one tenant: its own where it has any, and the common ones otherwise. The other
    /// keys have their defaults.
    pub fn of(&self, name: &str) -> Self {
        let own = self.quotas.get(name).cloned().unwrap_or_default();
        self.with(&own)
    }

    fn with(&self, own: &TenantQuotas) -> Self {
        Self {
            connections_max: own.connections_max.unwrap_or(self.connections_max),
            sessions_max: own.sessions_max.unwrap_or(self.sessions_max),
            subscriptions_max: own.subscriptions_max.unwrap_or(self.subscriptions_max),
            publish_messages_per_second_max: own
                .publish_messages_per_second_max
                .unwrap_or(self.publish_messages_per_second_max),
            publish_bytes_per_second_max: own
                .publish_bytes_per_second_max
                .unwrap_or(self.publish_bytes_per_second_max),
            retained_messages_max: own.retained_messages_max.unwrap_or(self.retained_messages_max),
            retained_bytes_max: own.retained_bytes_max.unwrap_or(self.retained_bytes_max),
            timers_max: own.timers_max.unwrap_or(self.timers_max),
            timer_bytes_max: own.timer_bytes_max.unwrap_or(self.timer_bytes_max),
            streams_max: own.streams_max.unwrap_or(self.streams_max),
            stored_bytes_max: own.stored_bytes_max.unwrap_or(self.stored_bytes_max),
            ..Self::default()
        }
    }

    pub(super) fn check(&self, path: &str, has_rules: bool, problems: &mut Vec<Problem>) {
        self.check_bounds(path, problems);
        for (name, quotas) in &self.quotas {
            let key = format!("{path}.quotas");
            if TopicSpace::new(name).is_err() {
                let message = format!(
                    "{name:?} is not a valid tenant name: a name is one topic level of at most 64 bytes, \
                     without + and #"
                );
                problems.push(Problem::new(key.clone(), message));
            }
            let mut bounds = Vec::new();
            self.with(quotas).check_bounds(name, &mut bounds);
            problems.extend(
                bounds
                    .into_iter()
                    .map(|problem| Problem::new(key.clone(), problem.to_string())),
            );
        }
        if self.user_separator.is_empty() {
            problems.push(Problem::new(
                format!("{path}.user_separator"),
                "is empty: set the character between the tenant name and the rest of a user name, such as \
                 \".\"",
            ));
        }
        if self.is_on() && self.without == WithoutTenant::Allow && !has_rules {
            let message = "requires access rules, since clients without a tenant see the topics of all \
                           tenants: set `access.rules`";
            problems.push(Problem::new(format!("{path}.without"), message));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems(tenants: &Tenants) -> Vec<String> {
        let mut problems = Vec::new();
        tenants.check("tenants", false, &mut problems);
        problems.iter().map(Problem::to_string).collect()
    }

    #[test]
    fn quotas_of_a_tenant_replace_common_ones() {
        let own = TenantQuotas {
            connections_max: Some(0),
            retained_bytes_max: Some(ByteSize::from_kib(1)),
            ..TenantQuotas::default()
        };
        let tenants = Tenants {
            connections_max: 5,
            retained_messages_max: 7,
            quotas: BTreeMap::from([("acme".to_owned(), own)]),
            ..Tenants::default()
        };
        let acme = tenants.of("acme");
        assert_eq!((acme.connections_max, acme.retained_messages_max), (0, 7));
        assert_eq!(acme.retained_bytes_max, ByteSize::from_kib(1));
        assert_eq!(tenants.of("other").connections_max, 5);
    }

    #[test]
    fn invalid_settings_are_reported() {
        assert_eq!(problems(&Tenants::default()), [""; 0]);
        let unsafe_for_all = Tenants {
            from: vec![TenantSource::User],
            without: WithoutTenant::Allow,
            ..Tenants::default()
        };
        assert_eq!(problems(&unsafe_for_all).len(), 1);
        assert!(problems(&unsafe_for_all)[0].starts_with("tenants.without: "));
        let own = TenantQuotas {
            connections_max: Some(10_000_001),
            ..TenantQuotas::default()
        };
        let invalid = Tenants {
            user_separator: String::new(),
            quotas: BTreeMap::from([("a/b".to_owned(), own)]),
            ..Tenants::default()
        };
        let found = problems(&invalid);
        assert_eq!(found.len(), 3, "{found:#?}");
        assert!(found[0].contains("is not a valid tenant name"), "{found:#?}");
        assert!(found[1].contains("a/b.connections_max"), "{found:#?}");
    }
}
