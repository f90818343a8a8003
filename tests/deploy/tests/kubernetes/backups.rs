//! Backup, restore and recovery of a release, as the manual describes them.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::load::{Load, expect_queued, queue_messages};
use super::release::{CTL, blocks, with_release};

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
        release.install()?;
        queue_messages(release.sandbox, release.mqtt_address()?)?;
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

        release.shell(&format!("{CTL} clients disconnect absent --end-session"))?;
        release.shell(&restore_own_file)?;
        expect_queued(release.sandbox, release.mqtt_address()?)
    })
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
