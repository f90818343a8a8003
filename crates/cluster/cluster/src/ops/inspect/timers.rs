//! Lists timers: messages that a shard holds for publication at a later time. A list has every
//! pending timer that was acknowledged before the request.

use cluster_proto::inspect::Question;
use cluster_proto::inspected::Answer;
use cluster_proto::{Inspected, ShardId, TimerPage, TimerQuery};
use cluster_state::ShardState;
use futures_util::future::{join_all, try_join_all};
use std::sync::Arc;

use super::super::Ops;
use super::ShardUnavailable;
use crate::base::simulation_env;
use crate::shard::{OutboxProgress, READ_TIMEOUT, Slot};

impl Ops {
    /// A page of the timers of all shards. It may be short or empty although more follow.
    ///
    /// # Errors
    /// A shard has no quorum, or cannot read a message.
    pub async fn timers(&self, query: &TimerQuery) -> Result<TimerPage, ShardUnavailable> {
        let pages = self
            .shards
            .slots
            .iter()
            .map(|slot| self.timers_in(slot.id, query));
        Ok(merged(try_join_all(pages).await?, query.limit))
    }

    /// Like `timers`, but leaves out the shards that cannot be read. Returns the number of the
    /// others.
    pub async fn available_timers(&self, query: &TimerQuery) -> (TimerPage, usize) {
        let lost = self.status().lost_shards();
        let shards = self.shards.slots.iter().filter(|slot| !lost.contains(&slot.id.0));
        let pages = join_all(shards.map(|slot| self.timers_in(slot.id, query))).await;
        let pages: Vec<TimerPage> = pages.into_iter().flatten().collect();
        let shards = pages.len();
        (merged(pages, query.limit), shards)
    }

    /// A page of the timers of one shard.
    ///
    /// # Errors
    /// The shard has no quorum, or cannot read a message.
    pub async fn timers_in(&self, shard: ShardId, query: &TimerQuery) -> Result<TimerPage, ShardUnavailable> {
        let found = self.ask_shard(shard, Question::Timers(query.clone())).await;
        match found.and_then(|found| found.answer) {
            Some(Answer::Timers(page)) => Ok(page),
            _ => Err(ShardUnavailable(shard)),
        }
    }

    pub(super) async fn timers_here(&self, slot: &Arc<Slot>, query: TimerQuery) -> Option<Inspected> {
        let index = self.shards.read_index(slot.id, READ_TIMEOUT).await.ok()?;
        let replica = self.shards.replica_at(slot, index).await?;
        let by_id = query.by_id;
        let machine = replica.machine.clone();
        let page = simulation_env::blocking(move || machine.timer_page(&query))
            .await
            .ok()?;
        // A backup lists by id, and reads the queues next. So its last page waits until the timers
        // that have fired meanwhile are in the queues. Otherwise it would miss their messages.
        if by_id
            && page.as_ref().is_ok_and(|page| page.next.is_none())
            && let Some(fired) = replica.machine.read(ShardState::last_fired_timer)
            && self.shards.outbox_reached(slot, fired).await != OutboxProgress::Passed(fired)
        {
            return None;
        }
        let page =
            page.inspect_err(|error| tracing::error!(%error, shard = slot.id.0, "reading a timer failed"));
        Some(Answer::Timers(page.ok()?).into())
    }
}

/// Joins the pages of several shards.
fn merged(pages: Vec<TimerPage>, limit: u64) -> TimerPage {
    // The page ends where the first unfinished shard has stopped: beyond that, timers may be
    // missing.
    let mut next = pages.iter().filter_map(|page| page.next.clone()).min();
    let mut timers: Vec<_> = pages.into_iter().flat_map(|page| page.timers).collect();
    timers.retain(|timer| next.as_ref().is_none_or(|next| timer.place <= *next));
    timers.sort_by(|one, other| one.place.cmp(&other.place));
    if timers.len() as u64 > limit {
        timers.truncate(limit as usize);
        next = timers.last().map(|last| last.place.clone());
    }
    TimerPage { timers, next }
}
