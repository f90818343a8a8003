//! The chart's jobs for backup and restore.

use anyhow::{Context, Result, ensure};
use harness::{Broker, BrokerOptions, ctl, program};

use crate::gitops::job_object;
use crate::support::{object, render, run_with, tool};

const ENABLED: &str = "backup.enabled=true,admin.tokens.existingSecret=operators";

/// Runs the command of a job against a broker, with this directory as its volume.
fn run_job(job: &str, broker: &Broker, volume: &str) -> Result<()> {
    let (_, list) = job.split_once("args:\n").context("args")?;
    let arguments = list
        .lines()
        .map_while(|line| line.trim().strip_prefix("- "))
        .map(|argument| argument.replace("/backup", volume));
    let admin = broker.admin_addr().to_string();
    let said = run_with(
        &program()?,
        arguments,
        &[("FLOTILLA_ADMIN", &admin), ("TMPDIR", volume)],
    )?;
    ensure!(said.success, "{}", said.err);
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn the_restore_job_brings_back_what_the_cron_job_has_saved() -> Result<()> {
    let rendered = render(
        &tool("helm"),
        &["--set", ENABLED, "--set", "backup.restore=latest"],
    )?;
    let (old, new) = (
        Broker::start(BrokerOptions::default())?,
        Broker::with_config("[cluster]\nawait_restore = true\n")?,
    );
    let volume = tempfile::tempdir()?;
    let volume = volume.path().to_str().context("a path in UTF-8")?;
    ctl(old.admin_addr(), "publish lamp on --retain", "")?;
    run_job(object(&rendered, "CronJob", "flotilla-backup")?, &old, volume)?;
    let restore = job_object(&rendered, "Job", "restore")?;
    run_job(restore, &new, volume)?;
    ensure!(ctl(new.admin_addr(), "retained show lamp", "")? == "on\n");
    let name_id = |node: &Broker| -> Result<serde_json::Value> {
        Ok(serde_json::from_str::<serde_json::Value>(&node.admin_get("/api/v1/cluster")?)?["name_id"].take())
    };
    ensure!(name_id(&old)? != name_id(&new)?, "the new cluster is no copy");
    // A rollback creates the job again.
    ctl(new.admin_addr(), "publish lamp off --retain", "")?;
    run_job(restore, &new, volume)?;
    ensure!(ctl(new.admin_addr(), "retained show lamp", "")? == "off\n");
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn a_restore_keeps_clients_out_and_pauses_backups_without_restarting_pods() -> Result<()> {
    let helm = tool("helm");
    let restricted = "networkPolicy.adminFrom[0].podSelector.matchLabels.app=prometheus";
    let [usual, restoring] = ["backup.keep=2", "backup.restore=old.jsonl"]
        .map(|value| render(&helm, &["--set", ENABLED, "--set", restricted, "--set", value]));
    let (usual, restoring) = (usual?, restoring?);
    for (kind, name, mark) in [
        ("Service", "flotilla-mqtt", "closed-for-restore"),
        ("CronJob", "flotilla-backup", "suspend: true"),
    ] {
        ensure!(
            object(&restoring, kind, name)?.contains(mark) && !usual.contains(mark),
            "{mark}"
        );
    }
    ensure!(restoring.contains("await_restore = true") && !usual.contains("await_restore"));
    let replacing = render(
        &helm,
        &[
            "--set",
            ENABLED,
            "--set",
            "backup.restore=latest,backup.restoreReplaces=true",
        ],
    )?;
    ensure!(restoring.contains("- --copy") && !replacing.contains("- --copy"));
    ensure!(restoring.contains("- /backup/old.jsonl\n") && usual.contains("--keep=2"));
    for (kind, name) in [("Service", "flotilla-admin"), ("StatefulSet", "flotilla")] {
        ensure!(
            object(&usual, kind, name)? == object(&restoring, kind, name)?,
            "{name}"
        );
    }
    ensure!(object(&usual, "NetworkPolicy", "flotilla")?.contains("name: flotilla-backup"));
    let claim = object(&usual, "PersistentVolumeClaim", "flotilla-backup")?;
    for mark in [
        "resource-policy: keep",
        "Prune=false,Delete=false",
        "prune: disabled",
    ] {
        ensure!(claim.contains(mark), "{claim}");
    }
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn a_restore_with_a_bridge_or_a_consumer_needs_the_choice_between_copy_and_replacement() -> Result<()> {
    for integration in [
        r#"{"kind":"mqtt","url":"mqtt://cloud.example","subscribe":["a"]}"#,
        r#"{"kind":"kafka","servers":["kafka.example:9092"],"consume":["a"],"topic":"a"}"#,
    ] {
        let integration = format!("config.integrations.remote={integration}");
        let with = |values| {
            render(
                &tool("helm"),
                &["--set", ENABLED, "--set-json", &integration, "--set", values],
            )
        };
        let error = with("backup.restore=latest").unwrap_err().to_string();
        ensure!(error.contains("backup.restoreReplaces: choose"), "{error}");
        let copy = with("backup.restore=latest,backup.restoreReplaces=false,backup.restoreOverwrites=true")?;
        ensure!(copy.contains("- --copy") && copy.contains("- --overwrite"));
    }
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn jobs_that_could_not_work_are_refused() {
    for (values, expected) in [
        ("backup.enabled=true", "admin.tokens.existingSecret"),
        (
            "backup.restore=latest,admin.tokens.existingSecret=t",
            "backup.existingClaim",
        ),
        ("backup.keep=0", "/backup/keep"),
        ("backup.schedule=daily", "/backup/schedule"),
    ] {
        let error = render(&tool("helm"), &["--set", values]).unwrap_err().to_string();
        assert!(error.contains(expected), "{values}: {error}");
    }
}
