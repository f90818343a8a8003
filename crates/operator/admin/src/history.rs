//! The last hour of the cluster, for `GET /api/v1/history`. One node collects the numbers of the
//! whole cluster, and every node records them, so the history survives the failure of any node.

mod backlog;
mod file;
mod incidents;
mod sample;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::time::Duration;

use api::{History, Overview, Sample};
use cluster::{Census, Clock, SystemClock};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use self::backlog::Backlogs;
use self::sample::Sampler;
use crate::alarms::Fleet;
use crate::node::Node;
use crate::routes::overview;

const INTERVAL: Duration = Census::INTERVAL;
const RETENTION: Duration = Duration::from_secs(3600);
const SAMPLES_MAX: usize = (RETENTION.as_secs() / INTERVAL.as_secs()) as usize;
/// Time after its start in which a node records no alarms: joining the cluster is no incident.
const START_GRACE_S: u64 = 10;

/// Samples, oldest first.
type Samples = VecDeque<Sample>;

/// The samples of the last hour.
#[derive(Debug, Clone, Default)]
pub(crate) struct Recorder(watch::Sender<Samples>);

impl Recorder {
    /// The samples after a time, and all incidents.
    pub(crate) fn history(&self, after_ms: u64) -> History {
        let samples = self.0.borrow();
        History {
            now_ms: now_ms(),
            interval_s: INTERVAL.as_secs(),
            samples: samples
                .iter()
                .filter(|sample| sample.at_ms > after_ms)
                .cloned()
                .collect(),
            incidents: incidents::of(&samples),
        }
    }

    /// Continues the history in `path`, until the future is dropped. A slow or full disk does not
    /// delay the samples in memory.
    pub(crate) async fn record(self, node: &Node, path: PathBuf) {
        for sample in file::load(&path).await {
            self.0.send_modify(|samples| add(samples, sample));
        }
        self.0.send_modify(|samples| trim(samples, now_ms()));
        tokio::join!(
            self.take_samples(node),
            file::save_changes(&path, self.0.subscribe())
        );
    }

    /// The number of connections in each sample.
    fn connections(&self) -> Vec<u64> {
        self.0.borrow().iter().map(|sample| sample.connections).collect()
    }

    async fn take_samples(&self, node: &Node) {
        let mut sampler = Sampler::new(!self.0.borrow().is_empty());
        let mut fleet = Fleet::after_start(&self.connections());
        // The collector's last census may be from before this node's start.
        let mut not_before = Instant::from_std(node.started);
        while let Ok(operator) = node.operator() {
            let census = operator.cluster().ops().periodic_census().await;
            operator.cluster().ops().compare_settings(&census).await;
            let backlogs = Backlogs::in_census(&operator.cluster().streams().all(), &census);
            let overview = overview::of_census(node, &census).ok();
            let overview = overview.filter(|overview| census.at >= not_before && !is_starting(overview));
            if let Some(overview) = overview {
                let at_ms = now_ms().saturating_sub(census.at.elapsed().as_millis() as u64);
                let sample = Sample {
                    backlog: backlogs.total,
                    backlogs: backlogs.largest,
                    ..sampler.sample(overview, census.at.into_std(), at_ms)
                };
                self.0.send_modify(|samples| add(samples, sample));
                fleet.add(&census.members);
                operator.report_missing_clients(fleet.missing(self.connections()));
                // The same census may arrive twice, and a new collector has its own rhythm.
                not_before = census.at + INTERVAL / 2;
            }
            drop(operator);
            sleep_until(census.at + INTERVAL).await;
        }
    }
}

fn is_starting(overview: &Overview) -> bool {
    let is_new = overview.node.uptime_s < START_GRACE_S && overview.node.drain.is_none();
    overview.cluster.members.is_empty() || (is_new && !overview.alarms.is_empty())
}

fn add(samples: &mut Samples, sample: Sample) {
    trim(samples, sample.at_ms);
    if samples.len() == SAMPLES_MAX {
        samples.pop_front();
    }
    samples.push_back(sample);
}

/// Keeps the hour before `now_ms`. Later samples exist if the clock was set back.
fn trim(samples: &mut Samples, now_ms: u64) {
    let hour = now_ms.saturating_sub(RETENTION.as_secs() * 1000)..now_ms;
    samples.retain(|sample| hour.contains(&sample.at_ms));
}

/// The wall clock, because operators compare these times with logs. `trim` handles jumps.
fn now_ms() -> u64 {
    SystemClock::default().wall_ms()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept(times: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let mut samples = Samples::new();
        for at_ms in times {
            add(
                &mut samples,
                Sample {
                    at_ms,
                    ..Sample::default()
                },
            );
        }
        samples.iter().map(|sample| sample.at_ms).collect()
    }

    #[test]
    fn samples_are_bounded_by_age_and_number() {
        assert_eq!(kept([999, 1000, 3_601_000]), [1000, 3_601_000]);
        assert_eq!(kept(0..1000), Vec::from_iter(280..1000));
    }

    #[test]
    fn samples_stay_in_order_when_the_clock_is_set_back() {
        assert_eq!(kept([10, 20, 30, 20, 25]), [10, 20, 25]);
    }
}
