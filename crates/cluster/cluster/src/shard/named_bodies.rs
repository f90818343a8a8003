//! Proposals of commands that name a message (a *body*) by its SHA-256 digest instead of carrying
//! it.
//!
//! For example, a thousand devices subscribe to a retained firmware image. The image should enter
//! the log of their shard once, not once for each device. So one session sends it to the leader
//! while the others wait for a lock, called a *turn*, and all commands carry only the digest.
//!
//! A wrong guess about what a shard has is harmless. The shard rejects a command whose message it
//! lacks, and the command is proposed again together with the message.

use std::collections::VecDeque;
use std::time::Duration;

use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use cluster_proto::{
    Empty, KeepBodies, KeepBody, Publication, ShardCommand, ShardId, ShardResponse, call_response,
    rejected::Reason, shard_command::Command, shard_response::Response,
};
use memory::SESSION_READ_BYTES;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::Mutex as Turn;
use tokio::time::{Instant, sleep};

use super::reads::PAUSE;
use super::{Shards, command};
use crate::base::{Call, ProposeError};

/// Messages up to this size in total go with the first proposal, unless the local replica has them.
const UNASKED_BYTES_MAX: usize = 4 << 10;
/// Number of large messages whose digests are remembered.
const RECENT_MAX: usize = 32;
/// Number of locks over which shards and digests are spread.
const TURNS: usize = 256;
/// Time for which a message is not sent to the leader again. A shard keeps it much longer.
const SENT_RECENTLY: Duration = Duration::from_secs(10);

/// A message with its digest.
#[derive(Clone, Debug)]
pub struct NamedBody {
    /// Identifies the message in commands.
    pub digest: Bytes,
    publication: Publication,
}

/// Sorted digests, and the time at which their messages were sent.
type Sent = (Vec<Bytes>, Instant);

pub(super) struct NamedBodies {
    /// The latest large messages with their digests. They are not hashed again for each subscriber.
    recent: Mutex<VecDeque<NamedBody>>,
    /// The locks for sending to a leader, by shard and digest. Each records what was sent last.
    sending: Vec<Turn<Option<Sent>>>,
    /// The locks for storing messages as the leader, by shard.
    keeping: Vec<Turn<()>>,
}

impl NamedBody {
    fn to_proto(&self) -> KeepBody {
        KeepBody {
            digest: self.digest.clone(),
            publication: Some(self.publication.clone()),
        }
    }
}

impl Default for NamedBodies {
    fn default() -> Self {
        Self {
            recent: Mutex::default(),
            sending: (0..TURNS).map(|_| Turn::default()).collect(),
            keeping: (0..TURNS).map(|_| Turn::default()).collect(),
        }
    }
}

impl NamedBodies {
    pub(super) fn forget_recent(&self) {
        self.recent.lock().clear();
    }
}

impl Shards {
    /// Computes a message's digest.
    pub fn name_body(&self, publication: Publication) -> NamedBody {
        if publication.payload.len() <= SESSION_READ_BYTES {
            return named(publication);
        }
        let recent = &self.named_bodies.recent;
        if let Some(known) = recent
            .lock()
            .iter()
            .find(|known| is_same(&known.publication, &publication))
        {
            return known.clone();
        }
        let body = named(publication);
        let mut recent = recent.lock();
        recent.truncate(RECENT_MAX - 1);
        recent.push_front(body.clone());
        body
    }

    /// Proposes commands that name these messages, and returns their responses. Commands that the
    /// shard rejects for a missing message are proposed again, with the messages.
    pub async fn request_with_bodies(
        &self,
        shard: ShardId,
        commands: Vec<ShardCommand>,
        mut bodies: Vec<NamedBody>,
    ) -> Result<Vec<ShardResponse>, ProposeError> {
        bodies.sort_unstable_by(|one, other| one.digest.cmp(&other.digest));
        bodies.dedup_by(|one, other| one.digest == other.digest);
        let bodies = &bodies[..];
        let bytes: usize = bodies.iter().map(|body| body.publication.encoded_len()).sum();
        let mut request = Request {
            responses: vec![None; commands.len()],
            commands,
        };
        let lacking = self.lacking_here(shard, bodies);
        if bytes <= UNASKED_BYTES_MAX {
            let sent = lacking.unwrap_or_else(|| bodies.iter().collect());
            self.try_request(shard, &mut request, sent).await?;
        } else {
            if lacking.is_none_or(|lacking| lacking.is_empty()) {
                self.try_request(shard, &mut request, Vec::new()).await?;
            }
            if request.is_open() && self.send_to_leader(shard, bodies).await {
                self.try_request(shard, &mut request, Vec::new()).await?;
            }
        }
        if request.is_open() {
            self.try_request(shard, &mut request, bodies.iter().collect())
                .await?;
        }
        let responses = request.responses.into_iter();
        responses.collect::<Option<_>>().ok_or(ProposeError::NoQuorum)
    }

    /// Has the shard's leader store the messages, unless another session has just done so. Returns
    /// false if the leader has not confirmed it.
    async fn send_to_leader(&self, shard: ShardId, bodies: &[NamedBody]) -> bool {
        let digest = digest_of_largest(bodies);
        let mut last_sent = turn(&self.named_bodies.sending, shard, &digest).lock().await;
        let lacking = self
            .lacking_here(shard, bodies)
            .unwrap_or_else(|| bodies.iter().collect());
        let is_recent = |(sent, at): &Sent| {
            at.elapsed() < SENT_RECENTLY
                && lacking
                    .iter()
                    .all(|body| sent.binary_search(&body.digest).is_ok())
        };
        if lacking.is_empty() || last_sent.iter().any(is_recent) {
            return true;
        }
        let Some(slot) = self.slot(shard) else {
            return true;
        };
        let request = KeepBodies {
            shard: shard.into(),
            bodies: lacking.iter().map(|body| body.to_proto()).collect(),
        };
        let kept = match slot.led_here() {
            Some(_) => KeepBodies::answer_in(self.answer_keep_bodies(request).await),
            None => self.local.links.ask_leader(slot.as_ref(), request).await.ok(),
        };
        let digests = lacking.iter().map(|body| body.digest.clone());
        *last_sent = kept.map(|_| (digests.collect(), Instant::now()));
        kept.is_some()
    }

