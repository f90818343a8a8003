//! Tokens as the data of an MQTT 5.0 authentication method, at CONNECT and later.

use anyhow::{Result, bail, ensure};
use harness::{Client, ConnectOptions, Message, ctl};
use mqtt_codec::{Auth, Packet, ReasonCode};

use crate::common::*;
use crate::tokens::{SECRET, now_s, signed, token};

pub(crate) const METHOD: &str = "OAUTH2-JWT";
const ANNA_CLAIMS: &str = r#""sub":"anna","site":7"#;
const CONFIG: &str = "\
[auth]
password_file = 'FILES/users'
jwt_keys = ['FILES/key']
jwt_algorithms = ['HS256']
jwt_leeway = '0s'
[access]
rules = 'FILES/rules'
";

fn tokens() -> Result<World> {
    let rules = "allow all sites/${claim.site}/#\nallow all status\n";
    world(
        &[("key", SECRET), ("rules", rules), ("users", MADE_BY_MOSQUITTO)],
        CONFIG,
    )
}

pub(crate) fn with_token(client_id: &str, method: &str, token: &str) -> ConnectOptions {
    let options = ConnectOptions::v5(client_id).authentication_method(method);
    options.authentication_data(token.as_bytes())
}

async fn logged_in(world: &World, client_id: &str, seconds: u64) -> Result<Client> {
    let options = with_token(client_id, METHOD, &token(ANNA_CLAIMS, seconds));
    let options = options.will(Message::new("status", client_id));
    Client::connect(world.broker.mqtt_addr(), options).await
}

pub(crate) async fn send_token(client: &mut Client, token: String) -> Result<()> {
    let auth = Auth {
        reason_code: ReasonCode::ReAuthenticate,
        method: Some(METHOD.into()),
        data: Some(token.into()),
        ..Auth::default()
    };
    client.send(&Packet::Auth(auth)).await
}

pub(crate) async fn renew(client: &mut Client, token: String) -> Result<()> {
    send_token(client, token).await?;
    match client.receive_packet().await? {
        Packet::Auth(auth) if auth.reason_code == ReasonCode::Success => {
            ensure!(auth.method.as_deref() == Some(METHOD));
            Ok(())
        }
        other => bail!("expected a successful AUTH, got {other:?}"),
    }
}

#[tokio::test]
async fn both_methods_take_a_token_and_nothing_else() -> Result<()> {
    let world = tokens()?;
    for method in [METHOD, "CUSTOM-JWT"] {
        // The password file knows this user name, but the token decides.
        let mut options = with_token("c", method, &token(ANNA_CLAIMS, 3600));
        options.connect.username = Some("carl".into());
        let mut client = Client::connect(world.broker.mqtt_addr(), options).await?;
        ensure!(client.connack().properties.authentication_method.as_deref() == Some(method));
        ensure!(may_send(&mut client, "sites/7/a").await? && !may_send(&mut client, "sites/8/a").await?);
    }
    let expired = signed(r#"{"alg":"HS256"}"#, r#"{"sub":"anna","exp":1000}"#, SECRET);
    for wrong in [&expired, "", ANNA.1] {
        let options = with_token("c", METHOD, wrong).credentials(ANNA.0, ANNA.1.as_bytes());
        ensure!(world.refusal(options).await? == ReasonCode::BadUserNameOrPassword);
    }
    world.refused_for("the token has expired").await
}

#[tokio::test]
async fn a_listener_without_tokens_does_not_know_the_methods() -> Result<()> {
    let options = with_token("c", METHOD, &token(ANNA_CLAIMS, 3600));
    ensure!(with_users()?.refusal(options).await? == ReasonCode::BadAuthenticationMethod);
    Ok(())
}

#[tokio::test]
async fn a_renewal_moves_the_expiry_and_costs_no_will() -> Result<()> {
    let world = tokens()?;
    let mut watcher = logged_in(&world, "watcher", 3600).await?;
    watcher.subscribe("status", 0).await?;
    let mut renewing = logged_in(&world, "renewing", 3).await?;
    renew(&mut renewing, token(ANNA_CLAIMS, 3600)).await?;
    let mut shortened = logged_in(&world, "shortened", 3600).await?;
    renew(&mut shortened, token(ANNA_CLAIMS, 4)).await?;

    shortened
        .expect_disconnect(ReasonCode::MaximumConnectTime)
        .await?;
    ensure!(watcher.receive().await?.publication.payload() == "shortened");
    renewing.ping().await?;
    world.broker.wait_audited("token renewed", &["renewing"]).await?;
    drop(renewing);
    ensure!(watcher.receive().await?.publication.payload() == "renewing");
    Ok(())
}

#[tokio::test]
async fn a_renewed_token_brings_its_own_rights() -> Result<()> {
    let world = tokens()?;
    let mut client = logged_in(&world, "c", 3600).await?;
    ensure!(may_send(&mut client, "sites/7/a").await?);
    renew(&mut client, token(r#""sub":"anna","site":8"#, 3600)).await?;
    ensure!(may_send(&mut client, "sites/8/a").await? && !may_send(&mut client, "sites/7/a").await?);
    Ok(())
}

#[tokio::test]
async fn a_forged_token_or_that_of_another_user_ends_the_connection() -> Result<()> {
    let world = tokens()?;
    let claims = r#"{"sub":"anna","exp":99999999999}"#;
    let forged = signed(
        r#"{"alg":"HS256"}"#,
        claims,
        "another secret, just as long as that",
    );
    for wrong in [forged, token(r#""sub":"bob""#, 3600)] {
        let mut client = logged_in(&world, "c", 3600).await?;
        send_token(&mut client, wrong).await?;
        client.expect_disconnect(ReasonCode::NotAuthorized).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_token_that_the_deletion_of_its_tenant_has_revoked_renews_nothing() -> Result<()> {
    let config =
        "[auth]\njwt_keys = ['FILES/key']\njwt_algorithms = ['HS256']\n[tenants]\nfrom = ['claim']\n";
    let world = world_alone(&[("key", SECRET)], config)?;
    let issued_at = |iat: u64| token(&format!(r#""sub":"anna","tenant":"acme","iat":{iat}"#), 3600);
    let revoked = issued_at(now_s() - 60);
    let first = Client::connect(world.broker.mqtt_addr(), with_token("c", METHOD, &revoked)).await?;
    first.disconnect().await?;
    ctl(world.broker.admin_addr(), "tenants delete acme --yes", "")?;
    ctl(world.broker.admin_addr(), "tenants resume acme", "")?;

    let valid = issued_at(now_s() + 10);
    let mut client = Client::connect(world.broker.mqtt_addr(), with_token("c", METHOD, &valid)).await?;
    renew(&mut client, valid).await?;
    send_token(&mut client, revoked).await?;
    client.expect_disconnect(ReasonCode::NotAuthorized).await?;
    Ok(())
}
