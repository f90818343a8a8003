//! The role of a certificate in a file of CAs, and the limits that a CA sets for itself.

use rustls_pki_types::{CertificateDer, DnsName};
use webpki::EndEntityCert;
use x509_parser::prelude::{GeneralName, GeneralSubtree, ParsedExtension};
use x509_parser::prelude::{X509Certificate, X509Extension, X509Version};
use x509_parser::public_key::PublicKey;

use crate::der::{SEQUENCE, split};
use crate::fields::{common_name, parse};
use crate::signature::algorithms;
use crate::validity::shown_name;
use crate::{PemError, PemFile};

const RSA_BITS_MIN: usize = 2048;

/// The role of a certificate in a file of CAs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// A CA at which OpenSSL ends a chain.
    Root,
    /// Any other CA, such as an intermediate one.
    Intermediate,
    /// A CA with a key, a name constraint or a critical extension that webpki does not support.
    Unsupported,
    /// A client or server. It may not sign, and vouches only for itself.
    EndEntity,
}

impl PemFile {
    /// The name and the role of each certificate, in the order of the file.
    ///
    /// # Errors
    /// There is no certificate, or one that cannot be read.
    pub fn roles(&self) -> Result<Vec<(String, Role)>, PemError> {
        let mut roles = Vec::new();
        for (index, der) in self.certificates()?.iter().enumerate() {
            let certificate =
                parse(der).ok_or_else(|| self.wrong(format!("certificate {} is malformed", index + 1)))?;
            let role = if !may_sign(&certificate) {
                Role::EndEntity
            } else if !has_supported_key(&certificate) || !has_supported_extensions(der, &certificate) {
                Role::Unsupported
            } else if is_root(&certificate) {
                Role::Root
            } else {
                Role::Intermediate
            };
            roles.push((shown_name(certificate.subject()), role));
        }
        Ok(roles)
    }
}

/// Whether a certificate may sign others. Old roots lack both extensions that say so. They differ
/// from self-signed clients and servers only in having no alternative names and no purposes.
pub(crate) fn may_sign(certificate: &X509Certificate<'_>) -> bool {
    let (Ok(constraints), Ok(usage)) = (certificate.basic_constraints(), certificate.key_usage()) else {
        return false;
    };
    let is_ca = constraints.map(|constraints| constraints.value.ca);
    let signs = usage.map(|usage| usage.value.key_cert_sign());
    if is_ca.is_some() || signs.is_some() {
        return is_ca != Some(false) && signs != Some(false);
    }
    is_self_signed(certificate)
        && !certificate.iter_extensions().any(|extension| {
            matches!(
                extension.parsed_extension(),
                ParsedExtension::SubjectAlternativeName(_) | ParsedExtension::ExtendedKeyUsage(_)
            )
        })
}

/// Whether OpenSSL ends a chain at this certificate. From version 3 on, it has to say that it may
/// sign.
fn is_root(certificate: &X509Certificate<'_>) -> bool {
    let is_marked = certificate.is_ca() || matches!(certificate.key_usage(), Ok(Some(_)));
    is_self_signed(certificate)
        && may_sign(certificate)
        && (is_marked || certificate.version() == X509Version::V1)
}

/// Whether a certificate names itself as its issuer, by name and by key identifier.
pub(crate) fn is_self_signed(certificate: &X509Certificate<'_>) -> bool {
    let (mut own_key, mut issuer_key) = (None, None);
    for extension in certificate.iter_extensions() {
        match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(key) => own_key = Some(key),
            ParsedExtension::AuthorityKeyIdentifier(issuer) => issuer_key = issuer.key_identifier.as_ref(),
            _ => {}
        }
    }
    let has_same_key = own_key.zip(issuer_key).is_none_or(|(own, issuer)| own == issuer);
    has_same_key && certificate.subject().as_raw() == certificate.issuer().as_raw()
}

