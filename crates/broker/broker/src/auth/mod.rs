//! Authentication and authorization of clients: the interface between a connection and its
//! authenticator, including enhanced authentication (MQTT 5.0, section 4.12). `Gates` is the
//! authenticator that follows the configuration.

pub(crate) mod bans;
pub(crate) mod client_access;
pub mod edited_file;
pub mod gate;
pub(crate) mod http_client;
pub mod question;
pub(crate) mod receive_filter;
mod reversals;
pub mod revoked_tokens;
pub(crate) mod service_grants;

use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use access::password::PasswordFile;
use access::rules::{Permissions, Rules};
use access::{Certificate, Principal};
use bytes::Bytes;
use cluster::Cluster;
use futures_util::future::BoxFuture;
use mqtt_codec::ReasonCode;
use mqtt_topic::TopicName;

use crate::cause::Cause;
use crate::net::Origin;
use question::{Question, TopicAnswer};

/// Authentication methods whose data is a token. The names are those of Azure Event Grid.
pub(crate) const TOKEN_METHODS: [&str; 2] = ["OAUTH2-JWT", "CUSTOM-JWT"];

/// Credentials and connection details of a client at CONNECT.
#[derive(Clone, Debug)]
pub struct Login {
    /// Address of the client.
    pub address: SocketAddr,
    /// Name of the listener.
    pub listener: Arc<str>,
    /// Whether the listener accepts clients without credentials.
    pub permits_anonymous: bool,
    /// Client id, which may have been assigned by the broker.
    pub client_id: String,
    /// Client certificate, verified by this node or by a trusted proxy that terminates TLS.
    pub certificate: Option<Arc<Certificate>>,
    /// User name in the CONNECT packet.
    pub username: Option<String>,
    /// Password in the CONNECT packet. `Debug` masks it.
    pub password: Option<Secret>,
    /// Clean Start in the CONNECT packet.
    pub clean_start: bool,
    /// The tenant in whose line the login waits. It is only a claim, and decides nothing else.
    pub tenant: cluster::TenantKey,
}

impl Login {
    /// The login of a client before its user name and password are known.
    pub(crate) fn new(origin: &Origin, client_id: &str) -> Self {
        Self {
            address: origin.peer,
            listener: Arc::clone(&origin.listener),
            permits_anonymous: origin.permits_anonymous,
            client_id: client_id.to_owned(),
            certificate: origin.certificate.clone(),
            username: None,
            password: None,
            clean_start: false,
            tenant: cluster::TenantKey::NONE,
        }
    }

    /// The principal for access rules, with the authenticated user; `None` for an anonymous client.
    pub fn principal(&self, user: Option<String>) -> Principal {
        Principal {
            user,
            listener: Some(self.listener.to_string()),
            certificate: self.certificate.clone(),
            ..Principal::anonymous(self.client_id.clone(), self.address.ip())
        }
    }
}

/// Bytes that must not appear in logs; `Debug` masks them.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub Bytes);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("***")
    }
}

cluster::proto::words! {
    /// The method that has authenticated a client.
    pub enum LoginMethod {
        /// No credentials.
        Anonymous = "anonymous",
        /// A client certificate.
        Certificate = "certificate",
        /// A password in the CONNECT.
        Password = "password",
        /// A SCRAM exchange.
        Scram = "scram",
        /// A token.
        Jwt = "jwt",
        /// The login service.
        Http = "http",
    }
}

/// Result of a successful authentication.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AcceptedLogin {
    /// The authenticated client.
    pub principal: Principal,
    /// Method that authenticated the client.
    pub by: LoginMethod,
    /// Expiry of the credentials, in milliseconds since 1970.
    pub expires_at_ms: Option<u64>,
    /// Revision of the password that authenticated the client. If it changes, the client is
    /// disconnected.
    pub password_revision: Option<u64>,
    /// The login service has failed to say whether the client is a superuser.
    pub may_be_superuser: bool,
}

impl AcceptedLogin {
    /// Creates an accepted login that does not expire.
    pub fn new(principal: Principal, by: LoginMethod) -> Self {
        Self {
            principal,
            by,
            expires_at_ms: None,
            password_revision: None,
            may_be_superuser: false,
        }
    }

    /// Takes away the rights of a superuser.
    pub(crate) fn demote(&mut self) {
        self.may_be_superuser = false;
        self.principal
            .acl
            .take_if(|acl| **acl == Permissions::unrestricted());
    }
}

/// A refused login.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Denial {
    /// Reason code for CONNACK.
    pub reason_code: ReasonCode,
    /// Details for operators, if there are any. The client must not get them.
    pub cause: Option<Cause>,
    /// Whether the login met a back-off after these same credentials had failed.
    pub is_own_backoff: bool,
}

impl Denial {
    fn new(reason_code: ReasonCode) -> Self {
        Self {
            reason_code,
            cause: None,
            is_own_backoff: false,
        }
    }

    /// Recent failures keep the login from being checked. They may be those of other clients.
    fn backed_off(is_own_backoff: bool) -> Self {
        Self {
            is_own_backoff,
            ..Self::new(ReasonCode::ConnectionRateExceeded)
        }
    }

