//! Applies the commands that change a shard's partitions of streams.
//!
//! `SyncPartitions` creates and deletes partitions, and brings each its *plan*: the stream's
//! settings. `Append` stores messages. If a group of consumers reads the stream, three actions take
//! messages out of its backlog ("finish" them):
//!
//! - `Settle` records acknowledged, expired and declined messages, and also failed attempts.
//! - `BuryBlock` turns messages into dead letters. Old logs have `Bury` instead.
//! - `Transfer` gives a QoS 2 message to one member for good.
//!
//! These are rejected if the group was rewound since, because the messages are then due again.

use cluster_proto::{
    AppendRecord, Assignment, Done, PartitionCommand, PartitionPlan, Publication, RestoreRecord, SetAside,
    Settle, ShardResponse, SizeLimit, SyncPartitions, Transfer, partition_command::Action, rejected::Reason,
    shard_response::Response,
};

use super::{Partition, Partitions, Store};
use crate::Offsets;
use crate::shard::answer::appended;
use crate::shard::messages::size_of;
use crate::shard::sources::{SourceCommand, Sources};
use crate::shard::{ApplyContext, Effect, OutboxBody, Outcome, ShardState, StreamDrop, answer, record};

/// New blocks of a backlog up to this size are kept in memory for its members.
const CACHED_BACKLOG_BYTES: u64 = 8 << 20;

impl Partitions {
    /// The partition that a command changes. The first message may arrive before the stream's plan.
    fn touch(&mut self, stream: u64) -> Option<&mut Partition> {
        if stream > self.version {
            self.by_stream.entry(stream).or_insert_with(|| unplanned(stream));
        }
        let partition = self.by_stream.get_mut(&stream)?;
        partition.is_dirty = true;
        self.touched.insert(stream);
        Some(partition)
    }
}

/// A partition that keeps everything until it has its plan.
fn unplanned(stream: u64) -> Partition {
    let plan = PartitionPlan {
        stream,
        is_group: true,
        keeps_finished: true,
        ..PartitionPlan::default()
    };
    Partition {
        plan,
        ..Partition::default()
    }
}

/// Records the outbox that a message comes from. Returns false if it has come before.
fn note_source(sources: &mut Sources, stream: u64, append: &AppendRecord) -> bool {
    let name = append
        .source_shard
        .map(|_| stream.to_string())
        .unwrap_or_default();
    let source = SourceCommand::ShareFrom(&name, append.source_floor);
    if sources.has(append.source_shard, append.source_number, source) {
        return false;
    }
    let gaps = append.source_gaps.as_deref();
    sources.note(append.source_shard, append.source_number, gaps, source);
    true
}

impl ShardState {
    pub(in crate::shard) fn sync_partitions(
        &mut self,
        context: &ApplyContext,
        command: &SyncPartitions,
        effects: &mut Vec<Effect>,
    ) -> ShardResponse {
        let partitions = &mut self.partitions;
        if command.version <= partitions.version {
            return answer::done();
        }
        partitions.version = command.version;
        let store = &mut Store {
            messages: &mut self.messages,
            effects,
        };
        let is_deleted =
            |stream: &u64, _: &mut Partition| !command.plans.iter().any(|plan| plan.stream == *stream);
        for (stream, mut partition) in partitions.by_stream.extract_if(..=command.version, is_deleted) {
            partition.count_dropped(StreamDrop::Ended, partition.backlog(), store);
            partition.release_all(&mut partitions.gone, store);
            partitions.touched.insert(stream);
        }
        for plan in &command.plans {
            let partition = partitions
                .by_stream
                .entry(plan.stream)
                .or_insert_with(|| unplanned(plan.stream));
            if partition.plan != *plan || partition.end() == 0 {
                partition.apply_plan(*plan, context.protocol, store);
                partition.is_dirty = true;
                partitions.touched.insert(plan.stream);
            }
        }
        answer::done()
    }

