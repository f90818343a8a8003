//! The manual's procedures for pods, volumes and the certificates between nodes.

use anyhow::{Result, ensure};

use super::load::Load;
use super::release::{UPGRADE, blocks, with_release};

#[test]
#[cfg_attr(
    any(missing = "helm", missing = "kubernetes", missing = "container-runtime"),
    ignore = "needs root, helm, kubernetes and containerd"
)]
fn pods_and_volumes_are_replaced_under_load() -> Result<()> {
    with_release(|release| {
        release.install()?;
        let load = Load::start(release.mqtt_address()?)?;
        let pods = release.pod_ids()?;
        release.set("persistence: {size: 20Gi, annotations: {tier: fast}}")?;
        release.expect_refusal(UPGRADE, "an upgrade cannot change that")?;
        release.shell(&blocks::<2>("Size of the volumes", "sh")?.join("\n"))?;
        release.wait_for_members(3)?;
        ensure!(release.pod_ids()? == pods, "a pod was replaced");

        release.follow("Replace a node")?;
        release.wait_for_members(3)?;
        release.shell("kubectl -n mqtt get pvc data-flotilla-1 -o yaml | grep 'tier: fast'")?;

        release.shell("kubectl -n mqtt set image pod/flotilla-0 flotilla=registry.test/missing")?;
        release
            .sandbox
            .wait_for("kubectl -n mqtt wait statefulset/flotilla --for=jsonpath={.status.readyReplicas}=2")?;
        release.set("resources: {limits: {memory: 3Gi}}")?;
        release.expect_refusal(UPGRADE, "would lose their majority")?;
        release.follow("Update while a pod is not ready")?;
        release.wait_for_members(3)?;
        release.upgrade("updateStrategy: RollingUpdate")?;
        load.judge()
    })
}

#[test]
#[cfg_attr(
    any(missing = "helm", missing = "kubernetes", missing = "container-runtime"),
    ignore = "needs root, helm, kubernetes and containerd"
)]
fn certificates_between_nodes_are_changed_under_load() -> Result<()> {
    with_release(|release| {
        release.install()?;
        let load = Load::start(release.mqtt_address()?)?;
        release.create_certificate("nodes")?;
        release.follow("Certificates between nodes")?;
        for tls in [
            "{ca: {existingSecret: flotilla-authorities}}",
            "{mode: existing-secret, existingSecret: nodes}",
            "{ca: {existingSecret: ''}}",
        ] {
            release.upgrade(&format!("cluster: {{tls: {tls}}}"))?;
            load.expect_progress()?;
        }
        release.expect_refusal(
            "helm rollback flotilla 1 -n mqtt",
            "could not connect to the running nodes",
        )?;
        // Helm leaves a refused rollback pending.
        release.shell("helm rollback flotilla 4 -n mqtt")?;

        release.follow("Stop all nodes")?;
        release.upgrade("cluster: {port: 7884, tls: {mode: none, existingSecret: ''}}")?;
        release.wait_for_members(3)?;
        load.judge()
    })
}