    /// Whether the credentials were not checked, for a reason that will pass.
    pub(crate) fn is_temporary(&self) -> bool {
        match self.reason_code {
            ReasonCode::ServerBusy | ReasonCode::ServerUnavailable => true,
            ReasonCode::ConnectionRateExceeded => !self.is_own_backoff,
            _ => false,
        }
    }
}

/// Result of a login.
pub type Judgement = Result<AcceptedLogin, Denial>;

/// Authenticates clients and provides their permissions.
pub trait Authenticator: Send + Sync + 'static {
    /// Checks the credentials in a CONNECT packet, if it has any.
    fn login(&self, login: Login) -> Pin<Box<dyn Future<Output = Judgement> + Send + '_>>;

    /// Checks the token of an authentication method, which `login` has as its password. Returns
    /// `None` if the listener takes no tokens.
    fn login_by_token(&self, _login: Login) -> Option<BoxFuture<'_, Judgement>> {
        None
    }

    /// Starts an exchange for an authentication method; `None` if the method is not supported.
    /// [MQTT-4.12.0-1]
    fn exchange(&self, method: &str, login: &Login) -> Option<Box<dyn Exchange>>;

    /// Provides the users and rules that are stored in the cluster. Called before the first login.
    fn attach(&self, _cluster: &Cluster) {}

    /// Permissions of a client; `None` means that everything is allowed.
    fn permissions(&self, _principal: &Principal) -> Option<Permissions> {
        None
    }

    /// Like `permissions`, with these rules in place of those stored in the cluster.
    fn permissions_with(&self, _stored: Option<&Rules>, _principal: &Principal) -> Option<Permissions> {
        None
    }

    /// The password file and the rules file of a listener, as they were loaded.
    fn files(&self, _listener: &str) -> (Option<Arc<PasswordFile>>, Option<Arc<Rules>>) {
        (None, None)
    }

    /// Asks the HTTP login service about a topic. Returns `None` if the service has failed.
    fn ask_about_topic(&self, _question: Question) -> BoxFuture<'static, Option<TopicAnswer>> {
        Box::pin(std::future::ready(None))
    }

    /// Clears the cached answers of the login service.
    fn forget_answers(&self) {}

    /// Whether a user is stored in the cluster, or is in the password file of any listener.
    fn has_user(&self, _name: &str) -> bool {
        true
    }

    /// All user groups of a client.
    fn groups(&self, principal: &Principal) -> Vec<String> {
        principal.groups.clone()
    }

    /// The sets of rules that apply to a client.
    fn rules_of(&self, _principal: &Principal) -> Vec<Arc<Rules>> {
        Vec::new()
    }

    /// Whether access rules are configured.
    fn has_rules(&self) -> bool {
        false
    }

    /// Whether a disconnected client, known only by this principal, might be allowed to publish to
    /// a topic.
    fn might_publish(&self, _principal: &Principal, _topic: &TopicName) -> bool {
        true
    }

    /// Whether a client that was accepted earlier would still be accepted, as far as that can be
    /// known.
    fn still_accepts(&self, _accepted: &AcceptedLogin) -> bool {
        true
    }

    /// Number that increases with each reload.
    fn generation(&self) -> u64 {
        0
    }

    /// Background work such as fetching keys. It may end early, and is dropped when the node stops.
    fn upkeep(&self) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(std::future::ready(()))
    }

    /// Reads the files again. May block.
    ///
    /// # Errors
    /// A file cannot be read or is invalid. Nothing has changed then.
    fn reload(&self) -> Result<(), String> {
        Ok(())
    }
}

/// An enhanced authentication, at CONNECT or later.
pub trait Exchange: Send + Sync {
    /// Processes the client's data and returns the next step.
    fn step(&mut self, data: Option<Bytes>) -> Step;
}

/// Next step of an exchange.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Sends AUTH with reason code 0x18 (continue authentication) and this data.
    Continue(Bytes),
    /// The client is authenticated. The data is sent in CONNACK, or in AUTH with reason code 0x00
    /// (success).
    Success(Option<Bytes>, Box<AcceptedLogin>),
    /// Authentication has failed.
    Refuse(ReasonCode),
}

/// Authenticator for tests: accepts any user name without a check, and anonymous clients where the
/// listener allows them. It supports no authentication methods.
#[derive(Clone, Copy, Default, Debug)]
pub struct Anonymous;

impl Authenticator for Anonymous {
    fn login(&self, login: Login) -> Pin<Box<dyn Future<Output = Judgement> + Send + '_>> {
        let judgement = if login.username.is_some() || login.permits_anonymous {
            Ok(AcceptedLogin::new(login.principal(None), LoginMethod::Anonymous))
        } else {
            Err(Denial::new(ReasonCode::NotAuthorized))
        };
        Box::pin(std::future::ready(judgement))
    }

    fn exchange(&self, _method: &str, _login: &Login) -> Option<Box<dyn Exchange>> {
        None
    }
}
