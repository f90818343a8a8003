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
        load.judge()?;

        release.follow("Stop all nodes")?;
        expect_refused_apply(release, 3)?;
        release.expect_refusal(&bare_apply, REFUSAL)?;
        release.set("replicaCount: 3")?;
        apply(release, 3)
    })
}

fn apply(release: &Release<'_>, pods: usize) -> Result<()> {
    release.follow("GitOps")?;
    wait_for_rollout(release, pods)
}

/// Also expects that all hooks succeed, which an apply does not check.
fn wait_for_rollout(release: &Release<'_>, pods: usize) -> Result<()> {
    release.wait_for_jobs()?;
    release.wait_for_pods()?;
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

    expect_refused_apply(release, pods.len())?;
    release.wait_for_members(pods.len())?;
    ensure!(release.pod_ids()? == pods, "a pod was removed");
    Ok(())
}

/// Applies one pod less than `size`. That must neither start the hook nor lower the recorded size.
fn expect_refused_apply(release: &Release<'_>, size: usize) -> Result<()> {
    release.set(&format!(
        "{{replicaCount: {}, scaleGuard: {{scaleInTo: 0}}}}",
        size - 1
    ))?;
    let applied = release.follow("GitOps");
    ensure!(
        applied
            .as_ref()
            .is_err_and(|error| error.to_string().contains(REFUSAL)),
        "{applied:?}"
    );
    let jobs = release.shell("kubectl -n mqtt get jobs -o name")?;
    ensure!(!jobs.contains("upgrade"), "{jobs}");
    let recorded = release
        .sandbox
        .query("kubectl -n mqtt get configmap flotilla-size -o jsonpath={.data.replicaCount}")?;
    ensure!(recorded == size.to_string(), "{recorded}");
    Ok(())
}
