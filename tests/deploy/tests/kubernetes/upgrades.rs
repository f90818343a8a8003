//! Upgrades with wrong values, with pods that are held back, and from the last release.

use anyhow::{Context, Result, ensure};

use super::load::Load;
use super::release::{Release, UPGRADE, with_release};
use crate::support::{kubernetes, run};

/// Values that no pod could run with, and a part of the refusal.
const HARMFUL: [(&str, &str); 7] = [
    ("config.storage.shards=64", "cannot change from 4 to 64"),
    (
        "extraEnv[0].name=FLOTILLA__STORAGE__SHARDS --set-string extraEnv[0].value=64",
        "the cluster has 4 shards",
    ),
    ("config.cluster.lease_timeout=30s", "cluster.down_after"),
    ("access.rules=nonsense", "/etc/flotilla/config/rules"),
    ("auth.passwords.existingSecret=missing", "auth-passwords/users"),
    ("persistence.storageClass=other", "an upgrade cannot change that"),
    ("image.tag=missing --timeout 10s", "pre-upgrade hooks failed"),
];

/// Values whose files do not exist while the hook runs. They replace no pod.
const OWN_SECRETS: &str = "
updatePartition: 3
listeners: {mqtts: {tls: {existingSecret: later, clientCa: {existingSecret: later}}}}
auth: {passwords: {existingSecret: later}, jwt: {existingSecret: later}}
access: {existingSecret: later}
admin: {tokens: {existingSecret: later}, tls: {existingSecret: later, serverName: admin}}
integrationSecrets: [later]
config:
  auth: {jwt_algorithms: [ES256]}
  integrations:
    web: {kind: http, url_file: /etc/flotilla/integrations/later/url, from: [a]}
extraObjects: [{apiVersion: v1, kind: Secret, metadata: {name: later}}]";

#[test]
#[cfg_attr(
    any(missing = "helm", missing = "kubernetes", missing = "container-runtime"),
    ignore = "needs root, helm, kubernetes and containerd"
)]
fn every_pod_can_start_after_a_refused_or_partial_upgrade() -> Result<()> {
    with_release(|release| {
        release.install()?;
        let load = Load::start(release.mqtt_address()?)?;
        for (values, reason) in HARMFUL {
            release.expect_refusal(&format!("{UPGRADE} --set {values}"), reason)?;
        }
        add_listener_to_the_last_pod(release)?;
        release.shell("helm rollback flotilla 1 -n mqtt")?;
        release.wait_for_pods()?;
        release.shell(&format!(
            "{UPGRADE} --set listeners.mqtts.enabled=false,updatePartition=0"
        ))?;
        let maps = release.shell(
            "kubectl -n mqtt get configmap -l app.kubernetes.io/name=flotilla -o name | grep -v size",
        )?;
        ensure!(maps.lines().count() == 1, "unused ConfigMaps are left: {maps}");
        release.upgrade(OWN_SECRETS)?;
        load.judge()
    })
}

#[test]
#[ignore = "needs the last release: cargo xtask full kubernetes"]
fn the_last_release_is_upgraded_and_its_claims_are_used_again() -> Result<()> {
    with_release(|release| {
        release.set("replicaCount: 4")?;
        install_last_release(release)?;
        release.wait_for_members(4)?;
        let secret = release.cluster_secret()?;
        let load = Load::start(release.mqtt_address()?)?;
        // The old chart has left this listener open. The refusal adds no revision.
        release.expect_refusal(UPGRADE, "listeners.ws.allowAnonymous: not set")?;
        release.set("listeners: {ws: {allowAnonymous: false}}")?;
        // The new hook needs the answers of the old nodes for this refusal.
        release.expect_refusal(&format!("{UPGRADE} --set replicaCount=2"), "3 copies")?;
        // Revision 3: the old hook scales in, which leaves a claim with data of the old version.
        release.set("replicaCount: 3")?;
        release.shell(&UPGRADE.replace("helm/flotilla", "./old"))?;
        release.wait_for_members(3)?;
        release.shell("kubectl -n mqtt get pvc data-flotilla-3")?;

        release
            .shell("helm upgrade flotilla helm/flotilla -n mqtt --reuse-values --set updatePartition=3")?;
        add_listener_to_the_last_pod(release)?;
        // Two pods still run the old version, so the protocol cannot have been raised.
        release.shell("helm rollback flotilla 3 -n mqtt")?;
        release.wait_for_pods()?;
        ensure!(
            release.cluster_secret()? == secret,
            "an upgrade or the rollback has changed the nodes' secret"
        );
        release.upgrade("updatePartition: 0")?;
        release.upgrade("replicaCount: 4")?;
        release.wait_for_members(4)?;
        ensure!(
            release.cluster_secret()? == secret,
            "an upgrade has changed the nodes' secret"
        );
        load.judge()
    })
}

fn install_last_release(release: &Release<'_>) -> Result<()> {
    let variable = |name| std::env::var(name).context(name);
    let commit = variable("FLOTILLA_OLD_COMMIT")?;
    let output = format!("--output={}", release.sandbox.path("old.tar").display());
    let said = run(
        "git".as_ref(),
        [
            "archive",
            "--prefix=old/",
            &output,
            &format!("{commit}:helm/flotilla"),
        ],
    )?;
    ensure!(said.success, "{}", said.err);
    release.shell("tar -xf old.tar")?;
    let version = release.shell("helm show chart ./old | sed -n 's/^appVersion: //p'")?;
    ensure!(
        version != env!("CARGO_PKG_VERSION"),
        "the old image would replace the new one: raise the version above {version}"
    );
    let image = format!("registry.test/flotilla:{version}");
    kubernetes::import_flotilla(
        release.sandbox,
        &image,
        variable("FLOTILLA_OLD_PROGRAM")?.as_ref(),
    )?;
    release
        .shell("helm install flotilla ./old -n mqtt --create-namespace --values my.yaml")
        .map(drop)
}

/// Gives only one pod a listener that needs a new mount. Another pod must still start without it.
fn add_listener_to_the_last_pod(release: &Release<'_>) -> Result<()> {
    release.create_certificate("server")?;
    release.set("updatePartition: 2")?;
    release.upgrade(
        "listeners: {mqtts: {enabled: true, allowAnonymous: true, tls: {existingSecret: server}}}",
    )?;
    // In a second upgrade, only the pods name the first configuration.
    release.upgrade("config: {limits: {connections_max: 500}}")?;
    release.wait_for_members(3)?;
    release.shell("kubectl -n mqtt delete pod flotilla-0")?;
    release.wait_for_members(3)?;
    let volumes = release.shell("kubectl -n mqtt get pod flotilla-0 -o jsonpath={.spec.volumes}")?;
    ensure!(!volumes.contains("tls-mqtts"), "the pod was not held back");
    Ok(())
}
