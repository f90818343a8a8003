//! One certificate for all nodes of a DNS domain, made in memory.

use rcgen::Issuer;
use time::OffsetDateTime;

use super::Entry;
use super::authority::{Request, new_key, parameters};

/// A certificate with an authority of its own, in PEM. The authority's key is not kept, so it can
/// sign nothing else.
pub struct SharedCertificate {
    /// The certificate of the authority.
    pub authority: String,
    /// The certificate of the nodes, as servers and as clients.
    pub certificate: String,
    /// The private key of the nodes.
    pub key: String,
}

impl SharedCertificate {
    /// Creates a certificate for the domain and the hosts directly below it.
    pub fn new(domain: &str, days: i64) -> anyhow::Result<Self> {
        let now = OffsetDateTime::now_utc();
        let authority_key = new_key()?;
        let request = Request::for_authority(&Entry::NodesCa, &authority_key, days);
        let authority_parameters = parameters(&Entry::NodesCa, &request, now)?;
        let authority = authority_parameters.self_signed(&authority_key)?;
        let issuer = Issuer::new(authority_parameters, authority_key);

        let key = new_key()?;
        let request = Request {
            subject: "Flotilla nodes".to_owned(),
            hosts: vec![domain.to_owned(), format!("*.{domain}")],
            public_key: key.public_key_raw().to_vec(),
            days,
        };
        let entry = Entry::Node(domain.to_owned());
        let certificate = parameters(&entry, &request, now)?.signed_by(&request, &issuer)?;
        Ok(Self {
            authority: authority.pem(),
            certificate: certificate.pem(),
            key: key.serialize_pem(),
        })
    }
}
