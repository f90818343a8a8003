//! Messages published by operators and application servers through the API. The result means the
//! same as an acknowledgement in MQTT: the message is committed for every persistent session, and
//! received by every node with a matching connection.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster::proto::{self, Original, SavedLine, shard_command::Command, shard_response::Response};
use futures_util::future::BoxFuture;
use futures_util::future::join_all;
use mqtt_codec::{DecodeLimits, MessageProperties, Publication, ReasonCode};
use mqtt_session::ProtocolError;
use mqtt_topic::{TopicName, TopicSpace};

use super::keys::KEYS_NEED_UPGRADE;
use super::{Feed, Operator, ReceiptTally, Runner, WaitingPlace};
use crate::cause::Cause;
use crate::limits::decision::{Decision, Fault, NotStored};
use crate::limits::owner::Owner;
use crate::limits::refusal::Limited;
use crate::limits::tenants::Tenant;
use crate::node::entrance::{self, Candidate};
use crate::node::idempotency::{IdempotencyKey, KeyUse, KeyedMessage};
use crate::routing::distribute::{self, PublishedMessage, RoutingResult};
use crate::routing::mailbox::LiveMessage;
use crate::routing::message::{expires_at, qos_of, to_owned};
use crate::routing::position::Position;
use crate::routing::receipts::{AWAITED_ID_PREFIX, ID_PROPERTY, id_of};
use crate::routing::retained_order::{self, RetainedPublish};
use crate::routing::sender_properties::{ADDED_MAX, Sender, replace};

/// Time limit for the results; longer than it takes to declare a silent node down.
const RESULTS_TIMEOUT: Duration = Duration::from_secs(20);
/// Publisher name of these messages. No client has it, since an empty client id is replaced.
const PUBLISHER: &str = "";
/// The publisher of the retained messages that a restore has added. Another broker may have later ones.
pub const RESTORING_PUBLISHER: &str = "$restore";

/// A message to publish.
#[derive(Clone, Debug, Default)]
pub struct NewMessage {
    /// Topic name.
    pub topic: String,
    /// Payload. An empty retained message deletes the retained message of the topic.
    pub payload: Bytes,
    /// QoS: 0, 1 or 2.
    pub qos: u8,
    /// Whether the message is retained.
    pub retain: bool,
    /// Message expiry interval in seconds.
    pub expiry_s: Option<u32>,
    /// Properties for MQTT 5.0 receivers.
    pub properties: MessageProperties,
    /// Encoded properties from a backup, which replace `properties`.
    pub properties_wire: Option<Bytes>,
    /// The name of the API token that publishes it.
    pub token_name: Option<String>,
    /// The tenant that the token is bound to, whose topics and quotas apply. All messages of a
    /// request have the same.
    pub tenant: Option<TopicSpace>,
    /// The longest time to wait for its receipts.
    pub wait: Option<Duration>,
    /// The client id of the only receiver to wait for. Without it, all receivers are awaited.
    pub wait_for: Option<String>,
    /// The date at which the cluster has accepted the message that this one repeats, in
    /// milliseconds.
    pub accepted_ms: Option<u64>,
    /// The place of the message or record that an integration has made it of.
    pub original: Option<Original>,
    /// The id for its receipts, if it has to be the same in a repeat.
    pub id: Option<String>,
    /// The idempotency key. The keys of all messages in one request belong to the same sender.
    pub key: Option<IdempotencyKey>,
}

impl NewMessage {
    /// About the bytes that it would have in MQTT.
    pub(super) fn size(&self) -> usize {
        let properties = match &self.properties_wire {
            Some(wire) => wire.len(),
            None => Publication::from_parts(TopicName::empty(), &self.properties, Bytes::new()).size(),
        };
        self.topic.len() + properties + self.payload.len()
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Source<'a> {
    Api,
    Integration(Runner<'a>),
    /// Retained messages that are set without a delivery, mostly from a backup.
    Restore,
}

impl<'a> Source<'a> {
    fn publisher(self) -> &'a str {
        match self {
            Self::Integration(runner) => runner.publisher,
            Self::Api | Self::Restore => PUBLISHER,
        }
    }

    fn fence(self) -> Option<proto::Fence> {
        match self {
            Self::Integration(runner) => runner.fence.map(|fence| proto::Fence {
                keeps_refused: runner.feed == Feed::Consumer,
                ..fence
            }),
            Self::Api | Self::Restore => None,
        }
    }

    fn at_entrance<'t>(self, tenant: Option<&'t Tenant>, accepted_ms: Option<u64>) -> entrance::Source<'t> {
        match self {
            Self::Api => entrance::Source::Api(tenant),
            Self::Integration(_) => entrance::Source::Integration { accepted_ms },
            Self::Restore => entrance::Source::Restore,
        }
    }
}

