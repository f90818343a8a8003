//! Cancels timers (delayed messages), and restores them from a backup.

use bytes::Bytes;
use cluster::proto::{
    CancelTimers, Publication, SavedLine, SetTimer, shard_command::Command, shard_response::Response,
};
use cluster::{ProposeError, ShardId};
use futures_util::future::{join_all, try_join_all};

use super::{Operator, Restored};
use crate::routing::timer;

impl Operator {
    /// The topic that a message ends up on: without `$delayed/SECONDS/`, if timers are on.
    pub fn final_topic<'a>(&self, topic: &'a str) -> &'a str {
        match timer::split(topic) {
            Some((_, topic)) if self.node.config.mqtt.delayed_messages => topic,
            _ => topic,
        }
    }

    /// The time of the wall clock at which a timer is due.
    pub fn due_at(&self, due_ms: u64) -> u64 {
        self.node.wall_offset.wall_time(due_ms, &self.node.cluster)
    }

    /// Cancels timers, and returns how many of them existed.
    ///
    /// # Errors
    /// A shard has no quorum. Some of the timers may be cancelled.
    pub async fn cancel_timers(&self, ids: Vec<Bytes>) -> Result<usize, ProposeError> {
        let shards = self.node.cluster.shards();
        // An id does not name its shard, since a restored cluster may have other shards.
        let command = cluster::command(Command::CancelTimers(CancelTimers { ids }));
        let requests = (0..shards.count()).map(|shard| shards.request(ShardId(shard), command.clone()));
        let mut cancelled = 0;
        for answer in try_join_all(requests).await? {
            if let Some(Response::Done(done)) = answer.response {
                cancelled += done.existed.iter().filter(|existed| **existed).count();
            }
        }
        Ok(cancelled)
    }

    /// Restores timers whose `due_ms` is a time of the wall clock. Existing timers stay as they
    /// are. A backup comes back whole, also if a quota is lower by now.
    pub async fn restore_timers(&self, timers: Vec<Publication>, lines: &[SavedLine]) -> Vec<Restored> {
        let timers = timers.into_iter().enumerate();
        join_all(timers.map(|(index, timer)| self.restore_timer(timer, lines.get(index).copied()))).await
    }

    async fn restore_timer(&self, publication: Publication, line: Option<SavedLine>) -> Restored {
        let cluster = &self.node.cluster;
        let size = cluster::Item::Timer.cost(publication.payload.len());
        if let Err(lacking) = self.node.admit_restored(size).await {
            return Restored::Failed(lacking.advice().to_owned());
        }
        if mqtt_topic::TopicName::parse(publication.topic.as_str().into())
            .is_ok_and(|topic| topic.is_reserved())
        {
            return Restored::Refused("the topic is reserved for the broker".to_owned());
        }
        let mut publication = match self.checked_message(publication) {
            Ok(publication) => publication,
            Err(reason) => return Restored::Refused(reason),
        };
        let terms = publication.timer.get_or_insert_default();
        terms.due_ms = self.node.wall_offset.cluster_time(terms.due_ms, cluster);
        terms.tenant_key = cluster::TenantKey::of_topic(&publication.topic).0;
        if !terms.key.is_empty() {
            terms.id = timer::id_of(&publication.topic, &terms.key);
        }
        let shard = cluster.shards().shard_of_topic(&publication.topic);
        let command = Command::SetTimer(SetTimer {
            publication: Some(publication),
            is_restored: true,
            line,
            ..SetTimer::default()
        });
        match cluster
            .shards()
            .request(shard, cluster::command(command))
            .await
            .map(|answer| answer.response)
        {
            Ok(Some(Response::Done(done))) if done.existed.is_empty() => Restored::Done,
            Ok(Some(Response::Done(_))) => Restored::Known,
            Ok(_) => Restored::Refused("the timer's id or QoS is invalid".to_owned()),
            Err(error) => Restored::Failed(error.to_string()),
        }
    }
}
