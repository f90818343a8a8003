//! Converts an authenticator for JSON Web Tokens.

use access::jwt::{ANY_AUDIENCE, KeySet};
use anyhow::{Context, Result, bail, ensure};
use serde_json::json;

use super::limits::milliseconds;
use super::object::Object;
use crate::findings::Findings;
use crate::output::{Lines, Output};

/// Adds its keys to `[auth]`. A failure changes nothing.
pub(super) fn convert(source: &Object<'_>, output: &mut Output, findings: &mut Findings) -> Result<()> {
    source.forbid("precondition")?;
    for (key, only) in [
        ("from", "password"),
        ("acl_claim_name", "acl"),
        ("signature_format", "raw"),
    ] {
        ensure!(
            source.value(key).is_none_or(|value| value == only),
            "only `{key} = {only}` is supported"
        );
    }
    let mut lines = claims(source)?;
    // EMQX ignores `aud` unless `verify_claims` names it.
    if lines.get("jwt_audience").is_none() {
        lines.set("jwt_audience", ANY_AUDIENCE);
    }
    let files = key_files(source)?;
    let mut keys = KeySet::default();
    for text in &files {
        keys.add_any(text.as_bytes())?;
    }
    let mut algorithms: Vec<&str> = keys.algorithms().map(|algorithm| algorithm.as_str()).collect();
    if let Some(url) = source.value("endpoint") {
        lines.set("jwt_keys_url", url);
        if url.starts_with("https:") {
            lines.path("jwt_keys_ca", &source.service_ca(findings)?);
        }
        algorithms.extend([
            "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA",
        ]);
    }
    ensure!(!algorithms.is_empty(), "it has no key");
    algorithms.sort_unstable();
    algorithms.dedup();
    lines.set("jwt_algorithms", algorithms);
    lines.set("jwt_leeway", "0s");
    lines.validate("auth", source.node.check)?;

    let names: Vec<_> = files
        .into_iter()
        .map(|text| output.add_file("jwt-key", text).display().to_string())
        .collect();
    if !names.is_empty() {
        lines.set("jwt_keys", names);
    }
    output.section("auth").append(lines);
    if source.value("endpoint").is_some() {
        let interval = source.value("refresh_interval").unwrap_or("300");
        let seconds = interval
            .parse()
            .unwrap_or(milliseconds(interval).unwrap_or(0) / 1000);
        output.seconds("auth", "jwt_keys_interval", seconds);
    }
    source.dismiss_tuning(
        "refresh_interval max_fail_count disconnect_after_expire headers.Accept headers.accept",
    );
    let text = "check your tokens: they need `exp`, a user name in `auth.jwt_user_claim` (by default `sub`), \
                and one of `auth.jwt_algorithms`. Connections end with their token, and `is_superuser` is ignored";
    source.warn(text, findings);
    Ok(())
}

/// The contents of the files for `jwt_keys`.
fn key_files(source: &Object<'_>) -> Result<Vec<String>> {
    let is_base64 = source.is_on("secret_base64_encoded");
    let is_public = source.value("algorithm") == Some("public-key");
    if !source.node.is_version_4 {
        // EMQX 5 uses one kind of key, so a leftover of another kind must not admit anybody.
        let unused = match (source.is_on("use_jwks"), is_public) {
            (true, _) => ["secret", "public_key"],
            (false, true) => ["secret", "endpoint"],
            (false, false) => ["public_key", "endpoint"],
        };
        for key in unused {
            ensure!(
                source.value(key).is_none(),
                "`{key}` does not fit `use_jwks` and `algorithm`"
            );
        }
    }
    let mut files = Vec::new();
    if let Some(secret) = source.secret("secret")? {
        if is_base64 {
            // A key set can hold a binary secret as text.
            files.push(json!({"keys": [{"kty": "oct", "k": secret}]}).to_string());
        } else {
            files.push(secret);
        }
    }
    if let Some(key) = source.value("public_key") {
        let text = if key.contains("-----BEGIN") {
            key.to_owned()
        } else {
            text_file::read(&source.node.folders.resolve(key))?
        };
        KeySet::default().add_pem(&text)?;
        files.push(text);
    }
    Ok(files)
}

/// Converts `verify_claims`: an object, or a list of names and values.
fn claims(source: &Object<'_>) -> Result<Lines> {
    let mut lines = Lines::default();
    let claims = source.child("verify_claims");
    if source.node.is_version_4 && matches!(source.value("verifies_claims"), None | Some("off" | "false")) {
        source.node.settings.dismiss(&claims.path);
        return Ok(lines);
    }
    for claim in claims.children() {
        let name = claim.value("name").unwrap_or(claim.name());
        let expected = claim
            .text()
            .or(claim.value("value"))
            .context("`verify_claims` is not understood")?;
        let is_fixed = !expected.contains("${") && !expected.starts_with('%');
        let user = if source.node.is_version_4 {
            "%u"
        } else {
            "${username}"
        };
        match name {
            "iss" if is_fixed => lines.set("jwt_issuer", expected),
            "aud" if is_fixed && expected != ANY_AUDIENCE => lines.set("jwt_audience", expected),
            _ if expected == user && lines.get("jwt_user_claim").is_none() => {
                lines.set("jwt_user_claim", name)
            }
            _ => bail!("the claim `{name}` cannot be verified at login"),
        }
    }
    Ok(lines)
}