/// Result of publishing a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// All destinations have the message. The value is true if there was any.
    Done(bool),
    /// The message is invalid, not allowed or beyond a limit, and was not published.
    Refused(String),
    /// No queue has room for the message, and all its receivers are absent. Only a consumer gets it.
    /// A bridge gets it whenever no receiver has room.
    OnlyAbsent(String),
    /// The message is its topic's retained value, but no queue has room for it. Only a consumer gets it.
    OnlyRetained {
        /// The reason why no queue has taken it.
        cause: String,
        /// Whether its receivers have `dropped` receipts.
        is_reported: bool,
    },
    /// Some destinations may not have the message.
    Failed(String),
}

/// The result of a message from the API.
#[derive(Clone, Debug)]
pub struct Published {
    /// Whether its destinations have it.
    pub outcome: Outcome,
    /// The id in the message's receipts: the events that report its delivery or drop.
    pub id: Option<String>,
    /// The id of its timer.
    pub timer: Option<Bytes>,
    /// The outcomes for its receivers, if the request has waited for them.
    pub receipts: Option<ReceiptTally>,
}

impl From<Outcome> for Published {
    fn from(outcome: Outcome) -> Self {
        Self {
            outcome,
            id: None,
            timer: None,
            receipts: None,
        }
    }
}

/// The messages of a request after `validate`. Each list has an entry for each message.
#[derive(Default)]
struct Validated {
    /// The message, if it is admitted or may be a repeat.
    live: Vec<Option<LiveMessage>>,
    keys: Vec<Option<Box<KeyUse>>>,
    outcomes: Vec<Outcome>,
    originals: Vec<Option<Original>>,
}

impl Validated {
    fn push(&mut self, message: Option<LiveMessage>, key: Option<Box<KeyUse>>, outcome: Outcome) {
        self.live.push(message);
        self.keys.push(key);
        self.outcomes.push(outcome);
    }
}

/// The way of a message to its destinations. Messages of one path stay in order.
#[derive(Clone, Copy, PartialEq)]
enum Path {
    Direct,
    Retained,
    Keyed,
}

impl Path {
    fn of(message: &LiveMessage, has_key: bool) -> Self {
        match (has_key, message.retain) {
            (true, _) => Self::Keyed,
            (false, true) => Self::Retained,
            (false, false) => Self::Direct,
        }
    }
}

impl Operator {
    /// Publishes messages in order, and returns once all destinations have answered. Retained
    /// messages are stored before they are delivered.
    /// Waits for receipts where the messages ask for that, as long as the request has its `place`.
    pub async fn publish(&self, messages: Vec<NewMessage>, place: Option<&WaitingPlace>) -> Vec<Published> {
        let began = tokio::time::Instant::now();
        let waits: Vec<_> = messages
            .iter()
            .map(|message| (message.wait, message.wait_for.clone(), message.tenant.clone()))
            .collect();
        if waits.iter().any(|(wait, ..)| wait.is_some())
            && let Err(error) = self.subscribe_to_receipts().await
        {
            return vec![Outcome::Failed(error.to_string()).into(); messages.len()];
        }
        if messages.iter().any(|message| message.key.is_some()) && !self.node.has_keys() {
            return vec![Outcome::Failed(KEYS_NEED_UPGRADE.to_owned()).into(); messages.len()];
        }
        let validated = self.validate(Source::Api, messages).await;
        let mut waiters = Vec::new();
        for (message, (wait, receiver, tenant)) in validated.live.iter().zip(waits) {
            waiters.push(message.as_ref().zip(wait).and_then(|(message, wait)| {
                let topic = message.publication.topic().clone();
                let waiter = self.waiter(id_of(&message.publication)?, topic, receiver, tenant);
                Some((waiter, began + wait))
            }));
        }
        let mut lookups = Vec::new();
        for (waiter, _) in waiters.iter_mut().flatten() {
            lookups.push(self.look_up_receiver(waiter));
        }
        join_all(lookups).await;
        let results = self.send_all(Source::Api, validated).await;
        let results = results
            .into_iter()
            .zip(waiters)
            .map(|(mut published, waiter)| async move {
                // A repeat has the id of its first attempt, whose receipts may have passed.
                if let (Outcome::Done(_), Some((waiter, deadline)), Some(place)) =
                    (&published.outcome, waiter, place)
                    && published.id.as_ref() == Some(&waiter.id)
                {
                    published.receipts = self.await_receipts(waiter, deadline, place).await;
                }
                published
            });
        join_all(results).await
    }

