//! The Debian package on an emulated machine, installed by the manual's commands. The machine
//! loses its power under load.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use harness::{Client, ConnectOptions, Message, ReasonCode};

use crate::packages::Release;
use crate::support::debian::{DATA_DISK, DebianMachine, MQTT_PORT};
use crate::support::manual::code_blocks;

/// Messages that await their acknowledgement when the power fails.
const IN_FLIGHT: usize = 32;
const WAIT_UNTIL_READY: &str = "timeout 500 sh -c 'until flotilla health; do sleep 1; done' ||
    { journalctl -u flotilla -n 50; false; }";

/// A machine with the package, whose data directory is a disk with this file system. The unit gets
/// these further lines.
async fn installed(file_system: &str, unit_lines: &str) -> Result<DebianMachine> {
    let release = Release::make("deb")?;
    let machine = DebianMachine::start(Path::new(&release.file(".deb")?)).await?;
    let disk = format!(
        "mkfs.{file_system} -q {DATA_DISK}
         echo '{DATA_DISK} /var/lib/flotilla {file_system} defaults 0 0' >>/etc/fstab
         mkdir /var/lib/flotilla
         mount /var/lib/flotilla"
    );
    machine.shell(&disk).await?;
    let blocks = code_blocks("docs/first-steps/install.md")?;
    let install = blocks.iter().find(|block| block.section == "Debian and Ubuntu");
    machine
        .shell(&install.context("the manual's commands")?.text)
        .await?;
    let configure = format!(
        r#"printf '[[listeners]]\nname = "outside"\nbind = "0.0.0.0:{MQTT_PORT}"\ninsecure = true\n' >>/etc/flotilla/flotilla.toml
           mkdir /etc/systemd/system/flotilla.service.d
           printf '[Service]\n{unit_lines}\n' >/etc/systemd/system/flotilla.service.d/test.conf
           systemctl daemon-reload
           systemctl restart flotilla
           {WAIT_UNTIL_READY}"#
    );
    machine.shell(&configure).await?;

    let mut device = Client::connect(machine.mqtt, device()).await?;
    device.subscribe("commands", 1).await?;
    device.disconnect().await?;
    machine.shell("sync").await?;
    Ok(machine)
}

fn device() -> ConnectOptions {
    ConnectOptions::v5("device").persistent()
}

fn command(text: &str) -> Message {
    Message::new("commands", text).qos(1)
}

/// Publishes to the absent device, and cuts the power after `count` acknowledgements. Returns the
/// payloads of the acknowledged messages.
async fn publish_until_cut(machine: &mut DebianMachine, count: usize) -> Result<BTreeSet<String>> {
    let mut publisher = Client::connect(machine.mqtt, ConnectOptions::v5("publisher")).await?;
    let mut in_flight = BTreeMap::new();
    let mut acknowledged = BTreeSet::new();
    for number in 0..count + IN_FLIGHT {
        let payload = format!("{number} of {count}");
        let packet_id = publisher.send_publish(command(&payload)).await?;
        in_flight.insert(number, (packet_id.context("a packet id")?, payload));
        if let Some((packet_id, payload)) = number
            .checked_sub(IN_FLIGHT)
            .and_then(|old| in_flight.remove(&old))
        {
            ensure!(publisher.expect_puback(packet_id).await?.reason_code == ReasonCode::Success);
            acknowledged.insert(payload);
        }
    }
    machine.cut_power();
    Ok(acknowledged)
}

/// Cuts the power under load, and boots again. Returns how many acknowledged messages are lost.
async fn lost_in_a_cut(machine: &mut DebianMachine, count: usize) -> Result<usize> {
    let mut missing = publish_until_cut(machine, count).await?;
    machine.boot().await?;
    machine.shell(WAIT_UNTIL_READY).await?;
    let mut device = Client::connect(machine.mqtt, device()).await?;
    ensure!(device.connack().session_present, "the session is lost");
    // The queue keeps its order, so this message comes last.
    let mut publisher = Client::connect(machine.mqtt, ConnectOptions::v5("publisher")).await?;
    let last = format!("last of {count}");
    publisher.publish(command(&last)).await?;
    loop {
        let payload = String::from_utf8(device.receive().await?.publication.payload().to_vec())?;
        if payload == last {
            device.disconnect().await?;
            println!("{count} acknowledged, {} lost", missing.len());
            return Ok(missing.len());
        }
        missing.remove(&payload);
    }
}

async fn nothing_is_lost_in_cuts(machine: &mut DebianMachine) -> Result<()> {
    for count in [500, 1, 130] {
        let lost = lost_in_a_cut(machine, count).await?;
        ensure!(lost == 0, "{lost} of {count} acknowledged messages are lost");
    }
    Ok(())
}

#[tokio::test]
#[cfg_attr(
    any(
        missing = "dpkg",
        missing = "mmdebstrap",
        missing = "mount",
        missing = "qemu-system-x86_64"
    ),
    ignore = "needs dpkg, mmdebstrap, qemu and the right to mount"
)]
async fn the_service_runs_on_ext4_and_loses_nothing() -> Result<()> {
    let mut machine = installed("ext4", "").await?;
    // The listener without TLS and passwords causes a warning.
    let warnings = machine.shell("journalctl -u flotilla -p warning -o cat").await?;
    ensure!(
        warnings.contains(" WARN ") && !warnings.contains(" INFO ") && !warnings.contains("<4>"),
        "{warnings}"
    );
    let status = machine
        .shell("cat /proc/$(systemctl show -P MainPID flotilla)/status")
        .await?;
    ensure!(status.contains("THP_enabled:\t0"), "{status}");
    nothing_is_lost_in_cuts(&mut machine).await
}

#[tokio::test]
#[cfg_attr(
    any(
        missing = "dpkg",
        missing = "mmdebstrap",
        missing = "mount",
        missing = "qemu-system-x86_64"
    ),
    ignore = "needs dpkg, mmdebstrap, qemu and the right to mount"
)]
async fn the_service_runs_on_xfs_and_loses_nothing() -> Result<()> {
    nothing_is_lost_in_cuts(&mut installed("xfs", "").await?).await
}

#[tokio::test]
#[cfg_attr(
    any(
        missing = "dpkg",
        missing = "mmdebstrap",
        missing = "mount",
        missing = "qemu-system-x86_64"
    ),
    ignore = "needs dpkg, mmdebstrap, qemu and the right to mount"
)]
async fn a_node_that_does_not_sync_is_caught() -> Result<()> {
    let mut machine = installed("ext4", "Environment=LD_PRELOAD=libeatmydata.so").await?;
    ensure!(lost_in_a_cut(&mut machine, 500).await? > 0);
    Ok(())
}
