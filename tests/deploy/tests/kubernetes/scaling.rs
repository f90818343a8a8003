//! `replicaCount` alone scales the cluster, in upgrades and in rollbacks.

use anyhow::{Result, ensure};

use super::load::Load;
use super::release::{CTL, Release, TEMPLATE, UPGRADE, with_release};

#[test]
#[cfg_attr(
    any(missing = "helm", missing = "kubernetes", missing = "container-runtime"),
    ignore = "needs root, helm, kubernetes and containerd"
)]
fn upgrades_and_rollbacks_scale_in_both_directions() -> Result<()> {
    with_release(|release| {
        // The policy has to admit every change that the hook has prepared.
        release.set("scaleGuard: {enabled: true}")?;
        release.install()?;
        let load = Load::start(release.mqtt_address()?)?;
        let first_pods = release.pod_ids()?;
        release.shell(&format!("{UPGRADE} --set replicaCount=5"))?;
        release.wait_for_members(5)?;
        release.expect_refusal(&format!("{UPGRADE} --set replicaCount=2"), "3 copies")?;
        release.expect_refusal(
            "kubectl -n mqtt scale statefulset/flotilla --replicas=3",
            "scaleGuard",
        )?;
        // This upgrade forgets the number.
        release.shell(UPGRADE)?;
        release.wait_for_members(3)?;
        release.shell("kubectl -n mqtt get pvc data-flotilla-3 data-flotilla-4")?;
        release.shell("helm rollback flotilla 2 -n mqtt")?;
        release.wait_for_members(5)?;
        release.upgrade("{replicaCount: 5, persistence: {whenScaled: Delete}}")?;
        release.shell("helm rollback flotilla 1 -n mqtt")?;
        release.wait_for_members(3)?;
        ensure!(release.pod_ids()? == first_pods, "scaling has replaced a pod");
        load.judge()
    })
}

#[test]
#[cfg_attr(
    any(missing = "helm", missing = "kubernetes", missing = "container-runtime"),
    ignore = "needs root, helm, kubernetes and containerd"
)]
fn a_scale_down_that_cannot_begin_or_is_abandoned_does_no_harm() -> Result<()> {
    with_release(|release| {
        release.set("{replicaCount: 5, persistence: {whenScaled: Delete}}")?;
        release.install()?;
        let load = Load::start(release.mqtt_address()?)?;
        run_only_the_hook(release, 3)?;
        // A pod that has left restarts before the StatefulSet shrinks.
        release.shell("kubectl -n mqtt delete pod flotilla-4")?;
        release
            .sandbox
            .wait_for("kubectl -n mqtt logs flotilla-4 | grep 'has planned 3 pods'")?;
        let status = release.sandbox.wait_for(&format!("{CTL} cluster status"))?;
        ensure!(
            !status.contains("flotilla-3") && !status.contains("flotilla-4"),
            "{status}"
        );
        release.upgrade("replicaCount: 5")?;
        release.wait_for_members(5)?;

        // A pod with a missing image stays down.
        release.shell("kubectl -n mqtt set image pod/flotilla-1 flotilla=registry.test/missing")?;
        release
            .sandbox
            .wait_for(&format!("{CTL} cluster status | grep 'flotilla-1 .*down'"))?;
        release.expect_refusal(
            &format!("{UPGRADE} --set replicaCount=3"),
            "flotilla-1 does not answer",
        )?;
        release.shell("kubectl -n mqtt delete pod flotilla-1")?;
        release.wait_for_members(5)?;
        release.upgrade("replicaCount: 3")?;
        release.wait_for_members(3)?;
        load.judge()
    })
}

/// Applies the hook as Argo CD does: rendered without access to Kubernetes.
fn run_only_the_hook(release: &Release<'_>, pods: usize) -> Result<()> {
    let hook = "--show-only templates/upgrade-hook.yaml";
    release.shell(&format!(
        "{TEMPLATE} --set replicaCount={pods} {hook} | kubectl create -f -"
    ))?;
    release.wait_for_jobs()
}
