//! The manual's examples of values: streams, integrations, TLS and users.

use anyhow::{Context, Result, ensure};

use super::load::Load;
use super::release::{CTL, Release, blocks, with_release};

#[test]
#[cfg_attr(
    any(missing = "helm", missing = "kubernetes", missing = "container-runtime"),
    ignore = "needs root, helm, kubernetes and containerd"
)]
fn the_examples_of_the_manual_work() -> Result<()> {
    with_release(|release| {
        release.install()?;
        add_the_first_user(release)?;
        let load = Load::start(release.mqtt_address()?)?;
        add_and_remove_streams_and_integrations(release)?;
        load.judge()?;
        require_tls_and_users(release)
    })
}

/// Uses the listener `ws`, for which the tests keep the defaults.
fn add_the_first_user(release: &Release<'_>) -> Result<()> {
    let address = release.service_address("flotilla-ws", 8083)?;
    let publish = format!("flotilla pub -h ws://{address} -t hello -m world -q 1");
    release
        .sandbox
        .wait_for(&format!("{publish} 2>&1 | grep 'Log in with'"))?;
    let printed = release.follow("First login")?;
    let (_, password) = printed.rsplit_once("password: ").context("a password")?;
    release
        .sandbox
        .wait_for(&format!("{publish} -u my-app -P {password}"))
        .map(drop)
}

fn add_and_remove_streams_and_integrations(release: &Release<'_>) -> Result<()> {
    let [create_secret, delete_integration] = blocks("Integrations", "sh")?;
    release.shell(&create_secret)?;
    release.set("{integrationSecrets: [targets], config: {mqtt: {presence_events: true}}}")?;
    release.shell("cp my.yaml without.yaml")?;
    release.set_example("Integrations")?;
    release.set_example("Streams and groups")?;
    release.upgrade("")?;
    release
        .sandbox
        .wait_for(&format!("{CTL} streams | grep telemetry"))?;
    release
        .sandbox
        .wait_for(&format!("{CTL} integrations | grep history"))?;

    let pods = release.pod_ids()?;
    release.shell("mv without.yaml my.yaml")?;
    release.upgrade("")?;
    for pod in 0..3 {
        release.sandbox.wait_for(&format!(
            "kubectl -n mqtt logs flotilla-{pod} | grep 'changed.*history'"
        ))?;
    }
    release.follow("Streams and groups")?;
    release.sandbox.wait_for(&delete_integration)?;
    ensure!(
        release.pod_ids()? == pods,
        "a reloadable change has replaced a pod"
    );
    Ok(())
}

fn require_tls_and_users(release: &Release<'_>) -> Result<()> {
    let section = "TLS listener for external clients";
    let [upgrade] = blocks(section, "sh")?;
    let [example] = blocks(section, "yaml")?;
    // A secret stands in for cert-manager. `helm test` needs a listener without TLS, and a rule.
    let is_kept = |line: &&str| {
        !["certManager", "issuerRef", "dnsNames", "serviceNames"]
            .iter()
            .any(|key| line.contains(key))
    };
    release.set(&example.lines().filter(is_kept).collect::<Vec<_>>().join("\n"))?;
    release.create_certificate("server")?;
    release.set("listeners: {mqtt: {enabled: true}, mqtts: {tls: {existingSecret: server}}}")?;
    release.set_example("Test an installation")?;
    release.set("test: {topic: devices/tester/smoke-test}")?;
    release.follow("Test an installation")?;
    release.follow("AWS Network Load Balancer")?;
    release.shell("echo PASSWORD | flotilla passwd users tester")?;
    release.shell(&upgrade)?;
    release.wait_for_pods()?;

    let address = release.service_address("flotilla-mqtts", 8883)?;
    let publish = format!(
        "flotilla pub -h mqtts://{address} --cafile server/ca.pem --insecure -t devices/anna/a -m on -q 1"
    );
    release.shell(&format!("{publish} -u anna -P 'correct horse'"))?;
    ensure!(
        release.shell(&publish).is_err(),
        "an anonymous client was accepted"
    );
    let log = release.shell("helm test flotilla -n mqtt --logs")?;
    ensure!(log.contains("messages sent and received"), "{log}");
    Ok(())
}
