//! The CPU time of an idle node in a cluster of three.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::{DEFAULT_SHARDS, MANY_SHARDS};
use crate::nodes::Nodes;
use crate::page;
use crate::server::cpu_seconds;

const NODES: usize = 3;

/// Percent of a core for each node, with the default number of shards and with many.
pub(super) struct IdleCpu {
    pub(super) own: [f64; 2],
    /// The figures of the program that `--beside` names.
    pub(super) beside: Option<[f64; 2]>,
}

pub(super) fn measure(program: &Path, beside: Option<&Path>, window: Duration) -> Result<IdleCpu> {
    let both = |program: &Path| -> Result<[f64; 2]> {
        let percent = |shards| percent_of_core(program, shards, window);
        Ok([percent(DEFAULT_SHARDS)?, percent(MANY_SHARDS)?])
    };
    Ok(IdleCpu {
        beside: beside.map(both).transpose()?,
        own: both(program)?,
    })
}

fn percent_of_core(program: &Path, shards: u16, window: Duration) -> Result<f64> {
    println!("{} idles with {shards} shards", program.display());
    let nodes = Nodes::start(program, NODES, &format!("[storage]\nshards = {shards}\n"))?;
    let before = cpu_seconds(&nodes.pids())?;
    let begun = Instant::now();
    std::thread::sleep(window);
    Ok(100.0 * (cpu_seconds(&nodes.pids())? - before) / begun.elapsed().as_secs_f64() / NODES as f64)
}

impl IdleCpu {
    pub(super) fn table(&self) -> String {
        let row = |name, [few, many]: [f64; 2]| format!("{name} | {few:.2} % | {many:.2} %");
        let mut rows = vec![row("this version", self.own)];
        rows.extend(self.beside.map(|other| row("`--beside`", other)));
        let heading =
            format!("CPU of an idle node, of one core | {DEFAULT_SHARDS} shards | {MANY_SHARDS} shards");
        page::table(&heading, rows)
    }
}
