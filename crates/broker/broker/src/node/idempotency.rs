//! Publishes messages with an idempotency key, so that their repeats are one message.
//!
//! All keys of a sender are in one shard. That shard records a new key and puts its message into
//! its outbox, which reaches each destination once and keeps the sender's order. A message is
//! answered when the outbox has delivered it, and so is its repeat.

use aws_lc_rs::digest::{Context, Digest, SHA256};
use bytes::Bytes;
use cluster::proto::{self, KeyRecord, PublishOnce, ShardCommand, ShardResponse};
use cluster::proto::{rejected::Reason, shard_command::Command, shard_response::Response};
use cluster::protocol::IDEMPOTENCY_KEYS;
use cluster::{ShardId, hash_of};
use futures_util::future::join_all;
use mqtt_codec::Publication;

use super::Node;
use crate::limits::decision::{Decision, Fault, KeyProblem, NotStored, Reply};
use crate::limits::refusal::Limited;
use crate::routing::forward::reply_to;
use crate::routing::lookup::look_up;
use crate::routing::mailbox::LiveMessage;
use crate::routing::receipts::id_of;

/// The user property with a message's key.
pub const KEY_PROPERTY: &str = "idempotency-key";
/// Tracing libraries give each attempt other values of these user properties.
const TRACE_PROPERTIES: [&str; 2] = ["traceparent", "tracestate"];

/// A key, and the sender that it belongs to.
#[derive(Clone, Debug)]
pub struct IdempotencyKey {
    /// The sender's tenant. Empty if it has none.
    pub tenant: String,
    /// `user:NAME` or `client:ID` for MQTT. `token:NAME`, `person:NAME` or `api` for the API.
    pub sender: String,
    /// The key as the sender wrote it.
    pub text: String,
}

/// A hash of several values, in which the end of one cannot pass for the beginning of the next.
fn hash_parts<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Digest {
    let mut context = Context::new(&SHA256);
    for part in parts {
        context.update(&(part.len() as u64).to_be_bytes());
        context.update(part);
    }
    context.finish()
}

impl IdempotencyKey {
    /// A hash that stands for the key, its sender and its tenant.
    pub fn hash(&self) -> Bytes {
        let all = hash_parts([&self.tenant, &self.sender, &self.text].map(String::as_bytes));
        let tenant = hash_of(&self.tenant).to_be_bytes();
        let sender = hash_of(&self.sender).to_be_bytes();
        [&tenant[..], &sender, &all.as_ref()[..16]].concat().into()
    }

    /// The command that stores the key with this record, and without a message.
    pub(crate) fn command(&self, node: &Node, record: KeyRecord) -> PublishOnce {
        PublishOnce {
            key: self.hash(),
            record: Some(Box::new(record)),
            keys_max: node.live().limits.idempotency_keys_per_sender_max,
            ..PublishOnce::default()
        }
    }
}

/// The key of a message that is on its way to its shard.
#[derive(Debug)]
pub(crate) struct KeyUse {
    key: IdempotencyKey,
    content: u64,
    /// The entrance's verdict. It applies only to a new key, since a repeat stores nothing.
    pub(crate) admitted: Result<(), NotStored>,
}

impl KeyUse {
    /// Takes a message as its sender wrote it. The expiry is no part of the content, because a
    /// sender may count it down.
    pub(crate) fn new(key: IdempotencyKey, message: &LiveMessage) -> Box<Self> {
        let publication = &message.publication;
        let mut properties = publication.properties();
        let pairs = &mut properties.user_properties;
        pairs.retain(|(name, _)| name != KEY_PROPERTY && !TRACE_PROPERTIES.contains(&&**name));
        let compared = Publication::from_parts(publication.topic().clone(), &properties, Bytes::new());
        let hash = hash_parts([
            publication.topic().as_str().as_bytes(),
            &[message.qos as u8, u8::from(message.retain)],
            &compared.properties_wire(),
            publication.payload_slice(),
        ]);
        Box::new(Self {
            key,
            content: u64::from_be_bytes(std::array::from_fn(|index| hash.as_ref()[index])),
            admitted: Ok(()),
        })
    }
}

/// A completed message with a key, and its form for the log.
pub(crate) struct KeyedMessage {
    pub(crate) key: Box<KeyUse>,
    pub(crate) message: LiveMessage,
    pub(crate) stored: proto::Publication,
}