    /// Publishes for an integration.
    pub async fn publish_as(&self, runner: Runner<'_>, messages: Vec<NewMessage>) -> Vec<Outcome> {
        let source = Source::Integration(runner);
        let validated = self.validate(source, messages).await;
        let results = self.send_all(source, validated).await;
        results.into_iter().map(|published| published.outcome).collect()
    }

    /// Publishes validated messages. Neighbours that take the same path go together.
    fn send_all<'a>(&'a self, source: Source<'a>, validated: Validated) -> BoxFuture<'a, Vec<Published>> {
        Box::pin(async move {
            let mut results = Vec::from_iter(validated.outcomes.into_iter().map(Published::from));
            let mut rest = VecDeque::new();
            for (index, (message, key)) in validated.live.into_iter().zip(validated.keys).enumerate() {
                rest.extend(message.map(|message| (index, message, key)));
            }
            while let Some(path) = rest
                .front()
                .map(|(_, message, key)| Path::of(message, key.is_some()))
            {
                let mut indexes = Vec::new();
                let mut messages = Vec::new();
                let mut keys = Vec::new();
                while let Some((index, message, key)) =
                    rest.pop_front_if(|(_, message, key)| Path::of(message, key.is_some()) == path)
                {
                    self.count_published(source, &message);
                    indexes.push(index);
                    messages.push(message);
                    keys.extend(key);
                }
                let originals = Vec::from_iter(indexes.iter().map(|index| validated.originals[*index]));
                let retain = path == Path::Retained;
                let sent = match path {
                    Path::Keyed => self.send_keyed(messages, keys).await,
                    _ => self.send_unkeyed(source, messages, originals, retain).await,
                };
                for (index, published) in indexes.into_iter().zip(sent) {
                    results[index] = published;
                }
            }
            self.fail_without_lease(results.iter_mut().map(|published| &mut published.outcome));
            results
        })
    }

    fn count_published(&self, source: Source<'_>, LiveMessage { publication, .. }: &LiveMessage) {
        let bytes = publication.payload_len() as u64;
        let top = &self.node.metrics.top;
        top.published(
            source.publisher(),
            publication.topic().as_str(),
            bytes,
            self.node.steady_ms(),
        );
    }

    async fn send_unkeyed(
        &self,
        source: Source<'_>,
        messages: Vec<LiveMessage>,
        originals: Vec<Option<Original>>,
        retain: bool,
    ) -> Vec<Published> {
        let mut all = Vec::new();
        for message in &messages {
            let is_tracked = self.node.dispatcher.tracked.covers(message);
            all.push(Published {
                id: is_tracked.then(|| id_of(&message.publication)).flatten(),
                timer: message.timer.as_ref().map(|timer| timer.id.clone()),
                ..unanswered().into()
            });
        }
        let sending = self.send(source, messages, originals, retain);
        let results = cluster::timeout_despite_stall(RESULTS_TIMEOUT, sending).await;
        for (published, result) in all.iter_mut().zip(results.unwrap_or_default()) {
            // Shards give any other message back without a receipt.
            let is_reported = published.id.is_some() && retain;
            published.outcome = outcome_of(&result, source, retain, is_reported);
        }
        all
    }

