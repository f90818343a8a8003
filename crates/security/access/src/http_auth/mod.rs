//! Requests to an authentication service and its responses, in JSON, with a cache and a circuit
//! breaker. The broker sends them.

mod breaker;
mod cache;
mod denials;
mod dialect;

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Map, Value};

use crate::Certificate;
use crate::jwt::claims::{flatten, words};

pub use breaker::CircuitBreaker;
pub use cache::{Key, ResponseCache};
pub use denials::{DOUBT_MS, DenialAge, StoredDenials};
pub use dialect::ServicePreset;

/// Maximum length of a response in bytes.
pub const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// Members with which other brokers restrict a client, and likely misspellings of supported ones.
const UNSUPPORTED: [&str; 8] = [
    "clientid_override",
    "zone_override",
    "mountpoint",
    "publish_acl",
    "subscribe_acl",
    "acls",
    "expires_at",
    "expires_in",
];
/// A greater `expire_at` is in milliseconds: in seconds, this is the year 5138.
const EXPIRE_AT_MAX: u64 = 100_000_000_000;

/// The description of a client for the authentication service. Fields that the client has not sent
/// are left out.
#[derive(Serialize)]
pub struct AuthRequest<'a> {
    /// The client id, sent by the client or assigned by the server.
    pub client_id: &'a str,
    /// The user name as sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<&'a str>,
    /// The password as sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password: Option<&'a str>,
    /// The address that the client connects from, without the port.
    pub address: String,
    /// The name of the listener.
    pub listener: &'a str,
    /// `tcp`, `tls`, `ws` or `wss`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protocol: Option<&'a str>,
    /// The names in the client's verified certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate: Option<CertificateNames<'a>>,
}

/// The names in a certificate.
#[derive(Serialize)]
pub struct CertificateNames<'a> {
    common_name: Option<&'a str>,
    dns: &'a [String],
    email: &'a [String],
    uri: &'a [String],
    fingerprint: Option<&'a str>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    expired: bool,
}

impl<'a> From<&'a Certificate> for CertificateNames<'a> {
    fn from(certificate: &'a Certificate) -> Self {
        Self {
            common_name: certificate.common_name(),
            dns: &certificate.dns_names,
            email: &certificate.emails,
            uri: &certificate.uris,
            fingerprint: certificate.fingerprint.as_deref(),
            expired: certificate.is_expired,
        }
    }
}

impl AuthRequest<'_> {
    /// Serializes the request. Equal requests give equal bytes.
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("text can be written")
    }
}

/// The decision of the authentication service about a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuthResponse {
    /// The client may connect.
    Allow(Box<Allowed>),
    /// The client may not connect, and no other back end is asked.
    Deny,
    /// Like `Deny`, with a reason for operators: the status, or a restriction that cannot be
    /// enforced.
    Refuse(String),
    /// The service does not know the client. The next back end is asked.
    Ignore,
}

/// Identity of a client that may connect.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Allowed {
    /// The user name, if it differs from the one that the client has sent.
    pub user: Option<String>,
    /// The client's groups.
    pub groups: Vec<String>,
    /// Further facts as text, for `claim.NAME` in access rules.
    pub claims: BTreeMap<String, Vec<String>>,
    /// Whether all topics of its tenant are allowed.
    pub is_superuser: bool,
    /// The member `acl`, for `Permissions::from_acl`.
    pub acl: Option<Value>,
    /// Expiry in milliseconds since 1970, by the cluster's clock.
    pub expires_at_ms: Option<u64>,
}

/// The response has no decision about the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ResponseError {
    /// The body has another format, or a member of the wrong type.
    #[error(
        "the response is not {{\"result\": \"allow\"}}, {{\"result\": \"deny\"}} or {{\"result\": \"ignore\"}} in JSON, or what auth.http.preset expects"
    )]
    Invalid,
    /// The service limits the rate of requests, of this client or of all.
    #[error("too many requests: HTTP status 429")]
    Throttled,
    /// A proxy reports that the service is down.
    #[error("the service is not available: HTTP status {0}")]
    Down(u16),
    /// The status is neither a decision nor one of the above.
    #[error("unexpected HTTP status {0}")]
    Status(u16),
}

/// The time at which a response is received, in milliseconds since 1970.
#[derive(Debug, Clone, Copy)]
pub struct Received {
    /// Time of the cluster's clock, which ends connections.
    pub cluster_ms: u64,
    /// Time of the wall clock, which the service's times refer to.
    pub wall_ms: u64,
}

