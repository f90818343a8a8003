//! The replicated state of one shard: sessions with their subscriptions and queues, retained
//! messages, timers, and partitions of streams. A shard is a Raft group that holds the client ids
//! and topics that hash to it.
//!
//! The caller passes each log entry to `apply_entry`.
//! The state has no bodies of queued messages. Effects tell the caller which bodies to store, and
//! when to delete them.

mod absence;
mod acknowledge;
mod announce;
mod answer;
mod append;
mod arrivals;
mod assignments;
mod backup;
mod bars;
mod cancel;
pub(crate) mod check;
mod checkpoint;
mod connect;
mod deadlines;
mod deliveries;
mod digests;
mod dormant;
mod downtime;
mod effect;
mod end;
mod fair_share;
mod footprint;
mod grace;
mod growth;
mod inbound;
mod keys;
mod messages;
mod once;
mod origins;
mod outbox;
mod partition;
mod presence;
mod queue;
mod readers;
mod receipts;
mod record;
mod retained;
mod retained_copies;
mod retained_tree;
mod rising;
mod session;
mod share;
mod small_map;
mod sources;
mod subscribe;
mod tenant_key;
mod tenants;
mod tick;
mod timers;
mod untaken;
mod view;
mod waiting;
mod will;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster_proto::{
    QueueRoom, ShardCommand, ShardEntry, ShardResponse, Totals, rejected::Reason, shard_command::Command,
    shard_response::Response,
};
use mqtt_topic::FilterTree;

use crate::Fences;
use crate::restored_lines::RestoredLines;

pub use absence::{FORGOTTEN_AFTER_MS, ForgottenSession};
pub use arrivals::is_later;
pub use backup::{MessageCopy, SessionCopy};
pub use connect::is_other_user;
pub use effect::{DropReason, DropReceiver, Effect, EndReason, StreamDrop};
pub use footprint::{Footprint, Item, REFERENCE_BYTES};
pub use growth::GrowingQueue;
pub use messages::MessageId;
pub use origins::EntryKind;
pub use outbox::{OUTBOX_BATCH_MAX, OutboxBody, OutboxItem, OutboxMarks};
pub use partition::{BeforeRewind, Block, DeadLetters, Partition};
pub use receipts::Receipt;
pub use session::space_of;
pub use tenant_key::TenantKey;
pub use timers::PendingTimer;
pub use view::{OwnedSession, QueueItem, SessionView};

use announce::Announcements;
use answer::Outcome;
use append::Match;
use arrivals::Arrivals;
use assignments::Assignments;
use bars::Bars;
use deadlines::Deadlines;
use keys::Keys;
use messages::Messages;
use origins::Origins;
use outbox::Outbox;
use partition::Partitions;
use retained::Retained;
use session::{SessionId, Sessions};
use sources::Sources;
pub use sources::source_number;
use subscribe::Subscribers;
use timers::Timers;

/// The log position, time and protocol of a command, the same on every replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ApplyContext {
    /// The index of the Raft entry.
    pub index: u64,
    /// The position of the command in the entry.
    pub command: u32,
    /// The leader's time when it proposed the entry. Replicas never use their own clocks.
    pub now_ms: u64,
    /// The shard.
    pub shard: u16,
    /// The protocol that the leader has stamped on the entry, which selects the rules for its
    /// commands. It is 0 in entries from before protocol 10.
    pub protocol: u32,
}

impl ApplyContext {
    /// The id of the message that the command carries.
    pub fn message(&self) -> MessageId {
        MessageId::new(self.index, self.command)
    }
}

