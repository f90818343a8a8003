//! Creates, changes and deletes streams, and changes their messages on behalf of an operator.
//!
//! A *group* is a stream that is the backlog of a shared subscription or an integration.
//! Definitions change through the meta group's log, and messages through the log of their
//! partition's shard.

use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{
    AppendRecord, ChangeIntegration, ChangeStream, DeadLetter, DeclareStream, DeleteStream, OpenGroup,
    RestoreRecord, RewindGroup, ShardCommand, Stream, StreamRecord, change_integration,
    change_stream::Change, meta_command::Command, partition_command::Action, shard_command,
    shard_response::Response,
};
use cluster_state::meta::{NO_SUCH_STREAM, declaration_problems};
use cluster_state::tag;
use futures_util::future::BoxFuture;

use super::dead_letters::block_body;
use super::growth::check_growth;
use super::requests::shard_of;
use super::{StreamError, Streams, record_body};
use crate::base::ShareStrategy;

const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

impl Streams {
    /// Creates or changes a stream or a group. On return, every node stores its messages.
    ///
    /// # Errors
    /// The declaration is invalid, does not fit the existing stream, or was not confirmed.
    pub async fn declare(&self, name: &str, declare: DeclareStream) -> Result<Arc<Stream>, StreamError> {
        self.declare_if(name, declare, None).await
    }

    /// Like `declare`, if the stream has this tag.
    ///
    /// # Errors
    /// As for `declare`, or the stream has another tag.
    pub async fn declare_if(
        &self,
        name: &str,
        mut declare: DeclareStream,
        if_tag: Option<u64>,
    ) -> Result<Arc<Stream>, StreamError> {
        if let Some((_, problem)) = declaration_problems(name, &declare).into_iter().next() {
            return Err(StreamError::Invalid(problem));
        }
        // Only a group's first declaration switches this on by default.
        if name.starts_with("$share/") && self.find(name).is_none_or(|known| !known.is_declared) {
            declare.raises_qos_0.get_or_insert(true);
        }
        if declare.is_keyed_by_topic.is_none() && self.defaults_to_topic_key(name) {
            declare.is_keyed_by_topic = Some(true);
        }
        declare.may_grow = true;
        if let Some((known, wanted)) = self.find(name).zip(declare.partitions) {
            let present = known.shards.len() as u32;
            check_growth(present, wanted, self.shards.count().into())
                .map_err(|problem| StreamError::Conflict(format!("{name:?}: {problem}")))?;
        }
        self.change(name, Change::Declare(declare), if_tag).await?;
        self.await_growth(name).await;
        self.sync_shards_of(name).await
    }

    /// Whether a group is partitioned by topic unless declared otherwise. Hashing by topic keeps a
    /// topic in order only within one partition. An existing group keeps its key.
    fn defaults_to_topic_key(&self, name: &str) -> bool {
        name.starts_with("$share/")
            && self.local.observer.stream_policy().strategy == ShareStrategy::HashTopic
            && self.find(name).is_none_or(|known| known.is_keyed_by_topic)
    }

    /// Gives a shared subscription a stream, unless it has one. Returns `None` if the cluster or
    /// the tenant has reached its limit of groups.
    ///
    /// # Errors
    /// The change was not confirmed.
    pub async fn open_group(
        &self,
        name: &str,
        mut open: OpenGroup,
    ) -> Result<Option<Arc<Stream>>, StreamError> {
        open.spreads = true;
        let is_limited = || {
            self.group_room()
                .limit_for(name, open.tenant_streams_max)
                .is_some()
        };
        if open.obeys_tenant_share && self.find(name).is_none() && is_limited() {
            return Ok(None);
        }
        // Concurrent requests all pass the check above, so the meta group repeats it.
        match self.change(name, Change::Open(open), None).await {
            Ok(()) | Err(StreamError::Conflict(_)) => Ok(self.find(name)),
            Err(error) => Err(error),
        }
    }

    /// Deletes a stream or a group with its messages.
    ///
    /// # Errors
    /// The name is unknown, the stream has another tag, or the change was not confirmed.
    pub async fn delete(&self, name: &str, if_tag: Option<u64>) -> Result<(), StreamError> {
        let stream = self.find(name).ok_or(StreamError::NotFound)?;
        self.delete_version(&stream, if_tag).await
    }

    /// Deletes a stream, unless it has changed or got a member since it was read.
    ///
    /// # Errors
    /// The stream has changed, or the deletion was not confirmed.
    pub async fn close(&self, stream: &Stream) -> Result<(), StreamError> {
        self.delete_version(stream, None).await
    }