    /// Stores the messages that a shard lacks. Handles one request per shard at a time.
    pub(crate) async fn answer_keep_bodies(&self, request: KeepBodies) -> call_response::Body {
        let group = match self.readable_leader(request.shard).await {
            Ok(group) => group,
            Err(refusal) => return refusal,
        };
        let shard = ShardId(request.shard as u16);
        let mut bodies = request.bodies;
        // Nodes may ask for overlapping lists, so all messages of a shard have the same turn.
        let _turn = turn(&self.named_bodies.keeping, shard, &[]).lock().await;
        group
            .machine
            .read(|state| bodies.retain(|body| !state.has_body(&body.digest)));
        if !bodies.is_empty() {
            self.charge_bodies(bodies.iter().filter_map(|body| body.publication.as_ref()));
            // After a failure, the commands that name the messages are rejected, and are proposed
            // again with the messages.
            let _ = self
                .request_batch(
                    shard,
                    bodies.into_iter().map(Command::KeepBody).map(command).collect(),
                )
                .await;
        }
        call_response::Body::Done(Empty {})
    }

    /// Charges the pace for new messages. The entrance cannot know which ones a shard has already.
    #[expect(clippy::disallowed_methods, reason = "it completes the entrance's charge")]
    fn charge_bodies<'a>(&self, bodies: impl Iterator<Item = &'a cluster_proto::Publication>) {
        let bytes: usize = bodies.map(prost::Message::encoded_len).sum();
        self.room.charge(cluster_proto::Size::new(bytes as u64, 0));
    }

    /// The messages that this node's replica lacks, or `None` if there is no replica here.
    fn lacking_here<'a>(&self, shard: ShardId, bodies: &'a [NamedBody]) -> Option<Vec<&'a NamedBody>> {
        let replica = self.slot(shard)?.replica()?;
        let lacking = replica.machine.read(|state| {
            bodies
                .iter()
                .filter(|body| !state.has_body(&body.digest))
                .collect()
        });
        Some(lacking)
    }

    /// Proposes `bodies`, followed by the commands that have no response yet.
    async fn try_request(
        &self,
        shard: ShardId,
        request: &mut Request,
        bodies: Vec<&NamedBody>,
    ) -> Result<(), ProposeError> {
        let keep = Vec::from_iter(bodies.iter().map(|body| body.to_proto()));
        self.charge_bodies(keep.iter().filter_map(|body| body.publication.as_ref()));
        let keep = keep.into_iter().map(Command::KeepBody).map(command);
        let open = request.commands.iter().zip(&request.responses);
        let open = open
            .filter(|(_, response)| response.is_none())
            .map(|(command, _)| command.clone());
        let commands: Vec<_> = keep.chain(open).collect();
        // `Busy` tells the caller that nothing has changed, which is wrong after the first
        // response.
        let has_begun = request.responses.iter().any(Option::is_some);
        let deadline = Instant::now() + KeepBodies::TIMEOUT;
        let responses = loop {
            match self.request_batch(shard, commands.clone()).await {
                Err(ProposeError::Busy) if has_begun && Instant::now() < deadline => sleep(PAUSE).await,
                Err(ProposeError::Busy) if has_begun => return Err(ProposeError::NoQuorum),
                responses => break responses?,
            }
        };
        let open = request.responses.iter_mut().filter(|response| response.is_none());
        for (open, response) in open.zip(responses.into_iter().skip(bodies.len())) {
            let lacks_body = matches!(&response.response,
                Some(Response::Rejected(rejected)) if rejected.reason() == Reason::NoBody);
            *open = (!lacks_body).then_some(response);
        }
        Ok(())
    }
}

/// Commands, and the responses that they have got.
struct Request {
    commands: Vec<ShardCommand>,
    responses: Vec<Option<ShardResponse>>,
}

impl Request {
    fn is_open(&self) -> bool {
        self.responses.iter().any(Option::is_none)
    }
}

fn digest_of_largest(bodies: &[NamedBody]) -> Bytes {
    let largest = bodies.iter().max_by_key(|body| body.publication.payload.len());
    largest.map(|body| body.digest.clone()).unwrap_or_default()
}

fn turn<'a, T>(turns: &'a [Turn<T>], shard: ShardId, digest: &[u8]) -> &'a Turn<T> {
    &turns[(usize::from(digest.first().copied().unwrap_or(0)) + usize::from(shard)) % TURNS]
}

fn without_payload(publication: &Publication) -> Publication {
    Publication {
        payload: Bytes::new(),
        ..publication.clone()
    }
}

fn named(publication: Publication) -> NamedBody {
    let mut context = Context::new(&SHA256);
    context.update(&without_payload(&publication).encode_length_delimited_to_vec());
    context.update(&publication.payload);
    NamedBody {
        digest: Bytes::copy_from_slice(context.finish().as_ref()),
        publication,
    }
}

/// Compares two messages, without reading a payload that they share.
fn is_same(one: &Publication, other: &Publication) -> bool {
    let is_shared = std::ptr::eq(&one.payload[..], &other.payload[..]);
    one.topic == other.topic
        && (is_shared || one.payload == other.payload)
        && without_payload(one) == without_payload(other)
}
