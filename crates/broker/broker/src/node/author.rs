//! Converts between a `Principal` (a client's identity, as the access rules see it) and an `Author`
//! (the same identity, stored with a message that is published later).
//!
//! The rules may change before a will is published. They are then applied to the author, since the
//! client is gone.

use std::collections::BTreeSet;

use access::{Certificate, Principal};
use cluster::proto::{Author, CertificateNames, Claim};
use cluster::protocol::STORED_CLAIMS;
use mqtt_codec::QoS;
use mqtt_topic::TopicName;
use prost::Message;

use super::Node;

/// Maximum size of a stored principal, since wills are replicated. A will whose principal is larger
/// is stored without it, or as [`of_owner`] reduces it.
const BYTES_MAX: usize = 4096;

/// Returns the author to store with a will or a timer, whose topic lacks the tenant's prefix.
///
/// A client's own `acl`, from its token or the login service, is not stored. If it allows the will
/// without the broker's rules, the author gets a marker instead: a claim without a name, which no
/// client can have.
pub(crate) fn of_message(principal: &Principal, topic: &TopicName, qos: QoS, retain: bool) -> Box<Author> {
    let is_allowed = principal.acl.as_ref().is_some_and(|acl| {
        let verdict = acl.publish_as(topic, qos as u8, retain);
        verdict.is_allowed && (verdict.in_acl || acl.is_final())
    });
    if !is_allowed {
        return Box::new(whole(principal));
    }
    Box::new(whole(&Principal {
        groups: Vec::new(),
        claims: [(String::new(), Vec::new())].into(),
        certificate: None,
        ..principal.clone()
    }))
}

/// Returns the author for a will whose principal is too large. It still tells the will from a stored
/// QoS 2 message. The rules then see only the user name and the client id.
pub(crate) fn name_only(principal: &Principal) -> Box<Author> {
    let mut author = Box::<Author>::default();
    author.user = principal.user.clone().filter(|user| user.len() <= BYTES_MAX);
    author
}

/// Returns the author of a message that a stored claim may have to stop: its user has one, or its
/// token has a value that one may replace. It always has all that the present rules can ask for.
///
/// Stored claims appear without values, so the token's do not count again when the user is removed.
pub(crate) fn of_owner(
    node: &Node,
    client: &Principal,
    topic: &TopicName,
    qos: QoS,
    retain: bool,
) -> Option<Box<Author>> {
    let user = client.user.as_deref()?;
    let stored = node.cluster.read_access(|state| state.claims().of(user).to_vec());
    if stored.is_empty() && (client.claims.is_empty() || node.cluster.protocol() < STORED_CLAIMS) {
        return None;
    }
    let mut kept = client.clone();
    if stored.is_empty() || of(client).is_none() {
        reduce(node, &mut kept, topic);
    }
    for claim in &stored {
        kept.claims.insert(claim.name().to_owned(), Vec::new());
    }
    (!kept.claims.is_empty()).then(|| of_message(&kept, topic, qos, retain))
}

/// Removes the groups and the values of claims that neither the topic nor a rule's condition has.
fn reduce(node: &Node, client: &mut Principal, topic: &TopicName) {
    let rules = node.authenticator.rules_of(client);
    let named: BTreeSet<&str> = rules.iter().flat_map(|rules| rules.named_values()).collect();
    client.groups.retain(|group| named.contains(group.as_str()));
    client.claims.retain(|_, values| {
        values.retain(|value| named.contains(value.as_str()) || topic.as_str().contains(value.as_str()));
        !values.is_empty()
    });
}

/// Whether an author is small enough to be stored as it is.
pub(crate) fn fits(author: &Author) -> bool {
    author.encoded_len() <= BYTES_MAX
}

/// Whether the client's `acl` has allowed the will, so that no rule applies.
pub(crate) fn is_allowed_by_acl(author: &Author) -> bool {
    matches!(&author.claims[..], [claim] if claim.name.is_empty())
}

/// The principal in its stored form; `None` if it is too large.
pub(crate) fn of(principal: &Principal) -> Option<Author> {
    Some(whole(principal)).filter(fits)
}

