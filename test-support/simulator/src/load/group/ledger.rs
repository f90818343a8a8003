//! The record of a group's tasks: which are finished, and which workers they have reached.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use parking_lot::Mutex;
use promises::Run;
use promises::oracle::Broken;

/// The name of all workers in the history. It has a task when a worker has finished it.
pub(super) const RECEIVER: &str = "crew";
/// The QoS 1 task on which every worker crashes.
pub(super) const POISON: u64 = 5;

pub(super) struct Ledger {
    pub(super) run: Run,
    /// The first levels of the tasks' topics.
    pub(super) root: String,
    /// The workers that each QoS 2 task was sent to.
    reached: Mutex<BTreeMap<u64, BTreeSet<String>>>,
}

impl Ledger {
    pub(super) fn new(run: Run, root: String) -> Self {
        Self {
            run,
            root,
            reached: Mutex::default(),
        }
    }

    pub(super) fn filter(&self) -> String {
        format!("$share/{RECEIVER}/{}/+", self.root)
    }

    pub(super) fn topic(&self, qos: u8) -> String {
        format!("{}/{qos}", self.root)
    }

    /// Records that a worker has got a QoS 2 task, whether it finishes it or not.
    pub(super) fn reached(&self, number: u64, worker: &str) {
        self.reached
            .lock()
            .entry(number)
            .or_default()
            .insert(worker.to_owned());
    }

    /// Checks that no task was invented, and none of QoS 2 repeated.
    pub(super) fn check_deliveries(&self) -> Result<()> {
        if let Some((number, workers)) = self.reached.lock().iter().find(|(_, workers)| workers.len() > 1) {
            bail!("QoS 2 task {number} has reached two workers: {workers:?}");
        }
        let is_allowed = |broken: &Broken| match broken {
            Broken::Lost(task) => task.topic == self.topic(1) && task.number == POISON,
            Broken::Duplicated(task) => task.topic == self.topic(1),
            _ => false,
        };
        match self
            .run
            .history()
            .judge()
            .iter()
            .find(|broken| !is_allowed(broken))
        {
            Some(broken) => bail!("a broken promise to a group: {broken}"),
            None => Ok(()),
        }
    }
}
