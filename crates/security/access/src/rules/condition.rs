//! Conditions of access rules.

use super::lookup::{Lookup, Place};
use crate::{CertificateName, Cidr, CidrError, Principal};

/// Keys of conditions, except `claim.NAME`.
const KEYS: [&str; 10] = [
    "user",
    "client",
    "tenant",
    "group",
    "address",
    "cn",
    "dns",
    "email",
    "uri",
    "fingerprint",
];

/// Conditions without a value.
pub(super) const WORDS: [&str; 3] = ["anonymous", "no-tenant", "expired"];

/// A property that a client must have for a rule to apply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Condition {
    /// This user name.
    User(String),
    /// Any user name.
    AnyUser,
    /// No user name.
    Anonymous,
    Client(String),
    Tenant(String),
    /// Any tenant.
    AnyTenant,
    NoTenant,
    /// A group in the rules file or in the client's token.
    Group(String),
    Address(Cidr),
    Claim {
        name: String,
        value: String,
    },
    /// A name in the certificate.
    Name(CertificateName, String),
    /// A certificate that the listener has accepted after its end.
    Expired,
}

impl Condition {
    pub(super) fn holds(&self, principal: &Principal, groups: &[&str]) -> bool {
        let certificate = principal.certificate.as_ref();
        match self {
            Self::User(user) => principal.user.as_ref() == Some(user),
            Self::AnyUser => principal.user.is_some(),
            Self::Anonymous => principal.user.is_none(),
            Self::Client(client_id) => principal.client_id == *client_id,
            Self::Tenant(tenant) => principal.tenant.as_ref() == Some(tenant),
            Self::AnyTenant => principal.tenant.is_some(),
            Self::NoTenant => principal.tenant.is_none(),
            Self::Group(group) => groups.contains(&group.as_str()),
            Self::Address(block) => block.contains(principal.address),
            Self::Claim { name, value } => match principal.stored_claim(name) {
                Some(stored) => stored.since_ms(value).is_some(),
                None => principal.claims.get(name).is_some_and(|all| all.contains(value)),
            },
            Self::Name(source, name) => certificate.is_some_and(|found| found.names(*source).contains(name)),
            Self::Expired => certificate.is_some_and(|found| found.is_expired),
        }
    }

    /// The lookup that replaces a condition about a stored claim, whose values may change.
    pub(super) fn lookup(&self, principal: &Principal) -> Option<Lookup> {
        let Self::Claim { name, value } = self else {
            return None;
        };
        Some(Lookup {
            claim: principal.stored_claim(name)?.clone(),
            place: Place::Condition(value.clone()),
        })
    }

    /// Whether the condition held for a client that has disconnected, of which only user, tenant
    /// and client id are known. Returns `None` if that cannot be decided.
    pub(super) fn held(&self, principal: &Principal, groups: &[&str]) -> Option<bool> {
        match self {
            Self::User(_)
            | Self::AnyUser
            | Self::Anonymous
            | Self::Client(_)
            | Self::Tenant(_)
            | Self::AnyTenant
            | Self::NoTenant => Some(self.holds(principal, groups)),
            Self::Claim { .. } if self.lookup(principal).is_some() => Some(self.holds(principal, groups)),
            // Clients with a token have a user name.
            Self::Group(_) | Self::Claim { .. } if principal.user.is_none() => Some(false),
            // The client's token may have contained further groups.
            Self::Group(_) => self.holds(principal, groups).then_some(true),
            _ => None,
        }
    }

    /// Whether no client can meet both conditions.
    pub(super) fn excludes(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::User(_) | Self::AnyUser, Self::Anonymous)
            | (Self::Anonymous, Self::User(_) | Self::AnyUser)
            | (Self::Tenant(_) | Self::AnyTenant, Self::NoTenant)
            | (Self::NoTenant, Self::Tenant(_) | Self::AnyTenant) => true,
            (Self::User(one), Self::User(other))
            | (Self::Client(one), Self::Client(other))
            | (Self::Tenant(one), Self::Tenant(other)) => one != other,
            _ => false,
        }
    }

    /// Whether a text starts like a condition, valid or not.
    pub(super) fn is_begun_by(text: &str) -> bool {
        let key = text.split_once('=').map(|(key, _)| key);
        WORDS.contains(&text) || key.is_some_and(|key| KEYS.contains(&key) || key.starts_with("claim."))
    }

    /// Parses `key=value`, or one of `WORDS`.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        match text {
            "anonymous" => return Ok(Self::Anonymous),
            "no-tenant" => return Ok(Self::NoTenant),
            "expired" => return Ok(Self::Expired),
            _ => {}
        }
        let (key, value) = text.split_once('=').ok_or_else(|| {
            format!("`{text}` is not a condition: write `key=value`, `anonymous`, `no-tenant` or `expired`")
        })?;
        if value.is_empty() {
            return Err(format!("`{key}=` has no value"));
        }
        let value = value.to_owned();
        if let Some(name) = key.strip_prefix("claim.").filter(|name| !name.is_empty()) {
            let name = name.to_owned();
            return Ok(Self::Claim { name, value });
        }
        Ok(match key {
            "user" if value == "*" => Self::AnyUser,
            "user" => Self::User(value),
            "client" => Self::Client(value),
            "tenant" => Self::Tenant(value),
            "group" => Self::Group(value),
            "address" => Self::Address(value.parse().map_err(|error: CidrError| error.to_string())?),
            "cn" => Self::Name(CertificateName::CommonName, value),
            "dns" => Self::Name(CertificateName::Dns, value),
            "email" => Self::Name(CertificateName::Email, value),
            "uri" => Self::Name(CertificateName::Uri, value),
            "fingerprint" => Self::Name(
                CertificateName::Fingerprint,
                value.to_ascii_lowercase().replace(':', ""),
            ),
            _ => {
                return Err(format!(
                    "`{key}` is not a condition: use user, client, tenant, group, address, claim.NAME, cn, dns, email, uri, \
                     fingerprint, anonymous, no-tenant or expired"
                ));
            }
        })
    }
}