    async fn send_keyed(
        &self,
        messages: Vec<LiveMessage>,
        keys: impl IntoIterator<Item = Box<KeyUse>>,
    ) -> Vec<Published> {
        let mut all = vec![Published::from(unanswered()); messages.len()];
        let keyed = messages.into_iter().zip(keys).map(|(message, key)| KeyedMessage {
            stored: to_owned(&message, PUBLISHER, &self.owner_of(&message)),
            message,
            key,
        });
        let published = self.node.publish_once("", keyed.collect());
        let replies = cluster::timeout_despite_stall(RESULTS_TIMEOUT, published).await;
        for (published, (reply, first)) in all.iter_mut().zip(replies.unwrap_or_default()) {
            published.outcome = outcome_of(&RoutingResult::failed(reply), Source::Api, false, false);
            let first = first.unwrap_or_default();
            published.id = Some(first.id).filter(|id| !id.is_empty());
            published.timer = Some(first.timer).filter(|timer| !timer.is_empty());
        }
        all
    }

    /// The size in bytes beyond which a message is refused.
    pub fn packet_size_max(&self) -> u32 {
        self.node.live().limits.packet_size_max.as_u32()
    }

    /// Publishes messages that are either all retained or all not retained.
    async fn send(
        &self,
        source: Source<'_>,
        messages: Vec<LiveMessage>,
        originals: Vec<Option<Original>>,
        retain: bool,
    ) -> Vec<RoutingResult> {
        // Requests that wait for receipts come one by one, so they share commits only in rounds.
        let tracked = &self.node.dispatcher.tracked;
        let role = if messages.iter().all(|message| tracked.is_awaited(message)) {
            cluster::RoundRole::Starts
        } else {
            cluster::RoundRole::Skips
        };
        let publisher = source.publisher();
        let login = proto::Login {
            user: String::new(),
            is_bridge: true,
        };
        let login = (publisher != PUBLISHER).then(|| Arc::new(login));
        let publisher: Arc<str> = publisher.into();
        let messages = messages.into_iter().map(|message| PublishedMessage {
            publisher: Arc::clone(&publisher),
            login: login.clone(),
            message,
            source: None,
            is_unordered: false,
            share: None,
            follows: false,
            follows_backlog: false,
            position: Position::default(),
            fence: source.fence(),
        });
        if !retain {
            return distribute::publish(&self.node.dispatcher, &publisher, messages.collect(), role).await;
        }
        let pairs = messages.zip(originals);
        let messages = pairs.map(|(published, original)| RetainedPublish {
            may_sync_later: false,
            role: cluster::RoundRole::Skips,
            stored: proto::Publication {
                original: original.map(Box::new),
                ..to_owned(&published.message, &publisher, &self.owner_of(&published.message))
            },
            published,
        });
        retained_order::publish(&self.node.dispatcher, messages.collect()).await
    }

    /// Sets or deletes retained messages without delivering them, for backups and clean-up. With
    /// `only_missing`, a topic keeps its message, and the outcome is `Done(false)`. So it is for a
    /// message whose entry in `lines` was restored before, or whose topic lacks the tag `if_tag`.
    pub async fn retain(
        &self,
        messages: Vec<NewMessage>,
        only_missing: bool,
        if_tag: Option<u64>,
        lines: &[SavedLine],
    ) -> Vec<Outcome> {
        let retained = messages.into_iter().map(|message| NewMessage {
            retain: true,
            ..message
        });
        let Validated {
            live, mut outcomes, ..
        } = self.validate(Source::Restore, retained.collect()).await;
        // This comes first, because a repeated request no longer finds the deleted messages.
        if !only_missing
            && if_tag.is_none()
            && let Err(error) = self.tell_bridges(&live).await
        {
            return vec![Outcome::Failed(error.to_string()); outcomes.len()];
        }
        self.store(&live, only_missing, if_tag, lines, &mut outcomes)
            .await;
        // A deletion with a condition must not reach a bridge before the shard has accepted it.
        let is_accepted = if_tag.is_some() && matches!(outcomes[..], [Outcome::Done(true)]);
        if is_accepted && let Err(error) = self.tell_bridges(&live).await {
            return vec![Outcome::Failed(error.to_string())];
        }
        self.fail_without_lease(outcomes.iter_mut());
        outcomes
    }

