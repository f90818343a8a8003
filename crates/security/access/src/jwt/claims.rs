//! Checks the claims of a token whose signature is valid.

use std::collections::{BTreeMap, VecDeque};

use serde_json::{Map, Value};

use super::{ANY_AUDIENCE, TokenError, TokenPolicy, ValidToken};

/// Maximum total size of the names and values of a client's claims. Nested claims repeat the names
/// of their parents.
const CLAIMS_BYTES_MAX: usize = 128 << 10;
/// Claims whose text is a list of words. (RFC 8693 section 4.2; `scp` is the name in Entra ID)
const WORD_LISTS: [&str; 2] = ["scope", "scp"];

pub(super) fn check(
    mut claims: Map<String, Value>,
    policy: &TokenPolicy,
    now: u64,
) -> Result<ValidToken, TokenError> {
    let has_acl = claims.get("acl").is_some_and(may_be_permissions);
    let acl = has_acl.then(|| claims.remove("acl")).flatten();
    let claims = &claims;
    // A token without expiry could never be revoked.
    let expiry = date(claims, "exp")?.ok_or(TokenError::Times)?;
    let expires_at = expiry.saturating_add(policy.leeway_seconds);
    if now >= expires_at {
        return Err(TokenError::Expired);
    }
    if date(claims, "nbf")?.is_some_and(|begin| now.saturating_add(policy.leeway_seconds) < begin) {
        return Err(TokenError::NotYet);
    }
    let names = |claim: &str, wanted: &str| texts(claims.get(claim)).iter().any(|text| text == wanted);
    if policy.issuer.as_ref().is_some_and(|issuer| !names("iss", issuer)) {
        return Err(TokenError::Issuer);
    }
    let is_for_broker = match policy.audience.as_deref() {
        Some(audience) => audience == ANY_AUDIENCE || names("aud", audience),
        // A recipient that `aud` does not name must refuse the token. (RFC 7519 section 4.1.3)
        None => claims.get("aud").is_none_or(Value::is_null),
    };
    if !is_for_broker {
        return Err(TokenError::Audience);
    }
    let user = match find(claims, &policy.user_claim) {
        Some(Value::String(name)) if !name.is_empty() => name.clone(),
        // A fraction or a larger number is rounded, so two users could get the same name.
        Some(Value::Number(number)) if !number.is_f64() => number.to_string(),
        _ => return Err(TokenError::User),
    };
    let flat = flatten(claims).ok_or(TokenError::TooLarge)?;
    let groups = match find(claims, &policy.groups_claim) {
        text @ Some(Value::String(_)) => words(text),
        _ => flat.get(&policy.groups_claim).cloned().unwrap_or_default(),
    };
    Ok(ValidToken {
        user,
        groups,
        claims: flat,
        acl,
        expires_at,
    })
}

/// Whether the claim `acl` may be meant as permissions: it has objects, topics or JSON in a text,
/// or is an empty list. Some issuers use the name for roles or levels, which are ordinary claims.
fn may_be_permissions(acl: &Value) -> bool {
    match acl {
        Value::Object(_) => true,
        Value::Array(items) => items.is_empty() || items.iter().any(may_be_permissions),
        Value::String(text) => text.contains(['/', '+', '#', '{', '[']),
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}

/// Finds a claim by its name, or by a path with dots. Names may contain dots, too.
fn find<'a>(claims: &'a Map<String, Value>, path: &str) -> Option<&'a Value> {
    let below = |(at, _)| find(claims.get(&path[..at])?.as_object()?, &path[at + 1..]);
    claims
        .get(path)
        .or_else(|| path.match_indices('.').find_map(below))
}

/// Returns the items of a list, or the words of a text.
pub(crate) fn words(value: Option<&Value>) -> Vec<String> {
    match value {
        Some(Value::String(words)) => words.split_whitespace().map(str::to_owned).collect(),
        list => texts(list),
    }
}

/// Converts claims to text, by their paths: `realm_access.roles`. A list gives all its values, also
/// those in its objects. Returns `None` if the result is too large.
pub(crate) fn flatten(members: &Map<String, Value>) -> Option<BTreeMap<String, Vec<String>>> {
    let (mut flat, mut bytes) = (BTreeMap::<String, Vec<String>>::new(), 0);
    // No rule can name the empty claim, so the broker may use it.
    let named = members.iter().filter(|(name, _)| !name.is_empty());
    let mut waiting: VecDeque<_> = named.map(|(name, value)| (name.clone(), value)).collect();
    while let Some((path, value)) = waiting.pop_front() {
        if value.is_null() {
            continue;
        }
        let mut values = texts(Some(value));
        // The whole text stays a value, so that rules can also name it.
        if WORD_LISTS.contains(&path.as_str()) && value.as_str().is_some_and(|text| text.contains(' ')) {
            values.extend(words(Some(value)));
        }
        bytes += values.iter().map(String::len).sum::<usize>();
        let members = value.as_object().into_iter().flatten();
        let members = members.map(|(name, member)| (format!("{path}.{name}"), member));
        let items = value.as_array().into_iter().flatten();
        let items = items.filter(|item| item.is_object() || item.is_array());
        for (path, inner) in members.chain(items.map(|item| (path.clone(), item))) {
            bytes += path.len();
            if bytes > CLAIMS_BYTES_MAX {
                return None;
            }
            waiting.push_back((path, inner));
        }
        flat.entry(path).or_default().extend(values);
    }
    Some(flat)
}

/// Returns a time in whole seconds since 1970. Fractions are cut off, and earlier times become 0.
fn date(claims: &Map<String, Value>, name: &str) -> Result<Option<u64>, TokenError> {
    let Some(value) = claims.get(name) else {
        return Ok(None);
    };
    let seconds = value
        .as_u64()
        .or_else(|| value.as_f64().map(|number| number as u64));
    seconds.map(Some).ok_or(TokenError::Times)
}

/// Converts a claim to text. A list has one text per item.
fn texts(value: Option<&Value>) -> Vec<String> {
    let text = |value: &Value| match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        Value::Bool(truth) => Some(truth.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    };
    match value {
        Some(Value::Array(items)) => items.iter().filter_map(text).collect(),
        value => value.and_then(text).into_iter().collect(),
    }
}
