//! Text that a client has chosen cannot control a terminal, whichever command or log shows it.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Client, ConnectOptions, Message, wait_for};

use crate::common::*;

/// MQTT forbids control characters in names, but not a change of direction.
const NAME: &str = "left\u{202e}right";
const PAYLOAD: &str = "a\u{1b}[2J\u{9b}\u{202e}\rb";

#[track_caller]
fn assert_escaped(output: &str, source: &str) {
    let is_raw = |character| ['\u{1b}', '\u{9b}', '\u{202e}'].contains(&character);
    assert!(
        output.contains("202e") && !output.contains(is_raw),
        "{source}: {output:?}"
    );
}

async fn world_with_client(log_format: &str) -> Result<(World, Client)> {
    let world = world(&[], &format!("[log]\nformat = '{log_format}'\n"))?;
    world.ctl("rules add 'deny all safe/#' 'allow all open/#'")?;
    let mut client = Client::connect(world.broker.mqtt_addr(), ConnectOptions::v5(NAME).persistent()).await?;
    client.subscribe(&format!("open/{NAME}"), 1).await?;
    client.subscribe("$share/g/open/jobs", 1).await?;
    client
        .publish(Message::new(&format!("safe/{NAME}"), "").qos(1))
        .await?;
    client
        .publish(Message::new("open/a", PAYLOAD).qos(1).retain())
        .await?;
    Ok((world, client))
}

#[tokio::test]
async fn tables_json_errors_and_logs_are_escaped() -> Result<()> {
    for (log_format, output) in [("text", "table"), ("json", "json")] {
        let (world, _client) = world_with_client(log_format).await?;
        world.ctl(&format!("bans add --client {NAME}x"))?;
        for command in [
            "clients",
            "clients show NAME",
            "subscriptions",
            "routes",
            "explain open/jobs",
            "refusals",
            "retained",
            "retained backup",
            "sessions backup",
            "bans",
            "bans export",
            "rules disable --dry-run",
        ] {
            let line = format!("{} --output {output}", command.replace("NAME", NAME));
            assert_escaped(&world.ctl(&line)?, &line);
        }
        let error = world
            .ctl(&format!("clients show {NAME}y"))
            .unwrap_err()
            .to_string();
        assert_escaped(error.split_once("flotilla:").unwrap().1, "error");
        wait_for(
            async || world.broker.log().contains("safe/"),
            Duration::from_secs(20),
        )
        .await?;
        assert_escaped(&world.broker.log(), "log");
    }
    Ok(())
}

#[tokio::test]
async fn payloads_are_escaped_on_a_terminal_and_exact_in_a_pipe() -> Result<()> {
    let (world, _client) = world_with_client("text").await?;
    ensure!(world.ctl("retained show open/a")? == format!("{PAYLOAD}\n"));
    let (admin, mqtt) = (world.broker.admin_addr(), world.broker.mqtt_addr());
    for line in [
        format!("ctl --admin {admin} retained show open/a"),
        format!("sub -h {} -p {} -t open/a -C 1", mqtt.ip(), mqtt.port()),
    ] {
        let output = std::process::Command::new("script")
            .env("PROGRAM", harness::flotilla(admin)?.get_program())
            .args(["-qec", &format!("\"$PROGRAM\" {line}"), "/dev/null"])
            .output()
            .context("running `script` of util-linux, which provides a terminal")?;
        assert_escaped(&String::from_utf8(output.stdout)?, &line);
    }
    Ok(())
}