    /// Deletes the retained messages of these topics. The error names one that may still be there.
    pub async fn delete_retained(&self, topics: &[String]) -> Result<(), String> {
        let deletions = topics.iter().map(|topic| NewMessage {
            topic: topic.clone(),
            ..NewMessage::default()
        });
        for (topic, outcome) in topics
            .iter()
            .zip(self.retain(deletions.collect(), false, None, &[]).await)
        {
            if let Outcome::Refused(reason) | Outcome::Failed(reason) = outcome {
                return Err(format!(
                    "the retained message of `{topic}` was not deleted: {reason}"
                ));
            }
        }
        Ok(())
    }

    /// The account for a retained message or a timer: that of the tenant whose topic it has.
    fn owner_of(&self, message: &LiveMessage) -> Owner {
        let tenant = self
            .node
            .tenants()
            .of_topic(message.publication.topic().as_str(), self.node.steady_ms());
        tenant.map_or(Owner::NOBODY, |tenant| tenant.owner())
    }

    /// Checks messages against MQTT and the quotas.
    fn validate<'a>(&'a self, source: Source<'a>, messages: Vec<NewMessage>) -> BoxFuture<'a, Validated> {
        Box::pin(async move {
            let space = messages.first().and_then(|message| message.tenant.clone());
            let tenant = space.map(|space| self.tenant(space));
            let mut validated = Validated::default();
            let mut checked = Vec::new();
            for message in messages {
                validated.originals.push(message.original);
                let source_at_entrance = match message.key {
                    Some(_) => entrance::Source::Keyed(tenant.as_deref()),
                    None => source.at_entrance(tenant.as_deref(), message.accepted_ms),
                };
                checked.push(self.live_message(source, message).and_then(|(live, key)| {
                    check_topics(tenant.as_deref(), &live.publication)?;
                    let owner = live.has_owner().then(|| self.owner_of(&live));
                    Ok((source_at_entrance, live, owner, key))
                }));
            }
            let mut candidates = Vec::new();
            for (source, message, owner, _) in checked.iter_mut().flatten() {
                candidates.push(Candidate {
                    source: *source,
                    message,
                    owner: owner.as_ref(),
                });
            }
            let mut results = self.node.admit(candidates).await.into_iter();
            for message in checked {
                let (_, live, _, mut key) = match message {
                    Ok(message) => message,
                    Err(reason) => {
                        validated.push(None, None, Outcome::Refused(reason));
                        continue;
                    }
                };
                let admitted = results.next().unwrap_or(Ok(()));
                if let (Some(tenant), Err(NotStored::Refused(Limited::StoredPerTenant))) = (&tenant, admitted)
                {
                    tenant.count(&self.node.audit.tenants).refused();
                }
                if let Some(key) = &mut key {
                    key.admitted = admitted;
                } else if let Err(cause) = admitted {
                    validated.push(None, None, outcome_of_limit(cause.limit(), source));
                    continue;
                }
                validated.push(Some(live), key, Outcome::Done(true));
            }
            validated
        })
    }