/// The state of one shard.
#[derive(Default, Debug)]
pub struct ShardState {
    /// The log position of the last applied command.
    applied: MessageId,
    /// The latest epoch. Each connection gets the next one, as a fencing token.
    last_epoch: u64,
    /// The end of the last cluster downtime by which the expiry of sessions was postponed.
    downtime_until_ms: u64,
    /// The sum of the cluster's downtimes.
    downtime_ms: u64,
    /// The room for long queues, according to the leader. `None` before protocol 10.
    queue_room: Option<QueueRoom>,
    sessions: Sessions,
    /// The last connections of ended sessions, which earlier CONNECTs must not follow.
    arrivals: Arrivals,
    /// All plain (not shared) subscriptions.
    filters: FilterTree<Subscribers>,
    /// The members of shared subscriptions, by complete filter (`$share/…`).
    shares: BTreeMap<Arc<str>, BTreeSet<SessionId>>,
    messages: Messages,
    /// Accepted messages, such as wills, that the leader has yet to send to their subscribers.
    outbox: Outbox,
    /// Receipts (events about deliveries) that wait for room in the outbox.
    deferred: Outbox,
    /// The numbers in `deferred`, by the tenant of the receiver.
    receipt_turns: fair_queue::FairQueue<TenantKey, u64>,
    /// The receipts of the current append, until they are sorted. `None` between commands.
    unsorted_receipts: Option<Vec<Receipt>>,
    timers: Timers,
    /// The idempotency keys of the senders that hash to this shard.
    keys: Keys,
    partitions: Partitions,
    retained: Retained,
    /// Deduplication of messages from outboxes.
    sources: Sources,
    assignments: Assignments,
    deadlines: Deadlines,
    /// Deduplication of log entries that a node proposed twice.
    origins: Origins,
    fences: Fences,
    /// Cancelled commands that may be repeated.
    bars: Bars,
    restored: RestoredLines,
    announcements: Announcements,
    /// Connected sessions by node, incarnation and client id.
    owners: BTreeSet<(u64, u64, Arc<str>)>,
    totals: Totals,
    /// Size of the filters of all subscriptions.
    filter_bytes: u64,
    /// Buffer for the subscriptions that match a message, reused by every command.
    matches: Vec<Match>,
    dirty: bool,
}

impl ShardState {
    /// An empty shard.
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies a committed entry of a shard's log. Returns the answers to its commands, or `None` if
    /// the entry follows a gap.
    pub fn apply_entry(
        &mut self,
        shard: u16,
        index: u64,
        entry: ShardEntry,
        effects: &mut Vec<Effect>,
    ) -> Option<Vec<ShardResponse>> {
        if let Some(room) = entry.queue_room {
            self.set_queue_room(room);
        }
        if let Some(downtime) = entry.downtime {
            self.credit_downtime(downtime);
        }
        if self.begin_entry(entry.origin.as_ref()) == EntryKind::Gap {
            return None;
        }
        let mut context = ApplyContext {
            index,
            command: 0,
            now_ms: entry.now_ms,
            shard,
            protocol: entry.protocol,
        };
        let mut responses = Vec::with_capacity(entry.commands.len());
        for command in entry.commands {
            responses.push(self.apply(&context, command, effects));
            context.command += 1;
        }
        self.end_entry(&context, effects);
        Some(responses)
    }

    /// Applies one committed command. `begin_entry` must have been called for its entry. A command
    /// at or before the position of the last one is rejected as `UNKNOWN` and changes nothing.
    pub fn apply(
        &mut self,
        context: &ApplyContext,
        command: ShardCommand,
        effects: &mut Vec<Effect>,
    ) -> ShardResponse {
        if context.message() <= self.applied || !deliveries::can_store(context.message()) {
            return answer::rejected(Reason::Unknown);
        }
        self.applied = context.message();
        self.dirty = true;
        let ShardCommand { command, fence } = command;
        let Some(command) = command else {
            return answer::rejected(Reason::Malformed);
        };
        let follows_outbox = match &command {
            Command::Connect(connect) => Some(connect.client.clone()),
            Command::Release(release) => Some(release.client.clone()),
            _ => None,
        };
        let gets_copies = match &command {
            Command::QueueRetained(copies) => Some(copies.client.clone()),
            _ => None,
        };
        let mut response = match self.repeated(context, &command) {
            Some(response) => response,
            None => {
                let (repeats_count, is_returnable) = match &command {
                    Command::Partition(command) => (command.repeats_count, false),
                    Command::Append(append) => (append.fair_share.is_some(), append.is_returnable),
                    _ => (false, false),
                };
                let outcome = if fence.is_none_or(|fence| self.fences.accept(&fence)) {
                    match self.saved_line_of(&command) {
                        Some(line) => self.restore_once(context, &line, command, effects),
                        None => self.apply_new(context, command, effects),
                    }
                } else {
                    Err(Reason::Fenced)
                };
                let response = outcome.unwrap_or_else(answer::rejected);
                // The publisher has to learn of a refusal.
                let may_refuse = is_returnable || self.keeps_messages();
                let repeats_count = repeats_count || may_refuse && answer::is_untaken(&response);
                self.origins.note(context.command, &response, repeats_count);
                response
            }
        };
        if let Some(client) = follows_outbox {
            self.complete_response(&client, &mut response);
        }
        if let (Some(client), Some(Response::Done(done))) = (gets_copies, &mut response.response) {
            done.queue_end = self.queue_end(&client);
        }
        response
    }

