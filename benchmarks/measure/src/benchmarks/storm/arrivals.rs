//! Arrivals of devices: a closed loop for the capacity, and an open loop for a storm.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::device::{self, Fleet, PATIENCE};
use crate::server::cpu_seconds;

/// The closed loop ends after this many logins, or after `CAPACITY_TIME`.
pub(super) const CAPACITY_USERS: u32 = 20_000;
const CAPACITY_TIME: Duration = Duration::from_secs(5);
const CLIENTS_PER_CORE: usize = 16;
/// Further arrivals are skipped, to stay within 20,000 open files. They do not count as offered.
const WAITING_MAX: usize = 19_900;
/// Devices arrive in small batches, which saves the generator wake-ups.
const TICK: Duration = Duration::from_millis(5);

/// Averages for one second.
pub(super) struct Rates {
    pub(super) offered: f64,
    pub(super) admitted: f64,
    pub(super) broker_cores: f64,
}

/// The start of a measured period.
struct Meter {
    began: Instant,
    broker_pid: u32,
    broker_seconds: f64,
}

impl Meter {
    fn start(fleet: &Fleet, broker_pid: u32) -> Result<Self> {
        fleet.offered.store(0, Relaxed);
        fleet.admitted.store(0, Relaxed);
        Ok(Self {
            began: Instant::now(),
            broker_pid,
            broker_seconds: cpu_seconds(&[broker_pid])?,
        })
    }

    fn rates(&self, fleet: &Fleet) -> Result<Rates> {
        let seconds = self.began.elapsed().as_secs_f64();
        Ok(Rates {
            offered: f64::from(fleet.offered.load(Relaxed)) / seconds,
            admitted: f64::from(fleet.admitted.load(Relaxed)) / seconds,
            broker_cores: (cpu_seconds(&[self.broker_pid])? - self.broker_seconds) / seconds,
        })
    }
}

/// Starts a device whenever another has left. The broker must admit all of them.
pub(super) async fn closed_loop(fleet: &Arc<Fleet>, broker_pid: u32) -> Result<Rates> {
    let clients = CLIENTS_PER_CORE * std::thread::available_parallelism()?.get();
    let meter = Meter::start(fleet, broker_pid)?;
    let mut devices = JoinSet::new();
    let mut next = 0;
    loop {
        while devices.len() < clients && next < CAPACITY_USERS && meter.began.elapsed() < CAPACITY_TIME {
            devices.spawn(Arc::clone(fleet).visit(device::socket(next)?, next));
            next += 1;
        }
        let Some(visit) = devices.join_next().await else {
            return meter.rates(fleet);
        };
        visit?.context("a login failed while the capacity was measured")?;
    }
}

/// Starts `rate` devices a second, regardless of the broker's answers. The measured period begins
/// when the first devices give up.
pub(super) async fn open_loop(
    fleet: &Arc<Fleet>,
    broker_pid: u32,
    rate: f64,
    measured: Duration,
) -> Result<Rates> {
    let began = Instant::now();
    let mut devices = JoinSet::new();
    let mut next = 0;
    let mut arrive_until = async |end: Duration| {
        while began.elapsed() < end {
            while devices.try_join_next().is_some() {}
            let arrived = due(rate, began.elapsed().min(end));
            for number in (next..arrived).take(WAITING_MAX - devices.len()) {
                devices.spawn(Arc::clone(fleet).visit(device::socket(number)?, number));
            }
            next = arrived;
            sleep(TICK).await;
        }
        anyhow::Ok(())
    };
    arrive_until(PATIENCE).await?;
    let meter = Meter::start(fleet, broker_pid)?;
    arrive_until(PATIENCE + measured).await?;
    meter.rates(fleet)
}

/// The number of devices that arrive within this time.
pub(super) fn due(rate: f64, time: Duration) -> u32 {
    (rate * time.as_secs_f64()) as u32
}
