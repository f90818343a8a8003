//! Restores sessions from a backup. Existing sessions keep what they have, and restored
//! subscriptions are announced to all nodes.
//!
//! A backup consists of parts: each is a session, a queued message or a key. The parts of a
//! shard are committed in order, and repeating one does no harm. A message that many sessions wait
//! for is named by its digest, so that each shard stores it once.

use bytes::Bytes;
use cluster::proto::{
    PublishOnce, RestoreLimits, RestoreMessage, RestoreSession, SessionPart, ShardCommand, ShardResponse,
    ShareMember, Size, Tracking, rejected::Reason, session_part::Part, shard_command::Command,
    shard_response::Response,
};
use cluster::{LogIndex, NamedBody, ProposeError, ShardId, Unannounced};
use futures_util::future::join_all;
use hash_maps::HashMap;
use memory::COPIED_BYTES_MAX;
use mqtt_codec::{DecodeLimits, Publication};
use mqtt_topic::{SubscriptionFilter, TopicName};

use super::Operator;
use super::keys::KEYS_NEED_UPGRADE;
use super::publish::explain;
use crate::limits::queue_memory::LARGE_BYTES;
use crate::routing::message::from_stored;
use cluster::Item;

/// Size from which a log entry gets no further commands.
const ENTRY_BYTES: usize = 256 << 10;
/// Room for the properties that the broker has added to a message of the largest size.
pub(super) const ADDED_BYTES_MAX: u32 = 1024;
/// Estimated size of a command without its content.
const COMMAND_BYTES: usize = 256;
/// Sessions share a restored message only if it expires at the same time for all. So its expiry is
/// rounded up, by at most its lifetime divided by `ROUNDING_PART`, and at most `ROUNDING_MS_MAX`.
const ROUNDING_PART: u64 = 64;
const ROUNDING_MS_MAX: u64 = 1 << 19;

/// Result of restoring a part of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Restored {
    /// The part was restored.
    Done,
    /// Nothing to do: the part was restored before, or has expired.
    Known,
    /// The client has a session that takes nothing from this backup. It was not changed.
    Newer,
    /// The message has no session that takes it.
    NoSession,
    /// The session's queue is full.
    NoRoom,
    /// The part is invalid; trying again does not help.
    Refused(String),
    /// The result is not known; try again.
    Failed(String),
}

/// Commands of one log entry, with the indexes of their parts.
struct Entry {
    shard: ShardId,
    indexes: Vec<usize>,
    commands: Vec<ShardCommand>,
    /// The messages that the commands name by their digests.
    bodies: Vec<NamedBody>,
    bytes: usize,
}

impl Entry {
    /// The room that its sessions and messages take.
    fn size(&self) -> Size {
        let memory = self.commands.iter().map(|command| match &command.command {
            Some(Command::RestoreSession(session)) => {
                let filters = session
                    .subscriptions
                    .iter()
                    .map(|one| Item::subscription_cost(&one.filter));
                Item::Session.cost(0) + filters.sum()
            }
            _ => Size::new(0, COMMAND_BYTES as u64),
        });
        Size::new(self.bytes as u64, 0) + memory.sum()
    }
}

impl Operator {
    /// Restores parts of a backup in order. Returns once the results are committed and all nodes
    /// know the restored subscriptions.
    pub async fn restore(&self, backup: u64, parts: Vec<SessionPart>) -> Vec<Restored> {
        let mut outcomes = vec![Restored::Done; parts.len()];
        let mut entries: Vec<Entry> = Vec::new();
        let shared = shared_messages(&parts);
        for (index, part) in parts.into_iter().enumerate() {
            match self.command_of(backup, part) {
                Ok((shard, mut command, bytes)) => {
                    let body = if shared[index] {
                        self.name_body(&mut command)
                    } else {
                        None
                    };
                    add_to_entry(&mut entries, shard, index, command, bytes)
                        .bodies
                        .extend(body);
                }
                Err(reason) => outcomes[index] = Restored::Refused(reason),
            }
        }
        entries.sort_by_key(|entry| entry.shard);
        let shards = entries.chunk_by(|one, other| one.shard == other.shard);
        let committing: Vec<_> = shards.map(|entries| self.commit_in_order(entries)).collect();
        for (index, outcome) in join_all(committing).await.into_iter().flatten() {
            outcomes[index] = outcome;
        }
        if !self.node.cluster.may_acknowledge() {
            let done = outcomes.iter_mut().filter(|outcome| **outcome == Restored::Done);
            done.for_each(|outcome| {
                *outcome =
                    Restored::Failed("this node has lost contact with a majority of the cluster".to_owned());
            });
        }
        outcomes
    }