fn whole(principal: &Principal) -> Author {
    let Principal {
        user,
        tenant,
        client_id,
        address,
        listener,
        groups,
        claims,
        certificate,
        stored_claims: _,
        acl: _,
    } = principal;
    let claim = |(name, values): (&String, &Vec<String>)| Claim {
        name: name.clone(),
        values: values.clone(),
    };
    Author {
        user: user.clone(),
        tenant: tenant.clone(),
        client_id: client_id.clone(),
        address: address.to_string(),
        listener: listener.clone(),
        groups: groups.clone(),
        claims: claims.iter().map(claim).collect(),
        certificate: certificate.as_deref().map(|certificate| CertificateNames {
            common_name: certificate.common_names.clone(),
            dns: certificate.dns_names.clone(),
            email: certificate.emails.clone(),
            uri: certificate.uris.clone(),
            fingerprint: certificate.fingerprint.clone(),
            is_expired: certificate.is_expired,
        }),
    }
}

/// Restores a stored principal; `None` if it is invalid.
pub(crate) fn principal(author: &Author) -> Option<Principal> {
    let claims = author.claims.iter();
    let certificate = author.certificate.as_ref().map(|names| Certificate {
        common_names: names.common_name.clone(),
        dns_names: names.dns.clone(),
        emails: names.email.clone(),
        uris: names.uri.clone(),
        fingerprint: names.fingerprint.clone(),
        is_expired: names.is_expired,
    });
    Some(Principal {
        user: author.user.clone(),
        tenant: author.tenant.clone(),
        client_id: author.client_id.clone(),
        address: author.address.parse().ok()?,
        listener: author.listener.clone(),
        groups: author.groups.clone(),
        claims: claims
            .map(|claim| (claim.name.clone(), claim.values.clone()))
            .collect(),
        stored_claims: Box::default(),
        certificate: certificate.map(Into::into),
        acl: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn everything() -> Principal {
        Principal {
            user: Some("anna".to_owned()),
            tenant: Some("acme".to_owned()),
            acl: None,
            stored_claims: Box::default(),
            client_id: "c-1".to_owned(),
            address: "2001:db8::1".parse().unwrap(),
            listener: Some("mqtts".to_owned()),
            groups: vec!["staff".to_owned()],
            claims: [("site".to_owned(), vec!["7".to_owned(), "8".to_owned()])].into(),
            certificate: Some(
                Certificate {
                    common_names: vec!["device-7".to_owned()],
                    dns_names: vec!["a.example".to_owned(), "b.example".to_owned()],
                    emails: vec!["a@example".to_owned()],
                    uris: vec!["urn:7".to_owned()],
                    fingerprint: Some("e1ca".to_owned()),
                    is_expired: true,
                }
                .into(),
            ),
        }
    }

    #[test]
    fn stored_principal_is_restored_completely() {
        let nobody = Principal::anonymous("c-2", "127.0.0.1".parse().unwrap());
        for client in [everything(), nobody] {
            let kept = of(&client).unwrap();
            assert_eq!(principal(&kept), Some(client));
        }
    }

    #[test]
    fn a_will_of_an_oversized_principal_has_only_a_user_name() {
        let mut client = everything();
        client.groups = vec!["x".repeat(BYTES_MAX)];
        let topic = TopicName::parse("t".into()).unwrap();
        assert!(!fits(&of_message(&client, &topic, QoS::ExactlyOnce, false)));
        let author = name_only(&client);
        assert_eq!(author.user(), "anna");
        assert!(principal(&author).is_none() && !is_allowed_by_acl(&author));
    }

    #[test]
    fn oversized_principal_is_not_stored() {
        let changes: [fn(&mut Principal, String); 4] = [
            |client, text| client.user = Some(text),
            |client, text| client.groups = vec![text],
            |client, text| client.claims = [("site".to_owned(), vec![text])].into(),
            |client, text| client.certificate = Some(Certificate::from_proxy(text).into()),
        ];
        for change in changes {
            let mut client = everything();
            change(&mut client, "x".repeat(BYTES_MAX));
            assert_eq!(of(&client), None);
        }
        assert_eq!(principal(&Author::default()), None, "it has no address");
    }
}