/// The answer to a message with a key, and the key's record if it is of this message.
pub(crate) type KeyedReply = (Reply, Option<KeyRecord>);

impl Node {
    /// Whether all nodes know keys.
    pub(crate) fn has_keys(&self) -> bool {
        self.cluster.protocol() >= IDEMPOTENCY_KEYS
    }

    /// The shard of a key's hash. Only the hashes of tenant and sender at its beginning count. A
    /// backup has no names, and may be restored into another number of shards.
    pub(crate) fn shard_of_key(&self, hash: &[u8]) -> ShardId {
        let sum: u16 = hash.iter().take(16).map(|byte| u16::from(*byte)).sum();
        ShardId(sum % self.cluster.shards().count())
    }

    /// Publishes messages of one sender in their order, and waits for all their destinations.
    pub(crate) async fn publish_once(&self, user: &str, mut messages: Vec<KeyedMessage>) -> Vec<KeyedReply> {
        let Some(first) = messages.first() else {
            return Vec::new();
        };
        let shard = self.shard_of_key(&first.key.key.hash());
        let user = cluster::shown_user(user);
        let topics = messages.iter().map(|one| one.message.publication.topic().clone());
        let routes = look_up(&self.dispatcher, Vec::from_iter(topics)).await;
        let mut commands = Vec::new();
        for one in &mut messages {
            let route = routes.get(one.message.publication.topic());
            commands.push(self.command_for(one, &user, route.is_none_or(|route| !route.is_empty())));
        }
        let shards = self.cluster.shards();
        let answers = match shards.request_batch(shard, commands).await {
            Ok(answers) => answers,
            Err(error) => return vec![(reply_to(&error), None); messages.len()],
        };
        let mut replies = Vec::new();
        for (one, answer) in messages.into_iter().zip(answers) {
            let (reply, first) = self.reply_for(&one.key, answer);
            replies.push(async move {
                match first.as_ref().map(|first| first.outbox_number) {
                    Some(number) if !shards.outbox_delivered(shard, number).await => {
                        (Err(Fault::Unconfirmed), first)
                    }
                    _ => (reply, first),
                }
            });
        }
        join_all(replies).await
    }

    /// The command for a message. If the message may not be stored, it only looks the key up.
    fn command_for(&self, one: &mut KeyedMessage, user: &str, matched: bool) -> ShardCommand {
        let KeyedMessage { key, message, stored } = one;
        let is_tracked = self.dispatcher.tracked.covers(message);
        let id = is_tracked.then(|| id_of(&message.publication)).flatten();
        let timer = message.timer.as_ref().map(|timer| timer.id.clone());
        let record = KeyRecord {
            content: key.content,
            matched: matched || timer.is_some(),
            id: id.unwrap_or_default(),
            timer: timer.unwrap_or_default(),
            ..KeyRecord::default()
        };
        let mut command = key.key.command(self, record);
        key.admitted = key.admitted.and_then(|()| self.admit_key(message));
        if key.admitted.is_ok() && !key.key.text.is_empty() {
            command.publication = Some(std::mem::take(stored));
            user.clone_into(&mut command.user);
        } else {
            command.keys_max = 0;
        }
        cluster::command(Command::PublishOnce(command))
    }

    fn reply_for(&self, key: &KeyUse, answer: ShardResponse) -> KeyedReply {
        let decision = match answer.response {
            _ if key.key.text.is_empty() => Decision::BadKey(KeyProblem::Empty),
            Some(Response::Key(first)) if first.is_cancelled => Decision::BadKey(KeyProblem::Cancelled),
            Some(Response::Key(first)) if first.content != key.content => {
                Decision::BadKey(KeyProblem::OtherContent)
            }
            Some(Response::Key(first)) if first.matched => return (Ok(Decision::Taken), Some(first)),
            Some(Response::Key(first)) => return (Ok(Decision::NoSubscribers), Some(first)),
            Some(Response::Rejected(rejected)) if rejected.reason() == Reason::QueueFull => {
                match key.admitted {
                    Err(NotStored::Behind(limited)) => return (Err(Fault::Behind(limited)), None),
                    Err(NotStored::Refused(limited)) => Decision::NoRoomForKey(limited),
                    Ok(()) => {
                        self.metrics.limited(Limited::Keys);
                        Decision::NoRoomForKey(Limited::Keys)
                    }
                }
            }
            _ => return (Err(Fault::Unconfirmed), None),
        };
        (Ok(decision), None)
    }
}
