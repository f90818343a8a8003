//! `cargo xtask growth`: the cost of retained messages, filters, queued references and
//! timers in large numbers, and the waiting time of other clients meanwhile.

mod load;

use std::num::NonZeroU64;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::ValueEnum as _;
use harness::{Bystander, Cluster, ConnectOptions, LIMIT};
use tokio::time::{sleep, timeout};

use crate::nodes::Nodes;
use crate::page::{self, one_line};
use crate::programs::Flotilla;
use load::{Kind, Load};

/// The longest wait for a node to release memory and disk space after a load.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(15);
/// Memory and disk space count as settled when neither has decreased for this long.
const SETTLED_AFTER: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Raises the limits that would stop the growth. Checkpoints are frequent, so that each load
/// includes some.
const CONFIG: &str = "\
[limits]
retained_messages_max = 0
timers_max = 0
retained_bytes_max = \"0B\"

[mqtt]
delayed_messages = true

[storage]
checkpoint_interval = \"10s\"
";
const HEADING: &str = "what | how many | added in | longest pause | memory / disk \
                       | removed in | longest pause | memory / disk | bytes of memory each";

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Numbers to add, separated by commas.
    #[arg(long, value_delimiter = ',', default_value = "10000,100000,1000000")]
    sizes: Vec<NonZeroU64>,
    /// The only kind to measure.
    #[arg(long)]
    only: Option<Kind>,
    /// Time limit for adding, and again for removing.
    #[arg(long, default_value_t = 20)]
    minutes: u64,
    #[command(flatten)]
    flotilla: Flotilla,
}

/// Adds each kind in each number to a new node, and removes it again. The load runs on the main
/// thread and the bystanders on the runtime's workers, so the load does not delay them.
#[tokio::main]
pub(crate) async fn run(options: &Options) -> Result<()> {
    let flotilla = options.flotilla.program()?;
    let within = Duration::from_secs(60 * options.minutes);
    let mut rows = Vec::new();
    for &kind in Kind::value_variants() {
        if options.only.is_some_and(|only| only != kind) {
            continue;
        }
        for size in &options.sizes {
            let cells = measure(&flotilla, kind, size.get(), within).await;
            let cells =
                cells.unwrap_or_else(|error| format!("not measured: {} | | | | | |", one_line(&error)));
            let row = format!("{} | {size} | {cells}", format!("{kind:?}").to_lowercase());
            println!("{row}");
            rows.push(row);
        }
    }
    page::publish(
        "growth",
        &flotilla,
        &page::table(HEADING, rows),
        options.only.is_none(),
    )
}

/// Returns the cells of a row.
async fn measure(flotilla: &Path, kind: Kind, size: u64, within: Duration) -> Result<String> {
    let node = Nodes::start(flotilla, 1, CONFIG)?.cluster;
    let address = node.mqtt_addr(0);
    let persistent = ConnectOptions::v311("bystander-persistent").persistent();
    let mut watched = Watched {
        live: Bystander::connect(address, ConnectOptions::v311("bystander-live"), LIMIT).await?,
        persistent: Bystander::connect(address, persistent, LIMIT).await?,
        node,
    };
    let load = Load::new(address, size)?;
    let before = Usage::of(&watched.node)?;
    let (added, full) = watched.during(load.add(kind), within).await?;
    let (removed, _) = watched.during(load.remove(kind), within).await?;
    let bytes_each = full.memory.saturating_sub(before.memory) / size;
    Ok(format!("{added} | {removed} | {bytes_each}"))
}

/// A node and its bystanders.
struct Watched {
    live: Bystander,
    /// Has a persistent session, so its messages go through the log of a shard.
    persistent: Bystander,
    node: Cluster,
}

impl Watched {
    /// Does the work. Returns its three cells, and the usage after it.
    async fn during(
        &mut self,
        work: impl Future<Output = Result<()>>,
        within: Duration,
    ) -> Result<(String, Usage)> {
        let started = Instant::now();
        timeout(within, work)
            .await
            .context("the time limit was exceeded")??;
        let seconds = started.elapsed().as_secs_f64();
        let usage = Usage::when_settled(&self.node).await?;
        let cells = format!(
            "{seconds:.1} s | {} / {} ms | {} / {} MB",
            self.live.take_longest().await?.as_millis(),
            self.persistent.take_longest().await?.as_millis(),
            usage.memory / 1_000_000,
            usage.disk / 1_000_000,
        );
        Ok((cells, usage))
    }
}

/// Resident memory and disk space of a node in bytes.
struct Usage {
    memory: u64,
    disk: u64,
}

impl Usage {
    fn of(node: &Cluster) -> Result<Self> {
        Ok(Self {
            memory: harness::resident(node.pid(0))?,
            disk: disk_bytes(&node.data_dir(0)),
        })
    }

    async fn when_settled(node: &Cluster) -> Result<Self> {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        let mut least = Self::of(node)?;
        let mut since = Instant::now();
        while since.elapsed() < SETTLED_AFTER && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            let now = Self::of(node)?;
            // Changes below one percent are noise.
            if now.memory < least.memory / 100 * 99 || now.disk < least.disk / 100 * 99 {
                least = now;
                since = Instant::now();
            }
        }
        Self::of(node)
    }
}

/// Disk space of all files below a folder. Files that disappear meanwhile count as empty.
fn disk_bytes(folder: &Path) -> u64 {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(found) if found.is_dir() => disk_bytes(&entry.path()),
        Ok(found) => found.blocks() * 512,
        Err(_) => 0,
    });
    sizes.sum()
}