    pub(in crate::shard) fn change_partition(
        &mut self,
        context: &ApplyContext,
        command: PartitionCommand,
        effects: &mut Vec<Effect>,
    ) -> Outcome {
        let stream = command.stream;
        let body = command.body.unwrap_or_default();
        let partition = self.partitions.touch(stream).ok_or(Reason::NoStream)?;
        let store = &mut Store {
            messages: &mut self.messages,
            effects,
        };
        let is_stale = command.rewinds != partition.plan.rewinds;
        Ok(match command.action {
            Some(
                Action::Append(_)
                | Action::Bury(_)
                | Action::BuryBlock(_)
                | Action::Restore(_)
                | Action::SetAside(_),
            ) if body.payload.is_empty() => return Err(Reason::Malformed),
            Some(Action::Settle(_) | Action::Bury(_) | Action::BuryBlock(_) | Action::Transfer(_))
                if is_stale =>
            {
                return Err(Reason::StaleEpoch);
            }
            Some(Action::Append(append)) => {
                if !note_source(&mut self.sources, stream, &append) {
                    return Ok(appended(0, 0));
                }
                let keeps_backlogs = self.queue_room.as_ref().is_some_and(|room| room.keeps_backlogs);
                partition.append(context, &append, keeps_backlogs, body, store)
            }
            Some(Action::Settle(settle)) => partition.settle(settle, store),
            Some(Action::Bury(letter)) => {
                partition.bury_single(letter, context.message(), body, store);
                answer::done()
            }
            Some(Action::BuryBlock(block)) => {
                partition.dead_letter(&block.offsets, context, body, store);
                answer::done()
            }
            Some(Action::SetAside(set_aside)) => {
                if let Some(append) = &set_aside.transferred
                    && !note_source(&mut self.sources, stream, append)
                {
                    return Ok(appended(0, 0));
                }
                partition.set_aside(context, &set_aside, body, store)
            }
            Some(Action::TakeDeadLetters(take)) => {
                appended(partition.take_dead_letters(context, &take, body, store), 0)
            }
            Some(Action::Transfer(transfer)) => {
                partition.transfer(&transfer, &body, store)?;
                self.send_to_member(context, transfer, body, effects)
            }
            Some(Action::Requeue(requeue)) => {
                appended(partition.requeue_singles(requeue, context.now_ms, store), 0)
            }
            Some(Action::Trim(trim)) => {
                partition.trim(&trim, store);
                answer::done()
            }
            Some(Action::Restore(restore)) => partition.restore_record(context, restore, body, store),
            None => return Err(Reason::Malformed),
        })
    }

    /// Puts a QoS 2 message into the outbox, from which the leader sends it to the member's shard.
    /// If the member has no persistent session, the proposer delivers the message instead.
    fn send_to_member(
        &mut self,
        context: &ApplyContext,
        transfer: Transfer,
        body: Publication,
        effects: &mut Vec<Effect>,
    ) -> ShardResponse {
        let number = transfer.shard.map_or(0, |_| self.outbox.next_number());
        if number > 0 {
            self.messages.insert(context.message(), body, 1, effects);
            let shared = OutboxBody::Shared(context.message(), transfer.share_filter.as_str().into());
            self.put_in_outbox(shared, "", effects);
            // It cannot fail, since the outbox has this number.
            let _ = self.assign(vec![Assignment {
                number,
                share_filter: transfer.share_filter,
                client: transfer.client,
                shard: transfer.shard,
            }]);
        }
        answer::of(Response::Done(Done {
            existed: vec![true],
            outbox_number: number,
            ..Done::default()
        }))
    }

    /// Ends an entry, after its last command: joins messages of partitions to blocks. `context` has
    /// the position behind that command.
    pub fn end_entry(&mut self, context: &ApplyContext, effects: &mut Vec<Effect>) {
        let mut id = context.message();
        for stream in std::mem::take(&mut self.partitions.touched) {
            if let Some(partition) = self.partitions.by_stream.get_mut(&stream) {
                let is_wanted = partition.plan.is_group && partition.backlog_bytes() <= CACHED_BACKLOG_BYTES;
                let store = &mut Store {
                    messages: &mut self.messages,
                    effects,
                };
                partition.blocks.join(&mut id, is_wanted.then_some(stream), store);
                partition.dead_letters.blocks.join(&mut id, None, store);
            }
            effects.push(Effect::PartitionChanged { stream });
        }
    }
}

