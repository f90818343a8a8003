//! `cargo xtask storm`: admissions of slow, impatient devices at multiples of a broker's capacity.

mod arrivals;
mod device;
mod setup;

use std::num::NonZeroU64;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::ValueEnum as _;
use tokio::runtime::{Builder, Runtime};

use crate::compare::peer::Peer;
use crate::page::{self, one_line};
use crate::programs::Flotilla;
use arrivals::CAPACITY_USERS;
use device::{Fleet, PATIENCE};
use setup::{Load, Setup};

const MULTIPLES: [u32; 3] = [1, 3, 10];
const CAPACITY_HEADING: &str = "load | broker | capacity, logins/s | CPU ms";
const STORM_HEADING: &str = "load | broker | × capacity | offered/s | admitted/s | % of capacity \
                             | bystander, ms | cores: broker / generator";

#[derive(clap::Args)]
#[command(after_help = "`cargo xtask storm --restart [--clients N]` times the reconnects after a restart.")]
pub(crate) struct Options {
    /// The only load to measure.
    #[arg(long)]
    only: Option<Load>,
    /// Multiples of the capacity, separated by commas.
    #[arg(long, value_delimiter = ',', default_values_t = MULTIPLES)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100))]
    times: Vec<u32>,
    /// Measured time of a storm, after ten seconds of warm-up.
    #[arg(long, default_value = "10")]
    seconds: NonZeroU64,
    /// Size of the server's key in the load `handshakes`. A larger key lowers the capacity.
    #[arg(long, default_value_t = 4096)]
    rsa_bits: u32,
    /// Measures only Flotilla.
    #[arg(long)]
    no_mosquitto: bool,
    #[command(flatten)]
    flotilla: Flotilla,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let flotilla = options.flotilla.program()?;
    let mut brokers = vec![(Peer::flotilla(&flotilla), setup::default_hash(&flotilla)?)];
    if !options.no_mosquitto {
        brokers.push((Peer::parse("mosquitto")?, setup::SLOW_PBKDF2.to_owned()));
    }
    let mut capacities = Vec::new();
    let mut storms = Vec::new();
    for &load in Load::value_variants() {
        if options.only.is_some_and(|only| only != load) {
            continue;
        }
        let certificate = load.certificate(options.rsa_bits)?;
        for (peer, slow_hash) in &brokers {
            let setup = Setup {
                peer,
                certificate: certificate.path(),
                hash: load.hash(slow_hash),
            };
            let label = format!("{} | {}", format!("{load:?}").to_lowercase(), peer.name);
            let (capacity, cpu_ms) = measure_capacity(&setup)?;
            println!("{label}: {capacity:.0} logins a second");
            capacities.push(format!("{label} | {capacity:.0} | {cpu_ms:.1}"));
            for &times in &options.times {
                let cells = measure_storm(&setup, capacity, times, options.seconds.get())?;
                let row = format!("{label} | {times} | {cells}");
                println!("{row}");
                storms.push(row);
            }
        }
    }
    let tables = page::table(CAPACITY_HEADING, capacities) + &page::table(STORM_HEADING, storms);
    let is_complete = options.only.is_none() && !options.no_mosquitto && options.times == MULTIPLES;
    page::publish("storm", &flotilla, &tables, is_complete)
}

/// Returns the logins a second of a newly started broker, and its CPU milliseconds for each.
fn measure_capacity(setup: &Setup) -> Result<(f64, f64)> {
    let broker = setup.start(CAPACITY_USERS)?;
    let fleet = Fleet::new(broker.tls_address, Duration::ZERO)?;
    let runtime = generator()?;
    // A broker may listen before it serves.
    drop(runtime.block_on(broker.bystander())?);
    let rates = runtime.block_on(arrivals::closed_loop(&fleet, broker.server.pid))?;
    Ok((rates.admitted, 1e3 * rates.broker_cores / rates.admitted))
}

/// Runs a storm on a newly started broker. Returns the cells of a row.
fn measure_storm(setup: &Setup, capacity: f64, times: u32, seconds: u64) -> Result<String> {
    let rate = capacity * f64::from(times);
    let measured = Duration::from_secs(seconds);
    let mut broker = setup.start(arrivals::due(rate, PATIENCE + measured))?;
    let fleet = Fleet::new(broker.tls_address, device::COMPUTING)?;
    // The bystander has its own thread, so that it does not wait behind the devices.
    let watcher = Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;
    let mut bystander = watcher.block_on(broker.bystander())?;
    let rates = generator()?.block_on(arrivals::open_loop(&fleet, broker.server.pid, rate, measured))?;
    ensure!(
        broker.server.is_running(),
        "{} ended under the load",
        setup.peer.name
    );
    let longest = match watcher.block_on(bystander.take_longest()) {
        Ok(longest) => longest.as_millis().to_string(),
        Err(error) => {
            println!("{}", one_line(&error));
            "not served".to_owned()
        }
    };
    Ok(format!(
        "{:.0} | {:.0} | {:.0} | {longest} | {:.2} / {:.2}",
        rates.offered,
        rates.admitted,
        100.0 * rates.admitted / capacity,
        rates.broker_cores,
        rates.generator_cores
    ))
}

/// The runtime of the devices. A single thread takes the least CPU time from the broker.
fn generator() -> Result<Runtime> {
    Ok(Builder::new_current_thread().enable_all().build()?)
}
