//! Admissions of slow, impatient devices, at a node's capacity and far above it.

mod arrivals;
mod device;
mod setup;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::runtime::{Builder, Runtime};

use crate::page::table;
use arrivals::CAPACITY_USERS;
use device::{Fleet, PATIENCE};
use setup::Setup;

/// The rate of a storm, as a multiple of the capacity.
const OVERLOAD: f64 = 10.0;
/// Measured time of a storm. It begins when the first devices give up.
const MEASURED: Duration = Duration::from_secs(10);
const HEADING: &str = "capacity, logins/s | CPU ms | storm: offered/s | admitted/s | bystander, ms";

/// Returns the table.
pub(super) fn measure(flotilla: &Path) -> Result<String> {
    let setup = Setup::new(flotilla)?;
    let (capacity, cpu_ms) = measure_capacity(&setup)?;
    let storm = measure_storm(&setup, capacity * OVERLOAD)?;
    Ok(table(HEADING, [format!("{capacity:.0} | {cpu_ms:.1} | {storm}")]))
}

/// Returns the logins a second of a newly started node, and its CPU milliseconds for each.
fn measure_capacity(setup: &Setup) -> Result<(f64, f64)> {
    let broker = setup.start(CAPACITY_USERS)?;
    let fleet = Fleet::new(broker.tls_address, Duration::ZERO)?;
    let runtime = generator()?;
    // A broker may listen before it serves.
    drop(runtime.block_on(broker.bystander())?);
    let rates = runtime.block_on(arrivals::closed_loop(&fleet, broker.server.pid))?;
    Ok((rates.admitted, 1e3 * rates.broker_cores / rates.admitted))
}

/// Runs a storm on a newly started node. Returns its cells.
fn measure_storm(setup: &Setup, rate: f64) -> Result<String> {
    let mut broker = setup.start(arrivals::due(rate, PATIENCE + MEASURED))?;
    let fleet = Fleet::new(broker.tls_address, device::COMPUTING)?;
    // The bystander has its own thread, so that it does not wait behind the devices.
    let watcher = Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;
    let mut bystander = watcher.block_on(broker.bystander())?;
    let rates = generator()?.block_on(arrivals::open_loop(&fleet, broker.server.pid, rate, MEASURED))?;
    ensure!(broker.server.is_running(), "the node ended under the load");
    let longest = watcher.block_on(bystander.take_longest());
    let longest = longest.context("the bystander was not served")?.as_millis();
    Ok(format!(
        "{:.0} | {:.0} | {longest}",
        rates.offered, rates.admitted
    ))
}

/// The runtime of the devices. A single thread takes the least CPU time from the broker.
fn generator() -> Result<Runtime> {
    Ok(Builder::new_current_thread().enable_all().build()?)
}