    /// Adds the parts of an answer that come from the current state, even for a repeated command.
    /// The number of the client's last message in the outbox is not replicated: after a restart, a
    /// replica knows it only for wills.
    fn complete_response(&self, client: &str, response: &mut ShardResponse) {
        let number = self.outbox.last_of(client);
        match &mut response.response {
            Some(Response::Connected(connected)) => {
                connected.outbox_number = number;
                let mut subscriptions = connected.subscriptions.iter();
                connected.is_announced = !subscriptions.any(|one| self.announcements.is_missing(&one.filter));
            }
            Some(Response::Done(done)) => done.outbox_number = number,
            _ => {}
        }
    }

    fn apply_new(&mut self, context: &ApplyContext, command: Command, effects: &mut Vec<Effect>) -> Outcome {
        match command {
            Command::Connect(connect) => self.connect(context, connect, effects),
            Command::Disconnect(disconnect) => self.disconnect(context, &disconnect, effects),
            Command::Subscribe(subscribe) => self.subscribe(context, &subscribe, effects),
            Command::Unsubscribe(unsubscribe) => self.unsubscribe(context, &unsubscribe, effects),
            Command::Append(append) => self.append(context, append, effects),
            Command::Acknowledge(acknowledge) => self.acknowledge(context, &acknowledge, effects),
            Command::Receive(receive) => self.receive(context, &receive, effects),
            Command::Inbound(inbound) => self.inbound(context, inbound, effects),
            Command::Release(release) => self.release(&release, effects),
            Command::PublishOnce(publish) => self.publish_once(context, publish, effects),
            Command::ForgetKeys(forget) => Ok(self.forget_keys(&forget.tenant)),
            Command::OutboxDone(done) => Ok(self.outbox_done(context, &done, effects)),
            Command::Assign(assign) => self.assign(assign.assignments),
            Command::RewindSource(rewind) => Ok(self.rewind_source(&rewind)),
            Command::Retain(retain) => self.retain(context, retain),
            Command::KeepBody(keep) => self.keep_body(context, keep, effects),
            Command::QueueRetained(queue) => self.queue_retained(context, queue, effects),
            Command::TrackRetained(track) => self.track_retained(track),
            Command::Partition(command) => self.change_partition(context, command, effects),
            Command::SyncPartitions(sync) => Ok(self.sync_partitions(context, &sync, effects)),
            Command::TrackStream(track) => self.track_stream(track),
            Command::SetTimer(set) => self.set_timer(context, set, effects),
            Command::CancelTimers(cancel) => Ok(self.cancel_timers(&cancel, effects)),
            Command::WakeDormant(wake) => Ok(self.wake_dormant(context, wake)),
            Command::CancelDeliveries(cancel) => Ok(self.cancel_deliveries(context, &cancel, effects)),
            Command::Tick(tick) => Ok(self.tick(context, &tick, effects)),
            Command::EndSession(end) => self.end_session(context, &end, effects),
            Command::DiscardWill(discard) => self.discard_will(context, &discard.client),
            Command::NodeDown(down) => Ok(self.node_down(context, &down, effects)),
            Command::Announce(announce) => self.announce(&announce),
            Command::Unannounce(unannounce) => Ok(self.unannounce(context, unannounce)),
            Command::RestoreSession(restore) => self.restore_backup_session(context, restore, effects),
            Command::RestoreMessage(restore) => self.restore_backup_message(context, restore, effects),
        }
    }
}
