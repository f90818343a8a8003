//! Brings a stream's new partitions into use while messages flow.
//!
//! With more partitions, a key (a hash of the publisher or topic) may move: key 6 is in partition 2
//! of four, and in partition 6 of eight. Its new messages must not overtake the old ones. So the
//! meta group's leader takes the stream through these phases, and a new leader resumes the stored
//! one:
//!
//! 1. `Announced`: the shards create the new partitions.
//! 2. `Paused`: nodes hold the stream's messages back, and outboxes send nothing.
//! 3. `Routed`: messages go to all partitions, but the new ones deliver nothing.
//! 4. `Sealed`: the *ends* (next offsets) of the old partitions are recorded.
//!
//! These invariants hold:
//!
//! - No node uses the new number of partitions while another still uses the old one.
//! - An *outbox*, a shard's durable queue of messages for other shards, sends a repetition to the
//!   partition that has the first copy.
//! - All messages of a moved key that went to its old partition lie before `Growth::ends`, or in
//!   `Growth::requeued`. The module `predecessors` makes the new partition wait for them.

use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{
    AdvanceGrowth, AskEnds, Growth, Records, RequeuedRange, ShardId, Stream, change_stream::Change,
    growth::Phase, partition_request::Request,
};
use cluster_state::meta::PARTITIONS_MAX;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::Streams;
use crate::base::fault;
use crate::shard::OutboxProgress;

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The time that shards have to state their ends. A pause is given up after it.
const ENDS_TIMEOUT: Duration = Duration::from_secs(2);
/// The time in which a message that has found its route before the pause is proposed.
const ROUTING_TIME: Duration = Duration::from_millis(250);
/// The longest wait of a declaration for its growth, and of a message for a pause.
const WAIT_MAX: Duration = Duration::from_secs(8);

impl Streams {
    /// Whether the growth of any stream is in the phase `Paused`.
    pub fn is_any_growth_paused(&self) -> bool {
        self.meta.read(|state| state.streams().is_any_growth_paused())
    }

    /// Waits until no growth is in the phase `Paused`. Returns false if the wait times out.
    pub async fn await_growth_pauses(&self) -> bool {
        self.await_definitions(|| !self.is_any_growth_paused()).await
    }

    /// Gives a stream's growth some time to end. It goes on by itself after that.
    pub(super) async fn await_growth(&self, name: &str) {
        self.await_definitions(|| self.find(name).is_none_or(|stream| !stream.is_growing()))
            .await;
    }

    async fn await_definitions(&self, is_reached: impl Fn() -> bool) -> bool {
        let reached = async {
            loop {
                let generation = self.generation();
                if is_reached() {
                    return;
                }
                self.changed(generation).await;
            }
        };
        is_reached() || Box::pin(timeout(WAIT_MAX, reached)).await.is_ok()
    }