    async fn delete_version(&self, stream: &Stream, if_tag: Option<u64>) -> Result<(), StreamError> {
        let delete = DeleteStream {
            version: stream.version,
        };
        match self.change(&stream.name, Change::Delete(delete), if_tag).await {
            // The command may be applied twice.
            Err(StreamError::NotFound) => Ok(()),
            result => result,
        }
    }

    /// Makes a group's stored messages unfinished from a time on. Unless it `keeps_backlog`, the
    /// earlier ones are skipped.
    ///
    /// # Errors
    /// No group has this name, or the change was not confirmed.
    pub async fn rewind(&self, name: &str, to_ms: u64, keeps_backlog: bool) -> Result<(), StreamError> {
        if keeps_backlog && !self.meta.uses_protocol(cluster_state::protocol::HARMLESS_REWINDS) {
            let reason = "until all nodes run version 0.8.0, a rewind skips all earlier messages: finish the \
                          upgrade, or pass `--skip-earlier` (`skip_earlier`)";
            return Err(StreamError::Conflict(reason.to_owned()));
        }
        let rewinds = self.find(name).ok_or(StreamError::NotFound)?.rewinds + 1;
        let rewind = RewindGroup {
            to_ms,
            rewinds,
            keeps_backlog,
        };
        self.change(name, Change::Rewind(rewind), None).await?;
        self.sync_shards_of(name).await.map(drop)
    }

    /// Changes the replicated state of an integration.
    ///
    /// # Errors
    /// The integration is unknown, or the change was not confirmed.
    pub async fn change_integration(
        &self,
        name: &str,
        field: change_integration::Field,
    ) -> Result<(), StreamError> {
        let is_position = matches!(field, change_integration::Field::Positions(_));
        if is_position
            && !self
                .meta
                .uses_protocol(cluster_state::protocol::CONSUMER_POSITIONS)
        {
            let reason = "the cluster keeps no positions of consumers until all nodes run version 0.8.0";
            return Err(StreamError::Conflict(reason.to_owned()));
        }
        let change = ChangeIntegration { field: Some(field) };
        self.change(name, Change::Integration(change), None).await
    }

    /// Gets this node a new epoch as an integration's runner. On return, every node with a lease
    /// knows it. `None`: it was not confirmed, or another node has a later one.
    pub async fn request_epoch(&self, name: &str) -> Option<u64> {
        let node = self.local.id.0;
        let change = change_integration::Field::Runner(node);
        self.change_integration(name, change).await.ok()?;
        let stream = self.find(name)?;
        (stream.runner == node).then_some(stream.runner_epoch)
    }

    /// Whether an integration's backlog is partitioned by another key than `by_topic` asks for.
    pub fn may_rekey(&self, name: &str, by_topic: bool) -> bool {
        self.find(name)
            .is_some_and(|stream| stream.is_keyed_by_topic != by_topic)
    }

    /// Changes the key that selects an integration's partitions. Does nothing
    /// while a message from before `finished_until_ms` may be unfinished.
    ///
    /// # Errors
    /// The change was not confirmed.
    pub async fn rekey(&self, name: &str, by_topic: bool, finished_until_ms: u64) -> Result<(), StreamError> {
        if !self.may_rekey(name, by_topic) {
            return Ok(());
        }
        let all = self.status().await;
        let status = all.iter().find(|status| status.stream.name == name);
        let partitions = &status.ok_or(StreamError::NotFound)?.partitions;
        let is_caught_up = partitions.iter().all(|facts| {
            facts
                .as_ref()
                .is_some_and(|facts| facts.backlog == 0 || facts.oldest_ms > finished_until_ms)
        });
        if !is_caught_up {
            return Ok(());
        }
        self.change_integration(name, change_integration::Field::IsKeyedByTopic(by_topic))
            .await
    }

    /// Stores messages in a stream's first partition only, without publishing them. With
    /// `may_overdraw`, they may exceed the stream's share of the disk.
    ///
    /// # Errors
    /// The partition is unknown or full, or its shard is not available.
    pub async fn insert(
        &self,
        stream: &Stream,
        records: Vec<StreamRecord>,
        may_overdraw: bool,
    ) -> Result<(), StreamError> {
        let command = |record: StreamRecord| {
            let append = AppendRecord {
                may_overdraw,
                stored_at_ms: record.stored_at_ms,
                ..AppendRecord::default()
            };
            Action::Append(append).command(stream.id, 0, Some(record_body(record)))
        };
        let count = records.len() as u64;
        let commands = records.into_iter().map(command).collect();
        if self.append(stream, 0, commands).await? == count {
            Ok(())
        } else {
            Err(StreamError::Conflict(
                "the backlog has not taken all messages".to_owned(),
            ))
        }
    }

