//! Start of a cluster's only member. It is ready without waiting for other nodes.
//!
//! The disk may come from `flotilla recover`, with Raft groups that stopped at different moments.
//! For example, one shard has received message 90 from another, which only remembers sending 80.
//! The start corrects such differences before the node serves. On an ordinary disk it finds none.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{
    Join, NodeDown, Place, RewindSource, ShardCommand, ShardId, meta_command::Command, shard_command,
};
use cluster_state::{Partition, ShardState};
use futures_util::future::{join_all, try_join_all};

use super::Node;
use crate::base::{StartError, protocol};
use crate::local::LifeEvent;
use crate::raft::{META_GROUP, group_of};
use crate::shard::{Slot, command, retained_source};

/// Time limit for each command of the meta group.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of corrections of readers that wait for their commit at once.
const REWINDS_MAX: usize = 256;

fn meta_failed(error: impl ToString) -> StartError {
    StartError::of_group(META_GROUP, error)
}

impl Node {
    /// Founds or resumes the cluster, places all shards here, and ends the connections of the
    /// node's last run.
    pub(crate) async fn start_single_node(self: &Arc<Self>) -> Result<(), StartError> {
        self.meta.group.wait_for_lead().await?;
        self.meta
            .commit_founding(COMMAND_TIMEOUT)
            .await
            .map_err(meta_failed)?;
        let join = Join {
            member: Some(self.membership.own_member()),
        };
        self.commit_at_start(Command::Join(join)).await?;
        // No other node has a replica of the meta group, so none has to agree. But another member
        // may return as an older version that is still supported.
        let members = self.meta.read(|state| state.members().count());
        let version = if members == 1 {
            self.local.config.protocol
        } else {
            protocol::OLDEST
        };
        let raised = self.meta.raise_protocol(version, COMMAND_TIMEOUT).await;
        raised.map_err(meta_failed)?;
        self.membership.handle(LifeEvent::Joined);
        if !self.meta.declare_settings().await {
            return Err(meta_failed("the node's settings were not stored"));
        }
        let slots = &self.shards.slots;
        for slot in slots.iter().filter(|slot| !self.meta.is_placed_here(slot.id)) {
            let place = Place {
                shard: u32::from(slot.id),
                nodes: vec![self.local.id.0],
            };
            self.commit_at_start(Command::Place(place)).await?;
        }
        if members == 1 {
            self.membership.handle(LifeEvent::BecameAlone);
        }
        self.local.clock.use_own_clock();
        self.meta.share_eras();
        let starting = slots.iter().map(|slot| self.start_single_replica(slot));
        for started in join_all(starting).await {
            started?;
        }
        self.rewind_sources().await?;
        self.align_streams().await?;
        for slot in self.shards.slots.iter() {
            self.routes.restore_announced(slot).await.map_err(meta_failed)?;
            self.end_connections_of_unknown_nodes(slot).await;
        }
        self.end_earlier_connections().await;
        self.membership.check_data();
        self.membership.handle(LifeEvent::StartedAlone);
        Ok(())
    }

    async fn commit_at_start(&self, command: Command) -> Result<(), StartError> {
        let proposed = self.meta.propose(command, COMMAND_TIMEOUT).await;
        proposed.map(drop).map_err(meta_failed)
    }

    async fn start_single_replica(&self, slot: &Arc<Slot>) -> Result<(), StartError> {
        let group = self.shards.start_replica(slot).await?;
        if group.is_pristine().await? {
            let voters = [(self.local.id, String::new())].into_iter().collect();
            group.initialize(voters).await?;
        }
        group.lead_if_alone().await?;
        // Otherwise the group still has a replica on a node that has left since.
        if group.is_only_replica().await? {
            group.wait_for_lead().await?;
        }
        Ok(())
    }

