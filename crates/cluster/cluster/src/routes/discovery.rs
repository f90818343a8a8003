//! The meta group's leader looks for route patterns in its table, one sample at a time.
//!
//! Every node has a copy of that routing table, so it has to stay small. Many filters like
//! `devices/17/command` and `devices/18/command` make a *pattern*. Once the pattern is committed,
//! its filters are *keyed*: their routes leave the table, and are divided among the shards' nodes.

use std::time::Duration;

use cluster_proto::meta_command::Command;
use cluster_state::MetaState;
use cluster_state::meta::SAMPLE_MAX;
use tracing::info;

use super::Routes;

/// Slots of the table that are read under one lock, and for one sample.
const SLOTS_PER_BATCH: usize = 1_000;
const SLOTS_MAX: usize = 64 * SLOTS_PER_BATCH;
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Progress of a pass through the table.
#[derive(Default)]
pub(super) struct Discovery {
    next_slot: usize,
    /// The table's generation when the pass began. Without a change, no further pass follows.
    generation: u64,
}

impl Routes {
    /// Adds the patterns of the next sample. With a replication factor of 1, no pattern is added:
    /// the loss of a node would take the routes of other nodes' clients with it.
    pub(super) async fn discover(&self, pass: &mut Discovery) {
        let generation = self.meta.read(MetaState::routes_generation);
        let is_due = self.meta.group.leads()
            && (pass.next_slot > 0 || pass.generation != generation)
            && self.meta.agreed().replication_factor > 1;
        if !is_due {
            return;
        }
        if pass.next_slot == 0 {
            pass.generation = generation;
        }
        let mut sample = self.sample(&mut pass.next_slot).await;
        while let Some(pattern) = self.patterns().discover(&sample) {
            let added = self
                .meta
                .propose(Command::AddPattern(pattern.encode()), PROPOSE_TIMEOUT)
                .await;
            let patterns = self.patterns();
            let before = sample.len();
            sample.retain(|filter| !patterns.is_keyed(filter));
            if added.is_err() || sample.len() == before {
                // The next pass tries again.
                pass.generation = 0;
                return;
            }
            info!(pattern = ?pattern.to_string(), "the routes of filters of this form are divided among the shards from now on");
        }
    }

    /// The next filters of the table that are not keyed. `next_slot` is 0 after the last one.
    async fn sample(&self, next_slot: &mut usize) -> Vec<String> {
        let mut sample = Vec::new();
        let end = *next_slot + SLOTS_MAX;
        while sample.len() < SAMPLE_MAX && *next_slot < end {
            let slots = *next_slot..*next_slot + SLOTS_PER_BATCH;
            *next_slot = self.meta.read(|state| {
                let filters = state.filters_in(slots.clone());
                sample.extend(filters.filter(|filter| !state.patterns().is_keyed(filter)));
                if slots.end < state.route_slots() {
                    slots.end
                } else {
                    0
                }
            });
            if *next_slot == 0 {
                break;
            }
            tokio::task::yield_now().await;
        }
        sample
    }
}
