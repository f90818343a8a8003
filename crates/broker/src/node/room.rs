//! Applies the cluster's verdict on room where data enters: to messages, and to *state*, which stays
//! in the memory of every replica. Sessions, subscriptions, wills, retained messages and timers are
//! state.
//!
//! Most of the time room is ample, and a message passes with one look at the pace. Otherwise
//! `wait_for_room` finds out whether anybody would store it.

use std::time::Duration;

use cluster::proto::{Measure, Size};
use cluster::{FILTER_LEVEL, Resource, timeout_despite_stall};
use mqtt_codec::QoS;

use super::Node;
use crate::limits::decision::{Fault, NotStored};
use crate::limits::refusal::Limited;
use crate::routing::lookup::look_up;
use crate::routing::mailbox::LiveMessage;
use crate::routing::router::Route;

/// Up to this size, a will is accepted and published also while the cluster is full.
pub(crate) const SMALL_WILL_BYTES: usize = 1024;
/// The disk space and memory of an item of state, without its content.
const STATE_ITEM: Size = Size::new(200, 500);
/// The disk space and memory of each byte of state, including a checkpoint's copies.
const STATE_BYTE: Size = Size::new(1, 3);
/// A filter is stored in its session, in the announcements of its shard, and in the routes.
const FILTER_COPIES: usize = 3;
/// Time limit for `await_pace`, and the pause between its checks.
const PACE_TIMEOUT: Duration = Duration::from_secs(10);
const PACE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The room that an item of state with this content takes.
pub(crate) fn size_of_state(bytes: usize) -> Size {
    STATE_ITEM + STATE_BYTE.times(bytes as u64)
}

/// The room that a subscription of a persistent session takes at most.
pub(crate) fn size_of_filter(filter: &str) -> Size {
    size_of_state(filter.len() * FILTER_COPIES) + FILTER_LEVEL.times(filter.split('/').count() as u64)
}

impl From<Resource> for Limited {
    fn from(lacking: Resource) -> Self {
        match lacking {
            Resource::Disk => Self::Disk,
            Resource::Memory => Self::Overload,
        }
    }
}

impl Node {
    /// The resource that is short, so that new state is refused. This node's own overload counts,
    /// too: its clients can try another node.
    pub(crate) fn lacks_for_state(&self) -> Option<Limited> {
        let lacking = self.cluster.room().verdict().refuses_state;
        let own = self.overload.refuses_persistence().then_some(Limited::Overload);
        lacking.map(Limited::from).or(own)
    }

    /// Like `lacks_for_state`, but also while a burst is far above the pace.
    pub(crate) fn refuses_state(&self) -> Option<Limited> {
        let overdrawn = || self.cluster.room().overdrawn().map(Limited::from);
        self.lacks_for_state().or_else(overdrawn)
    }

    /// Waits for the end of a burst that is far above the pace.
    pub(crate) async fn await_pace(&self) -> Result<(), Fault> {
        let room = self.cluster.room();
        let Some(overdrawn) = room.overdrawn() else {
            return Ok(());
        };
        let passed = async {
            while room.overdrawn().is_some() {
                tokio::time::sleep(PACE_CHECK_INTERVAL).await;
            }
        };
        timeout_despite_stall(PACE_TIMEOUT, passed)
            .await
            .map_err(|_| Fault::Behind(overdrawn.into()))
    }

    /// Whether a message may go on without `wait_for_room`, whatever its route.
    #[inline]
    pub(crate) fn has_ample_room(&self, message: &LiveMessage) -> bool {
        let room = self.cluster.room();
        room.is_ample(message.publication.size() as u64) && room.fair_share().is_none()
            || message.frees_room()
    }

    /// Whether a message with this route needs `wait_for_room`, while room is not ample. `is_kept`:
    /// it has QoS 2, and is acknowledged before it is routed.
    pub(crate) fn needs_room(&self, message: &LiveMessage, route: &Route, is_kept: bool) -> bool {
        if self.cluster.room().is_ample(message.publication.size() as u64) {
            self.asks_shards_first(message, route, is_kept)
        } else {
            is_kept
                || message.has_owner()
                || route.may_store(message.qos)
                || self.dispatcher.tracked.covers(message)
        }
    }

