//! Runs jobs side by side, so that tests that compute use the time in which others wait.

use std::collections::VecDeque;
use std::time::Duration;

use anyhow::Result;

use super::job::{Job, RunningJob};
use super::plan::Load;
use super::report::Report;
use crate::step;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Jobs that share a number of slots. They start in their order.
struct Pool {
    waiting: VecDeque<Job>,
    running: Vec<RunningJob>,
    slots: usize,
}

/// Runs all jobs, whether or not some fail. Clusters, light tests and jobs in the background have
/// slots of their own.
pub(crate) fn run(jobs: Vec<Job>, report: &mut Report) -> Result<()> {
    let (background, foreground): (Vec<_>, Vec<_>) =
        jobs.into_iter().partition(|job| job.load == Load::Background);
    let (light, clusters) = foreground.into_iter().partition(|job| job.load == Load::Light);
    let cores = step::cores();
    let pools = [(clusters, cores), (light, 2 * cores), (background, cores)];
    let mut pools = pools.map(|(jobs, slots)| Pool {
        waiting: jobs.into(),
        running: Vec::new(),
        slots,
    });
    while !pools.iter().all(Pool::is_done) {
        for pool in &mut pools {
            pool.collect_ended(report)?;
            pool.fill()?;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

impl Pool {
    fn is_done(&self) -> bool {
        self.waiting.is_empty() && self.running.is_empty()
    }

    fn fill(&mut self) -> Result<()> {
        let slots = self.slots;
        let mut used: usize = self
            .running
            .iter()
            .map(|running| running.job.load.slots(slots))
            .sum();
        while let Some(job) = self
            .waiting
            .pop_front_if(|job| used + job.load.slots(slots) <= slots)
        {
            used += job.load.slots(slots);
            self.running.push(job.start()?);
        }
        Ok(())
    }

    fn collect_ended(&mut self, report: &mut Report) -> Result<()> {
        for mut running in std::mem::take(&mut self.running) {
            match running.poll()? {
                Some(ended) => report.add(ended),
                None => self.running.push(running),
            }
        }
        Ok(())
    }
}
