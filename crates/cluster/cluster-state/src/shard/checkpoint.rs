//! Checkpoints of a shard: all records, the changed ones, and restoring the state from records.
//!
//! A checkpoint is the state saved as key-value records. Indexes, deadlines, totals and reference
//! counts are not saved: a restore rebuilds them. Message bodies are stored by the caller.
#![deny(clippy::wildcard_enum_match_arm)]

use std::sync::Arc;

use cluster_proto::{
    DigestRecord, OutboxRecord, Publication, QueueChunk, QueueRecord, SessionRecord, ShardRecord,
    Subscription, TimerRecord,
};
use prost::Message;

use super::ShardState;
use super::announce::Announcements;
use super::arrivals::Arrivals;
use super::assignments::Assignments;
use super::bars::Bars;
use super::deadlines::Due;
use super::keys::Keys;
use super::messages::{MessageId, Messages};
use super::origins::Origins;
use super::outbox::Outbox;
use super::partition::Partitions;
use super::queue::Queue;
use super::record::{self, Kind};
use super::session::{Options, QueueLimits, SessionId, StoredSession, Sweep};
use super::sources::Sources;
use super::tenant_key::TenantKey;
use super::will::StoredWill;
use crate::Fences;
use crate::encoding::{Changes, DirtyPart, RestoreError, decode, fault, name_of};
use crate::placement::digest_of;
use crate::restored_lines::RestoredLines;

impl ShardState {
    /// All changes since the last call. Writing them over the records of earlier calls gives the
    /// current state.
    pub fn take_dirty(&mut self) -> Changes {
        self.take_dirty_part(usize::MAX).changes
    }

    /// Takes a part of the changes since the last checkpoint, with about `max` records. Records of
    /// ended sessions are not counted, because they are encoded already.
    pub fn take_dirty_part(&mut self, max: usize) -> DirtyPart {
        let mut changes = self.sessions.take_gone();
        let max = max.saturating_add(changes.len());
        let mut is_last = true;
        for kind in Kind::ALL {
            let changes = &mut changes;
            match kind {
                Kind::Session => is_last &= self.sessions.take_dirty(max, changes),
                Kind::Message => is_last &= self.messages.take_dirty(max, changes),
                Kind::Outbox => is_last &= self.outbox.take_dirty(kind, max, changes),
                Kind::Deferred => is_last &= self.deferred.take_dirty(kind, max, changes),
                Kind::Timer => is_last &= self.timers.take_dirty(max, changes),
                Kind::Key => is_last &= self.keys.take_dirty(max, changes),
                Kind::Retained => is_last &= self.retained.take_dirty(max, changes),
                Kind::Announced => is_last &= self.announcements.take_dirty(max, changes),
                Kind::Partition => self.partitions.take_dirty(changes),
                Kind::Shard => changes.extend(std::mem::take(&mut self.dirty).then(|| self.shard_record())),
                // These are written with their session, message or partition.
                Kind::Queue | Kind::Subscription | Kind::Chunk => {}
                Kind::Digest | Kind::Block | Kind::DeadLetter => {}
            }
        }
        DirtyPart { changes, is_last }
    }

    /// All records, sorted by key.
    pub fn records(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut changes = Changes::new();
        for kind in Kind::ALL {
            match kind {
                Kind::Session => self.sessions.records(&mut changes),
                Kind::Message => self.messages.records(&mut changes),
                Kind::Outbox => self.outbox.records(kind, &mut changes),
                Kind::Deferred => self.deferred.records(kind, &mut changes),
                Kind::Timer => self.timers.records(&mut changes),
                Kind::Key => self.keys.records(&mut changes),
                Kind::Retained => self.retained.records(&mut changes),
                Kind::Announced => self.announcements.records(&mut changes),
                Kind::Partition => self.partitions.records(&mut changes),
                Kind::Shard => changes.extend([self.shard_record()]),
                // These are written with their session, message or partition.
                Kind::Queue | Kind::Subscription | Kind::Chunk => {}
                Kind::Digest | Kind::Block | Kind::DeadLetter => {}
            }
        }
        changes
            .into_iter()
            .filter_map(|(key, value)| Some((key, value?)))
            .collect()
    }

    /// Hash of the state, equal on all replicas that have applied the same commands, and unchanged
    /// by a restart.
    pub fn digest(&self) -> u64 {
        digest_of(self.records())
    }

