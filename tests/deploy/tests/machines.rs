//! Follows the manual's page for three machines in network namespaces, with the shipped files.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use harness::program;

use crate::support::manual::code_blocks;
use crate::support::sandbox::{self, Sandbox, eventually};
use crate::support::{root, tool};

const DEVICES: u64 = 12;
/// The time within which the page promises that a dead machine's devices are back.
const FAILOVER_MAX: Duration = Duration::from_secs(15);
const CTL: &str = "flotilla ctl --admin node-1:9100 --ca-file certs/ca.pem --token-file token";
/// Options of all clients.
const CLIENT: &str = "-h mqtts://mqtt.example.org --cafile certs/ca.pem -q 1 -t devices/device-7/state";

#[test]
#[cfg_attr(
    any(
        missing = "curl",
        missing = "haproxy",
        missing = "ip",
        missing = "mount",
        missing = "openssl",
        missing = "prometheus",
        missing = "promtool"
    ),
    ignore = "needs curl, haproxy, ip, mount, openssl, prometheus and promtool"
)]
fn three_machines_are_monitored_and_survive_a_drain_and_a_power_cut() -> Result<()> {
    sandbox::run(|sandbox| {
        let result = set_up_and_operate(sandbox);
        if result.is_err() {
            println!("{}", sandbox.query("tail -n 30 logs/* || true")?);
        }
        result
    })
}

fn set_up_and_operate(sandbox: &Sandbox) -> Result<()> {
    follow_the_page(sandbox)?;
    strangers_are_refused(sandbox)?;
    connect_devices(sandbox)?;
    drain_keeps_its_pace(sandbox)?;
    sandbox.wait_for(
        r#"promtool query instant http://mqtt.example.org:9090 'sum(up{job="flotilla"})' | grep '=> 3 '"#,
    )?;
    devices_leave_a_dead_machine(sandbox)?;
    sandbox.shell(&format!(
        "flotilla pub {CLIENT} -u anna -P 'correct horse' -m off"
    ))?;
    all_devices_receive(sandbox, "off")
}

fn follow_the_page(sandbox: &Sandbox) -> Result<()> {
    sandbox.link("flotilla", &program()?)?;
    sandbox.link("deploy", &root().join("deploy"))?;
    sandbox.link("machines.sh", &root().join("tests/deploy/scripts/machines.sh"))?;
    for name in ["prometheus", "promtool"] {
        sandbox.link(&format!("bin/{name}"), &tool(name))?;
    }
    sandbox.shell("bash machines.sh flotilla")?;
    let blocks = code_blocks("docs/operation/machines.md")?;
    let commands: Vec<String> = blocks.into_iter().map(|block| block.text).collect();
    sandbox.shell(&commands.join("\n"))?;
    Ok(())
}

fn strangers_are_refused(sandbox: &Sandbox) -> Result<()> {
    sandbox.shell(&format!(
        "flotilla pub {CLIENT} -m x 2>&1 | grep 'authentication required'"
    ))?;
    sandbox.shell("curl -si --cacert certs/ca.pem https://node-1:9100/api/v1/users | grep '^HTTP.* 401'")?;
    Ok(())
}

/// Starts idle devices, whose keep alive is too long to notice a dead node.
fn connect_devices(sandbox: &Sandbox) -> Result<()> {
    sandbox.shell(&format!(
        "for n in $(seq {DEVICES}); do
           flotilla sub {CLIENT} -c -i device-$n -k 60 --cert certs/clients/device-7.pem \
             --key certs/clients/device-7.key &> logs/device-$n &
         done"
    ))?;
    all_devices_receive(sandbox, "on")?;
    // The nodes see the devices' address, not that of HAProxy.
    sandbox.wait_for(&format!("{CTL} clients --connected | grep -F 10.0.0.100:"))?;
    Ok(())
}

/// The node has to disconnect every device itself: HAProxy would close them all at once.
fn drain_keeps_its_pace(sandbox: &Sandbox) -> Result<()> {
    wait_for_devices_on(sandbox, &[1, 2, 3])?;
    let connected = metric(sandbox, &[1], "flotilla_connections{")?;
    ensure!(connected > 1, "node-1 has {connected} devices");
    let begun = Instant::now();
    sandbox.shell(&format!("{CTL} drain --rate 1 --wait"))?;
    let took = begun.elapsed();
    ensure!(
        took.as_secs() >= connected - 1,
        "{connected} devices left in {took:?}"
    );
    wait_for_devices_on(sandbox, &[2, 3])?;
    let moved = metric(
        sandbox,
        &[1],
        r#"flotilla_connections_closed_total{reason="moved"}"#,
    )?;
    ensure!(
        moved == connected,
        "the drain moved {moved} of {connected} devices"
    );
    sandbox.wait_for("grep 'node-1 is stopping' logs/*.haproxy")?;
    sandbox.shell(&format!("{CTL} undrain"))?;
    sandbox.wait_for("grep 'node-1 is UP' logs/*.haproxy")?;
    Ok(())
}

fn devices_leave_a_dead_machine(sandbox: &Sandbox) -> Result<()> {
    sandbox.wait_for(&format!("{CTL} cluster can-stop node-2"))?;
    ensure!(
        metric(sandbox, &[2], "flotilla_connections{")? > 0,
        "node-2 has no devices"
    );
    // The cable goes first, so that no reset reaches HAProxy.
    sandbox.shell("ip link set cable-2 nomaster; kill -KILL $(ip netns pids node-2)")?;
    let begun = Instant::now();
    loop {
        // A slow measurement does not count against the devices.
        let waited = begun.elapsed();
        let connected = metric(sandbox, &[1, 3], "flotilla_connections{")?;
        if connected == DEVICES {
            return Ok(());
        }
        ensure!(
            waited < FAILOVER_MAX,
            "{connected} of {DEVICES} devices are connected after {waited:?}"
        );
        std::thread::sleep(Duration::from_millis(250));
    }
}

fn all_devices_receive(sandbox: &Sandbox, message: &str) -> Result<()> {
    sandbox.wait_for(&format!(
        "for n in $(seq {DEVICES}); do grep -x {message} logs/device-$n; done"
    ))?;
    Ok(())
}

fn wait_for_devices_on(sandbox: &Sandbox, nodes: &[u8]) -> Result<()> {
    eventually(|| {
        let connected = metric(sandbox, nodes, "flotilla_connections{")?;
        ensure!(connected == DEVICES, "nodes {nodes:?} have {connected} devices");
        Ok(())
    })
}

/// The sum of the series that start with `prefix` on these nodes.
fn metric(sandbox: &Sandbox, nodes: &[u8], prefix: &str) -> Result<u64> {
    let mut sum = 0;
    for node in nodes {
        let text = sandbox.query(&format!(
            "curl -fsS --cacert certs/ca.pem https://node-{node}:9100/metrics"
        ))?;
        for line in text.lines().filter(|line| line.starts_with(prefix)) {
            sum += line.rsplit(' ').next().unwrap_or_default().parse::<u64>()?;
        }
    }
    Ok(sum)
}
