//! The rendering of the hook, and of the ConfigMap of each revision. `kubernetes` runs them.

use anyhow::{Result, ensure};

use crate::gitops::job_object;
use crate::support::{mounted_config_map, object, render, tool};

fn with(values: &str) -> Result<String> {
    render(&tool("helm"), &["--set", values])
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn the_hook_runs_before_upgrades_and_rollbacks_and_may_reach_the_nodes() -> Result<()> {
    let rendered = with("replicaCount=4,admin.tokens.existingSecret=tokens")?;
    let job = job_object(&rendered, "Job", "upgrade")?;
    ensure!(
        job.contains("pre-upgrade,pre-rollback") && job.contains("--pods=4"),
        "{job}"
    );
    ensure!(!job.contains("--pending=/etc/flotilla/admin-tokens"), "{job}");
    ensure!(object(&rendered, "NetworkPolicy", "flotilla")?.contains("name: flotilla-upgrade"));
    ensure!(object(&rendered, "NetworkPolicy", "flotilla-upgrade")?.contains("port: 7883"));
    ensure!(!with("upgradeHook.enabled=false")?.contains("pre-upgrade,pre-rollback"));
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn pods_with_other_mounts_or_another_program_get_another_config_map() -> Result<()> {
    let name = |values: &str| -> Result<String> {
        let rendered = with(&format!("restartOnConfigChange=false,{values}"))?;
        Ok(mounted_config_map(&rendered, "flotilla")?.to_owned())
    };
    let first = name("replicaCount=3")?;
    ensure!(name("replicaCount=5,config.log.format=text")? == first);
    for values in [
        "image.tag=next",
        "admin.port=9200",
        "admin.tokens.existingSecret=tokens",
        "integrationSecrets[0]=targets",
        "extraVolumeMounts[0].name=more,extraVolumeMounts[0].mountPath=/more",
    ] {
        ensure!(name(values)? != first, "{values}");
    }
    Ok(())
}
