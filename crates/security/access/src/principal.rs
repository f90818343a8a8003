//! The identity of a connected client, which access rules are checked against.

use core::net::IpAddr;
use std::collections::BTreeMap;
use std::sync::Arc;

use claim_values::ClaimValues;

use crate::Certificate;
use crate::rules::Permissions;

/// An authenticated or anonymous client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Principal {
    /// The authenticated user name; `None` for anonymous clients.
    pub user: Option<String>,
    /// The tenant that the client belongs to.
    pub tenant: Option<String>,
    /// The client id, sent by the client or assigned by the server.
    pub client_id: String,
    /// The address that the client connects from.
    pub address: IpAddr,
    /// The name of the listener, if known. Listeners can have their own rules.
    pub listener: Option<String>,
    /// Groups from the client's token. Groups in the rules file are looked up there.
    pub groups: Vec<String>,
    /// Claims of the client's token as text. A list has one value per item.
    pub claims: BTreeMap<String, Vec<String>>,
    /// The claims that the cluster stores for the user. They replace the token's of the same names.
    pub stored_claims: Box<[ClaimValues]>,
    /// The client's certificate.
    pub certificate: Option<Arc<Certificate>>,
    /// The `acl` of the client's token or of the authentication service. It precedes all rules.
    pub acl: Option<Arc<Permissions>>,
}

impl Principal {
    /// Creates a client without a user name.
    pub fn anonymous(client_id: impl Into<String>, address: IpAddr) -> Self {
        Self {
            user: None,
            tenant: None,
            client_id: client_id.into(),
            address,
            listener: None,
            groups: Vec::new(),
            claims: BTreeMap::new(),
            stored_claims: Box::default(),
            certificate: None,
            acl: None,
        }
    }

    pub(crate) fn stored_claim(&self, name: &str) -> Option<&ClaimValues> {
        self.stored_claims.iter().find(|claim| claim.name() == name)
    }

    /// Creates a client with a user name and no further attributes.
    pub fn named(user: impl Into<String>, client_id: impl Into<String>, address: IpAddr) -> Self {
        Self {
            user: Some(user.into()),
            ..Self::anonymous(client_id, address)
        }
    }
}
