//! The chart on a real Kubernetes. The tests of this file are part of `cargo xtask ci`, those of its
//! modules part of `cargo xtask full`.

mod backups;
mod features;
mod gitops;
mod load;
mod machines;
mod maintenance;
mod release;
mod scaling;
mod upgrades;

use anyhow::{Result, ensure};

use load::Load;
use release::{PAGES, with_release};

use crate::support::manual::code_blocks;
use crate::support::{names, read};

#[test]
#[cfg_attr(
    any(missing = "helm", missing = "kubernetes", missing = "container-runtime"),
    ignore = "needs root, helm, kubernetes and containerd"
)]
fn the_chart_installs_and_restarts_without_losing_a_message() -> Result<()> {
    with_release(|release| {
        release.install()?;
        let load = Load::start(release.mqtt_address()?)?;
        let before = release.pod_ids()?;
        release.upgrade("config: {log: {format: text}}")?;
        ensure!(release.pod_ids()?.is_disjoint(&before), "a pod was not replaced");
        load.judge()
    })
}

#[test]
fn every_section_of_the_manual_with_commands_has_a_test() -> Result<()> {
    let folder = "tests/deploy/tests/kubernetes";
    let mut sources = String::new();
    for name in names(folder, ".rs")? {
        sources += &read(&format!("{folder}/{name}.rs"))?;
    }
    for page in PAGES {
        for block in code_blocks(page)?.iter().filter(|block| block.language == "sh") {
            let section = format!("{:?}", block.section);
            ensure!(
                sources.contains(&section),
                "{page}: no test in {folder} follows {section}"
            );
        }
    }
    Ok(())
}
