//! A release that is rendered and applied without Helm's help, in a namespace with strict rules.

use anyhow::{Result, ensure};

use super::load::Load;
use super::release::{Release, TEMPLATE, with_release};

/// Every pod has to state its requests and limits, and to meet the restricted standard.
const STRICT_NAMESPACE: &str = "kubectl create namespace mqtt
    kubectl label namespace mqtt pod-security.kubernetes.io/enforce=restricted
    kubectl -n mqtt create quota all --hard=requests.cpu=4,limits.cpu=20,requests.memory=8Gi,limits.memory=40Gi
    kubectl -n mqtt wait quota/all --for=jsonpath={.status.used} --timeout=5m";
const SCALE: &str = "kubectl -n mqtt scale statefulset/flotilla";
const REFUSAL: &str = "scaleGuard: fewer pods";

#[test]
#[cfg_attr(
    any(missing = "helm", missing = "kubernetes", missing = "container-runtime"),
    ignore = "needs root, helm, kubernetes and containerd"
)]
fn plain_applies_install_upgrade_and_scale_in_a_strict_namespace() -> Result<()> {
    with_release(|release| {
        release.shell(STRICT_NAMESPACE)?;
        release.set("{replicaCount: 4, scaleGuard: {enabled: true}, resources: {limits: {cpu: 2}}}")?;
        apply(release, 4)?;
        let load = Load::start(release.mqtt_address()?)?;
        let secret = release.cluster_secret()?;
        let pods = release.pod_ids()?;

        // Unlike the manual's commands, this finds the Jobs of the previous apply.
        let bare_apply = format!("{TEMPLATE} | kubectl apply -f -");
        release.shell(&bare_apply)?;
        wait_for_rollout(release, 4)?;
        ensure!(release.pod_ids()? == pods, "the same values have replaced a pod");

        expect_guarded(release)?;
        release.set("{replicaCount: 3, scaleGuard: {scaleInTo: 3}}")?;
        release.follow("Scale in with a plain apply")?;
        apply(release, 3)?;
        load.expect_progress()?;

        // This changes the pods of the Jobs too, which Kubernetes cannot update.
        release.set("resources: {limits: {cpu: 3}}")?;
        release.shell(&bare_apply)?;
        wait_for_rollout(release, 3)?;
        ensure!(release.pod_ids()?.is_disjoint(&pods), "a pod was not replaced");
        ensure!(
            release.cluster_secret()? == secret,
            "the nodes' secret has changed"
        );
        load.judge()
    })
}

fn apply(release: &Release<'_>, pods: usize) -> Result<()> {
    release.follow("GitOps")?;
    wait_for_rollout(release, pods)
}

/// Also expects that all hooks succeed, which an apply does not check.
fn wait_for_rollout(release: &Release<'_>, pods: usize) -> Result<()> {
    release.wait_for_jobs()?;
    release.shell("kubectl -n mqtt rollout status statefulset/flotilla")?;
    release.wait_for_members(pods)
}

fn expect_guarded(release: &Release<'_>) -> Result<()> {
    let pods = release.pod_ids()?;
    // The API server loads a new policy in the background.
    release.sandbox.wait_for(&format!(
        "{SCALE} --replicas=1 --dry-run=server 2>&1 | grep '{REFUSAL}'"
    ))?;
    release.expect_refusal(&format!("{SCALE} --replicas=1"), REFUSAL)?;
    release.shell(&format!("{SCALE} --replicas=5 --dry-run=server"))?;

    // A refused apply still changes the other objects.
    release.set("replicaCount: 1")?;
    let applied = release.follow("GitOps");
    ensure!(
        applied
            .as_ref()
            .is_err_and(|error| error.to_string().contains(REFUSAL)),
        "{applied:?}"
    );
    release.wait_for_members(pods.len())?;
    ensure!(release.pod_ids()? == pods, "a pod was removed");
    Ok(())
}