impl AuthResponse {
    /// Interprets a response.
    ///
    /// # Errors
    /// The response has no decision about the client.
    pub fn parse(status: u16, body: &[u8], received: Received) -> Result<Self, ResponseError> {
        match status {
            200 => Self::of_members(&json_members(body)?, received),
            // Some services mean "accepted" by it, and others "no such user".
            204 => Ok(Self::Refuse("status 204 has no result".to_owned())),
            429 => Err(ResponseError::Throttled),
            502..=504 => Err(ResponseError::Down(status)),
            // These concern the connection or the form of all requests.
            405..=408 | 411 | 415 | 421 | 426 => Err(ResponseError::Status(status)),
            400..500 => Ok(Self::Refuse(format!("status {status}"))),
            _ => Err(ResponseError::Status(status)),
        }
    }

    fn of_members(answer: &Map<String, Value>, received: Received) -> Result<Self, ResponseError> {
        match answer.get("result").and_then(Value::as_str) {
            Some("allow") => {}
            Some("deny") => return Ok(Self::Deny),
            Some("ignore") => return Ok(Self::Ignore),
            _ => return Err(ResponseError::Invalid),
        }
        let mut allowed = Allowed::read(answer).ok_or(ResponseError::Invalid)?;
        let is_set = |name: &&str| match answer.get(*name) {
            // An empty name replaces nothing, but an empty list of permissions restricts.
            Some(value) if name.ends_with("_override") || *name == "mountpoint" => value != "",
            value => value.is_some(),
        };
        if let Some(name) = UNSUPPORTED.into_iter().find(is_set) {
            return Ok(Self::Refuse(format!("`{name}` is not supported")));
        }
        Ok(match lifetime_ms(answer, received.wall_ms) {
            Ok(left_ms) => {
                allowed.expires_at_ms = left_ms.map(|left_ms| received.cluster_ms.saturating_add(left_ms));
                Self::Allow(Box::new(allowed))
            }
            Err(reason) => Self::Refuse(reason.to_owned()),
        })
    }
}

/// The members of a JSON object that are not `null`.
fn json_members(body: &[u8]) -> Result<Map<String, Value>, ResponseError> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    let mut members: Map<String, Value> = serde_json::from_slice(body).map_err(|_| ResponseError::Invalid)?;
    members.retain(|_, value| !value.is_null());
    Ok(members)
}

/// The time until the earlier of `expires_in_s` and `expire_at`.
fn lifetime_ms(answer: &Map<String, Value>, wall_ms: u64) -> Result<Option<u64>, &'static str> {
    let seconds = |name: &str, max: u64, problem: &'static str| {
        let read = |value: &Value| value.as_u64().filter(|seconds| *seconds <= max).ok_or(problem);
        answer.get(name).map(read).transpose()
    };
    let left_s = seconds(
        "expires_in_s",
        u64::MAX,
        "`expires_in_s` is not a whole number of seconds",
    )?;
    let end_s = seconds(
        "expire_at",
        EXPIRE_AT_MAX,
        "`expire_at` is not in whole seconds since 1970",
    )?;
    let left_ms = [
        left_s.map(|seconds| seconds.saturating_mul(1000)),
        end_s.map(|seconds| (seconds * 1000).saturating_sub(wall_ms)),
    ];
    match left_ms.into_iter().flatten().min() {
        Some(0) => Err("the credentials have expired"),
        left_ms => Ok(left_ms),
    }
}

