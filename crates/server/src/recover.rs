//! `flotilla recover`: disaster recovery after a majority of the nodes lost their data. Forms a new
//! cluster from the data of this node. Without `--others-are-gone`, it only shows what it would do.

use std::process::ExitCode;

use anyhow::Context;
use cluster::SurvivingDisk;

use crate::arguments::RecoverArguments;
use crate::config;
use terminal::EXIT_PROBLEM_FOUND;

pub(crate) fn run(arguments: &RecoverArguments) -> anyhow::Result<ExitCode> {
    let loaded = config::load(&arguments.flags)?;
    let path = &loaded.config.node.data_dir;
    if let Some(file) = &loaded.file {
        eprintln!("configuration: {}", file.display());
    }
    eprintln!("data directory: {}", path.display());
    for warning in loaded.warnings() {
        eprintln!("warning: {warning}");
    }
    let disk = SurvivingDisk::open(path).with_context(|| path.display().to_string())?;
    println!(
        "members of cluster {}, as stored on this disk:",
        disk.cluster_id()
    );
    for (member, is_this) in disk.members() {
        let fate = if is_this {
            "this node: becomes the only member"
        } else {
            "will be removed; it can never rejoin with its old data"
        };
        println!("  {} ({}): {fate}", member.name, member.node_id());
    }
    if !arguments.others_are_gone {
        println!(
            "Nothing was changed. Messages and sessions that only the other nodes have stored \
             would be lost. Make sure that no other node is running or can start again with its \
             old data. Then run the command with --others-are-gone"
        );
        return Ok(ExitCode::from(EXIT_PROBLEM_FOUND));
    }
    let cluster_id = disk.recover()?;
    println!(
        "done: this node now forms the cluster {cluster_id}. Start it first, then the other nodes \
         with empty data directories: they join and receive a copy of the data"
    );
    Ok(ExitCode::SUCCESS)
}