/// Whether OpenSSL accepts a path that webpki has verified: a client, its intermediate CAs, and a
/// root.
pub(crate) fn openssl_accepts(path: &[X509Certificate<'_>], now_s: i64) -> bool {
    let [client, intermediates @ .., root] = path else {
        return false;
    };
    let validity = root.validity();
    let constraints = root.basic_constraints().ok().flatten();
    let intermediates_max = constraints.and_then(|constraints| constraints.value.path_len_constraint);
    let purposes = root.extended_key_usage();
    let is_unknown = |extension: &X509Extension<'_>| extension.parsed_extension().unsupported();
    is_root(root)
        && (validity.not_before.timestamp()..=validity.not_after.timestamp()).contains(&now_s)
        && intermediates_max.is_none_or(|max| intermediates.len() <= max as usize)
        && purposes.is_ok_and(|purposes| purposes.is_none_or(|purposes| purposes.value.client_auth))
        && !root
            .iter_extensions()
            .any(|extension| extension.critical && is_unknown(extension))
        && path[1..]
            .iter()
            .all(|authority| permits_common_name(authority, client))
}

/// Applies a CA's name constraints to a common name that looks like a DNS name, if the certificate
/// has no other DNS name. webpki checks only alternative names.
fn permits_common_name(authority: &X509Certificate<'_>, client: &X509Certificate<'_>) -> bool {
    let Ok(Some(constraints)) = authority.name_constraints() else {
        return true;
    };
    let name = common_name(client.subject()).to_ascii_lowercase();
    let alternatives = client.subject_alternative_name().ok().flatten();
    let mut alternatives = alternatives.iter().flat_map(|names| &names.value.general_names);
    let is_dns_name = name.contains('.') && DnsName::try_from(name.as_str()).is_ok();
    if !is_dns_name || alternatives.any(|name| matches!(name, GeneralName::DNSName(_))) {
        return true;
    }
    let covering = |subtrees: &Option<Vec<GeneralSubtree<'_>>>| -> Vec<bool> {
        let covers = |subtree: &GeneralSubtree<'_>| match subtree.base {
            GeneralName::DNSName(domain) => Some(is_in_domain(&name, &domain.to_ascii_lowercase())),
            _ => None,
        };
        subtrees.iter().flatten().filter_map(covers).collect()
    };
    let permitted = covering(&constraints.value.permitted_subtrees);
    (permitted.is_empty() || permitted.contains(&true))
        && !covering(&constraints.value.excluded_subtrees).contains(&true)
}

/// A domain with a leading dot covers only the names below it.
fn is_in_domain(name: &str, domain: &str) -> bool {
    name.strip_suffix(domain).is_some_and(|labels| {
        labels.is_empty() || labels.ends_with('.') || domain.is_empty() || domain.starts_with('.')
    })
}

fn has_supported_extensions(der: &CertificateDer<'_>, certificate: &X509Certificate<'_>) -> bool {
    let has_unknown = matches!(
        EndEntityCert::try_from(der),
        Err(webpki::Error::UnsupportedCriticalExtension)
    );
    let constraints = certificate.name_constraints().ok().flatten();
    let mut permitted = constraints
        .iter()
        .flat_map(|constraints| constraints.value.permitted_subtrees.iter().flatten());
    (is_self_signed(certificate) || !has_unknown)
        && permitted
            .all(|subtree| matches!(subtree.base, GeneralName::DNSName(_) | GeneralName::IPAddress(_)))
}

fn has_supported_key(certificate: &X509Certificate<'_>) -> bool {
    let key = certificate.public_key();
    if matches!(key.parsed(), Ok(PublicKey::RSA(rsa)) if rsa.key_size() < RSA_BITS_MIN) {
        return false;
    }
    let (fields, _) = split(SEQUENCE, key.raw).unwrap_or_default();
    let kind = split(SEQUENCE, fields).map(|(kind, _)| kind);
    let mut known = algorithms().iter();
    known.any(|algorithm| Some(algorithm.public_key_alg_id().as_ref()) == kind)
}