    /// Commits the entries of one shard. Returns the outcomes with the indexes of their parts.
    async fn commit_in_order(&self, entries: &[Entry]) -> Vec<(usize, Restored)> {
        let indexes = entries.iter().flat_map(|entry| entry.indexes.iter().copied());
        let mut outcomes = Vec::new();
        for entry in entries {
            let committed = match self.node.admit_restored(entry.size()).await {
                Ok(()) => self.commit(entry).await.map_err(|error| error.to_string()),
                Err(lacking) => Err(lacking.advice().to_owned()),
            };
            let committed = committed.unwrap_or_else(|reason| vec![Restored::Failed(reason)]);
            if let Some(failed) = committed
                .iter()
                .find(|outcome| matches!(outcome, Restored::Failed(_)))
            {
                // Later parts would miss the sessions of this entry, so they fail with it.
                outcomes.resize(indexes.clone().count(), failed.clone());
                break;
            }
            outcomes.extend(committed);
        }
        indexes.zip(outcomes).collect()
    }

    async fn commit(&self, entry: &Entry) -> Result<Vec<Restored>, ProposeError> {
        let cluster = &self.node.cluster;
        let request =
            cluster
                .shards()
                .request_with_bodies(entry.shard, entry.commands.clone(), entry.bodies.clone());
        let responses = request.await?;
        let members = share_members(entry, &responses);
        let mut unannounced = None;
        let outcomes: Vec<_> = responses
            .into_iter()
            .map(|response| outcome_of(response, entry.shard, &mut unannounced))
            .collect();
        if let Some(routes) = unannounced {
            cluster
                .routes()
                .announce_members(&members, routes.version)
                .await?;
            cluster.routes().announced(&[], Some(routes)).await?;
        }
        Ok(outcomes)
    }

    /// Replaces the message of a command by its digest, so that its shard stores it once.
    fn name_body(&self, command: &mut ShardCommand) -> Option<NamedBody> {
        let shards = self.node.cluster.shards();
        let Some(Command::RestoreMessage(message)) = command.command.as_mut() else {
            return None;
        };
        let mut publication = message.publication.take()?;
        let lifetime_ms = publication.expires_at_ms.saturating_sub(self.now_ms());
        let step_ms = 1 << (lifetime_ms / ROUNDING_PART).clamp(1, ROUNDING_MS_MAX).ilog2();
        publication.expires_at_ms = publication.expires_at_ms.next_multiple_of(step_ms);
        let body = shards.name_body(publication);
        message.digest = body.digest.clone();
        Some(body)
    }

    /// The command for a part, with its shard and approximate size.
    fn command_of(&self, backup: u64, part: SessionPart) -> Result<(ShardId, ShardCommand, usize), String> {
        let (shard, command, bytes) = match part.part {
            Some(Part::Session(session)) => {
                let shard = self.node.cluster.shards().shard_of_client(&session.client);
                let session = self.session(backup, session)?;
                let filters = session.subscriptions.iter();
                let will = session.will.iter().flat_map(|will| &will.publication);
                let will_bytes: usize = will.map(|one| one.payload.len() + one.properties.len()).sum();
                let bytes = will_bytes + filters.map(|one| one.filter.len() + 16).sum::<usize>();
                (shard, Command::RestoreSession(session), bytes)
            }
            Some(Part::Message(message)) => {
                let shard = self.node.cluster.shards().shard_of_client(&message.client);
                let message = self.message(backup, *message)?;
                let publication = message.publication.iter();
                let bytes = publication
                    .map(|one| one.payload.len() + one.properties.len())
                    .sum();
                (shard, Command::RestoreMessage(message), bytes)
            }
            Some(Part::Key(_)) if !self.node.has_keys() => return Err(KEYS_NEED_UPGRADE.to_owned()),
            Some(Part::Key(copy)) => {
                let shard = self.node.shard_of_key(&copy.key);
                let command = PublishOnce {
                    key: copy.key,
                    record: copy.record.map(Box::new),
                    keys_max: u32::MAX,
                    ..PublishOnce::default()
                };
                (shard, Command::PublishOnce(command), 0)
            }
            None => return Err("neither a session nor a message".to_owned()),
        };
        Ok((shard, cluster::command(command), bytes))
    }

