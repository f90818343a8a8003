//! Applies the cluster's verdict on room to messages.
//!
//! Most of the time room is ample, and a message passes with one look at the pace. Otherwise
//! `wait_for_room` finds out whether anybody would store it.

use std::sync::Arc;

use cluster::proto::{Measure, Size, Stream};
use cluster::{Item, Resource};
use mqtt_codec::QoS;

use super::{Node, RoomCheck};
use crate::limits::decision::NotStored;
use crate::limits::refusal::Limited;
use crate::routing::lookup::look_up;
use crate::routing::mailbox::LiveMessage;
use crate::routing::router::Route;

impl From<Resource> for Limited {
    fn from(lacking: Resource) -> Self {
        match lacking {
            Resource::Disk => Self::Disk,
            Resource::Memory => Self::Overload,
        }
    }
}

impl Node {
    /// Whether a message may go on without `wait_for_room`, whatever its route.
    #[inline]
    pub(super) fn has_ample_room(&self, message: &LiveMessage) -> bool {
        let room = self.cluster.room();
        room.is_ample(message.publication.size() as u64) && !room.verdict().has_full_receivers()
            || message.frees_room()
    }

    /// Whether a message with this route needs `wait_for_room`, while room is not ample.
    /// `awaits_pubrel`: it has QoS 2, and is acknowledged before it is routed.
    pub(super) fn needs_room(&self, message: &LiveMessage, route: &Route, awaits_pubrel: bool) -> bool {
        if self.cluster.room().is_ample(message.publication.size() as u64) {
            awaits_pubrel && self.may_lack_takers(message, route)
        } else {
            self.may_be_stored(message, route, awaits_pubrel)
        }
    }

    /// Whether a message with this route, or a receipt about it, may be stored anywhere.
    pub(super) fn may_be_stored(&self, message: &LiveMessage, route: &Route, awaits_pubrel: bool) -> bool {
        awaits_pubrel
            || message.has_owner()
            || route.may_store(message.qos)
            || self.dispatcher.tracked.covers(message)
    }

    /// Whether all receivers of a message may lack room, as far as this node knows.
    fn may_lack_takers(&self, message: &LiveMessage, route: &Route) -> bool {
        let room = self.cluster.room();
        let verdict = room.verdict();
        let is_refusing = |stream: &Arc<Stream>| room.is_refusing(stream.id);
        !message.retain
            && route.may_store(message.qos)
            && !route.has_live_taker("")
            && route.shards.iter().all(|shard| verdict.has_full_queue(*shard))
            && route.streams.iter().all(is_refusing)
            && route
                .groups
                .iter()
                .all(|group| group.backlog.as_ref().is_some_and(is_refusing))
    }

    /// Waits until the cluster can store a message, if anybody stores it. `may_store` has to follow,
    /// and decides on retained messages and timers.
    ///
    /// # Errors
    /// The resource that is lacking.
    pub(super) async fn wait_for_room(
        &self,
        message: &mut LiveMessage,
        check: RoomCheck,
    ) -> Result<(), NotStored> {
        let room = self.cluster.room();
        let bytes = message.publication.size();
        let turn = match check {
            RoomCheck::Routed { awaits_pubrel } => {
                let waited = self.wait_to_store(message, awaits_pubrel).await;
                // Streams drop such a message if they have to, and its other receivers still get it.
                let may_be_dropped = message.qos == QoS::AtMostOnce && !message.has_owner();
                return if may_be_dropped { Ok(()) } else { waited };
            }
            RoomCheck::Unrouted => room.wait_for_turn(Size::new(bytes as u64, 0)).await,
            RoomCheck::SmallWill => return Ok(()),
            RoomCheck::LargeWill { stays: true } if self.overload.refuses_persistence() => {
                Err(Resource::Memory)
            }
            RoomCheck::LargeWill { .. } => room.admit(Item::Session.cost(bytes)).await,
        };
        message.is_charged = turn.is_ok();
        turn.map_err(|lacking| NotStored::Refused(lacking.into()))
    }

    /// Takes the slow way for a message that is stored until its PUBREL.
    #[cfg(test)]
    pub(crate) async fn wait_to_store_unreleased(&self, message: &mut LiveMessage) -> Result<(), NotStored> {
        self.wait_to_store(message, true).await
    }

    async fn wait_to_store(&self, message: &mut LiveMessage, awaits_pubrel: bool) -> Result<(), NotStored> {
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
            + usize::from(awaits_pubrel)
            + usize::from(message.has_owner());
        if copies == 0 {
            return Ok(());
        }
        let mut streams = route.streams_for(message.qos);
        let fills_stream =
            message.qos > QoS::AtMostOnce && streams.any(|stream| !room.is_rotating(stream.id));
        let grows = awaits_pubrel || queues > 0 || fills_stream;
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
        // A message that awaits its PUBREL is acknowledged before it is routed.
        if awaits_pubrel && self.may_lack_takers(message, &route) && self.lacks_takers(message, &route).await
        {
            return Err(NotStored::Refused(Limited::FairShare));
        }
        Ok(())
    }

    /// Asks shards and other nodes whether a message has receivers, and none of them has room.
    async fn lacks_takers(&self, message: &LiveMessage, route: &Route) -> bool {
        let ops = self.cluster.ops();
        let topic = message.publication.topic().as_str();
        let mut has_receivers = route.streams_for(message.qos).next().is_some();
        if !route.shards.is_empty() {
            let measure = [Measure::receivers(topic, message.publication.size() as u64)];
            match ops.amounts(&measure).await.remove(0) {
                Some(receivers) if receivers.bytes == 0 => has_receivers |= receivers.count > 0,
                _ => return false,
            }
        }
        for node in route.nodes.iter().filter(|node| !node.qos_0_only) {
            if !has_receivers || ops.takers_on(node.node, vec![topic.to_owned()]).await == [true] {
                return false;
            }
        }
        has_receivers
    }
}
