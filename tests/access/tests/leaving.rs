//! The timers of retired devices and removed users.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use harness::{Client, ConnectOptions, Message, ctl};
use serde_json::Value;

use crate::common::*;
use crate::tokens::{SECRET, token};

const CONFIG: &str = "[tenants]\nfrom = ['user']\n[mqtt]\ndelayed_messages = true\n";

/// Adds the user `acme.NAME`, whose client `NAME` sets timers for `NAME/0` and so on.
async fn set_timers(world: &World, name: &str, count: usize) -> Result<Client> {
    let user = format!("acme.{name}");
    ctl(
        world.broker.admin_addr(),
        &format!("users add {user}"),
        "correct horse\n",
    )?;
    let mut client = world
        .client((&user, "correct horse"), ConnectOptions::v5(name))
        .await?;
    for number in 0..count {
        let timer = Message::new(&format!("$delayed/900/{name}/{number}"), "x");
        ensure!(!client.publish(timer.qos(1).retain()).await?.is_error());
    }
    Ok(client)
}

fn pending(world: &World, query: &str) -> Result<usize> {
    let page: Value = serde_json::from_str(&world.broker.admin_get(&format!("/api/v1/timers?{query}"))?)?;
    Ok(page["items"].as_array().map_or(0, Vec::len))
}

/// The warnings of a command that succeeds.
fn warnings(admin: SocketAddr, line: &str) -> Result<String> {
    let output = harness::flotilla(admin)?
        .arg("ctl")
        .args(line.split(' '))
        .output()?;
    ensure!(output.status.success(), "{line}: {output:?}");
    Ok(String::from_utf8(output.stderr)?)
}

#[tokio::test]
async fn retiring_a_device_cancels_only_its_timers() -> Result<()> {
    let world = world(&[], CONFIG)?;
    let _clients = [
        set_timers(&world, "sensor", 40).await?,
        set_timers(&world, "owner", 3).await?,
    ];
    ensure!(pending(&world, "client=acme/sensor")? == 40);
    let retired = ctl(world.broker.admin_addr(), "clients retire acme/sensor", "")?;
    ensure!(
        retired
            .lines()
            .any(|line| line.starts_with("timers") && line.ends_with(" 40")),
        "{retired}"
    );
    ensure!(pending(&world, "")? == 3 && pending(&world, "user=acme.owner")? == 3);
    Ok(())
}

#[tokio::test]
async fn a_removed_user_keeps_its_timers_until_they_are_cancelled() -> Result<()> {
    let world = world(&[], CONFIG)?;
    let admin = world.broker.admin_addr();
    for (name, count) in [("guest", 2), ("rotated", 5), ("idle", 0)] {
        set_timers(&world, name, count).await?;
    }
    ensure!(!warnings(admin, "users remove acme.idle")?.contains("has"));
    let told = warnings(admin, "users remove acme.rotated")?;
    ensure!(
        told.contains("has 5 timers") && pending(&world, "")? == 7,
        "{told}"
    );
    warnings(admin, "users remove acme.guest --cancel-timers")?;
    ensure!(pending(&world, "")? == 5);
    world
        .broker
        .wait_audited("timers cancelled", &["acme.guest", "cancelled=2"])
        .await?;

    warnings(admin, "users remove acme.rotated --cancel-timers")?;
    ensure!(pending(&world, "")? == 0);
    ensure!(ctl(admin, "users remove acme.rotated --cancel-timers", "").is_err());
    Ok(())
}

#[tokio::test]
async fn a_will_that_would_set_a_timer_counts_as_one() -> Result<()> {
    let world = world(&[], CONFIG)?;
    let admin = world.broker.admin_addr();
    ctl(admin, "users add acme.guest", "correct horse\n")?;
    let will = Message::new("$delayed/900/door", "open").qos(1);
    let options = ConnectOptions::v5("guest").persistent().delayed_will(will, 600);
    drop(world.client(("acme.guest", "correct horse"), options).await?);
    world.wait_offline("acme%2Fguest").await?;
    let has_will = || {
        anyhow::Ok(
            world
                .broker
                .admin_get("/api/v1/clients/acme%2Fguest")?
                .contains("acme/door"),
        )
    };
    ensure!(warnings(admin, "users remove acme.guest")?.contains("has 1 timer") && has_will()?);
    warnings(admin, "users remove acme.guest --cancel-timers")?;
    ensure!(!has_will()?);
    Ok(())
}

#[tokio::test]
async fn the_timers_of_a_namesake_in_another_tenant_are_not_cancelled() -> Result<()> {
    let config = CONFIG.replace("'user'", "'claim'")
        + "[auth]\njwt_keys = ['FILES/key']\njwt_algorithms = ['HS256']\n";
    let world = world(&[("key", SECRET)], &config)?;
    let admin = world.broker.admin_addr();
    for tenant in ["acme", "globex"] {
        let token = token(&format!(r#""sub":7,"tenant":"{tenant}""#), 3600);
        let mut client = world.client(("", &token), ConnectOptions::v5("phone")).await?;
        client
            .publish(Message::new("$delayed/900/door", "open").qos(1))
            .await?;
    }
    let refused = ctl(admin, "users remove 7 --cancel-timers", "");
    ensure!(refused.is_err_and(|error| error.to_string().contains("2 tenants")));
    ctl(admin, "timers cancel --filter 'acme/#' --user 8", "")?;
    ensure!(pending(&world, "user=7")? == 2);
    ctl(admin, "timers cancel --filter 'acme/#' --user 7", "")?;
    ensure!(pending(&world, "")? == 1 && pending(&world, "client=globex/phone")? == 1);
    Ok(())
}
