//! The CPU time of an idle node in a cluster of three.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::{DEFAULT_SHARDS, MANY_SHARDS};
use crate::compare::Nodes;

const NODES: usize = 3;
/// The unit of CPU times in `/proc`, which is the same on all Linux systems.
const TICKS_PER_SECOND: f64 = 100.0;

/// Percent of a core for each node, with the default number of shards and with many.
pub(super) struct IdleCpu {
    pub(super) own: [f64; 2],
    /// The figures of the program that `--beside` names.
    pub(super) beside: Option<[f64; 2]>,
}

pub(super) fn measure(program: &Path, beside: Option<&str>, window: Duration) -> Result<IdleCpu> {
    let both = |program: &Path| -> Result<[f64; 2]> {
        let percent = |shards| percent_of_core(program, shards, window);
        Ok([percent(DEFAULT_SHARDS)?, percent(MANY_SHARDS)?])
    };
    let beside = beside.map(|path| std::fs::canonicalize(path).with_context(|| format!("--beside {path}")));
    Ok(IdleCpu {
        beside: beside.transpose()?.as_deref().map(both).transpose()?,
        own: both(program)?,
    })
}

fn percent_of_core(program: &Path, shards: u16, window: Duration) -> Result<f64> {
    println!("{} idles with {shards} shards", program.display());
    let nodes = Nodes::start_with(program, NODES, &format!("[storage]\nshards = {shards}\n"))?;
    let cpu_seconds = || nodes.pids().split(',').map(cpu_seconds).sum::<Result<f64>>();
    let (before, begun) = (cpu_seconds()?, Instant::now());
    std::thread::sleep(window);
    Ok(100.0 * (cpu_seconds()? - before) / begun.elapsed().as_secs_f64() / NODES as f64)
}

fn cpu_seconds(pid: &str) -> Result<f64> {
    let path = format!("/proc/{pid}/stat");
    let stat = std::fs::read_to_string(&path).with_context(|| path.clone())?;
    // The name of the program may contain spaces. The times are the 12th and 13th field after it.
    let (_, fields) = stat
        .rsplit_once(") ")
        .with_context(|| format!("{path}: {stat}"))?;
    let ticks = fields.split(' ').skip(11).take(2).map(str::parse::<f64>);
    Ok(ticks.sum::<Result<f64, _>>()? / TICKS_PER_SECOND)
}

impl IdleCpu {
    pub(super) fn table(&self) -> String {
        let row = |name, [few, many]: [f64; 2]| format!("| {name} | {few:.2} % | {many:.2} % |\n");
        format!(
            "\n| CPU of an idle node, of one core | {DEFAULT_SHARDS} shards | {MANY_SHARDS} shards |\n|---|--:|--:|\n{}{}",
            row("this version", self.own),
            self.beside
                .map(|other| row("`--beside`", other))
                .unwrap_or_default(),
        )
    }
}