    /// The record of `Kind::Shard`. The pattern has no `..`, so a new field of the state does not
    /// compile until it is stored here, has a `Kind`, or is known to be rebuilt.
    fn shard_record(&self) -> (Vec<u8>, Option<Vec<u8>>) {
        #[rustfmt::skip]
        let Self {
            applied, last_epoch, downtime_until_ms, sources, assignments, origins, receipt_turns, fences, bars,
            downtime_ms, queue_room, arrivals, restored,
            // These have a `Kind` of their own.
            outbox, deferred, timers, partitions, announcements, sessions: _, messages: _, retained: _,
            keys: _,
            // A restore rebuilds these.
            filters: _, shares: _, deadlines: _, owners: _, totals: _, filter_bytes: _,
            // These are no part of the replicated state.
            unsorted_receipts: _, matches: _, dirty: _,
        } = self;
        let record = ShardRecord {
            applied: Some(applied.encode()),
            last_epoch: *last_epoch,
            downtime_until_ms: *downtime_until_ms,
            downtime_ms: *downtime_ms,
            queue_room: queue_room.clone(),
            next_outbox_number: outbox.next_number(),
            outbox_overtaken_to: outbox.overtaken_to(),
            sources: sources.encode(),
            assignments: assignments.encode(),
            origins: origins.encode(),
            fences: fences.encode(),
            bars: bars.encode(),
            arrivals: arrivals.encode(),
            restored: restored.encode(),
            unannounced_at: announcements.withdrawn_at(),
            streams_version: partitions.version,
            receipts: deferred.next_number() - 1,
            last_receipt_turn: receipt_turns.last_served.0,
            last_timer_turn: timers.turns.last_served.0,
        };
        (vec![Kind::Shard.letter()], Some(record.encode_to_vec()))
    }

    /// Restores the state from records, in any order.
    ///
    /// # Errors
    /// A record is invalid, or contradicts another one.
    pub fn restore<K, V>(records: impl IntoIterator<Item = (K, V)>) -> Result<Self, RestoreError>
    where
        K: AsRef<[u8]>,
        V: AsRef<[u8]>,
    {
        let mut sorted = RecordsByKind::default();
        for (key, value) in records {
            sorted.add(key.as_ref(), value.as_ref())?;
        }
        sorted.build()
    }

    /// Restores the state from the records that `scan` passes to its argument. Those of messages
    /// are decoded at once, so a long queue is never in memory twice.
    ///
    /// # Errors
    /// The error of `scan`, or the one that `invalid` makes of an error of [`Self::restore`].
    pub fn restore_scanned<E>(
        scan: impl FnOnce(&mut dyn FnMut(&[u8], &[u8]) -> Result<(), E>) -> Result<(), E>,
        invalid: impl Fn(RestoreError) -> E,
    ) -> Result<Self, E> {
        let mut sorted = RecordsByKind::default();
        scan(&mut |key, value| sorted.add(key, value).map_err(&invalid))?;
        sorted.build().map_err(invalid)
    }
}

type Records<M> = Vec<(Vec<u8>, M)>;

/// Decoded records by kind. Sessions are restored before their queues, and messages before the
/// records that refer to them.
#[derive(Default)]
struct RecordsByKind {
    shard: Option<ShardRecord>,
    sessions: Records<SessionRecord>,
    queues: Records<QueueRecord>,
    subscriptions: Records<Subscription>,
    chunks: Records<QueueChunk>,
    messages: Messages,
    retained: Records<Publication>,
    outbox: Records<OutboxRecord>,
    timers: Records<TimerRecord>,
    keys: Keys,
    announced: Vec<Arc<str>>,
    digests: Records<DigestRecord>,
    partitions: Records<Vec<u8>>,
}

impl RecordsByKind {
    fn add(&mut self, key: &[u8], value: &[u8]) -> Result<(), RestoreError> {
        let owned = key.to_vec();
        match Kind::of_key(key).ok_or_else(|| fault(key, "unknown kind of record"))? {
            Kind::Shard => self.shard = Some(decode(key, value)?),
            Kind::Session => self.sessions.push((owned, decode(key, value)?)),
            Kind::Queue => self.queues.push((owned, decode(key, value)?)),
            Kind::Subscription => self.subscriptions.push((owned, decode(key, value)?)),
            Kind::Chunk => self.chunks.push((owned, decode(key, value)?)),
            Kind::Message => self
                .messages
                .restore(record::split_message(key)?, &decode(key, value)?),
            Kind::Retained => self.retained.push((owned, decode(key, value)?)),
            Kind::Timer => self.timers.push((owned, decode(key, value)?)),
            Kind::Key => self.keys.restore(key, value)?,
            Kind::Outbox | Kind::Deferred => self.outbox.push((owned, decode(key, value)?)),
            Kind::Announced => self.announced.push(name_of(key)?.into()),
            Kind::Digest => self.digests.push((owned, decode(key, value)?)),
            Kind::Partition | Kind::Block | Kind::DeadLetter => self.partitions.push((owned, value.to_vec())),
        }
        Ok(())
    }

