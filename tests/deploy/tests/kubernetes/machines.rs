//! The procedures of `backup.md` and `recovery.md` for a machine without Kubernetes. The test stands
//! in for systemd.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use harness::program;

use super::load::{Load, expect_queued, queue_messages};
use super::release::blocks;
use crate::support::sandbox::{self, Sandbox};

const ADDRESS: &str = "127.0.0.1:1883";
const CONFIG: &str = "etc/flotilla.toml";

#[test]
#[cfg_attr(any(missing = "mount", missing = "ip"), ignore = "needs root and ip")]
fn a_node_is_saved_restored_and_recovered() -> Result<()> {
    sandbox::run(|sandbox| {
        let address: SocketAddr = ADDRESS.parse()?;
        sandbox.link("bin/flotilla", &program()?)?;
        sandbox.write(
            CONFIG,
            format!("[[listeners]]\nname = 'mqtt'\nbind = '{ADDRESS}'\n"),
        )?;
        follow(sandbox, "mkdir backups\nsystemctl start flotilla")?;
        queue_messages(sandbox, address)?;

        let load = Load::start(address)?;
        for section in ["Back up a running cluster", "Data directories"] {
            let [commands] = blocks(section, "sh")?;
            follow(sandbox, &commands)?;
            load.expect_progress()?;
        }
        let [preview, recover, _, _] = blocks("Recover from a lost majority", "sh")?;
        stop(sandbox)?;
        let previewed = follow(sandbox, &preview);
        ensure!(previewed.is_err_and(|error| error.to_string().contains("Nothing was changed")));
        follow(sandbox, &recover)?;
        start(sandbox)?;
        load.expect_progress()?;
        recover_from_an_export(sandbox)?;
        load.judge()?;

        restore_into_an_empty_node(sandbox)?;
        expect_queued(sandbox, address)?;
        for section in ["Restore into a running cluster", "Restore one part"] {
            let [commands] = blocks(section, "sh")?;
            follow(sandbox, &commands)?;
        }
        Ok(())
    })
}

fn recover_from_an_export(sandbox: &Sandbox) -> Result<()> {
    let [export, recover] = blocks("Recover from several disks", "sh")?;
    stop(sandbox)?;
    follow(sandbox, &export)?;
    sandbox.shell("mv /var/lib/flotilla /var/lib/exported && mkdir /var/lib/flotilla")?;
    follow(sandbox, &recover)?;
    start(sandbox)
}

fn restore_into_an_empty_node(sandbox: &Sandbox) -> Result<()> {
    let section = "Restore into an empty cluster";
    let [restore] = blocks(section, "sh")?;
    let [waiting] = blocks(section, "toml")?;
    let [rehearse] = blocks("Rehearse", "sh")?;
    sandbox.write(
        CONFIG,
        format!("{waiting}\n[[listeners]]\nname = 'mqtt'\nbind = '{ADDRESS}'\n"),
    )?;
    for commands in [rehearse, restore] {
        stop(sandbox)?;
        sandbox.shell("rm -rf /var/lib/lost && mv /var/lib/flotilla /var/lib/lost")?;
        follow(sandbox, &commands)?;
    }
    Ok(())
}

/// Runs commands of the manual, with its folders in the sandbox.
fn follow(sandbox: &Sandbox, commands: &str) -> Result<()> {
    let commands = commands
        .replace("/etc/flotilla/", "etc/")
        .replace("/var/backups/flotilla", "backups")
        .replace("/backup/", "")
        .replace("runuser -u flotilla -- flotilla", "FLOTILLA_NO_CONFIG=1 flotilla");
    for line in commands.lines() {
        let words: Vec<&str> = line.split(' ').collect();
        match words[..] {
            ["systemctl", "start", ..] => start(sandbox)?,
            ["systemctl", "stop", ..] => stop(sandbox)?,
            ["systemctl", "restart", ..] => stop(sandbox).and_then(|()| start(sandbox))?,
            _ => drop(sandbox.shell(line)?),
        }
    }
    Ok(())
}

fn start(sandbox: &Sandbox) -> Result<()> {
    let node = format!("flotilla start --config {CONFIG} --data-dir /var/lib/flotilla");
    sandbox.shell(&format!("{node} & echo $! > pid")).map(drop)
}

fn stop(sandbox: &Sandbox) -> Result<()> {
    sandbox.shell("kill $(cat pid)")?;
    sandbox.wait_for("! test -e /proc/$(cat pid)/exe").map(drop)
}