    /// Whether the shards are asked about fair shares before they get a message. A kept message
    /// cannot be refused later. A broadcast can, but each shard would count its copies as dropped:
    /// that is worth a question only if it needs no other node.
    fn asks_shards_first(&self, message: &LiveMessage, route: &Route, is_kept: bool) -> bool {
        let is_broadcast = route.queue_copies(message.qos) > 1 && route.has_only_queues();
        is_kept || is_broadcast && self.cluster.shards().are_all_here()
    }

    /// Waits until the cluster can store a message, if anybody stores it. `may_store` has to follow,
    /// and decides on retained messages and timers.
    ///
    /// # Errors
    /// The resource that is lacking.
    pub(crate) async fn wait_for_room(
        &self,
        message: &mut LiveMessage,
        is_kept: bool,
    ) -> Result<(), NotStored> {
        let waited = self.wait_to_store(message, is_kept).await;
        match waited {
            // Streams drop such a message if they have to, and its other receivers still get it.
            Err(_) if message.qos == QoS::AtMostOnce && !message.has_owner() => Ok(()),
            _ => waited.inspect_err(|cause| self.metrics.limited(cause.limit())),
        }
    }

    async fn wait_to_store(&self, message: &mut LiveMessage, is_kept: bool) -> Result<(), NotStored> {
        let room = self.cluster.room();
        let topic = message.publication.topic();
        let route = match message.timer {
            Some(_) => None,
            None => look_up(&self.dispatcher, [topic.clone()]).await.get(topic),
        };
        let route = route.unwrap_or_default();
        // A command for nobody is stored until its receipt is published.
        let is_reported = route.is_empty() && self.dispatcher.tracked.covers(message);
        let queues = route.queue_copies(message.qos) + usize::from(is_reported);
        let copies = queues
            + route.streams_for(message.qos).count()
            + usize::from(is_kept)
            + usize::from(message.has_owner());
        if copies == 0 {
            return Ok(());
        }
        let mut streams = route.streams_for(message.qos);
        let fills_stream =
            message.qos > QoS::AtMostOnce && streams.any(|stream| !room.is_rotating(stream.id));
        let grows = is_kept || queues > 0 || fills_stream;
        let lacking = || match **room.verdict() {
            verdict if verdict.is_exhausted => Some(Resource::Disk),
            verdict => verdict.refuses_messages.filter(|_| grows),
        };
        let check = || lacking().map_or(Ok(()), |lacking| Err(NotStored::Refused(lacking.into())));
        if message.timer.is_some() && check().is_err() {
            // `may_store` lets it replace another timer, which would fire otherwise.
            return Ok(());
        }
        check()?;
        let size = Size::new((message.publication.size() * copies) as u64, 0);
        let turn = room.wait_for_turn(size).await;
        check()?;
        match turn {
            Ok(()) => message.is_charged = true,
            Err(lacking) if room.fits(size) => return Err(NotStored::Behind(lacking.into())),
            Err(lacking) => return Err(NotStored::Refused(lacking.into())),
        }
        if self.asks_shards_first(message, &route, is_kept)
            && self.is_only_above_shares(message, &route).await
        {
            return Err(NotStored::Refused(Limited::FairShare));
        }
        Ok(())
    }

    /// Whether a message is only for absent sessions that are above their fair share.
    async fn is_only_above_shares(&self, message: &LiveMessage, route: &Route) -> bool {
        if self.cluster.room().fair_share().is_none() || message.retain || !route.has_only_queues() {
            return false;
        }
        let topic = message.publication.topic().as_str();
        let measure = [Measure::receivers(topic, message.publication.size() as u64)];
        let receivers = self.cluster.ops().amounts(&measure).await.remove(0);
        receivers.is_some_and(|receivers| receivers.count > 0 && receivers.bytes == 0)
    }
}