impl Partition {
    fn append(
        &mut self,
        context: &ApplyContext,
        append: &AppendRecord,
        keeps_backlogs: bool,
        body: Publication,
        store: &mut Store<'_>,
    ) -> ShardResponse {
        let count = append.more.saturating_add(1);
        let bytes = size_of(&body);
        // A message of an outbox was acknowledged earlier, so only the ceiling stops it.
        let may_overdraw = append.may_overdraw || append.source_shard.is_some();
        let overdraws = keeps_backlogs && may_overdraw && self.refusing_limit == SizeLimit::Disk;
        if context.now_ms < self.refuses_until_ms && !overdraws || !self.make_room(append, bytes, store) {
            let reason = StreamDrop::Refused(self.refusing_limit);
            if keeps_backlogs && self.refusing_limit != SizeLimit::Stream {
                self.count_in_stream(reason, append.unacknowledged.into(), store);
                self.count_dropped(reason, count.saturating_sub(append.unacknowledged).into(), store);
                return answer::without_room(self.plan.stream, count);
            }
            self.count_dropped(reason, count.into(), store);
            return appended(0, count);
        }
        if append.block_span_max_ms > 0 {
            self.blocks
                .close_if_older(append.stored_at_ms.saturating_sub(append.block_span_max_ms));
        }
        store.messages.insert(context.message(), body, 1, store.effects);
        self.blocks
            .push(context.message(), count, bytes, append.stored_at_ms);
        appended(1, 0)
    }

    fn set_aside(
        &mut self,
        context: &ApplyContext,
        set_aside: &SetAside,
        body: Publication,
        store: &mut Store<'_>,
    ) -> ShardResponse {
        let count = set_aside.count;
        // The group has accepted a transferred message before, and this is its only copy.
        let is_refused = set_aside.transferred.is_none() && context.now_ms < self.refuses_until_ms;
        if count == 0 || is_refused {
            return appended(0, count);
        }
        let id = context.message();
        self.push_dead_letters(id, count, store.insert(id, body));
        appended(count, 0)
    }

    fn settle(&mut self, settle: Settle, store: &mut Store<'_>) -> ShardResponse {
        let [finished, expired, declined, skipped] =
            [settle.finished, settle.expired, settle.declined, settle.skipped].map(|ranges| {
                let offsets = Offsets::decode(&ranges);
                offsets.ranges().map(|range| self.finish(range, store)).sum()
            });
        self.finished_total += finished;
        self.count_dropped(StreamDrop::Expired, expired, store);
        self.count_dropped(StreamDrop::Declined, declined, store);
        self.count_dropped(StreamDrop::Skipped, skipped, store);
        for mut attempt in settle.attempts {
            if attempt.offset < self.end() && !self.finished.contains(attempt.offset) {
                let known = self.attempts.entry(attempt.offset).or_default();
                attempt.failures = attempt.failures.max(known.failures);
                *known = attempt;
            }
        }
        answer::done()
    }

    fn transfer(
        &mut self,
        transfer: &Transfer,
        body: &Publication,
        store: &mut Store<'_>,
    ) -> Result<(), Reason> {
        if transfer.shard.is_some() && !record::is_storable(body) {
            return Err(Reason::Malformed);
        }
        if self.finish(transfer.offset..transfer.offset.saturating_add(1), store) == 0 {
            return Err(Reason::NoBody);
        }
        self.finished_total += 1;
        Ok(())
    }

    fn restore_record(
        &mut self,
        context: &ApplyContext,
        restore: RestoreRecord,
        body: Publication,
        store: &mut Store<'_>,
    ) -> ShardResponse {
        if self.restored.0 != restore.backup {
            self.restored = (restore.backup, Default::default());
        }
        let next = self.restored.1.entry(restore.series).or_default();
        if restore.number < *next {
            return appended(0, 0);
        }
        *next = restore.number.saturating_add(1);
        let id = context.message();
        if restore.has_failure {
            self.push_dead_letters(id, 1, store.insert(id, body));
            return appended(1, 0);
        }
        if let Some(letter) = restore.dead_letter {
            self.restore_single(letter, id, body, store);
            return appended(1, 0);
        }
        let offset = self.end();
        self.blocks
            .push(id, 1, store.insert(id, body), restore.stored_at_ms);
        if restore.is_finished && self.plan.is_group {
            self.finish(offset..offset + 1, store);
        }
        appended(1, 0)
    }
}
