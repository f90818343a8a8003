//! A question to the HTTP login service, such as "may this client publish to `a/b`?". The request
//! templates of `[auth.http]` refer to its parts by placeholders such as `${topic}`.

use access::Principal;
use access::http_auth::{AuthRequest, CertificateNames};
use admission::Priority;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use cluster::TenantKey;
use serde_json::json;
use template::{Placeholder, Value, Values};
use tokio::time::Instant;

use super::Secret;

/// The kind of a question: the permission that is asked for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum QuestionKind {
    Login,
    Superuser,
    Publish,
    Subscribe,
}

impl QuestionKind {
    pub(crate) fn is_about_topic(self) -> bool {
        matches!(self, Self::Publish | Self::Subscribe)
    }
}

/// All that the login service may be told about a client and its wish.
#[derive(Clone, Debug)]
pub struct Question {
    pub(crate) wish: QuestionKind,
    pub(crate) priority: Priority,
    /// The tenant in whose line it waits for the service.
    pub(crate) tenant: TenantKey,
    /// The client. Its user name is not verified yet if the question is about a login.
    pub(crate) principal: Principal,
    /// Whether the superuser check failed at the login, so that a denial has to repeat it.
    pub(crate) may_be_superuser: bool,
    /// The asker can go on without an answer, so it does not wait for the service to recover.
    pub(crate) is_optional: bool,
    pub(crate) port: u16,
    /// `tcp`, `tls`, `ws` or `wss`.
    pub(crate) protocol: Option<&'static str>,
    pub(crate) password: Option<Secret>,
    pub(crate) clean_start: bool,
    /// The topic or filter, as the client sees it.
    pub(crate) topic: String,
    /// Whether the question is about reading a filter's messages. A service for mosquitto-go-auth
    /// decides on reading and subscribing separately.
    pub(crate) is_read: bool,
    pub(crate) qos: u8,
    pub(crate) retain: bool,
    pub(crate) payload: Bytes,
}

/// The decision of the login service on a topic.
#[derive(Clone, Debug)]
pub struct TopicAnswer {
    pub(crate) is_allowed: bool,
    pub(crate) valid_until: Instant,
}

impl TopicAnswer {
    /// The time for which the connection may still use this answer.
    pub(crate) fn left_ms(&self) -> u64 {
        self.valid_until
            .saturating_duration_since(Instant::now())
            .as_millis() as u64
    }
}

impl Question {
    pub(crate) fn new(wish: QuestionKind, principal: Principal, port: u16, priority: Priority) -> Self {
        Self {
            wish,
            priority,
            tenant: TenantKey::NONE,
            principal,
            port,
            may_be_superuser: false,
            is_optional: false,
            protocol: None,
            password: None,
            clean_start: false,
            topic: String::new(),
            is_read: false,
            qos: 0,
            retain: false,
            payload: Bytes::new(),
        }
    }

    /// Returns the default body of a login, or `None` if the password is not UTF-8, as JSON needs.
    pub(crate) fn login_json(&self) -> Option<Vec<u8>> {
        let principal = &self.principal;
        let password = self
            .password
            .as_ref()
            .map(|password| std::str::from_utf8(&password.0));
        let request = AuthRequest {
            client_id: &principal.client_id,
            user: principal.user.as_deref(),
            password: password.transpose().ok()?,
            address: principal.address.to_canonical().to_string(),
            listener: principal.listener.as_deref().unwrap_or_default(),
            protocol: self.protocol,
            certificate: principal.certificate.as_deref().map(CertificateNames::from),
        };
        Some(request.to_json())
    }

    /// The request's values, by the names of VerneMQ's modifiers. An answer that repeats them asks
    /// for no change.
    pub(crate) fn unmodified(&self) -> serde_json::Value {
        json!({
            "client_id": self.principal.client_id,
            "username": self.principal.user,
            "mountpoint": "",
            "clean_session": self.clean_start,
            "clean_start": self.clean_start,
            "properties": {},
            "topic": self.topic,
            "qos": self.qos,
            "retain": self.retain,
            "payload": STANDARD.encode(&self.payload),
        })
    }
}

/// A part of a question.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Field {
    Client,
    User,
    Address,
    Port,
    Listener,
    Protocol,
    Certificate,
    CommonName,
    Fingerprint,
    Action,
    Hook,
    Password,
    CleanStart,
    Tenant,
    Claim(String),
    /// The action as EMQX 4 numbers it: 1 subscribe, 2 publish.
    Access,
    /// The action as mosquitto-go-auth numbers it: 1 read, 2 publish, 4 subscribe.
    Acc,
    Topic,
    Qos,
    Retain,
    PayloadBase64,
}