    /// Makes the shards agree on the numbers of their outboxes. On a recovered disk, one shard may
    /// have received messages that the sending shard has lost. It would take the next ones for
    /// repetitions, and drop them.
    async fn rewind_sources(&self) -> Result<(), StartError> {
        let slots = &self.shards.slots;
        let led = slots.iter().filter_map(|slot| Some((slot.id, slot.led_here()?)));
        let led: Vec<_> = led.collect();
        let sources = led
            .iter()
            .flat_map(|(shard, sender)| [(u32::from(*shard), sender), (retained_source(*shard), sender)]);
        for (source_shard, sender) in sources {
            let rewind = RewindSource {
                source_shard,
                number: sender.machine.read(ShardState::last_source_number),
            };
            for (shard, receiver) in &led {
                let applied = receiver
                    .machine
                    .read(|state| state.last_applied_from(rewind.source_shard));
                if applied <= rewind.number {
                    continue;
                }
                self.correct(*shard, command(shard_command::Command::RewindSource(rewind)))
                    .await?;
            }
        }
        Ok(())
    }

    /// Makes streams, partitions and readers agree before any new message. On a recovered disk, a
    /// shard may have deleted a partition that is still defined, and would drop its messages. A
    /// reader may be beyond the end of a partition, and would skip the next ones.
    async fn align_streams(&self) -> Result<(), StartError> {
        let streams = self.streams.all();
        if streams.is_empty() {
            return Ok(());
        }
        // Only these replicas are known to have applied their whole log.
        let mut replicas = BTreeMap::new();
        for slot in self.shards.slots.iter() {
            if let Some(group) = slot.led_here()
                && group.is_only_replica().await?
            {
                replicas.insert(slot.id, group.machine.clone());
            }
        }
        let mut ends = BTreeMap::new();
        for stream in &streams {
            for partition in 0..stream.shards.len() {
                if let Some(replica) = replicas.get(&stream.shard(partition)) {
                    let end = replica.read(|state| state.partition(stream.id).map_or(0, Partition::end));
                    ends.insert((stream.id, partition), end);
                }
            }
        }
        for (shard, replica) in replicas {
            if let Some(sync) = self.streams.due_sync(shard, &replica) {
                self.correct(shard, sync).await?;
            }
            let rewinds = replica.read(|state| state.reader_rewinds(&ends));
            for batch in rewinds.chunks(REWINDS_MAX) {
                let mut commits = Vec::new();
                for rewind in batch {
                    let track = shard_command::Command::TrackStream(rewind.clone());
                    commits.push(self.correct(shard, command(track)));
                }
                try_join_all(commits).await?;
            }
        }
        Ok(())
    }

    /// Commits a command without which the node must not serve.
    async fn correct(&self, shard: ShardId, correction: ShardCommand) -> Result<(), StartError> {
        let answer = self.shards.request(shard, correction).await;
        answer.map_err(|error| StartError::of_group(group_of(shard), error))?;
        Ok(())
    }

    /// Ends the connections of the node's earlier incarnations in all shards: their wills and
    /// session expiry start now.
    async fn end_earlier_connections(&self) {
        let earlier = NodeDown::of(self.local.id.0, self.local.identity.incarnation().0 - 1);
        let slots = self.shards.slots.iter();
        join_all(slots.map(|slot| self.end_connections_in(slot, &earlier))).await;
    }

    /// Ends the connections of nodes whose joining the meta group has lost in a recovery. They would
    /// never be declared down.
    async fn end_connections_of_unknown_nodes(&self, slot: &Slot) {
        let Some(group) = slot.led_here() else { return };
        let connected: Vec<(u64, u64)> = group.machine.read(|state| state.connected_nodes().collect());
        for (node, incarnation) in connected {
            if self
                .meta
                .read(|state| state.member(node).is_none() && !state.is_retired(node))
            {
                let down = NodeDown::of(node, incarnation);
                self.end_connections_in(slot, &down).await;
            }
        }
    }

    async fn end_connections_in(&self, slot: &Slot, earlier: &NodeDown) {
        let Some(group) = slot.led_here() else { return };
        let is_connected = || {
            let connected = group
                .machine
                .read(|state| state.connections_of(earlier.node, earlier.incarnation, 1));
            !connected.is_empty()
        };
        while is_connected() {
            let commands = self.sessions.disconnect_commands(slot, &group, earlier.clone());
            if self.shards.request_batch(slot.id, commands).await.is_err() {
                // The background task for shards ends the remaining connections later.
                return;
            }
        }
    }
}