    fn session(&self, backup: u64, mut session: RestoreSession) -> Result<RestoreSession, String> {
        for subscription in &session.subscriptions {
            let filter = subscription.filter.as_str();
            SubscriptionFilter::parse(filter.into()).map_err(|error| format!("`{filter}`: {error}"))?;
        }
        let live = self.node.live();
        let limits = &live.session;
        // Restore the will only while the cluster refuses clients. Otherwise the client may have
        // connected since the backup, which cancels its will.
        let is_dormant = self.node.cluster.awaits_restore();
        session.will.take_if(|_| !is_dormant);
        if let Some(will) = &mut session.will {
            will.publication = Some(self.checked_message(will.publication.take().unwrap_or_default())?);
        }
        if limits.session_expiry_max == 0 && session.session_expiry_s != 0 {
            return Err("this cluster keeps no sessions: raise limits.session_expiry_max".to_owned());
        }
        Ok(RestoreSession {
            backup,
            session_expiry_s: session.session_expiry_s.min(limits.session_expiry_max),
            expires_in_s: session.expires_in_s.min(limits.session_expiry_max),
            queue_messages_max: limits.queue_messages_max as u64,
            queue_bytes_max: limits.queue_bytes_max as u64,
            drop_oldest: limits.drop_oldest,
            is_dormant,
            ..session
        })
    }

    fn message(&self, backup: u64, message: RestoreMessage) -> Result<RestoreMessage, String> {
        let publication = message.publication.ok_or("a message without content")?;
        let publication = self.checked_message(publication)?;
        // Messages of groups, and copies of retained messages, have no receipts.
        let is_plain = message.share_filter.is_empty() && (publication.retain || !message.retain);
        let tracking = match from_stored(&publication) {
            Some(live) if is_plain => self.node.dispatcher.tracked.tracking(&live),
            _ => Tracking::None,
        };
        let live = self.node.live();
        let limits = RestoreLimits {
            messages_max: live.session.queue_messages_max as u64,
            bytes_max: live.session.queue_bytes_max as u64,
            window: live.limits.in_flight_max.into(),
        };
        Ok(RestoreMessage {
            backup,
            limits: Some(limits),
            tracking: tracking.into(),
            publication: Some(publication),
            ..message
        })
    }

    /// Checks a message from a backup, and normalizes its properties.
    ///
    /// # Errors
    /// The message is not legal in MQTT, or too large.
    pub fn checked_message(
        &self,
        publication: cluster::proto::Publication,
    ) -> Result<cluster::proto::Publication, String> {
        let topic = TopicName::parse(publication.topic.as_str().into()).map_err(|error| error.to_string())?;
        let message = Publication::with_properties(topic, publication.properties, None, publication.payload);
        // The other limits are for new messages: this one was accepted before.
        let packet_size_max = self.node.live().limits.packet_size_max.as_u32();
        let limits = DecodeLimits {
            packet_size_max: packet_size_max.saturating_add(ADDED_BYTES_MAX),
            user_properties_max: u16::MAX,
        };
        let received = mqtt_session::as_received(message, limits);
        let encoded = received.map_err(|error| explain(&error))?.publication;
        Ok(cluster::proto::Publication {
            properties: encoded.properties_wire(),
            payload: encoded.payload(),
            ..publication
        })
    }
}

