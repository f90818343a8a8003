//! Reads the answers of services that were written for other brokers. Unlike there, an error or an
//! answer that cannot be followed never allows anything.

use percent_encoding::percent_decode;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{Allowed, AuthResponse, Received, ResponseError, json_members};
use crate::jwt::claims::{flatten, words};

/// The broker that a service was written for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, strum::Display, strum::VariantNames)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum ServicePreset {
    /// A JSON object with a `result`.
    Flotilla,
    /// The status decides.
    Emqx4,
    /// Like Flotilla, with status 204, forms and superusers.
    Emqx5,
    /// `ok`, `next` or an error, with modifiers.
    Vernemq,
    /// mosquitto-go-auth in its response mode `status`: any 2xx allows.
    GoAuth,
    /// mosquitto-go-auth in its response mode `json`: the member `ok` decides.
    GoAuthJson,
    /// mosquitto-go-auth in its response mode `text`: only the body `ok` allows.
    GoAuthText,
}

impl ServicePreset {
    /// Whether the service was written for mosquitto-go-auth, in any response mode.
    pub const fn is_go_auth(self) -> bool {
        matches!(self, Self::GoAuth | Self::GoAuthJson | Self::GoAuthText)
    }

    /// Interprets a response. `asked` has the values of the request under VerneMQ's names, since a
    /// modifier that repeats one of them changes nothing.
    pub fn read(
        self,
        status: u16,
        body: &[u8],
        asked: &Value,
        received: Received,
    ) -> Result<AuthResponse, ResponseError> {
        match (self, status) {
            (Self::Emqx4, 200) => emqx_4(body),
            (Self::Emqx5, 200) => emqx_5(body, received),
            (Self::Emqx5, 204) => Ok(AuthResponse::Allow(Box::default())),
            (Self::Vernemq, 200) => vernemq(&json_members(body)?, asked),
            (Self::GoAuth, 200..300) => go_auth_status(body),
            (Self::GoAuthJson, 200..300) => go_auth_json(&json_members(body)?),
            (Self::GoAuthText, 200..300) if body == b"ok" => Ok(AuthResponse::Allow(Box::default())),
            (Self::GoAuthText, 200..300) => Ok(AuthResponse::Deny),
            _ => AuthResponse::parse(status, body, received),
        }
    }
}

/// Allows with the `groups` and `claims` of an answer, since deny rules may depend on them. A
/// service for another broker may use these names for anything, so other types are no error.
fn allow(mut allowed: Box<Allowed>, members: &Map<String, Value>) -> Result<AuthResponse, ResponseError> {
    allowed.groups = words(members.get("groups"));
    if let Some(Value::Object(claims)) = members.get("claims") {
        let mut claims = flatten(claims).ok_or(ResponseError::Invalid)?;
        // An `acl` written for EMQX trusts these names.
        claims.retain(|name, _| !name.starts_with("client_attrs."));
        allowed.claims.extend(claims);
    }
    Ok(AuthResponse::Allow(allowed))
}

fn unsupported(name: &str) -> AuthResponse {
    AuthResponse::Refuse(format!("the modifier `{name}` is not supported"))
}

/// Whether the member `ok` has this value. Go ignores the case of its name.
fn has_ok(members: &Map<String, Value>, expected: bool) -> bool {
    members
        .iter()
        .any(|(name, value)| name.eq_ignore_ascii_case("ok") && value.as_bool() == Some(expected))
}

/// The plugin allows with any body. Here a denial in it counts, and so does the error page of a proxy.
fn go_auth_status(body: &[u8]) -> Result<AuthResponse, ResponseError> {
    if body.trim_ascii().starts_with(b"<") {
        return Err(ResponseError::Invalid);
    }
    let members = json_members(body).unwrap_or_default();
    if has_ok(&members, false) {
        return Ok(AuthResponse::Deny);
    }
    allow(Box::default(), &members)
}

fn go_auth_json(members: &Map<String, Value>) -> Result<AuthResponse, ResponseError> {
    if has_ok(members, false) || !has_ok(members, true) {
        return Ok(AuthResponse::Deny);
    }
    allow(Box::default(), members)
}

/// EMQX 4 allows with any body. Here a denial in it counts, and so does the error page of a proxy.
fn emqx_4(body: &[u8]) -> Result<AuthResponse, ResponseError> {
    let members = json_members(body).unwrap_or_default();
    if members.get("mountpoint").is_some_and(|value| value != "") {
        return Ok(unsupported("mountpoint"));
    }
    if has_ok(&members, false) {
        return Ok(AuthResponse::Deny);
    }
    let result = members.get("result").and_then(Value::as_str);
    match result.map_or(body.trim_ascii(), str::as_bytes) {
        b"ignore" | b"\"ignore\"" => Ok(AuthResponse::Ignore),
        b"deny" | b"\"deny\"" => Ok(AuthResponse::Deny),
        [b'<', ..] => Err(ResponseError::Invalid),
        _ => allow(Box::default(), &members),
    }
}