    /// Advances unfinished growths whenever this node manages the streams. Runs until the node
    /// stops.
    pub(crate) async fn run_growth(self: &Arc<Self>) {
        loop {
            let generation = self.generation();
            let streams = self.all();
            let growths = streams
                .iter()
                .flat_map(|stream| stream.growths.iter().map(move |growth| (stream, growth)));
            let open: Vec<_> = growths
                .filter(|(stream, growth)| has_steps_left(stream, growth))
                .collect();
            if open.is_empty() {
                self.changed(generation).await;
                continue;
            }
            for (stream, growth) in open {
                // A paused growth goes first: it stops the outboxes, for which other growths wait.
                if self.are_managed_here()
                    && (growth.phase() == Phase::Paused || !self.is_any_growth_paused())
                {
                    self.advance(stream, growth.clone()).await;
                }
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Takes a growth as far as it can go now. Returns `None` if it stops before a group's last
    /// step, which records that the old partitions have finished all messages with moved keys.
    async fn advance(self: &Arc<Self>, stream: &Stream, mut growth: Growth) -> Option<()> {
        let all_shards: Vec<u32> = (0..self.shards.count().into()).collect();
        let earlier = &stream.shards[..growth.partitions_before as usize];
        if growth.phase() == Phase::Announced {
            // A pause begins only if all shards and nodes answer, so that it is short.
            self.ask_ends(&all_shards, stream.id).await?;
            self.sync_shards_of(&stream.name).await.ok()?;
            self.commit_phase(stream, &mut growth, Phase::Announced).await?;
        }
        if growth.phase() <= Phase::Paused {
            // A new leader repeats this step, to wait until all nodes have paused.
            self.commit_phase(stream, &mut growth, Phase::Paused).await?;
            let Some(ends) = self.ask_ends(&all_shards, stream.id).await else {
                self.commit_phase(stream, &mut growth, Phase::Announced).await;
                return None;
            };
            growth.outbox_ends = ends.iter().map(|ends| ends.outbox_end).collect();
            growth.restored_backups = ends.iter().filter_map(|ends| ends.restored_backup).collect();
            self.commit_phase(stream, &mut growth, Phase::Routed).await?;
        }
        if growth.phase() == Phase::Routed {
            self.await_earlier_messages(stream, &growth).await?;
            let present = self.ask_ends(earlier, stream.id).await?;
            // After a recovery, the growth has ends already, which a partition may no longer reach.
            growth.ends.resize(earlier.len(), u64::MAX);
            for (end, present) in growth.ends.iter_mut().zip(&present) {
                *end = present.end.min(*end);
            }
            // A recovery also clears the requeued ranges, which the partitions still know.
            for (partition, ends) in present.iter().enumerate() {
                let first = stream.first_growth_of(partition);
                if first.is_some_and(|first| first.partitions_before == growth.partitions_before) {
                    note_requeued(&mut growth, partition, ends);
                }
            }
            fault!(self.faults(), ignores_predecessors => growth.ends.fill(0));
            self.commit_phase(stream, &mut growth, Phase::Sealed).await?;
            tracing::info!(
                stream = stream.name,
                partitions = stream.shards.len(),
                "new partitions are in use"
            );
        }
        let progress = self.ask_ends(earlier, stream.id).await?;
        let is_finished = |partition: usize, end: u64| {
            let now = progress.get(partition);
            now.is_some_and(|now| now.rewinds == stream.rewinds && now.first_unfinished >= end)
        };
        let mut ends = growth.ends.iter().enumerate();
        let mut requeued = growth.requeued.iter();
        if !stream.is_group()
            || !ends.all(|(partition, end)| is_finished(partition, *end))
            || !requeued.all(|range| is_finished(range.partition as usize, range.end))
        {
            return None;
        }
        // From here on, the new partitions work even if the shards of the earlier ones are lost.
        growth.finished_at_rewinds = Some(stream.rewinds);
        growth.requeued.clear();
        self.commit_phase(stream, &mut growth, Phase::Sealed).await
    }

    /// Copies a partition's range of requeued messages with moved keys into the stream's
    /// definition, so that the newer partitions wait for them. Returns `None` if that was not
    /// confirmed.
    pub(super) async fn record_requeue(self: &Arc<Self>, name: &str, partition: usize) -> Option<()> {
        let stream = self.find(name)?;
        // The first growth of a partition applies to all of its successors.
        let Some(mut growth) = stream.first_growth_of(partition).cloned() else {
            return Some(());
        };
        let ends = self
            .ask_ends(&[stream.shards[partition]], stream.id)
            .await?
            .pop()?;
        if !note_requeued(&mut growth, partition, &ends) {
            return Some(());
        }
        let phase = growth.phase();
        self.commit_phase(&stream, &mut growth, phase).await
    }

    /// Commits the next step of a growth, and waits until all serving nodes have applied it.
    async fn commit_phase(&self, stream: &Stream, growth: &mut Growth, phase: Phase) -> Option<()> {
        growth.set_phase(phase);
        growth.step += 1;
        let advance = AdvanceGrowth {
            stream: stream.id,
            growth: Some(growth.clone()),
        };
        self.change(&stream.name, Change::Advance(advance), None)
            .await
            .ok()
    }

    /// Waits until all messages for the old number of partitions are stored.
    async fn await_earlier_messages(&self, stream: &Stream, growth: &Growth) -> Option<()> {
        sleep(ROUTING_TIME).await;
        for (slot, end) in self.shards.slots.iter().zip(&growth.outbox_ends) {
            let progress = self.shards.outbox_reached(slot, end - 1).await;
            matches!(progress, OutboxProgress::Passed(_)).then_some(())?;
        }
        for partition in 0..growth.partitions_before as usize {
            if !self.shards.flush_all_nodes(stream.shard(partition)).await {
                return None;
            }
        }
        Some(())
    }

    /// Asks shards for the ends of their partition and outbox. Returns `None` unless all answer.
    async fn ask_ends(self: &Arc<Self>, shards: &[u32], stream: u64) -> Option<Vec<Records>> {
        let mut asking = Vec::new();
        for shard in shards {
            asking.push(self.ask(ShardId::decode(*shard)?, stream, Request::Ends(AskEnds {})));
        }
        let answers = timeout(ENDS_TIMEOUT, join_all(asking)).await.ok()?;
        answers.into_iter().collect()
    }

    /// Answers `AskEnds`. The read index keeps a former leader from giving old ends.
    pub(super) async fn ends_here(self: Arc<Self>, shard: ShardId, stream: u64) -> Option<Records> {
        let index = self.shards.read_index(shard, ENDS_TIMEOUT).await.ok()?;
        let replica = self.shards.replica_at(self.shards.slot(shard)?, index).await?;
        Some(replica.machine.read(|state| {
            let mut ends = Records {
                outbox_end: state.outbox_end(),
                ..Records::default()
            };
            if let Some(partition) = state.partition(stream) {
                ends.end = partition.end();
                ends.restored_backup = partition.restored_backup();
                ends.first_unfinished = partition.finished().next_missing(0);
                ends.moved_keys_start = partition.moved_keys().start;
                ends.moved_keys_end = partition.moved_keys().end;
                ends.rewinds = partition.plan().rewinds;
            }
            ends
        }))
    }
}

/// Adds a partition's requeued messages with moved keys to its growth. Returns false if all are
/// finished.
fn note_requeued(growth: &mut Growth, partition: usize, ends: &Records) -> bool {
    if ends.first_unfinished >= ends.moved_keys_end {
        return false;
    }
    let partition = partition as u32;
    growth.requeued.retain(|range| range.partition != partition);
    growth.requeued.push(RequeuedRange {
        partition,
        start: ends.moved_keys_start,
        end: ends.moved_keys_end,
    });
    growth.finished_at_rewinds = None;
    true
}

/// Whether a growth has steps left. The readers of a stream keep their order by themselves.
fn has_steps_left(stream: &Stream, growth: &Growth) -> bool {
    growth.phase() < Phase::Sealed || stream.is_group() && growth.finished_at_rewinds != Some(stream.rewinds)
}

/// Checks that `wanted` is a multiple of the present number of partitions. This repeats the rule of
/// `MetaState::grow`, which decides, only to give the operator better advice. Keep the two in step.
pub(super) fn check_growth(present: u32, wanted: u32, shards: u32) -> Result<(), String> {
    let wanted = wanted.min(shards);
    if wanted.is_multiple_of(present) {
        return Ok(());
    }
    let advice = if shards < PARTITIONS_MAX {
        format!("use a multiple of that, up to the {shards} of `storage.shards`")
    } else {
        format!("use a multiple of that, up to {PARTITIONS_MAX}")
    };
    Err(format!(
        "it exists with another number of partitions, {present}: {advice}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_names_the_limit_that_applies() {
        let problem = |wanted, shards| check_growth(4, wanted, shards).unwrap_err();
        assert!(problem(8, 6).contains("storage.shards"));
        assert!(problem(2, 16).ends_with("up to 16"));
        assert_eq!(check_growth(4, 16, 8), Ok(()));
    }
}