    fn build(self) -> Result<ShardState, RestoreError> {
        // The pattern has no `..`, so that no kind is decoded and then left out.
        #[rustfmt::skip]
        let Self {
            shard, mut sessions, queues, subscriptions, chunks, mut messages, retained, outbox, timers,
            announced, digests, partitions, keys,
        } = self;
        let Some(shard) = shard else {
            // No command was ever applied, so there can be no other record.
            let any = sessions.first().map(|(key, _)| key.clone());
            return any.map_or_else(
                || Ok(ShardState::new()),
                |key| Err(fault(&key, "the shard record is missing")),
            );
        };
        let mut state = ShardState {
            applied: shard.applied.map(MessageId::from).unwrap_or_default(),
            last_epoch: shard.last_epoch,
            downtime_until_ms: shard.downtime_until_ms,
            downtime_ms: shard.downtime_ms,
            queue_room: shard.queue_room,
            outbox: Outbox::restore(shard.next_outbox_number, shard.outbox_overtaken_to),
            deferred: Outbox::restore(shard.receipts.saturating_add(1), 0),
            sources: Sources::restore(shard.sources),
            assignments: Assignments::restore(shard.assignments),
            origins: Origins::restore(shard.origins),
            fences: Fences::restore(&shard.fences),
            bars: Bars::restore(shard.bars),
            arrivals: Arrivals::restore(&shard.arrivals),
            restored: RestoredLines::decode(&shard.restored),
            announcements: Announcements::restore(shard.unannounced_at),
            partitions: Partitions::restore(shard.streams_version, partitions, &mut messages)?,
            messages,
            keys,
            ..ShardState::default()
        };
        sessions.sort_by(|(one, _), (other, _)| one.cmp(other));
        for (key, record) in sessions {
            state.restore_session(&key, record)?;
        }
        for (key, subscription) in subscriptions {
            state.restore_subscription_record(&key, &subscription)?;
        }
        for (key, record) in queues {
            state.restore_queue(&key, record)?;
        }
        for (key, record) in digests {
            state.restore_digest(&key, &record)?;
        }
        for (key, chunk) in chunks {
            state.restore_chunk(&key, &chunk)?;
        }
        for (key, publication) in retained {
            state
                .retained
                .restore(name_of(&key)?.into(), publication, &mut state.deadlines);
        }
        for (key, item) in outbox {
            state.restore_outbox(&key, item)?;
        }
        state.restore_receipt_turns();
        state.receipt_turns.last_served = TenantKey(shard.last_receipt_turn);
        state.timers.turns.last_served = TenantKey(shard.last_timer_turn);
        for (key, timer) in timers {
            state.restore_timer(&key, timer)?;
        }
        for filter in announced {
            let needs_route = state.needs_route(&filter);
            state
                .announcements
                .insert(state.announcements.intern(&filter), needs_route);
        }
        if let Some(id) = state.messages.unreferenced() {
            return Err(fault(
                &record::message_key(id),
                "no queue or outbox record refers to this message",
            ));
        }
        Ok(state)
    }
}

impl ShardState {
    fn restore_session(&mut self, key: &[u8], record: SessionRecord) -> Result<(), RestoreError> {
        let (client, _) = record::split_client(key)?;
        let client: Arc<str> = client.into();
        let session = StoredSession {
            owner: record.owner.unwrap_or_default(),
            connected: record.connected,
            user: record.user.into(),
            has_password: record.has_password,
            restored_backup: record.restored_backup,
            expiry_s: record.session_expiry_s,
            is_expiry_capped: record.is_expiry_capped,
            expires_at_ms: record.expires_at_ms,
            will: record.will.map(StoredWill::encode),
            will_due_ms: record.will_due_ms,
            window: record.window,
            last_disconnect: record.last_disconnect,
            left_at_ms: record.left_at_ms,
            denied_since_ms: record.denied_since_ms,
            presence: record.presence,
            is_absence_reported: record.is_absence_reported,
            limits: QueueLimits {
                messages_max: record.queue_messages_max,
                bytes_max: record.queue_bytes_max,
                drop_oldest: record.drop_oldest,
            },
            ..StoredSession::default()
        };
        self.deadlines.set(session.expires_at_ms, Due::Expiry, &client);
        self.deadlines.set(session.will_due_ms, Due::Will, &client);
        if session.connected {
            self.owners.insert(session.owner_key(&client));
            self.totals.connected += 1;
        }
        self.totals.sessions += 1;
        self.sessions.insert(client, session);
        Ok(())
    }

