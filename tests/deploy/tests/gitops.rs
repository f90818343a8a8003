//! Renderings without access to Kubernetes can be applied repeatedly, also in a namespace with rules.

use anyhow::{Context, Result, ensure};

use crate::chart::refused;
use crate::support::{render, tool};

const ALL_JOBS: &str = "backup.enabled=true,admin.tokens.existingSecret=tokens";

fn with(values: &str) -> Result<String> {
    render(&tool("helm"), &["--set", ALL_JOBS, "--set", values])
}

/// The Job or Pod of a task. Its name ends in a checksum.
pub(crate) fn job_object<'a>(rendered: &'a str, kind: &str, task: &str) -> Result<&'a str> {
    let kind_line = format!("\nkind: {kind}\n");
    let name = format!("\n  name: flotilla-{task}-");
    rendered
        .split("\n---\n")
        .find(|object| object.contains(&kind_line) && object.contains(&name))
        .with_context(|| format!("there is no {kind} for {task}"))
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn renderings_repeat_and_a_changed_job_gets_another_name() -> Result<()> {
    let first = with("image.tag=one")?;
    ensure!(first == with("image.tag=one")?);
    let second = with("image.tag=two")?;
    for (kind, task) in [
        ("Job", "secret"),
        ("Job", "upgrade"),
        ("Job", "bind"),
        ("Pod", "test"),
    ] {
        let name = job_object(&first, kind, task)?
            .lines()
            .find(|line| line.starts_with("  name: "));
        ensure!(!second.contains(name.context("a name")?), "{task}");
    }
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn every_pod_follows_the_rules_of_the_namespace() -> Result<()> {
    let rendered = with(
        "resources.limits.cpu=1234m,commonAnnotations.owner=fleet,priorityClassName=high,recover.into=0",
    )?;
    let pods: Vec<&str> = rendered
        .split("\n---\n")
        .filter(|object| object.contains(" containers:"))
        .collect();
    ensure!(pods.len() == 7);
    for object in pods {
        let (_, pod) = object.rsplit_once(" template:").unwrap_or(("", object));
        for line in [
            "cpu: 1234m",
            "owner: fleet",
            "priorityClassName: high",
            "runAsNonRoot: true",
        ] {
            ensure!(pod.contains(line), "`{line}` is missing in:\n{object}");
        }
    }
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn the_restore_job_gets_the_flags_of_its_values() -> Result<()> {
    let rendered = with("backup.restore=latest,backup.restoreId=2")?;
    ensure!(rendered.contains("- --once=latest/2\n") && !rendered.contains("--all-timers"));
    ensure!(with("backup.restore=latest,backup.restoreAllTimers=true")?.contains("- --all-timers\n"));
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn values_that_would_expose_or_lose_data_are_refused() -> Result<()> {
    for (values, reason) in [
        ("scaleGuard.scaleInTo=2", "differs from replicaCount"),
        ("recover.from={1},recover.into=1", "not in recover.from"),
        ("recover.from={3}", "would not start"),
        (
            "ingress.websocket.enabled=true,ingress.websocket.host=a,listeners.ws.proxyProtocol=required",
            "no PROXY header",
        ),
        (
            "ingress.websocket.enabled=true,ingress.websocket.host=a,\
             ingress.dashboard.enabled=true,ingress.dashboard.host=a,admin.tokens.existingSecret=tokens",
            "host and path of the dashboard",
        ),
        (
            "ingress.dashboard.enabled=true,ingress.dashboard.host=a",
            "needs tokens",
        ),
    ] {
        refused(&tool("helm"), values, reason)?;
    }
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn containers_keep_their_released_names() -> Result<()> {
    let rendered = with("backup.restore=latest")?;
    for (kind, task, name) in [
        ("Job", "upgrade", "flotilla"),
        ("Job", "restore", "restore"),
        ("Pod", "test", "smoke-test"),
    ] {
        ensure!(
            job_object(&rendered, kind, task)?.contains(&format!(" name: {name}\n    ")),
            "{task}"
        );
    }
    Ok(())
}
