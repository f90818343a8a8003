//! Deadlines of a shard, such as the expiry of sessions. A million may be due at once, so the work
//! is split into short log entries.
//!
//! A shard's state reads no clock: each entry carries a time, and a *tick* is a command that
//! handles the deadlines up to that time. If too many are due, the leader stamps the tick with an
//! earlier time, so that it covers only the oldest ones. Such partial ticks follow until none is
//! left.

use std::sync::atomic::Ordering::Relaxed;

use cluster_proto::{Downtime, OutboxDone, ShardEntry, Tick, WakeDormant, shard_command::Command};
use prost::Message;

use super::Duties;
use crate::raft::RaftGroup;
use crate::sessions::SESSIONS_PER_BATCH;
use crate::shard::{Shard, Slot, command, propose_here};
use crate::time::Clock;

/// After this many partial ticks in a row, their size grows by `SESSIONS_PER_BATCH`, so that the
/// work ends even if more is added all the time.
const TICKS_PER_SIZE_STEP: usize = 20;

impl Duties<'_> {
    /// Proposes a tick, which advances the shard's time, if a deadline has passed. Returns true if
    /// the tick covers only a part of the deadlines, and the next one must follow soon.
    pub(super) async fn tick(&self, slot: &Slot, group: &RaftGroup<Shard>) -> bool {
        if !self.local.clock.is_known() || self.meta.awaits_restore() {
            return false;
        }
        let now_ms = self.local.clock.now_ms();
        let due = group.machine.read(|state| state.next_deadline_ms());
        if let Some(downtime) = self.shards.pending_downtime(group) {
            // The whole cluster was off, and sessions get that time back before any expires. This
            // empty entry only carries the downtime.
            self.propose_step(slot, group, None, now_ms, Some(downtime)).await;
            return false;
        }
        if self.local.is_ready() && group.machine.read(|state| state.has_dormant_sessions()) {
            // The times of restored sessions start now that their clients can connect.
            let will_wait_s = self.meta.read(|state| state.continuity().will_wait_s);
            let wake = Command::WakeDormant(WakeDormant { will_wait_s });
            self.propose_step(slot, group, Some(wake), now_ms, None).await;
            return true;
        }
        if due.is_none_or(|due| due > now_ms) {
            return false;
        }
        let work_max = SESSIONS_PER_BATCH * (1 + slot.partial_ticks.load(Relaxed) / TICKS_PER_SIZE_STEP);
        let release_max = self.sessions.release_max(0);
        let (until_ms, is_partial) = group.machine.read(|state| {
            let until_ms = state.tick_until(now_ms, work_max);
            // Search for a large session only if few deadlines are left: this looks at all of them.
            let is_partial = until_ms < now_ms || state.is_large_due(now_ms, release_max as usize);
            (until_ms, is_partial)
        });
        let tick = Command::Tick(Tick { release_max });
        if !is_partial {
            slot.partial_ticks.store(0, Relaxed);
            if group.machine.tick_due(now_ms) {
                // If the tick is refused, the next pass proposes it again.
                slot.proposer.propose(vec![command(tick)], Box::new(|_| ()));
            }
            return false;
        }
        let timer = group.machine.read(|state| state.due_timer(now_ms));
        if timer.is_some() && group.machine.tick_due(now_ms) {
            // This only fires timers, which must not wait behind the older deadlines.
            let fire = self.shards.outbox_mark(OutboxDone::default());
            slot.proposer.propose(vec![fire], Box::new(|_| ()));
        }
        // A separate entry, because all commands of an entry are applied at the same time.
        if self.propose_step(slot, group, Some(tick), until_ms, None).await {
            slot.partial_ticks.fetch_add(1, Relaxed);
        }
        true
    }

    /// Proposes an entry of its own, with the given time. Returns false if the shard has to catch up
    /// first. If the entry fails, the next pass repeats it.
    async fn propose_step(
        &self,
        slot: &Slot,
        group: &RaftGroup<Shard>,
        step: Option<Command>,
        time_ms: u64,
        downtime: Option<Downtime>,
    ) -> bool {
        let Some(permit) = slot.try_catch_up_permit() else {
            return false;
        };
        let entry = ShardEntry {
            commands: step.into_iter().map(command).collect(),
            ..ShardEntry::default()
        };
        let entry = self.shards.stamped(&entry.encode_to_vec(), time_ms, downtime);
        propose_here(group, entry.into(), move |_| drop(permit)).await;
        true
    }
}
