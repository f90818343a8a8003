//! The background tasks of a node, and their end.

use std::sync::Arc;

use futures_util::FutureExt;
use tracing::{debug, error};

use super::Node;
use crate::base::simulation_env;
use crate::duties::{Duties, clock_record, pulse};
use crate::local::LifeEvent;
use crate::ops::ForgottenSessions;
use crate::shard::ShardTarget;
use crate::ticket_keys::KeySharing;

impl Node {
    pub(super) fn spawn_proposers(&self) {
        for slot in self.shards.slots.iter() {
            let target = ShardTarget {
                slot: slot.clone(),
                rounds: self.shards.rounds.clone(),
                local: self.local.clone(),
            };
            let proposing = slot.proposer.clone().run(Arc::new(target));
            self.local.lifecycle.spawn_proposer(proposing);
        }
    }

    pub(super) fn spawn_tasks(self: &Arc<Self>, has_seeds: bool) {
        if has_seeds {
            self.spawn(async |node| node.membership.run_formation().await);
        }
        if !self.local.is_alone() {
            self.routes.announcer.announce_all();
        }
        if self.local.links.peers.is_some() {
            self.membership.refresh_members();
            self.spawn_endless(async |node| node.membership.run_greetings().await);
            if self.local.is_alone() {
                self.spawn_endless(async |node| node.membership.invite_seeds().await);
            }
            self.spawn_endless(async |node| node.leadership.run_hand_over().await);
            self.spawn_endless(async |node| node.health.run_stall_watch().await);
            self.spawn(async |node| node.duties().run_rejoin().await);
        }
        self.spawn(async |node| pulse::run(&node.meta, &node.shards, &node.local.lifecycle.stop).await);
        self.spawn(async |node| node.membership.run_lease().await);
        self.spawn_endless(async |node| node.membership.run_lapse_watch().await);
        self.spawn_endless(async |node| node.health.run_watch(&node.shards).await);
        self.spawn(async |node| clock_record::run(&node.local, &node.meta).await);
        self.spawn(async |node| node.ops.run_measure().await);
        self.spawn(async |node| node.duties().run_room_watch().await);
        self.spawn_endless(async |node| node.duties().run_repair().await);
        self.spawn_endless(async |node| {
            let has_grown = || _ = node.membership.handle(LifeEvent::RoutesAnnounced);
            node.routes.run_announcer(has_grown).await;
        });
        self.spawn_endless(async |node| node.routes.run_upkeep().await);
        self.spawn_endless(async |node| node.shards.run_body_cleanup().await);
        self.spawn_endless(async |node| node.streams.run_upkeep().await);
        self.spawn_endless(async |node| node.streams.run_growth().await);
        self.spawn_endless(async |node| {
            let is_late = |peer| node.health.is_unfit(peer);
            node.streams.run_disturbance_watch(is_late).await;
        });
        self.spawn_endless(async |node| node.key_sharing().run().await);
        self.spawn_endless(async |node| node.forgotten_sessions().run().await);
        self.spawn(async |node| node.duties().run_meta_duties().await);
        self.spawn(async |node| node.duties().run_shard_duties().await);
        self.spawn(async |node| node.duties().run_checkpointer().await);
    }

    /// Runs a task that is dropped when the node stops.
    fn spawn_endless<F: Future + Send + 'static>(self: &Arc<Self>, task: impl FnOnce(Arc<Self>) -> F) {
        let stop = self.local.lifecycle.stop.clone();
        self.spawn(|node| stop.run_until_cancelled_owned(task(node)).map(drop));
    }

    /// Runs a task that watches for the stop itself, so that it can finish a step.
    fn spawn<F: Future<Output = ()> + Send + 'static>(self: &Arc<Self>, task: impl FnOnce(Arc<Self>) -> F) {
        self.local.lifecycle.spawn(task(self.clone()));
    }

    pub(super) fn key_sharing(&self) -> KeySharing<'_> {
        KeySharing {
            local: &self.local,
            meta: &self.meta,
            keys: &self.ticket_keys,
        }
    }

    fn forgotten_sessions(&self) -> ForgottenSessions<'_> {
        ForgottenSessions {
            local: &self.local,
            meta: &self.meta,
            shards: &self.shards,
            sessions: &self.sessions,
            ops: &self.ops,
        }
    }

    fn duties(&self) -> Duties<'_> {
        Duties {
            local: &self.local,
            meta: &self.meta,
            shards: &self.shards,
            health: &self.health,
            membership: &self.membership,
            sessions: &self.sessions,
            leadership: &self.leadership,
        }
    }

    /// Transfers leaderships, finishes pending proposals, writes a last checkpoint and closes the
    /// log. Only the first call does anything.
    pub(super) async fn shut_down(&self) {
        let (lifecycle, shards) = (&self.local.lifecycle, &self.shards);
        if !lifecycle.begin_shutdown() {
            return;
        }
        self.leadership.hand_over().await;
        debug!("leaderships transferred");
        shards.slots.iter().for_each(|slot| slot.proposer.stop());
        lifecycle.join_proposers().await;
        shards.log.stop_waiting();
        debug!("pending proposals finished");
        lifecycle.stop_tasks().await;
        debug!("background tasks stopped");
        self.duties().checkpoint_all().await;
        debug!("last checkpoint written");
        for replica in shards.replicas() {
            replica.stop().await;
        }
        self.meta.group.stop().await;
        debug!("raft groups stopped");
        let log = Arc::clone(&shards.log);
        if let Err(error) = simulation_env::blocking(move || log.close()).await {
            error!(%error, "closing the raft log failed");
        }
    }
}
