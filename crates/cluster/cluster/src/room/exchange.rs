//! Exchanges the nodes' reports, and renews the verdict from them.
//!
//! A node sends its report with each renewal of its lease. The meta group's leader answers with the
//! reports of all nodes.

use std::sync::Arc;

use cluster_proto::{ClusterRoom, NodeId, RoomReport};
use cluster_state::MetaState;

use super::verdict::Layout;
use super::{Room, Verdict};
use crate::base::fault;

impl Room {
    pub(crate) fn set_own_report(&self, report: RoomReport) {
        self.known.lock().reports.insert(report.node, report);
        self.judge();
    }

    /// Takes a node's report as the meta group's leader, and returns the answer for its lease.
    pub(crate) fn exchange(&self, node: NodeId, report: Option<&RoomReport>) -> ClusterRoom {
        let members: Vec<u64> = self
            .meta
            .read(|state| state.members().map(|one| one.node).collect());
        let mut known = self.known.lock();
        known
            .reports
            .retain(|id, _| *id == self.local.id.0 || members.contains(id));
        if node != self.local.id {
            known.reports.remove(&node.0);
            known
                .reports
                .extend(report.map(|report| (node.0, report.clone())));
        }
        let room = ClusterRoom {
            reports: known.reports.values().cloned().collect(),
            rotating_streams: known.rotating_streams.clone(),
            refusing_streams: known.refusing_streams.clone(),
            missing: Some(known.missing),
        };
        drop(known);
        if node == self.local.id {
            self.judge();
        }
        room
    }

    /// Takes what came with this node's lease.
    pub(crate) fn learn(&self, room: ClusterRoom) {
        let mut known = self.known.lock();
        known.reports.retain(|node, _| *node == self.local.id.0);
        for report in room.reports {
            known.reports.entry(report.node).or_insert(report);
        }
        known.rotating_streams = room.rotating_streams;
        known.refusing_streams = room.refusing_streams;
        known.missing = room.missing.unwrap_or_default();
        drop(known);
        self.judge();
    }

    /// Renews the verdict and the pace.
    fn judge(&self) {
        fault!(self.local.config.faults, ignores_room => return);
        let layout = self.meta.read(|state| self.layout(state));
        let route_bytes = self.meta.route_footprint().total().disk_bytes;
        // The lock also keeps an older verdict from replacing a newer one.
        let mut known = self.known.lock();
        let mut verdict = Verdict::of(&known.reports, &layout);
        let least = route_bytes.min(known.route_bytes_before.unwrap_or(u64::MAX));
        known.route_bytes_before = verdict.is_exhausted.then_some(least);
        verdict.has_refusing_streams = !known.refusing_streams.is_empty();
        self.pace.renew(&verdict);
        if **self.verdict() != verdict {
            self.verdict.store(Arc::new(verdict));
        }
    }

    pub(super) fn layout(&self, state: &MetaState) -> Layout {
        let is_up = |member: &&cluster_proto::Member| !member.down || member.node == self.local.id.0;
        let (up, down): (Vec<_>, Vec<_>) = state.members().partition(is_up);
        Layout {
            placed: (0..state.shards())
                .map(|shard| state.replicas(shard).to_vec())
                .collect(),
            up: up.iter().map(|member| member.node).collect(),
            down: down.iter().map(|member| member.node).collect(),
            has_tenants: state.has_tenants(),
        }
    }
}
