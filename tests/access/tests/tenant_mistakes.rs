//! Mistakes that would mix tenants: rules for clients without a tenant, and tenants from user
//! names.

use anyhow::{Result, ensure};
use harness::{ConnectOptions, LIMIT, ctl, wait_for};

use crate::common::*;
use crate::tokens::{SECRET, token};

const CONFIG: &str = "[auth]\npassword_file = 'FILES/users'\n[access]\nrules = 'FILES/rules'\n\
                      [tenants]\nfrom = ['user']\nwithout = 'allow'\n";
const OPENS_ALL: &str = "any client without a tenant";

#[tokio::test]
async fn a_mistyped_user_gets_nothing_from_a_rule_for_any_tenant() -> Result<()> {
    let users = MADE_BY_MOSQUITTO
        .replace("anna", "acme_anna")
        .replace("carl", "acme.carl");
    let world = world(&[("users", &users), ("rules", "allow all # tenant=*\n")], CONFIG)?;
    let mut anna = world
        .client(("acme_anna", ANNA.1), ConnectOptions::v5("anna"))
        .await?;
    let mut carl = world
        .client(("acme.carl", CARL.1), ConnectOptions::v5("carl"))
        .await?;
    ensure!(!may_send(&mut anna, "acme/door").await? && may_send(&mut carl, "door").await?);
    ensure!(!world.broker.log().contains(OPENS_ALL));
    Ok(())
}

#[tokio::test]
async fn rules_that_open_all_tenants_cause_a_warning_in_a_file_and_in_the_cluster() -> Result<()> {
    let mut world = world_alone(&[("users", ""), ("rules", "allow all #\n")], CONFIG)?;
    ensure!(
        world
            .broker
            .log()
            .contains(&format!("rules, line 1: {OPENS_ALL}"))
    );
    ctl(
        world.broker.admin_addr(),
        "rules add 'allow subscribe +/orders/#'",
        "",
    )?;
    ensure!(world.broker.admin_get("/api/v1/rules")?.contains(OPENS_ALL));
    world.broker.restart()?;
    let stored = format!("the cluster's rules, line 1: {OPENS_ALL}");
    wait_for(async || world.broker.log().contains(&stored), LIMIT).await
}

#[test]
fn tenants_from_the_user_names_of_tokens_cause_a_warning() -> Result<()> {
    for (from, is_risky) in [("'claim', 'user'", true), ("'claim'", false)] {
        let config = format!(
            "[auth]\njwt_keys = ['FILES/key']\njwt_algorithms = ['HS256']\n[tenants]\nfrom = [{from}]\n"
        );
        let log = world_alone(&[("key", SECRET)], &config)?.broker.log();
        ensure!(log.contains("share the tenant `john`") == is_risky, "{log}");
    }
    Ok(())
}

#[tokio::test]
async fn a_denial_for_clients_without_a_tenant_precedes_their_acl() -> Result<()> {
    let rules = "allow all +/orders user=billing\ndeny all # no-tenant\n";
    let config = "[auth]\njwt_keys = ['FILES/key']\njwt_algorithms = ['HS256']\n[access]\nrules = 'FILES/rules'\n\
                  [tenants]\nfrom = ['claim']\nwithout = 'allow'\n";
    let world = world(&[("key", SECRET), ("rules", rules)], config)?;
    let entries = r##"[{"permission":"allow","action":"all","topic":"#"}]"##;
    for acl in [entries, r##"{"all":["#"]}"##] {
        for (claims, expected) in [
            (r#""sub":"anna","tenant":"acme""#, [true, true]),
            (r#""sub":"anna""#, [false, false]),
            (r#""sub":"billing""#, [true, false]),
        ] {
            let token = token(&format!("{claims},\"acl\":{acl}"), 3600);
            let mut client = world.client(("", &token), ConnectOptions::v5("")).await?;
            let allowed = [
                may_send(&mut client, "acme/orders").await?,
                may_send(&mut client, "acme/door").await?,
            ];
            ensure!(allowed == expected, "{claims} {acl}: {allowed:?}");
        }
    }
    Ok(())
}
