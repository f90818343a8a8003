//! Turns overviews of the cluster into samples: totals, rates, alarms and failed nodes.

use std::collections::HashMap;
use std::time::Instant;

use api::{NodeNumbers, Overview, Rates, Sample};

/// Maximum number of alarms in a sample. The most severe ones are kept.
pub(super) const ALARMS_MAX: usize = 16;

/// Computes samples from successive overviews.
pub(super) struct Sampler {
    /// The last response of each member, by node id.
    previous: HashMap<String, (Instant, NodeNumbers)>,
    /// Whether the next sample reports a restart of this node.
    restarted: bool,
}

impl Sampler {
    pub(super) fn new(restarted: bool) -> Self {
        Self {
            previous: HashMap::new(),
            restarted,
        }
    }

    pub(super) fn sample(&mut self, overview: Overview, at: Instant, at_ms: u64) -> Sample {
        let mut sample = Sample {
            at_ms,
            sessions: overview.totals.sessions,
            queued_messages: overview.totals.queued_messages,
            alarms: overview
                .alarms
                .into_iter()
                .take(ALARMS_MAX)
                .map(Into::into)
                .collect(),
            ..self.sample_nodes(overview.nodes, at)
        };
        if std::mem::take(&mut self.restarted) {
            sample.nodes_restarted.push(overview.node.name);
        }
        sample
    }

    fn sample_nodes(&mut self, nodes: Vec<NodeNumbers>, at: Instant) -> Sample {
        let mut sample = Sample::default();
        self.previous
            .retain(|id, _| nodes.iter().any(|node| node.node_id == *id));
        for node in nodes {
            if !node.answered {
                sample.nodes_down.push(node.name);
                continue;
            }
            sample.connections += node.connections;
            sample.resident_bytes_max = sample.resident_bytes_max.max(node.resident_bytes);
            if let Some((then, mut before)) = self.previous.remove(&node.node_id) {
                let elapsed = at.duration_since(then);
                // Uptimes are rounded down, and a response may take a second.
                if node.uptime_s + 2 < before.uptime_s + elapsed.as_secs()
                    && node.uptime_s <= elapsed.as_secs() + 2
                {
                    sample.nodes_restarted.push(node.name.clone());
                    before = NodeNumbers::default();
                }
                let rates = sample.per_second.get_or_insert_default();
                add_rates(rates, &before, &node, elapsed.as_secs_f32().max(1.0));
            }
            self.previous.insert(node.node_id.clone(), (at, node));
        }
        sample
    }
}

fn add_rates(rates: &mut Rates, before: &NodeNumbers, now: &NodeNumbers, seconds: f32) {
    let rate = |before: u64, now: u64| now.saturating_sub(before) as f32 / seconds;
    rates.messages_received += rate(before.messages_received, now.messages_received);
    rates.messages_sent += rate(before.messages_sent, now.messages_sent);
    rates.messages_dropped += rate(before.messages_dropped, now.messages_dropped);
    rates.bytes_received += rate(before.bytes_received, now.bytes_received);
    rates.bytes_sent += rate(before.bytes_sent, now.bytes_sent);
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Samples one node every five seconds. Each response has its uptime and received messages.
    fn samples(responses: &[Option<(u64, u64)>]) -> Vec<Sample> {
        let (mut sampler, mut at) = (Sampler::new(false), Instant::now());
        let sample = |response: &Option<(u64, u64)>| {
            let (uptime_s, messages_received) = response.unwrap_or_default();
            let node = NodeNumbers {
                name: "a".to_owned(),
                answered: response.is_some(),
                uptime_s,
                messages_received,
                ..NodeNumbers::default()
            };
            at += Duration::from_secs(5);
            sampler.sample_nodes(vec![node], at)
        };
        responses.iter().map(sample).collect()
    }

    fn received(samples: &[Sample]) -> Vec<Option<f32>> {
        let rate = |sample: &Sample| Some(sample.per_second.as_ref()?.messages_received);
        samples.iter().map(rate).collect()
    }

    #[test]
    fn node_that_responds_again_causes_no_spike() {
        let samples = samples(&[Some((0, 1000)), Some((4, 1050)), None, Some((15, 1150))]);
        assert_eq!(received(&samples), [None, Some(10.0), None, Some(10.0)]);
        assert_eq!(samples[2].nodes_down, ["a"]);
        assert!(samples.iter().all(|sample| sample.nodes_restarted.is_empty()));
    }

    #[test]
    fn restart_between_two_samples_is_recorded() {
        let samples = samples(&[Some((100, 1000)), Some((3, 20)), Some((3, 5))]);
        assert_eq!(received(&samples), [None, Some(4.0), Some(1.0)]);
        assert!(samples[1..].iter().all(|sample| sample.nodes_restarted == ["a"]));
    }
}
