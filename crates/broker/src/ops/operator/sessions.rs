//! Restores sessions from a backup. Existing newer sessions are kept, and restored subscriptions
//! are announced to all nodes.

use bytes::Bytes;
use cluster::proto::{
    RestoreMessage, RestoreSession, SessionPart, ShardCommand, ShardResponse, rejected::Reason,
    session_part::Part, shard_command::Command, shard_response::Response,
};
use cluster::{LogIndex, ProposeError, ShardId, Unannounced};
use futures_util::future::join_all;
use mqtt_codec::Publication;
use mqtt_topic::{SubscriptionFilter, TopicName};
use tokio::sync::oneshot;

use super::Operator;

/// Size from which a log entry gets no further commands.
const ENTRY_BYTES: usize = 256 << 10;
/// Estimated size of a command without its content.
const COMMAND_BYTES: usize = 256;

/// Result of restoring a part of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Restored {
    /// The part was restored.
    Done,
    /// Nothing to do: the part was restored before, or has expired.
    Known,
    /// An existing session is newer than the backup, or was restored from another backup. It was
    /// not changed.
    Newer,
    /// The message has no session restored from this backup, or a client has connected to the
    /// session since.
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
    bytes: usize,
}

impl Operator {
    /// Restores parts of a backup in order. Returns once the results are committed and all nodes
    /// know the restored subscriptions.
    pub async fn restore(&self, backup: u64, parts: Vec<SessionPart>) -> Vec<Restored> {
        let mut outcomes = vec![Restored::Done; parts.len()];
        let mut entries: Vec<Entry> = Vec::new();
        for (index, part) in parts.into_iter().enumerate() {
            match self.command_of(backup, part) {
                Ok((shard, command, bytes)) => enter(&mut entries, shard, index, command, bytes),
                Err(reason) => outcomes[index] = Restored::Refused(reason),
            }
        }
        let committing = entries.into_iter().map(|entry| self.commit(entry));
        // Propose all entries in order before waiting for any of them.
        let committing: Vec<_> = committing.collect();
        for (indexes, restored) in join_all(committing).await {
            for (index, outcome) in indexes.into_iter().zip(restored) {
                outcomes[index] = outcome;
            }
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

    fn commit(&self, entry: Entry) -> impl Future<Output = (Vec<usize>, Vec<Restored>)> + use<> {
        let cluster = self.node.cluster.clone();
        let Entry {
            shard,
            indexes,
            commands,
            ..
        } = entry;
        let (done, answer) = oneshot::channel();
        // The receiver may have been dropped.
        cluster.shards().propose_batch(
            shard,
            commands,
            Box::new(move |responses| drop(done.send(responses))),
        );
        async move {
            let responses = answer.await.unwrap_or(Err(ProposeError::Stopping));
            let count = indexes.len();
            let failed = |error: &ProposeError| vec![Restored::Failed(error.to_string()); count];
            let responses = match responses {
                Ok(responses) => responses,
                Err(error) => return (indexes, failed(&error)),
            };
            let mut unannounced = None;
            let outcomes: Vec<_> = responses
                .into_iter()
                .map(|response| outcome_of(response, shard, &mut unannounced))
                .collect();
            if let Some(unannounced) = unannounced
                && let Err(error) = cluster.routes().announced(Some(unannounced)).await
            {
                return (indexes, failed(&error));
            }
            (indexes, outcomes)
        }
    }

    /// The command for a part, with its shard and approximate size.
    fn command_of(&self, backup: u64, part: SessionPart) -> Result<(ShardId, ShardCommand, usize), String> {
        let (shard, command, bytes) = match part.part {
            Some(Part::Session(session)) => {
                let shard = self.node.cluster.shards().shard_of_client(&session.client);
                let session = self.session(backup, session)?;
                let filters = session.subscriptions.iter();
                let bytes = filters.map(|one| one.filter.len() + 16).sum();
                (shard, Command::RestoreSession(session), bytes)
            }
            Some(Part::Message(message)) => {
                let shard = self.node.cluster.shards().shard_of_client(&message.client);
                let message = self.message(backup, message)?;
                let publication = message.publication.iter();
                let bytes = publication
                    .map(|one| one.payload.len() + one.properties.len())
                    .sum();
                (shard, Command::RestoreMessage(message), bytes)
            }
            None => return Err("neither a session nor a message".to_owned()),
        };
        let command = ShardCommand {
            command: Some(command),
        };
        Ok((shard, command, bytes))
    }

    fn session(&self, backup: u64, session: RestoreSession) -> Result<RestoreSession, String> {
        for subscription in &session.subscriptions {
            let filter = subscription.filter.as_str();
            SubscriptionFilter::parse(filter.into()).map_err(|error| format!("`{filter}`: {error}"))?;
        }
        let live = self.node.live();
        let queues = &live.session;
        Ok(RestoreSession {
            backup,
            queue_messages_max: queues.queue_messages_max as u64,
            queue_bytes_max: queues.queue_bytes_max as u64,
            drop_oldest: queues.drop_oldest,
            ..session
        })
    }

    fn message(&self, backup: u64, message: RestoreMessage) -> Result<RestoreMessage, String> {
        let Some(publication) = message.publication else {
            return Err("a message without content".to_owned());
        };
        let topic = TopicName::parse(publication.topic.as_str().into()).map_err(|error| error.to_string())?;
        // Encode the properties again, because those from a file may be invalid.
        let wire = Publication::with_properties(topic.clone(), publication.properties, None, Bytes::new());
        let encoded = Publication::from_parts(topic, &wire.properties(), publication.payload);
        if encoded.size() > self.node.live().limits.packet_size_max.as_usize() {
            return Err("the message exceeds limits.packet_size_max".to_owned());
        }
        Ok(RestoreMessage {
            backup,
            publication: Some(cluster::proto::Publication {
                properties: encoded.properties_wire(),
                payload: encoded.payload(),
                ..publication
            }),
            ..message
        })
    }
}

/// Adds a command to the last entry of its shard, or starts a new entry.
fn enter(entries: &mut Vec<Entry>, shard: ShardId, index: usize, command: ShardCommand, bytes: usize) {
    let last = entries.iter_mut().rev().find(|entry| entry.shard == shard);
    if let Some(last) = last.filter(|last| last.bytes < ENTRY_BYTES) {
        last.bytes += bytes + COMMAND_BYTES;
        last.indexes.push(index);
        last.commands.push(command);
        return;
    }
    entries.push(Entry {
        shard,
        indexes: vec![index],
        commands: vec![command],
        bytes: bytes + COMMAND_BYTES,
    });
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
        Some(Response::Appended(appended)) if appended.sessions > 0 => Restored::Done,
        Some(Response::Appended(appended)) if appended.dropped > 0 => Restored::NoRoom,
        Some(Response::Appended(_)) => Restored::Known,
        Some(Response::Rejected(rejected)) => match rejected.reason() {
            Reason::SessionExists => Restored::Newer,
            Reason::NoSession => Restored::NoSession,
            reason => Restored::Refused(format!("refused by the shard: {reason:?}")),
        },
        _ => Restored::Failed("unexpected answer from the shard".to_owned()),
    }
}