    /// Moves an unfinished message to the dead letters. Returns false if it is finished already.
    ///
    /// # Errors
    /// The partition is unknown, or its shard is not available.
    pub async fn skip(
        self: &Arc<Self>,
        stream: &Stream,
        partition: usize,
        letter: DeadLetter,
    ) -> Result<bool, StreamError> {
        let Some(record) = self.unfinished(stream, partition, letter.offset).await? else {
            return Ok(false);
        };
        let commands = Self::dead_letter_commands(stream.id, stream.rewinds, &[(letter, record)]);
        let shard = shard_of(stream, partition)?;
        let responses = self.shards.request_batch(shard, commands).await?;
        Ok(!responses
            .iter()
            .any(|one| matches!(one.response, Some(Response::Rejected(_)))))
    }

    /// Stores messages from a backup in one log entry. Returns how many of them are new.
    ///
    /// # Errors
    /// The partition is unknown, or its shard is not available.
    #[expect(
        clippy::disallowed_methods,
        reason = "a restore is exempt from quotas, and needs only room"
    )]
    pub async fn restore(
        &self,
        stream: &Stream,
        partition: usize,
        records: Vec<(RestoreRecord, StreamRecord)>,
    ) -> Result<u64, StreamError> {
        let bytes: usize = records.iter().map(|(_, record)| record.publication.len()).sum();
        let admitted = self
            .shards
            .room
            .admit(cluster_proto::Size::new(bytes as u64, 0))
            .await;
        admitted.map_err(|lacking| StreamError::Conflict(lacking.advice().to_owned()))?;
        let command = |(mut restore, record): (RestoreRecord, StreamRecord)| {
            restore.has_failure = restore.dead_letter.is_some();
            let failures = Vec::from_iter(restore.dead_letter.take());
            Action::Restore(restore).command(stream.id, 0, Some(block_body(vec![record], failures)))
        };
        self.append(stream, partition, records.into_iter().map(command).collect())
            .await
    }

    /// Commits commands in a partition's shard. Returns the number of messages that they have
    /// affected.
    pub(super) async fn append(
        &self,
        stream: &Stream,
        partition: usize,
        mut commands: Vec<ShardCommand>,
    ) -> Result<u64, StreamError> {
        let shard = shard_of(stream, partition)?;
        if commands.is_empty() {
            return Ok(0);
        }
        for command in &mut commands {
            if let Some(shard_command::Command::Partition(command)) = &mut command.command {
                command.repeats_count = true;
            }
        }
        let mut count = 0;
        for response in self.shards.request_batch(shard, commands).await? {
            match response.response {
                Some(Response::Appended(appended)) => count += u64::from(appended.sessions),
                Some(Response::Rejected(_)) => return Err(StreamError::NotFound),
                _ => {}
            }
        }
        Ok(count)
    }

    /// Commits a change, and waits until every node that serves clients has applied it.
    pub(super) fn change<'a>(
        &'a self,
        name: &'a str,
        change: Change,
        if_tag: Option<u64>,
    ) -> BoxFuture<'a, Result<(), StreamError>> {
        Box::pin(async move {
            let command = Command::ChangeStream(ChangeStream {
                name: name.to_owned(),
                change: Some(change),
                if_tag,
                request: if_tag.map_or(0, |_| rand::random()),
            });
            let (index, response) = self.meta.propose(command, COMMIT_TIMEOUT).await?;
            if response.accepted {
                let barrier = &self.routes.barrier;
                return Ok(barrier.wait(&self.meta, &self.local.links, index).await?);
            }
            match response.reason.as_str() {
                NO_SUCH_STREAM => Err(StreamError::NotFound),
                tag::CHANGED => Err(StreamError::Changed),
                reason => Err(StreamError::Conflict(format!("{name:?}: {reason}"))),
            }
        })
    }

    /// Commits a stream's present definition in each of its shards, and returns the stream.
    pub(super) async fn sync_shards_of(&self, name: &str) -> Result<Arc<Stream>, StreamError> {
        let stream = self.find(name).ok_or(StreamError::NotFound)?;
        for partition in 0..stream.shards.len() {
            let shard = shard_of(&stream, partition)?;
            self.shards.request(shard, self.sync_command(shard)).await?;
        }
        Ok(stream)
    }
}