    fn live_message(
        &self,
        source: Source<'_>,
        message: NewMessage,
    ) -> Result<(LiveMessage, Option<Box<KeyUse>>), String> {
        let live = self.node.live();
        let topic = TopicName::parse(message.topic.as_str().into()).map_err(|error| error.to_string())?;
        if topic.is_reserved() {
            return Err(format!(
                "{topic} is reserved: only the broker may publish below $SYS, $share and $queue"
            ));
        }
        if message.qos > 2 {
            return Err(format!("QoS {} does not exist", message.qos));
        }
        let is_saved = source == Source::Restore && message.properties.user_properties.is_empty();
        let publication = match message.properties_wire {
            Some(wire) => Publication::with_properties(topic, wire, None, message.payload),
            None => Publication::from_parts(topic, &message.properties, message.payload),
        };
        let publication = publication.with_message_expiry_interval(message.expiry_s);
        let qos = qos_of(message.qos.into());
        let retain = message.retain;
        let mut limits = DecodeLimits {
            packet_size_max: live.limits.packet_size_max.as_u32(),
            user_properties_max: live.limits.user_properties_max,
        };
        if source == Source::Restore {
            limits.packet_size_max = limits
                .packet_size_max
                .saturating_add(super::sessions::ADDED_BYTES_MAX);
            limits.user_properties_max = limits.user_properties_max.saturating_add(ADDED_MAX);
        }
        let checked = live.session.check_message((publication, qos, retain), limits);
        let publication = checked.map_err(|error| explain(&error))?;
        let via = match (source, message.token_name) {
            (Source::Integration(runner), _) => runner
                .publisher
                .replacen(proto::Stream::INTEGRATION_PREFIX, "bridge/", 1)
                .replacen('$', "", 1),
            (_, Some(name)) => format!("api/{name}"),
            (_, None) => "api".to_owned(),
        };
        let mut new = LiveMessage::new(publication, qos, retain);
        let key = message.key.map(|key| KeyUse::new(key, &new));
        if source != Source::Restore {
            new.timer = self.node.take_timer(&via, &mut new.publication)?;
        }
        // No shard compares a dead letter with the present value at a timer's end, or before protocol 10.
        if message.original.is_some_and(|original| original.is_requeued) {
            new.retain &=
                new.timer.is_none() && self.node.cluster.protocol() >= cluster::protocol::DATED_VALUES;
        }
        if is_saved {
            new.expires_at = expires_at(&new.publication, self.now_ms());
        } else {
            let owner = new.timer.is_some().then(|| self.owner_of(&new));
            self.node.complete(&mut new, Sender::Via(&via), owner.as_ref());
        }
        if message.id.is_some() && self.node.dispatcher.tracked.covers(&new) {
            replace(&mut new.publication, &[(ID_PROPERTY, message.id.as_deref())]);
        }
        // A backup comes back whole. Subscribers are protected when the message is sent.
        if source != Source::Restore {
            let checked = self.node.check_text(&via, &new);
            checked.map_err(|reason| format!("{reason} (mqtt.control_characters)"))?;
        }
        if message.wait.is_some() {
            self.check_wait(&new)?;
            let id = id_of(&new.publication).map(|id| format!("{AWAITED_ID_PREFIX}{id}"));
            replace(&mut new.publication, &[(ID_PROPERTY, id.as_deref())]);
        }
        Ok((new, key))
    }

    /// Checks that a message will have receipts soon.
    fn check_wait(&self, message: &LiveMessage) -> Result<(), &'static str> {
        if message.timer.is_some() {
            Err("cannot wait for a delayed message: subscribe to $SYS/receipts/# instead")
        } else if message.qos == mqtt_codec::QoS::AtMostOnce {
            Err("cannot wait for a message with QoS 0: publish it with QoS 1")
        } else if !self.node.dispatcher.tracked.covers(message) {
            Err("cannot wait for receipts of this topic: add a filter for it to mqtt.receipts")
        } else {
            Ok(())
        }
    }

    /// Stores retained messages in the shards of their topics.
    async fn store(
        &self,
        messages: &[Option<LiveMessage>],
        only_if_missing: bool,
        if_tag: Option<u64>,
        lines: &[SavedLine],
        outcomes: &mut [Outcome],
    ) {
        let cluster = &self.node.cluster;
        let store = |message: &LiveMessage, line: Option<SavedLine>| {
            let publisher = line.map_or(PUBLISHER, |_| RESTORING_PUBLISHER);
            let stored = to_owned(message, publisher, &self.owner_of(message));
            let retain = Command::Retain(proto::Retain {
                publication: Some(cluster.shards().dated(stored)),
                only_if_missing,
                if_tag,
                line,
                ..proto::Retain::default()
            });
            let command = cluster::command(retain);
            cluster.shards().request(
                cluster
                    .shards()
                    .shard_of_topic(message.publication.topic().as_str()),
                command,
            )
        };
        let messages = messages.iter().zip(outcomes).enumerate();
        let storing = messages.filter_map(|(index, (message, outcome))| {
            let message = message.as_ref().filter(|message| message.retain)?;
            let stored = store(message, lines.get(index).copied());
            Some(async move {
                match stored.await.map(|answer| answer.response) {
                    Ok(Some(Response::Done(done))) if !done.existed.is_empty() => {
                        *outcome = Outcome::Done(false)
                    }
                    Ok(_) => {}
                    Err(error) => *outcome = Outcome::Failed(error.to_string()),
                }
            })
        });
        join_all(storing).await;
    }

    /// Without its lease, the node must not confirm anything: turns successes into failures.
    fn fail_without_lease<'a>(&self, outcomes: impl Iterator<Item = &'a mut Outcome>) {
        if self.node.cluster.may_acknowledge() {
            return;
        }
        for outcome in outcomes.filter(|outcome| matches!(outcome, Outcome::Done(_))) {
            *outcome =
                Outcome::Failed("this node has lost contact with a majority of the cluster".to_owned());
        }
    }
}