/// The shared subscriptions of the sessions that an entry has restored, now or before.
fn share_members(entry: &Entry, responses: &[ShardResponse]) -> Vec<(String, ShareMember)> {
    let mut members = Vec::new();
    for (command, response) in entry.commands.iter().zip(responses) {
        let (Some(Command::RestoreSession(session)), Some(Response::Subscribed(_))) =
            (&command.command, &response.response)
        else {
            continue;
        };
        for subscription in &session.subscriptions {
            let parsed = SubscriptionFilter::parse(subscription.filter.as_str().into());
            if matches!(parsed, Ok(SubscriptionFilter::Shared { .. })) {
                let member = ShareMember {
                    client: session.client.clone(),
                    qos: subscription.qos,
                    shard: Some(u32::from(entry.shard)),
                    no_local: subscription.no_local,
                    ..ShareMember::default()
                };
                members.push((subscription.filter.clone(), member));
            }
        }
    }
    members
}

/// Marks the parts whose messages get a digest: large ones, and those that occur more than once.
/// Other sessions may wait for these, too. A digest for every message would cost too much memory.
fn shared_messages(parts: &[SessionPart]) -> Vec<bool> {
    let contents = parts.iter().map(|part| match &part.part {
        Some(Part::Message(message)) => message.publication.as_ref().map(|one| (&one.topic, &one.payload)),
        _ => None,
    });
    let mut counts: HashMap<_, usize> = HashMap::default();
    let is_counted =
        |(_, payload): &(&String, &Bytes)| (COPIED_BYTES_MAX..LARGE_BYTES).contains(&payload.len());
    for content in contents.clone().flatten().filter(is_counted) {
        *counts.entry(content).or_default() += 1;
    }
    let is_shared = |content: (&String, &Bytes)| {
        content.1.len() >= LARGE_BYTES || is_counted(&content) && counts[&content] > 1
    };
    contents.map(|content| content.is_some_and(is_shared)).collect()
}

/// Adds a command to the last entry of its shard, or starts a new entry.
fn add_to_entry(
    entries: &mut Vec<Entry>,
    shard: ShardId,
    index: usize,
    command: ShardCommand,
    bytes: usize,
) -> &mut Entry {
    let last = entries.iter().rposition(|entry| entry.shard == shard);
    let place = last
        .filter(|last| entries[*last].bytes < ENTRY_BYTES)
        .unwrap_or(entries.len());
    if place == entries.len() {
        entries.push(Entry {
            shard,
            indexes: Vec::new(),
            commands: Vec::new(),
            bodies: Vec::new(),
            bytes: 0,
        });
    }
    let entry = &mut entries[place];
    entry.bytes += bytes + COMMAND_BYTES;
    entry.indexes.push(index);
    entry.commands.push(command);
    entry
}

fn outcome_of(response: ShardResponse, shard: ShardId, unannounced: &mut Option<Unannounced>) -> Restored {
    match response.response {
        Some(Response::Subscribed(subscribed)) => {
            let routes = unannounced.get_or_insert_with(|| Unannounced {
                shard,
                filters: Vec::new(),
                version: LogIndex(subscribed.index),
            });
            routes.filters.extend(subscribed.unannounced);
            match subscribed.existed.first() {
                Some(true) => Restored::Known,
                _ => Restored::Done,
            }
        }
        Some(Response::Key(_)) => Restored::Done,
        Some(Response::Appended(appended)) if appended.sessions > 0 => Restored::Done,
        Some(Response::Appended(appended)) if appended.dropped > 0 => Restored::NoRoom,
        Some(Response::Appended(_) | Response::Done(_)) => Restored::Known,
        Some(Response::Rejected(rejected)) => match rejected.reason() {
            Reason::SessionExists => Restored::Newer,
            Reason::NoSession => Restored::NoSession,
            reason => Restored::Refused(format!("refused by the shard: {reason:?}")),
        },
        Some(Response::Ending(_)) => {
            Restored::Failed("a large expired session is still being deleted: try again".to_owned())
        }
        _ => Restored::Failed("unexpected answer from the shard".to_owned()),
    }
}
