//! Backup, restore and recovery of a release, as the manual describes them.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::load::{Load, expect_queued, queue_messages};
use super::release::{CTL, Release, UPGRADE, blocks, with_release};

#[test]
#[cfg_attr(
    any(missing = "helm", missing = "kubernetes", missing = "container-runtime"),
    ignore = "needs root, helm, kubernetes and containerd"
)]
fn a_backup_under_load_restores_a_deleted_release() -> Result<()> {
    with_release(|release| {
        release.shell("kubectl create namespace mqtt && openssl rand -hex 32 > write-token")?;
        release.shell("kubectl -n mqtt create secret generic operators --from-file=write=write-token")?;
        release.set_example("Backup")?;
        release.shell("kubectl -n mqtt create rolebinding installer --clusterrole=edit --user=installer")?;
        // The claim for backups binds only when a pod uses it.
        release.shell(&format!(
            "{UPGRADE} --install --wait --no-hooks --kube-as-user installer"
        ))?;
        release.wait_for_members(3)?;
        queue_messages(release.sandbox, release.mqtt_address()?)?;
        release.shell(&format!(
            "flotilla pub -h {} -t obsolete -m on -r -q 1",
            release.mqtt_address()?
        ))?;
        let load = Load::start(release.mqtt_address()?)?;
        release.shell(&blocks::<2>("Backup", "sh")?.join("\n"))?;
        load.judge()?;

        let [delete, restore, restore_own_file] = blocks("Restore", "sh")?;
        let begun = Instant::now();
        let failed = release.shell(&restore.replace("=latest", "=missing.jsonl"));
        let error = failed.err().context("a missing file was restored")?;
        ensure!(error.to_string().contains("nothing was restored"), "{error}");
        ensure!(
            begun.elapsed() < Duration::from_secs(120),
            "the failure was reported late"
        );

        release.shell(&delete)?;
        release.shell(&restore)?;
        let publish = format!(
            "timeout 10 flotilla pub -h {} -t early -m on",
            release.mqtt_address()?
        );
        ensure!(
            release.shell(&publish).is_err(),
            "a client got in during the restore"
        );
        release.upgrade("")?;
        expect_queued(release.sandbox, release.mqtt_address()?)?;
        expect_restore_only_on_request(release, &restore)?;

        release.shell(&delete)?;
        release.shell(&format!(
            "{UPGRADE} --install --set config.cluster.await_restore=true"
        ))?;
        release.wait_for_pods()?;
        release.shell(&restore_own_file)?;
        release.wait_for_members(3)?;
        expect_queued(release.sandbox, release.mqtt_address()?)
    })
}

/// Rolls back to revision 1, which has restored. Deleted data returns only with another `restoreId`.
fn expect_restore_only_on_request(release: &Release<'_>, restore: &str) -> Result<()> {
    let list = format!("{CTL} retained list");
    release.shell(&format!("{CTL} retained delete obsolete"))?;
    release.shell("helm rollback flotilla 1 -n mqtt")?;
    release.wait_for_jobs()?;
    let log = release.shell("kubectl -n mqtt logs -l app.kubernetes.io/name=flotilla-backup")?;
    ensure!(log.contains("has run before"), "{log}");
    ensure!(
        !release.shell(&list)?.contains("obsolete"),
        "the rollback has restored again"
    );

    release.shell(&restore.replace(
        "=latest",
        "=latest,backup.restoreId=again,backup.restoreOverwrites=true",
    ))?;
    ensure!(
        release.shell(&list)?.contains("obsolete"),
        "the restore was not repeated"
    );
    release.upgrade("")
}

#[test]
#[cfg_attr(
    any(missing = "helm", missing = "kubernetes", missing = "container-runtime"),
    ignore = "needs root, helm, kubernetes and containerd"
)]
fn one_volume_recovers_the_cluster() -> Result<()> {
    with_release(|release| {
        release.set("persistence: {whenScaled: Delete}")?;
        release.install()?;
        queue_messages(release.sandbox, release.mqtt_address()?)?;
        let [_, _, recover, start] = blocks("Recover from a lost majority", "sh")?;
        release.follow("Stop all nodes")?;
        release.shell(&recover)?;
        release.shell(&start)?;
        release.wait_for_members(3)?;
        expect_queued(release.sandbox, release.mqtt_address()?)?;
        Load::start(release.mqtt_address()?)?.judge()
    })
}

#[test]
#[cfg_attr(
    any(missing = "helm", missing = "kubernetes", missing = "container-runtime"),
    ignore = "needs root, helm, kubernetes and containerd"
)]
fn a_stopped_cluster_keeps_its_size_and_recovers_from_several_claims() -> Result<()> {
    with_release(|release| {
        release.set("replicaCount: 5")?;
        release.install()?;
        queue_messages(release.sandbox, release.mqtt_address()?)?;
        release.follow("Stop all nodes")?;
        let shrink = format!("{UPGRADE} --set replicaCount=3");
        // While DNS still lists the pods, the hook waits for them, and then calls them unreachable.
        release.expect_refusal(&shrink, "no data can be moved")?;
        release.expect_refusal(&shrink, "start it with its 5 pods first")?;

        let [preview, merge] = blocks("Several claims on Kubernetes", "sh")?;
        release.shell(&preview)?;
        release.shell(&merge)?;
        release.wait_for_members(5)?;
        expect_queued(release.sandbox, release.mqtt_address()?)?;
        Load::start(release.mqtt_address()?)?.judge()
    })
}
