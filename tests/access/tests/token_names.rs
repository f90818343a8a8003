//! Clients that send a token as their user name.

use anyhow::{Result, ensure};
use harness::{ConnectOptions, ctl};
use mqtt_codec::ReasonCode;

use crate::common::*;
use crate::leaks::ensure_none;

const TOKEN: &str = "eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJtZXRlciJ9.c2lnbmF0dXJl";
const DIGEST: &str = "jwt:06ad9a3f71c51071c72f229eb938011b";
const CONFIG: &str = "[auth]\npassword_file = 'FILES/users'\n[access]\nrules = 'FILES/rules'\n\
                      [mqtt]\nsender_properties = ['#']\npresence_events = true\n";

#[tokio::test]
async fn a_token_is_shown_found_and_banned_by_its_digest() -> Result<()> {
    let users = MADE_BY_MOSQUITTO.replace("anna", TOKEN);
    let rules = format!("allow all open user={TOKEN}\nallow subscribe $SYS/# user=carl\n");
    let world = world_alone(&[("users", &users), ("rules", &rules)], CONFIG)?;
    let mut watcher = world.client(CARL, ConnectOptions::v5("watcher")).await?;
    watcher
        .subscribe("$SYS/brokers/+/clients/meter/connected", 1)
        .await?;
    let login = |password: &str| ConnectOptions::v5("meter").credentials(TOKEN, password.as_bytes());
    world.refusal(login("wrong")).await?;
    let mut meter = world.client((TOKEN, ANNA.1), ConnectOptions::v5("meter")).await?;
    meter.subscribe("open", 1).await?;
    ensure!(!may_send(&mut meter, "closed").await?);
    ensure!(may_send(&mut meter, "open").await?, "rules get the original");

    let properties = meter.receive().await?.publication.properties().user_properties;
    let presence = watcher.receive().await?.publication.payload();
    let mut shown = vec![format!("{properties:?}"), String::from_utf8(presence.to_vec())?];
    for list in ["clients?", "clients?address=127.0.0.1&", "refusals?"] {
        for user in [TOKEN, DIGEST] {
            shown.push(world.broker.admin_get(&format!("/api/v1/{list}user={user}"))?);
        }
    }
    ctl(
        world.broker.admin_addr(),
        &format!("bans add --user {DIGEST}"),
        "",
    )?;
    meter.expect_disconnect(ReasonCode::NotAuthorized).await?;
    ensure!(world.refusal(login(ANNA.1)).await? == ReasonCode::Banned);
    world.broker.wait_audited("connect refused", &[DIGEST]).await?;
    shown.push(world.broker.log());
    for text in shown {
        ensure!(text.contains(DIGEST), "{text}");
        ensure_none(&text, &[TOKEN.to_owned()])?;
    }
    Ok(())
}

#[tokio::test]
async fn a_ban_that_is_entered_with_a_token_keeps_only_the_digest() -> Result<()> {
    let users = MADE_BY_MOSQUITTO.replace("anna", TOKEN);
    let world = world_alone(&[("users", &users), ("rules", "allow all #\n")], CONFIG)?;
    let run = |line: &str| ctl(world.broker.admin_addr(), line, "");
    run(&format!("bans add --user {TOKEN}{}", "A".repeat(2000)))?;
    for lifted in [TOKEN, DIGEST] {
        run(&format!("bans add --user {TOKEN}"))?;
        let login = ConnectOptions::v5("meter").credentials(TOKEN, ANNA.1.as_bytes());
        ensure!(world.refusal(login).await? == ReasonCode::Banned);
        world.broker.wait_audited("ban added", &[DIGEST]).await?;
        for text in [world.broker.admin_get("/api/v1/bans")?, world.broker.log()] {
            ensure!(text.contains(DIGEST), "{text}");
            ensure_none(&text, &[TOKEN.to_owned()])?;
        }
        run(&format!("bans remove --user {lifted}"))?;
    }
    world.client((TOKEN, ANNA.1), ConnectOptions::v5("meter")).await?;
    Ok(())
}