fn emqx_5(body: &[u8], received: Received) -> Result<AuthResponse, ResponseError> {
    let members = json_members(body).or_else(|error| form_members(body).ok_or(error))?;
    // EMQX does not read these, so its services may use them for anything.
    let mut known = members.clone();
    known.retain(|name, _| !["user", "groups", "claims"].contains(&name.as_str()));
    let mut allowed = match AuthResponse::of_members(&known, received)? {
        AuthResponse::Allow(allowed) => allowed,
        other => return Ok(other),
    };
    if let Some(value) = members.get("is_superuser") {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        allowed.is_superuser = text == "true" || text.parse::<u64>().is_ok_and(|number| number > 0);
    }
    allow(allowed, &members)
}

/// The fields of a form. `None`: it is none, or has a field twice.
fn form_members(body: &[u8]) -> Option<Map<String, Value>> {
    let mut members = Map::new();
    for field in std::str::from_utf8(body).ok()?.trim().split('&') {
        let (name, value) = field.split_once('=')?;
        let value = percent_decode(value.as_bytes()).decode_utf8().ok()?;
        let value = value
            .parse::<u64>()
            .map_or_else(|_| value.as_ref().into(), Value::from);
        let is_name = name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        if !is_name || members.insert(name.to_owned(), value).is_some() {
            return None;
        }
    }
    Some(members)
}

fn vernemq(members: &Map<String, Value>, asked: &Value) -> Result<AuthResponse, ResponseError> {
    match members.get("result") {
        Some(result) if result == "ok" => {}
        Some(result) if result == "next" => return Ok(AuthResponse::Ignore),
        Some(result) if result == "error" || result.get("error").is_some() => return Ok(AuthResponse::Deny),
        _ => return Err(ResponseError::Invalid),
    }
    let mut modifiers = match members.get("modifiers") {
        None => Map::new(),
        Some(Value::Array(list)) if list.is_empty() => Map::new(),
        Some(modifiers) => modifiers.as_object().ok_or(ResponseError::Invalid)?.clone(),
    };
    for topics in members
        .get("topics")
        .into_iter()
        .chain(&modifiers.remove("topics"))
    {
        match topics.as_array().map(Vec::as_slice) {
            Some([one]) if is_same_subscription(one, asked) => {}
            Some([one]) if one["qos"].as_u64() >= Some(0x80) => return Ok(AuthResponse::Deny),
            Some([]) => return Ok(AuthResponse::Deny),
            _ => return Ok(unsupported("topics")),
        }
    }
    let changed = modifiers
        .iter()
        .find(|(name, value)| asked[name.as_str()] != **value);
    let acl = ["publish_acl", "subscribe_acl"]
        .into_iter()
        .find(|name| members.contains_key(*name));
    Ok(match changed.map(|(name, _)| name.as_str()).or(acl) {
        Some(name) => unsupported(name),
        None => allow(Box::default(), members)?,
    })
}

/// Whether an entry of `topics` repeats the request, and turns no subscription option on.
fn is_same_subscription(entry: &Value, asked: &Value) -> bool {
    let is_neutral = |(name, value): (&String, &Value)| match name.as_str() {
        "topic" | "qos" => true,
        "no_local" | "rap" => value.as_bool() == Some(false),
        "retain_handling" => value == "send_retain",
        _ => false,
    };
    entry["topic"] == asked["topic"]
        && entry["qos"] == asked["qos"]
        && entry
            .as_object()
            .is_some_and(|members| members.iter().all(is_neutral))
}

#[cfg(test)]
mod tests {
    use super::ServicePreset::{Emqx4, Emqx5, Flotilla, GoAuth, GoAuthJson, GoAuthText, Vernemq};
    use super::*;

