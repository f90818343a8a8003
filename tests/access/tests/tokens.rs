//! JSON Web Tokens as passwords.

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use harness::{ConnectOptions, Message};
use mqtt_codec::ReasonCode;

use crate::common::*;

pub(crate) const SECRET: &str = "0123456789abcdef0123456789abcdef";
const CONFIG: &str = "\
[auth]
jwt_keys = ['FILES/key']
jwt_algorithms = ['HS256']
jwt_leeway = '0s'
[access]
rules = 'FILES/rules'
";
const RULES: &str = "\
allow all sites/${claim.site}/# group=staff
allow publish reports/${user}
";

pub(crate) fn signed(header: &str, claims: &str, secret: &str) -> String {
    let part = |text: &[u8]| URL_SAFE_NO_PAD.encode(text);
    let message = format!("{}.{}", part(header.as_bytes()), part(claims.as_bytes()));
    let tag = hmac::sign(
        &hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()),
        message.as_bytes(),
    );
    format!("{message}.{}", part(tag.as_ref()))
}

pub(crate) fn now_s() -> u64 {
    #[allow(clippy::disallowed_methods, reason = "the system clock is after 1970")]
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    now.as_secs()
}

/// A token with these claims that is valid for this many seconds.
pub(crate) fn token(claims: &str, seconds: u64) -> String {
    let claims = format!("{{{claims},\"exp\":{}}}", now_s() + seconds);
    signed(r#"{"alg":"HS256"}"#, &claims, SECRET)
}

fn tokens() -> Result<World> {
    world(&[("key", SECRET), ("rules", RULES)], CONFIG)
}

#[tokio::test]
async fn user_groups_and_claims_come_from_the_token() -> Result<()> {
    let world = tokens()?;
    let good = token(r#""sub":"anna","groups":["staff"],"site":7"#, 3600);
    // The user name in the CONNECT is ignored.
    let mut anna = world.client(("unused", &good), ConnectOptions::v5("c-1")).await?;
    ensure!(anna.subscribe("sites/7/#", 1).await? == ReasonCode::GrantedQoS1);
    ensure!(anna.subscribe("sites/8/#", 1).await? == ReasonCode::NotAuthorized);
    let report = anna.publish(Message::new("reports/anna", "x").qos(1)).await?;
    ensure!((report as u8) < 0x80, "{report:?}");
    let report = anna.publish(Message::new("reports/unused", "x").qos(1)).await?;
    ensure!(report == ReasonCode::NotAuthorized, "{report:?}");
    let outsider = token(r#""sub":"bob","site":7"#, 3600);
    let mut bob = world.client(("", &outsider), ConnectOptions::v311("c-2")).await?;
    ensure!(bob.subscribe("sites/7/#", 1).await? as u8 == 0x80);
    Ok(())
}

#[tokio::test]
async fn forged_and_expired_tokens_are_refused() -> Result<()> {
    let world = tokens()?;
    let claims = r#"{"sub":"anna","exp":99999999999}"#;
    for wrong in [
        signed(
            r#"{"alg":"HS256"}"#,
            claims,
            "another secret, just as long as that",
        ),
        signed(r#"{"alg":"none"}"#, claims, SECRET),
        signed(r#"{"alg":"HS256"}"#, r#"{"sub":"anna"}"#, SECRET),
        signed(r#"{"alg":"HS256"}"#, r#"{"sub":"anna","exp":1000}"#, SECRET),
        "not a token".to_owned(),
    ] {
        let refused = world
            .refusal(ConnectOptions::v5("c").credentials("anna", wrong.as_bytes()))
            .await?;
        ensure!(
            refused == ReasonCode::BadUserNameOrPassword,
            "{wrong}: {refused:?}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn a_connection_ends_when_its_token_expires() -> Result<()> {
    let world = tokens()?;
    let mut anna = world
        .client(("", &token(r#""sub":"anna""#, 2)), ConnectOptions::v5("c-1"))
        .await?;
    let mut bob = world
        .client(("", &token(r#""sub":"bob""#, 3600)), ConnectOptions::v5("c-2"))
        .await?;
    anna.expect_disconnect(ReasonCode::MaximumConnectTime).await?;
    bob.ping().await?;
    ensure!(world.counter("flotilla_connections_closed_total{reason=\"credentials_expired\"}")? == 1);
    Ok(())
}

#[tokio::test]
async fn the_reason_for_a_refused_token_reaches_operators_only() -> Result<()> {
    let config = CONFIG.replace("[access]", "jwt_audience = 'mqtt'\n[access]");
    let world = world(&[("key", SECRET), ("rules", RULES)], &config)?;
    let expired = signed(r#"{"alg":"HS256"}"#, r#"{"sub":"anna","exp":1000}"#, SECRET);
    let restricted = r#""sub":"anna","aud":"mqtt","acl":{"read":["a"]}"#;
    for (token, reason) in [
        (expired, "the token has expired"),
        (token(r#""sub":"anna","aud":"web""#, 60), "another audience"),
        (token(restricted, 60), "acl cannot be enforced"),
    ] {
        let options = ConnectOptions::v5("c").credentials("anna", token.as_bytes());
        let told = world.connack(options).await?.properties.reason_string;
        ensure!(
            told.as_deref() == Some("user name or password is wrong"),
            "{told:?}"
        );
        let refusals = world.broker.admin_get("/api/v1/refusals")?;
        ensure!(
            refusals.contains(reason) && !refusals.contains(&token),
            "{refusals}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn a_token_for_another_application_logs_in_only_if_any_audience_is_accepted() -> Result<()> {
    const WARNING: &str = "tokens that the issuer made for other applications";
    let for_canteen = token(r#""sub":"anna","aud":"canteen""#, 3600);
    let options = ConnectOptions::v5("c").credentials("anna", for_canteen.as_bytes());
    let closed = tokens()?;
    ensure!(closed.refusal(options.clone()).await? == ReasonCode::BadUserNameOrPassword);
    closed.refused_for("set auth.jwt_audience").await?;
    ensure!(!closed.broker.log().contains(WARNING));

    let config = CONFIG.replace("[access]", "jwt_audience = '*'\n[access]");
    let open = world(&[("key", SECRET), ("rules", RULES)], &config)?;
    ensure!(open.connack(options).await?.reason_code == ReasonCode::Success);
    ensure!(open.broker.log().contains(WARNING));
    Ok(())
}

#[tokio::test]
async fn an_acl_claim_precedes_the_rules_for_all_that_a_client_does() -> Result<()> {
    let world = tokens()?;
    let with_acl = |entries: &str| token(&format!(r#""sub":"anna","acl":[{entries}]"#), 3600);
    let reader = with_acl(r#"{"permission":"allow","action":"subscribe","topic":"own/#","qos":[0]}"#);
    let writer = with_acl(
        r#"{"permission":"deny","action":"publish","topic":"reports/+","retain":true},
           {"permission":"allow","action":"publish","topic":"own/${clientid}"}"#,
    );
    let mut reader = world.client(("", &reader), ConnectOptions::v5("reader")).await?;
    ensure!(reader.subscribe("own/#", 1).await? == ReasonCode::NotAuthorized);
    ensure!(reader.subscribe("own/#", 0).await? == ReasonCode::Success);

    let options = ConnectOptions::v5("w")
        .persistent()
        .will(Message::new("own/w", "gone"));
    let mut writer = world.client(("", &writer), options).await?;
    let report = || Message::new("reports/anna", "x").qos(1);
    ensure!(writer.publish(report()).await? != ReasonCode::NotAuthorized);
    ensure!(writer.publish(report().retain()).await? == ReasonCode::NotAuthorized);
    // The shard publishes these two later, when only the rules are known.
    writer.publish(Message::new("own/w", "once").qos(2)).await?;
    drop(writer);
    for payload in ["once", "gone"] {
        ensure!(reader.receive().await?.publication.payload() == payload.as_bytes());
    }
    Ok(())
}