/// A back end without a tenant would send its response into another tenant's topics.
fn check_topics(tenant: Option<&Tenant>, message: &Publication) -> Result<(), String> {
    let Some(tenant) = tenant else { return Ok(()) };
    let response_topic = message.properties().response_topic;
    let mut topics = [message.topic().as_str()]
        .into_iter()
        .chain(response_topic.as_deref());
    match topics.find(|topic| !tenant.space.contains(topic)) {
        Some(topic) => Err(format!(
            "{topic:?} is not a topic of the tenant {:?}",
            tenant.name()
        )),
        None => Ok(()),
    }
}

fn outcome_of_limit(limited: Limited, source: Source<'_>) -> Outcome {
    match (source, limited) {
        (Source::Integration(runner), _) => runner.feed.outcome_of_limit(limited),
        (_, Limited::Receipts) => Outcome::Failed(Cause::limited(limited).to_string()),
        _ => Outcome::Refused(Cause::limited(limited).to_string()),
    }
}

fn outcome_of(result: &RoutingResult, source: Source<'_>, is_retained: bool, is_reported: bool) -> Outcome {
    let mut lasting: fn(String) -> Outcome = Outcome::Failed;
    if let Source::Integration(runner) = source {
        if let Some(outcome) = runner.feed.outcome_of_untaken(result, is_retained, is_reported) {
            return outcome;
        }
        // An integration repeats a failed message, which would hold up all others for good.
        lasting = Outcome::Refused;
    }
    let failure = match result.reply {
        _ if result.is_full() => return Outcome::Failed(Cause::queues_full().to_string()),
        _ if result.uptake().lacks_room() => {
            return Outcome::Failed(Cause::limited(Limited::FairShare).to_string());
        }
        Ok(Decision::Taken) => return Outcome::Done(true),
        Ok(Decision::NoSubscribers) => return Outcome::Done(false),
        Ok(Decision::Refused) => return lasting("refused by the shard of its topic".to_owned()),
        Ok(Decision::BadKey(problem)) => return Outcome::Refused(problem.as_str().to_owned()),
        Ok(Decision::NoRoomForKey(limited)) => return outcome_of_limit(limited, source),
        Ok(Decision::TooManyCopies) | Err(Fault::Congested) => "a destination is congested: try again later",
        _ => return unanswered(),
    };
    Outcome::Failed(failure.to_owned())
}

/// The reason why a message is not legal in MQTT, with the setting that decides.
pub(super) fn explain(error: &ProtocolError) -> String {
    let setting = match (error.limit, error.reason_code) {
        (Some(limit), _) => format!("limits.{}", limit.as_str()),
        (_, ReasonCode::QoSNotSupported) => "mqtt.maximum_qos".to_owned(),
        (_, ReasonCode::RetainNotSupported) => "mqtt.retain_available".to_owned(),
        _ => return format!("the message is not legal in MQTT: {}", error.detail),
    };
    format!("{} ({setting})", error.detail)
}

fn unanswered() -> Outcome {
    Outcome::Failed("no answer from a destination, which may or may not have the message".to_owned())
}