    fn read(dialect: ServicePreset, status: u16, body: &str) -> &'static str {
        let asked = serde_json::json!({"topic": "a", "qos": 1, "mountpoint": ""});
        match dialect.read(
            status,
            body.as_bytes(),
            &asked,
            Received {
                cluster_ms: 0,
                wall_ms: 0,
            },
        ) {
            Ok(AuthResponse::Allow(allowed)) if allowed.is_superuser => "superuser",
            Ok(AuthResponse::Allow(_)) => "allow",
            Ok(AuthResponse::Ignore) => "ignore",
            Ok(AuthResponse::Deny | AuthResponse::Refuse(_)) => "deny",
            Err(_) => "error",
        }
    }

    #[test]
    fn only_a_clear_answer_allows() {
        let superuser = r#"{"result":"allow","is_superuser":true}"#;
        for (dialect, status, body, expected) in [
            (Flotilla, 200, superuser, "allow"),
            (Flotilla, 204, "", "deny"),
            (Emqx5, 200, superuser, "superuser"),
            (Emqx5, 200, "result=allow&is_superuser=false", "allow"),
            (Emqx5, 204, "", "allow"),
            (
                Emqx5,
                200,
                r#"{"result":"allow","clientid_override":""}"#,
                "allow",
            ),
            (
                Emqx5,
                200,
                r#"{"result":"allow","user":{},"groups":{},"claims":[]}"#,
                "allow",
            ),
            (Emqx5, 200, "", "error"),
            (Emqx5, 200, "{\"a=&result=allow", "error"),
            (Emqx5, 200, "result=deny&result=allow", "error"),
            (Emqx5, 403, superuser, "deny"),
            (Emqx5, 500, "", "error"),
            (Emqx4, 200, "", "allow"),
            (Emqx4, 200, "ignore", "ignore"),
            (Emqx4, 200, "<html>", "error"),
            (Emqx4, 204, "", "deny"),
            (Emqx4, 200, r#"{"mountpoint":"a/"}"#, "deny"),
            (Emqx4, 200, r#"{"Ok":false}"#, "deny"),
            (GoAuth, 204, "", "allow"),
            (GoAuth, 200, r#"{"Ok":false}"#, "deny"),
            (GoAuth, 200, "<html>", "error"),
            (GoAuth, 401, "", "deny"),
            (GoAuth, 500, "", "error"),
            (GoAuthJson, 201, r#"{"Ok":true,"Error":""}"#, "allow"),
            (GoAuthJson, 200, r#"{"OK":true,"ok":false}"#, "deny"),
            (GoAuthJson, 200, r#"{"ok":"true"}"#, "deny"),
            (GoAuthJson, 200, superuser, "deny"),
            (GoAuthJson, 200, "ok", "error"),
            (GoAuthJson, 403, r#"{"ok":true}"#, "deny"),
            (GoAuthText, 200, "ok", "allow"),
            (GoAuthText, 200, "not ok", "deny"),
            (GoAuthText, 204, "", "deny"),
            (Vernemq, 200, r#"{"result":"next"}"#, "ignore"),
            (Vernemq, 200, r#"{"result":{"error":"no"}}"#, "deny"),
            (Vernemq, 200, superuser, "error"),
        ] {
            assert_eq!(
                read(dialect, status, body),
                expected,
                "{dialect:?} {status} {body}"
            );
        }
    }

    #[test]
    fn presets_read_groups_and_claims_but_rename_nobody() {
        let expected = AuthResponse::Allow(Box::new(Allowed {
            groups: vec!["guests".to_owned()],
            claims: [("role".to_owned(), vec!["guest".to_owned()])].into(),
            ..Allowed::default()
        }));
        let received = Received {
            cluster_ms: 0,
            wall_ms: 0,
        };
        for (dialect, result) in [(Emqx4, "allow"), (Emqx5, "allow"), (Vernemq, "ok")] {
            let claims = serde_json::json!({"role": "guest", "client_attrs.site": "a"});
            let body =
                serde_json::json!({"result": result, "user": "root", "groups": ["guests"], "claims": claims});
            let answer = dialect.read(200, body.to_string().as_bytes(), &Value::Null, received);
            assert_eq!(answer.as_ref(), Ok(&expected), "{dialect:?}");
        }
    }

    #[test]
    fn a_modifier_allows_only_if_it_changes_nothing() {
        for (member, expected) in [
            (r#""modifiers":{"mountpoint":"","topic":"a"}"#, "allow"),
            (r#""modifiers":{"topic":"b"}"#, "deny"),
            (r#""modifiers":{"max_message_size":1}"#, "deny"),
            (r#""topics":[{"topic":"a","qos":1}]"#, "allow"),
            (r#""topics":[{"topic":"a","qos":128}]"#, "deny"),
            (r#""modifiers":{"topics":[{"topic":"b","qos":1}]}"#, "deny"),
        ] {
            assert_eq!(
                read(Vernemq, 200, &format!("{{\"result\":\"ok\",{member}}}")),
                expected,
                "{member}"
            );
        }
    }
}
