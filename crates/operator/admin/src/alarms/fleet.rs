//! Counts the clients of the whole cluster that have lost their connections, and have not returned.

use std::collections::{BTreeMap, VecDeque};

use cluster::proto::NodeNumbers;
use cluster::{Census, NodeId};

const SAMPLES_PER_MINUTE: usize = 60 / Census::INTERVAL.as_secs() as usize;
/// Samples for which a lost connection counts.
const LOST_SAMPLES: usize = 30 * SAMPLES_PER_MINUTE;
/// A shorter history does not tell the usual number of connections.
const HISTORY_MIN: usize = 5 * SAMPLES_PER_MINUTE;
const MISSING_MIN: u64 = 10;
const MISSING_PERCENT_MIN: u64 = 40;

/// The connections that the cluster has lost recently.
#[derive(Default)]
pub(crate) struct Fleet {
    /// The last reported count of each member.
    totals: BTreeMap<NodeId, u64>,
    /// The connections of each member that answered the previous census.
    connections: BTreeMap<NodeId, u64>,
    /// The last reported uptime of the same members.
    uptimes_s: BTreeMap<NodeId, u64>,
    /// The losses since the previous census, oldest first.
    lost: VecDeque<u64>,
}

impl Fleet {
    /// Begins with the samples from before this node's start, oldest first. The connections of their
    /// last minute count as lost, since no other node may have seen the stop.
    pub(crate) fn after_start(connections: &[u64]) -> Self {
        let last_minute = connections.iter().rev().take(SAMPLES_PER_MINUTE);
        let lost = last_minute.copied().max().unwrap_or(0);
        Self {
            lost: VecDeque::from([lost]),
            ..Self::default()
        }
    }

    /// Adds a periodic census. A member that falls silent or restarts has lost the connections it
    /// last reported.
    pub(crate) fn add(&mut self, members: &[(NodeId, Option<NodeNumbers>)]) {
        let previous = std::mem::take(&mut self.totals);
        let connected = std::mem::take(&mut self.connections);
        let uptimes_s = std::mem::take(&mut self.uptimes_s);
        let mut lost = 0;
        for (node, numbers) in members {
            if let Some(numbers) = numbers {
                self.connections.insert(*node, numbers.connections);
                self.uptimes_s.insert(*node, numbers.uptime_s);
            }
            let uptime_s = uptimes_s.get(node).copied().unwrap_or(0);
            if numbers.as_ref().is_none_or(|numbers| numbers.uptime_s < uptime_s) {
                lost += connected.get(node).copied().unwrap_or(0);
            }
            let before = previous.get(node).copied();
            let reported = numbers.as_ref().and_then(|numbers| numbers.connections_lost);
            if let Some(total) = reported.or(before) {
                lost += total.saturating_sub(before.unwrap_or(total));
                self.totals.insert(*node, total);
            }
        }
        if self.lost.len() == LOST_SAMPLES {
            self.lost.pop_front();
        }
        self.lost.push_back(lost);
    }

    /// The number of missing clients, while they are a large share of the fleet. Otherwise 0.
    /// `connections` has the samples of the last hour, oldest first.
    pub(crate) fn missing(&self, mut connections: Vec<u64>) -> u64 {
        let samples = connections.len();
        if samples < HISTORY_MIN {
            return 0;
        }
        let present = connections[samples - 1];
        // The median, since a fleet that wakes together is far below its peak most of the time.
        let usual = *connections.select_nth_unstable(samples / 2).1;
        let lost: u64 = self.lost.iter().sum();
        let missing = usual.saturating_sub(present).min(lost);
        let is_large = missing >= MISSING_MIN && missing * 100 >= usual * MISSING_PERCENT_MIN;
        if is_large { missing } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The missing clients after each phase: minutes, connections, and the node's count of losses.
    fn missing(phases: &[(usize, u64, Option<u64>)]) -> Vec<u64> {
        let mut fleet = Fleet::default();
        let mut history = Vec::new();
        let mut missing = Vec::new();
        for &(minutes, connections, connections_lost) in phases {
            for _ in 0..minutes * SAMPLES_PER_MINUTE {
                let numbers = NodeNumbers {
                    connections_lost,
                    ..NodeNumbers::default()
                };
                fleet.add(&[(NodeId(1), Some(numbers))]);
                history.push(connections);
            }
            missing.push(fleet.missing(history.clone()));
        }
        missing
    }

    #[test]
    fn half_of_the_fleet_is_missing_until_it_returns() {
        let phases = [
            (10, 100, Some(0)),
            (1, 50, None),
            (1, 50, Some(50)),
            (1, 95, Some(50)),
        ];
        assert_eq!(missing(&phases), [0, 0, 50, 0]);
    }

    #[test]
    fn clients_that_reconnect_or_leave_on_purpose_are_not_missing() {
        let phases = [(10, 100, Some(0)), (31, 90, Some(900)), (1, 0, Some(900))];
        assert_eq!(missing(&phases), [0; 3]);
    }

    #[test]
    fn a_fleet_that_wakes_together_and_powers_off_is_not_missing() {
        let cycle = |lost: u64| {
            [
                (12, 0, Some(lost)),
                (3, 100, Some(lost)),
                (1, 0, Some(lost + 100)),
            ]
        };
        assert_eq!(missing(&[0, 100, 200].map(cycle).concat()), [0; 9]);
    }

    #[test]
    fn clients_of_a_silent_node_are_missing_unless_they_move() {
        let mut fleet = Fleet::default();
        let numbers = NodeNumbers {
            connections: 50,
            ..NodeNumbers::default()
        };
        for numbers in [Some(numbers), None, None] {
            fleet.add(&[(NodeId(1), numbers)]);
        }
        for (present, expected) in [(50, 50), (0, 50), (95, 0)] {
            let mut history = vec![100; HISTORY_MIN];
            history.push(present);
            assert_eq!(fleet.missing(history), expected);
        }
    }

    #[test]
    fn clients_of_a_restarted_node_are_missing_unless_they_return() {
        let mut on_peer = Fleet::default();
        for (uptime_s, connections) in [(600, 30), (2, 0)] {
            let numbers = NodeNumbers {
                connections,
                uptime_s,
                ..NodeNumbers::default()
            };
            on_peer.add(&[(NodeId(1), Some(numbers))]);
        }
        for fleet in [on_peer, Fleet::after_start(&[50, 20])] {
            for (present, expected) in [(20, 30), (50, 0)] {
                let mut history = vec![50; HISTORY_MIN];
                history.push(present);
                assert_eq!(fleet.missing(history), expected);
            }
        }
    }

    #[test]
    fn a_counter_that_starts_again_adds_no_losses() {
        let phases = [(10, 100, Some(900)), (1, 0, None), (1, 0, Some(0))];
        assert_eq!(missing(&phases), [0; 3]);
    }
}