    fn session_of_key<'a>(&self, key: &'a [u8]) -> Result<(SessionId, &'a [u8]), RestoreError> {
        let (client, rest) = record::split_client(key)?;
        let id = self
            .sessions
            .find(client)
            .ok_or_else(|| fault(key, "unknown session"))?;
        Ok((id, rest))
    }

    fn restore_queue(&mut self, key: &[u8], mut record: QueueRecord) -> Result<(), RestoreError> {
        let (id, _) = self.session_of_key(key)?;
        let Some((client, session)) = self.sessions.get_mut(id) else {
            return Ok(());
        };
        session.queue = Queue::restore(
            record.next_sequence,
            record.sent_before,
            std::mem::take(&mut record.subscription_ids),
        );
        session.queue.restore_shortage(&record);
        session.sweep = Sweep {
            due_ms: record.sweep_at_ms,
            last_ms: record.swept_at_ms,
            from: record.sweep_from,
        };
        self.deadlines.set(session.sweep.due_ms, Due::Sweep, client);
        session.waiting = record.waiting.map(Box::new);
        self.deadlines.set(session.waiting_due_ms(), Due::Waiting, client);
        for cursor in record.retained {
            session.set_cursor(cursor);
        }
        session.set_positions(record.streams);
        for inbound in record.inbound {
            let packet_id = u16::try_from(inbound.packet_id).map_err(|_| fault(key, "invalid packet id"))?;
            let message = inbound.message.map(MessageId::from).unwrap_or_default();
            if !self.messages.add_reference(message) {
                return Err(fault(key, "a received QoS 2 message is missing"));
            }
            session.inbound.insert(packet_id, message);
        }
        Ok(())
    }

    fn restore_subscription_record(
        &mut self,
        key: &[u8],
        subscription: &Subscription,
    ) -> Result<(), RestoreError> {
        let (id, filter) = self.session_of_key(key)?;
        let filter = std::str::from_utf8(filter).map_err(|_| fault(key, "the filter is not UTF-8"))?;
        let options = Options::of(subscription).ok_or_else(|| fault(key, "invalid subscription options"))?;
        if !self.restore_subscription(id, filter, options) {
            return Err(fault(key, "invalid subscription filter"));
        }
        Ok(())
    }

    fn restore_chunk(&mut self, key: &[u8], chunk: &QueueChunk) -> Result<(), RestoreError> {
        let (id, number) = self.session_of_key(key)?;
        let number = record::number(key, number)?;
        let messages = &mut self.messages;
        let Some((_, session)) = self.sessions.get_mut(id) else {
            return Ok(());
        };
        let messages_before = session.queue.len();
        let bytes_before = session.queue.bytes();
        let refer = |message| {
            messages.add_reference(message);
            messages.get(message).copied()
        };
        session
            .queue
            .restore_chunk(number, chunk, refer)
            .map_err(|detail| fault(key, detail))?;
        self.totals.queued_messages += session.queue.len() - messages_before;
        self.totals.queued_bytes += session.queue.bytes() - bytes_before;
        self.sessions.count_queue(id);
        Ok(())
    }

    fn restore_outbox(&mut self, key: &[u8], item: OutboxRecord) -> Result<(), RestoreError> {
        let number = record::number(key, key.get(1..).unwrap_or_default())?;
        let outbox = if Kind::of_key(key) == Some(Kind::Deferred) {
            &mut self.deferred
        } else {
            &mut self.outbox
        };
        let message = outbox
            .restore_item(number, item)
            .map_err(|detail| fault(key, detail))?;
        if message.is_some_and(|message| !self.messages.add_reference(message)) {
            return Err(fault(key, "the record's message is missing"));
        }
        Ok(())
    }
}