const NAMED: &[(&str, Field)] = &[
    ("client", Field::Client),
    ("clientid", Field::Client),
    ("user", Field::User),
    ("username", Field::User),
    ("address", Field::Address),
    ("peerhost", Field::Address),
    ("port", Field::Port),
    ("peerport", Field::Port),
    ("listener", Field::Listener),
    ("protocol", Field::Protocol),
    ("certificate", Field::Certificate),
    ("cert_common_name", Field::CommonName),
    ("cert_fingerprint", Field::Fingerprint),
    ("action", Field::Action),
    ("hook", Field::Hook),
    ("password", Field::Password),
    ("clean_start", Field::CleanStart),
    ("tenant", Field::Tenant),
    ("access", Field::Access),
    ("acc", Field::Acc),
    ("topic", Field::Topic),
    ("qos", Field::Qos),
    ("retain", Field::Retain),
    ("payload_base64", Field::PayloadBase64),
];

impl Placeholder for Field {
    fn parse(name: &str) -> Result<Self, String> {
        if let Some((_, field)) = NAMED.iter().find(|(known, _)| *known == name) {
            return Ok(field.clone());
        }
        if let Some(claim) = name.strip_prefix("claim.") {
            return Ok(Self::Claim(claim.to_owned()));
        }
        if name.starts_with("client_attrs.") {
            return Ok(Self::Claim(name.to_owned()));
        }
        let names: Vec<_> = NAMED.iter().map(|(name, _)| *name).collect();
        Err(format!(
            "${{{name}}} is not a placeholder: use {} or claim.NAME",
            names.join(", ")
        ))
    }
}

impl Field {
    /// Fails if questions about this wish have no such part.
    pub(crate) fn check_for(&self, wish: QuestionKind) -> Result<(), String> {
        let is_login = !wish.is_about_topic();
        let place = match self {
            Self::Password | Self::CleanStart if !is_login => "logins",
            Self::Tenant
            | Self::Claim(_)
            | Self::Access
            | Self::Acc
            | Self::Topic
            | Self::Qos
            | Self::Retain
            | Self::PayloadBase64
                if is_login =>
            {
                "topics"
            }
            _ => return Ok(()),
        };
        let name = NAMED
            .iter()
            .find(|(_, field)| field == self)
            .map_or("claim.NAME", |(name, _)| name);
        Err(format!("${{{name}}} exists only in requests about {place}"))
    }
}

impl Values<Field> for Question {
    fn value(&self, field: &Field) -> Result<Value<'_>, String> {
        let principal = &self.principal;
        let certificate = principal.certificate.as_deref();
        let literal = |value: &dyn ToString| Value::Json(value.to_string().into());
        let (action, hook) = match self.wish {
            QuestionKind::Login | QuestionKind::Superuser => ("connect", "auth_on_register"),
            QuestionKind::Publish => ("publish", "auth_on_publish"),
            QuestionKind::Subscribe => ("subscribe", "auth_on_subscribe"),
        };
        Ok(match field {
            Field::Client => Value::borrowed(Some(&principal.client_id)),
            Field::User => Value::borrowed(principal.user.as_deref()),
            Field::Address => Value::owned(Some(principal.address.to_canonical().to_string())),
            Field::Port => literal(&self.port),
            Field::Listener => Value::borrowed(principal.listener.as_deref()),
            Field::Protocol => Value::borrowed(self.protocol),
            Field::Certificate => certificate.map_or(Value::Missing, |names| {
                literal(&json!(CertificateNames::from(names)))
            }),
            Field::CommonName => Value::borrowed(certificate.and_then(|names| names.common_name())),
            Field::Fingerprint => Value::borrowed(certificate.and_then(|names| names.fingerprint.as_deref())),
            Field::Action => Value::borrowed(Some(action)),
            Field::Hook => Value::borrowed(Some(hook)),
            Field::Password => Value::owned(self.password.as_ref().map(|password| &password.0)),
            Field::CleanStart => literal(&self.clean_start),
            Field::Tenant => Value::borrowed(principal.tenant.as_deref()),
            Field::Claim(name) => Value::owned(principal.claims.get(name).map(|values| values.join(","))),
            Field::Access => literal(&if self.wish == QuestionKind::Subscribe {
                1
            } else {
                2
            }),
            Field::Acc if self.is_read => literal(&1),
            Field::Acc => literal(&if self.wish == QuestionKind::Subscribe {
                4
            } else {
                2
            }),
            Field::Topic => Value::borrowed(Some(&self.topic)),
            Field::Qos => literal(&self.qos),
            Field::Retain => literal(&self.retain),
            Field::PayloadBase64 => Value::owned(Some(STANDARD.encode(&self.payload))),
        })
    }
}
