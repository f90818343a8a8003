//! `cargo xtask growth`: the cost of sessions, retained messages, filters and queued references in
//! large numbers, and the waiting time of other clients meanwhile. It takes long, and runs on a
//! node of its own.

mod bystander;
mod client;
mod load;
mod node;

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::compare::report::{self, Section, one_line};
use crate::{compare, flags, step};
use bystander::Bystanders;
use load::{LOADS, Load, Target};
use node::{Node, Use};

const FLAGS: [&str; 4] = ["--sizes", "--only", "--minutes", "--flotilla"];
/// The longest wait for a node to release memory and disk space after a load.
const SETTLE: Duration = Duration::from_secs(15);

struct Options {
    sizes: Vec<u64>,
    loads: Vec<&'static Load>,
    /// Time limit for adding, and again for removing.
    within: Duration,
    flotilla: PathBuf,
    line: String,
    is_complete: bool,
}

/// Adds each kind in each number to a new node, removes it again, and writes the table.
pub(crate) fn run(args: &[String]) -> Result<()> {
    let options = options(args)?;
    let mut rows = String::new();
    for load in &options.loads {
        for &size in &options.sizes {
            println!("{size} {}", load.name);
            let row = match measure(&options, load, size) {
                Ok(measured) => measured.row(load, size),
                Err(error) => format!(
                    "| {} | {size} | not measured: {} | | | | | |",
                    load.name,
                    one_line(&format!("{error:#}"))
                ),
            };
            println!("    {row}");
            let _ = writeln!(rows, "{row}");
        }
    }
    let text = table(&options.line, &rows);
    println!("\n{text}");
    if !options.is_complete {
        println!("docs/benchmarks.md is unchanged, because only one kind was measured.");
        return Ok(());
    }
    report::write(Path::new("docs/benchmarks.md"), Section::Growth, &text)
}

fn options(args: &[String]) -> Result<Options> {
    let only = flags::value(args, &FLAGS, "--only")?;
    let loads: Vec<_> = LOADS
        .iter()
        .filter(|load| only.is_none_or(|only| only == load.name))
        .collect();
    let names = LOADS.iter().map(|load| load.name).collect::<Vec<_>>().join(", ");
    ensure!(!loads.is_empty(), "--only must be one of {names}");
    let sizes = flags::value(args, &FLAGS, "--sizes")?.unwrap_or("10000,100000,1000000");
    let sizes = sizes.split(',').map(|size| {
        let size: u64 = size
            .parse()
            .with_context(|| format!("--sizes {size}: not a number"))?;
        ensure!(size > 0, "--sizes must be above 0");
        Ok(size)
    });
    Ok(Options {
        sizes: sizes.collect::<Result<_>>()?,
        loads,
        within: Duration::from_secs(60 * flags::number(args, &FLAGS, "--minutes", 20)?),
        flotilla: compare::flotilla(flags::value(args, &FLAGS, "--flotilla")?)?,
        line: compare::line("cargo xtask growth", args),
        is_complete: only.is_none(),
    })
}

/// Results of adding, or of removing.
struct Half {
    took: Duration,
    /// Longest waits of two bystanders: one with a clean session, and one with a persistent
    /// session.
    pauses: [Duration; 2],
    after: Use,
}

struct Measured {
    before: Use,
    added: Half,
    removed: Half,
}

fn measure(options: &Options, load: &Load, size: u64) -> Result<Measured> {
    let node = Node::start(&options.flotilla, &step::target_dir().join("growth"))?;
    let bystanders = Bystanders::connect(node.mqtt())?;
    let before = node.usage()?;
    let half = |work: fn(&Target) -> Result<()>| -> Result<Half> {
        bystanders.take_pauses()?;
        let started = Instant::now();
        work(&Target {
            address: node.mqtt(),
            size,
            until: started + options.within,
        })?;
        let took = started.elapsed();
        let after = node.usage_when_settled(SETTLE)?;
        let pauses = bystanders.take_pauses()?;
        Ok(Half { took, pauses, after })
    };
    Ok(Measured {
        before,
        added: half(load.add)?,
        removed: half(load.remove)?,
    })
}

impl Measured {
    fn row(&self, load: &Load, size: u64) -> String {
        let memory = self.added.after.memory.saturating_sub(self.before.memory);
        let mut row = format!("| {} | {size} ", load.name);
        for half in [&self.added, &self.removed] {
            let [live, kept] = half.pauses.map(|pause| pause.as_millis());
            let _ = write!(
                row,
                "| {:.1} s | {live} / {kept} ms | {} / {} MB ",
                half.took.as_secs_f64(),
                half.after.memory / 1_000_000,
                half.after.disk / 1_000_000,
            );
        }
        let _ = write!(row, "| {} |", memory / size);
        row
    }
}

fn table(line: &str, rows: &str) -> String {
    format!(
        "Measured on {} with `{line}`.\n\n{}. {}.\n\n\
         | what | how many | added in | longest pause | memory / disk | removed in | longest pause | memory / disk | bytes of memory each |\n\
         |---|---|---|---|---|---|---|---|---|\n{rows}",
        report::today(),
        report::machine(),
        report::version(),
    )
}
