//! Lets a queue grow beyond its stored limits while it holds less than remains until room is tight.
//!
//! Switches share their buffers that way. With 100 GB of room, one forgotten queue stops at 50, a
//! second at 25, and a short queue never notices. Limits that the operator has set are *final*.
//!
//! A queue is *long* from 80 % of its stored limits on. The leader adds up each tenant's long queues,
//! and names the tenants that may not grow in the `QueueRoom` of its entries.

use std::sync::Arc;

use cluster_proto::{Amount, FairShare, QueueRoom, Size};

use super::footprint::queue_cost;
use super::session::{QueueLimits, SessionId, StoredSession, space_of};
use super::{ShardState, TenantKey};

/// A long queue that may grow beyond its stored limits.
#[derive(Clone, Debug)]
pub struct GrowingQueue<'a> {
    /// The client id.
    pub client: &'a Arc<str>,
    /// The room that it takes. Each of its bodies counts in full.
    pub held: Size,
    /// Whether it has over 80 % of what it can get.
    pub is_nearly_full: bool,
}

/// The limits that a queue cannot outgrow.
pub(super) fn final_limits(mut limits: QueueLimits, room: Option<&QueueRoom>) -> QueueLimits {
    if let Some(room) = room {
        if room.messages_grow {
            limits.messages_max = 0;
        }
        if room.bytes_grow {
            limits.bytes_max = 0;
        }
    }
    limits
}

/// The limits that a queue may outgrow.
fn soft_limits(limits: QueueLimits, room: &QueueRoom) -> QueueLimits {
    QueueLimits {
        messages_max: if room.messages_grow {
            limits.messages_max
        } else {
            0
        },
        bytes_max: if room.bytes_grow { limits.bytes_max } else { 0 },
        ..limits
    }
}

/// Whether a queue that holds this much has to stop. `thirds` scales the room that is left.
fn reaches_room(client: &str, held: Size, room: &QueueRoom, thirds: u64) -> bool {
    let left = room.left.unwrap_or_default();
    let tenant = TenantKey::of(space_of(client));
    held.disk_bytes >= left.disk_bytes / 3 * thirds
        || held.memory_bytes >= left.memory_bytes / 3 * thirds
        || room.full_tenants.contains(&tenant.0)
}

impl StoredSession {
    fn held(&self) -> Size {
        queue_cost(self.queue.len(), self.queue.bytes())
    }

    /// Counts a new message against the overdraft, or ends that if the queue has room again.
    pub(super) fn note_overdraft(&mut self, size: u64, has_room: bool) {
        let more = Amount::new(1, size);
        let overdraft = if has_room {
            Amount::default()
        } else {
            self.queue.overdraft() + more
        };
        self.queue.set_overdraft(overdraft);
    }

    /// Whether the queue may take another acknowledged message although it has no room. The
    /// overdraft is as large as the stored limits.
    pub(super) fn may_overdraw(&self) -> bool {
        let is_below = |has: u64, max: u64| max == 0 || has < max;
        let Amount { count, bytes } = self.queue.overdraft();
        is_below(count, self.limits.messages_max) && is_below(bytes, self.limits.bytes_max)
    }
}

impl ShardState {
    /// Takes the room that the leader has stamped on an entry. Call it before the entry's commands.
    pub fn set_queue_room(&mut self, room: QueueRoom) {
        self.dirty = true;
        self.queue_room = Some(room);
    }

    /// Whether the rules of `protocol::KEPT_MESSAGES` apply. They begin with the first `QueueRoom`,
    /// and stay even if a leader that is behind stamps an entry with an older protocol.
    pub(super) fn keeps_messages(&self) -> bool {
        self.queue_room.is_some()
    }

    /// Whether a session gets no new message of this size: it has outgrown the room, or is above
    /// its fair share.
    pub(super) fn lacks_room(&self, id: SessionId, size: u64, share: Option<&FairShare>) -> bool {
        self.has_outgrown(id) || share.is_some_and(|share| self.is_above_share(id, size, share))
    }

    fn has_outgrown(&self, id: SessionId) -> bool {
        if self.sessions.long().contains(&id)
            && let Some(room) = &self.queue_room
            && let Some((client, session)) = self.sessions.entry(id)
        {
            let is_beyond = !soft_limits(session.limits, room).has_room(&session.queue, 1, 1);
            return is_beyond && reaches_room(client, session.held(), room, 3);
        }
        false
    }

    fn long_sessions(&self) -> impl Iterator<Item = (&Arc<str>, &StoredSession)> {
        let ids = self.sessions.long().iter();
        ids.filter_map(|id| self.sessions.entry(*id))
    }

    /// The long queues that may grow, in no particular order.
    pub fn growing_queues(&self) -> impl Iterator<Item = GrowingQueue<'_>> {
        let room = self
            .queue_room
            .iter()
            .filter(|room| room.messages_grow || room.bytes_grow);
        room.flat_map(move |room| {
            let long = self.long_sessions();
            let growing =
                long.filter(|(_, session)| soft_limits(session.limits, room).are_near(&session.queue));
            growing.map(|(client, session)| GrowingQueue {
                client,
                held: session.held(),
                // It stops at half of `held + left`. At 80 % of that, it holds two thirds of `left`.
                is_nearly_full: reaches_room(client, session.held(), room, 2),
            })
        })
    }

    /// Number of sessions whose queue has over 80 % of what it can get.
    pub fn queues_near_limit(&self) -> u64 {
        let room = self.queue_room.as_ref();
        let near = self.long_sessions().filter(|(client, session)| {
            final_limits(session.limits, room).are_near(&session.queue)
                || room.is_some_and(|room| reaches_room(client, session.held(), room, 2))
        });
        near.count() as u64
    }

    /// Counts the subscriptions that queue messages of a topic. The bytes are those that the queues
    /// with room would take of a message of this size. Forgotten sessions without room are left out.
    pub fn receivers(&self, topic: &str, size: u64, share: Option<&FairShare>, now_ms: u64) -> Amount {
        let mut amount = Amount::default();
        self.filters.for_each_match(topic, |subscribers| {
            for (id, _) in subscribers.iter().filter(|(_, options)| options.qos > 0) {
                if !self.lacks_room(id, size, share) {
                    amount.bytes += size;
                } else if self
                    .sessions
                    .get(id)
                    .is_some_and(|session| self.is_forgotten(session, now_ms))
                {
                    continue;
                }
                amount.count += 1;
            }
        });
        amount
    }
}