impl Allowed {
    /// Reads all but the expiry. Returns `None` if a member has the wrong type.
    fn read(answer: &Map<String, Value>) -> Option<Self> {
        let user = match answer.get("user") {
            None => None,
            Some(Value::String(user)) if !user.is_empty() => Some(user.clone()),
            Some(_) => return None,
        };
        let groups = match answer.get("groups") {
            groups @ (Some(Value::String(_) | Value::Array(_)) | None) => words(groups),
            Some(_) => return None,
        };
        let mut claims = match answer.get("claims") {
            None => Map::new(),
            Some(claims) => claims.as_object()?.clone(),
        };
        claims.extend(
            answer
                .get_key_value("client_attrs")
                .map(|(name, value)| (name.clone(), value.clone())),
        );
        Some(Self {
            user,
            groups,
            claims: flatten(&claims)?,
            acl: answer.get("acl").cloned(),
            is_superuser: false,
            expires_at_ms: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_contains_only_what_the_client_has_sent() {
        let certificate = Certificate::from_proxy("device-7");
        let mut question = AuthRequest {
            client_id: "c-1",
            user: None,
            password: None,
            address: "10.0.0.1".to_owned(),
            listener: "mqtt",
            protocol: None,
            certificate: None,
        };
        assert_eq!(
            String::from_utf8(question.to_json()).unwrap(),
            r#"{"client_id":"c-1","address":"10.0.0.1","listener":"mqtt"}"#
        );
        question.user = Some("anna \"quoted\"");
        question.password = Some("secret");
        question.protocol = Some("tls");
        question.certificate = Some(CertificateNames::from(&certificate));
        let json: Value = serde_json::from_slice(&question.to_json()).unwrap();
        assert_eq!(json["user"], "anna \"quoted\"");
        assert_eq!(json["certificate"]["common_name"], "device-7");
    }

    fn parse(status: u16, body: &str) -> Result<AuthResponse, ResponseError> {
        let (cluster_ms, wall_ms) = (1_000, 1_800_000_000_000);
        AuthResponse::parse(status, body.as_bytes(), Received { cluster_ms, wall_ms })
    }

    fn allow(members: &str) -> AuthResponse {
        parse(200, &format!(r#"{{"result":"allow",{members}}}"#)).unwrap()
    }

    #[test]
    fn a_response_has_user_groups_claims_and_acl() {
        let members = r#""user":"anna","groups":["a","b"],"claims":{"site":{"id":7}},"acl":[],"client_attrs":{"sn":"x"}"#;
        let AuthResponse::Allow(allowed) = allow(members) else {
            panic!("it is allowed");
        };
        assert_eq!(allowed.user.as_deref(), Some("anna"));
        assert_eq!(allowed.groups, ["a", "b"]);
        assert_eq!(allowed.claims["site.id"], ["7"]);
        assert_eq!(allowed.claims["client_attrs.sn"], ["x"]);
        assert_eq!(allowed.acl, Some(Value::Array(Vec::new())));
        let bare = allow(r#""user":null,"acl":null,"is_superuser":true,"message":"hello""#);
        assert_eq!(bare, AuthResponse::Allow(Box::default()));
        assert_eq!(
            parse(200, "\u{feff}{\"result\":\"deny\"}"),
            Ok(AuthResponse::Deny)
        );
        assert_eq!(parse(200, r#"{"result":"ignore"}"#), Ok(AuthResponse::Ignore));
    }

    #[test]
    fn the_earlier_expiry_counts_by_the_cluster_clock() {
        for (members, expected) in [
            (r#""expires_in_s":60"#, 61_000),
            (r#""expire_at":1800000030"#, 31_000),
            (r#""expire_at":1800000030,"expires_in_s":60"#, 31_000),
            (r#""expire_at":1800000090,"expires_in_s":60"#, 61_000),
        ] {
            let expected = Allowed {
                expires_at_ms: Some(expected),
                ..Allowed::default()
            };
            assert_eq!(
                allow(members),
                AuthResponse::Allow(Box::new(expected)),
                "{members}"
            );
        }
    }

    #[test]
    fn restrictions_that_cannot_be_enforced_refuse_the_client() {
        for (members, expected) in [
            (r#""expire_at":1800000000"#, "expired"),
            (r#""expire_at":1800000030000"#, "`expire_at`"),
            (r#""expire_at":"2030-01-01""#, "`expire_at`"),
            (r#""expires_in_s":-1"#, "`expires_in_s`"),
            (r#""expires_at":1800000030"#, "`expires_at` is not supported"),
            (
                r#""clientid_override":"c""#,
                "`clientid_override` is not supported",
            ),
        ] {
            let response = allow(members);
            let is_refused = matches!(&response, AuthResponse::Refuse(reason) if reason.contains(expected));
            assert!(is_refused, "{members}: {response:?}");
        }
    }

    #[test]
    fn only_status_200_admits_and_client_errors_refuse() {
        let refusals = [204, 400, 401, 403, 404, 422];
        for status in (100..600).filter(|status| *status != 200) {
            match parse(status, r#"{"result":"allow"}"#) {
                Ok(AuthResponse::Refuse(_)) => assert!(status == 204 || (400..500).contains(&status)),
                Err(_) => assert!(!refusals.contains(&status), "{status}"),
                other => panic!("{status}: {other:?}"),
            }
        }
    }

    #[test]
    fn partly_invalid_responses_are_errors() {
        for text in [
            "",
            "allow",
            "{}",
            "[]",
            r#"{"result":"Allow"}"#,
            r#"{"result":true}"#,
            r#"{"result":"allow","user":7}"#,
            r#"{"result":"allow","user":""}"#,
            r#"{"result":"allow","groups":{}}"#,
            r#"{"result":"allow","claims":[]}"#,
        ] {
            assert_eq!(parse(200, text), Err(ResponseError::Invalid), "{text}");
        }
    }
}
