//! Publishes messages from the outboxes of the replicated state: QoS 2 messages of persistent
//! publishers after PUBREL, wills, presence events, receipts, due timers, and messages that
//! disconnected members of shared subscriptions did not receive. A message is sent to all its
//! destinations before it is marked as done. After a failure it is sent again, and destinations
//! that already have it ignore it.

mod stages;

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use access::Principal;
use cluster::proto::{OutboxDone, shard_command::Command};
use cluster::{
    OUTBOX_BATCH_MAX, OutboxKind, OutboxMessage, ProposeError, RefusalKind, RoundRole, ShardId, fault,
};
use foldhash::{HashSet, HashSetExt};
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use mqtt_codec::ReasonCode;
use mqtt_topic::TopicName;
use tokio::sync::Mutex;
use tracing::{info, warn};

use crate::auth::client_access::Denied;
use crate::auth::{author, bans};
use crate::node::Node;
use crate::observe::cause::{CHECK_RULES, Cause};
use crate::observe::drops::Loss;
use crate::observe::refusals::Refused;
use crate::ops::observer::OutboxSignal;
use crate::ops::{presence, receipt};
use crate::routing::assignment::assign;
use crate::routing::distribute::{self, PublishedMessage, REFUSED, RoutingResult};
use crate::routing::message::{from_stored, login_of};
use crate::routing::outbox_dedup::OutboxId;
use crate::routing::position::Position;
use crate::routing::retained_order::{self, RetainedPublish};
use stages::{Path, Stages};

/// Batches with more messages take turns, and let other tasks and an overdue renewal go first.
const LARGE_BATCH: usize = 128;
/// Delay before a shard is tried again if its messages could not be read or stored.
const RETRY_AFTER: std::time::Duration = std::time::Duration::from_millis(200);

/// Time that a stopping node gives the running batches.
const FINISH_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

/// Empties the outboxes of the shards that this node leads, until it stops. Each shard is handled
/// independently, so that one with problems does not delay the others.
pub(crate) async fn run(node: Arc<Node>, signal: Arc<OutboxSignal>) {
    let turn = Mutex::new(());
    let mut draining = FuturesUnordered::new();
    let mut busy: HashSet<ShardId> = HashSet::new();
    loop {
        for shard in signal.take(|shard| !busy.contains(&shard)) {
            busy.insert(shard);
            draining.push(send_with_retry(&node, &signal, &turn, shard));
        }
        tokio::select! {
            biased;
            () = node.stopping.cancelled() => break,
            Some(shard) = draining.next() => {
                busy.remove(&shard);
            }
            () = signal.notify.notified() => {}
        }
    }
    // Let running batches finish. The next leader of the shard sends the rest, and repeats batches
    // that were interrupted; destinations recognize repeated messages by their number.
    let rest = async { while draining.next().await.is_some() {} };
    let _ = tokio::time::timeout(FINISH_TIMEOUT, rest).await;
}

async fn send_with_retry(
    node: &Arc<Node>,
    signal: &OutboxSignal,
    turn: &Mutex<()>,
    shard: ShardId,
) -> ShardId {
    if let Err(error) = send_all(node, turn, shard).await {
        warn!(shard = shard.0, %error, "cannot read or store the messages of an outbox yet: retrying");
        tokio::select! {
            biased;
            () = tokio::time::sleep(RETRY_AFTER) => {}
            () = node.stopping.cancelled() => {}
        }
        signal.set(shard);
    }
    shard
}

async fn send_all(node: &Arc<Node>, turn: &Mutex<()>, shard: ShardId) -> Result<(), ProposeError> {
    // Send all messages in the same lane, so that they stay in order.
    let lane: Arc<str> = format!("outbox {shard}").into();
    loop {
        let mut messages = node.cluster.shards().outbox(shard, OUTBOX_BATCH_MAX).await?;
        let is_large = messages.len() > LARGE_BATCH;
        if is_large {
            let _turn = turn.lock().await;
            tokio::task::yield_now().await;
        }
        for message in &mut messages {
            complete(node, message);
        }
        if messages.is_empty() {
            return Ok(());
        }
        fault!(node.cluster.faults(), repeats_timers => repeat_timers(node, shard, &lane, &messages).await);
        send_batch(node, shard, &lane, messages).await?;
        if node.stopping.is_cancelled() {
            return Ok(());
        }
        if is_large {
            node.cluster.shards().await_renewal().await;
        }
    }
}

/// Sends messages stage by stage, and marks them as done.
async fn send_batch(
    node: &Arc<Node>,
    shard: ShardId,
    lane: &Arc<str>,
    messages: Vec<OutboxMessage>,
) -> Result<(), ProposeError> {
    let shards = node.cluster.shards();
    let path_of = |message: &OutboxMessage| Path::of(message, shards.count());
    // Ascending numbers are cheaper for shards to remember, and a single path keeps them so.
    let is_unordered = messages.iter().any(|message| path_of(message) != Path::Direct);
    let role = shards.outbox_role(shard);
    let has_chosen = assign(&node.dispatcher, shard, &messages).await?;
    // A chosen member without a session does not recognize a repetition.
    let may_mark_later = role == RoundRole::Follows && !has_chosen && messages.iter().all(is_harmless_twice);
    let mut messages = messages.into_iter().peekable();
    while messages.len() > 0 {
        let mut stages = Stages::new(is_unordered);
        let mut up_to = 0;
        while let Some(message) = messages.next_if(|next| stages.admits(path_of(next), next)) {
            up_to = message.number;
            if is_allowed(node, &message) {
                stages.push(path_of(&message), message);
            }
        }
        let to_published = |message| published(node, shard, message, is_unordered);
        for stage in stages.finish() {
            let parts = stage
                .into_iter()
                .map(|(path, part)| send(node, lane, path, role, part.messages, to_published));
            check_results(&join_all(parts).await.concat())?;
        }
        mark_done(node, shard, up_to, may_mark_later && messages.len() == 0).await?;
    }
    Ok(())
}

/// Fault injection: sends a copy of each due timer without its number.
async fn repeat_timers(node: &Node, shard: ShardId, lane: &Arc<str>, messages: &[OutboxMessage]) {
    let copies = messages
        .iter()
        .filter(|message| matches!(message.kind, OutboxKind::Fired(_)))
        .filter_map(|message| published(node, shard, message.clone(), false))
        .map(|copy| PublishedMessage { source: None, ..copy })
        .collect();
    distribute::publish(&node.dispatcher, lane, copies, RoundRole::Skips).await;
}

/// Whether a repetition has no effect. Shards and nodes recognize one with QoS 2, but a new
/// subscriber could end on an old retained value.
fn is_harmless_twice(message: &OutboxMessage) -> bool {
    let stored = &message.publication;
    matches!(message.kind, OutboxKind::Plain) && stored.qos == 2 && !stored.retain
}

/// Removes sent messages from the outbox. `may_wait`: the shard's next entry can do so.
async fn mark_done(node: &Node, shard: ShardId, up_to: u64, may_wait: bool) -> Result<(), ProposeError> {
    let shards = node.cluster.shards();
    let dispatcher = Arc::clone(&node.dispatcher);
    let forget = move || dispatcher.outbox_dedup.done(shard, up_to);
    if !may_wait || !shards.mark_outbox_later(shard, up_to, forget.clone()) {
        let done = cluster::command(Command::OutboxDone(OutboxDone { up_to }));
        shards.request(shard, done).await?;
        forget();
    }
    Ok(())
}

/// Turns an event into its message, and gives a will its time.
fn complete(node: &Node, message: &mut OutboxMessage) {
    let publication = &mut message.publication;
    match &message.kind {
        OutboxKind::Presence(event) => {
            *publication = presence::publication(event, |time_ms| node.cluster.clock().date_of(time_ms))
        }
        OutboxKind::Receipt(event) => *publication = receipt::publication(node, event, publication),
        OutboxKind::Will(_) => node.sender_properties.renew_time(publication),
        OutboxKind::Plain | OutboxKind::Shared(_) | OutboxKind::Fired(_) => {}
    }
}

/// Checks a message against the current access rules. A will may be published a day after its
/// client disconnected.
fn is_allowed(node: &Node, message: &OutboxMessage) -> bool {
    let author = match &message.kind {
        OutboxKind::Plain => None,
        OutboxKind::Will(author) => Some(&**author),
        OutboxKind::Presence(_) | OutboxKind::Receipt(_) => return true,
        // The rules were checked when these were published.
        OutboxKind::Shared(_) => return true,
        OutboxKind::Fired(timer) => return may_fire(node, &message.publication.publisher, &timer.user),
    };
    let stored = &message.publication;
    let auth = &node.config.auth;
    let is_up_to_acl = match author {
        Some(author) => author::is_allowed_by_acl(author),
        // A released QoS 2 message was checked at its PUBLISH, with an `acl` that is not known
        // here.
        None => stored.qos == 2 && (auth.has_tokens() || auth.http.url.is_some()),
    };
    if is_up_to_acl || !node.authenticator.has_rules() {
        return true;
    }
    let Ok(topic) = TopicName::parse(stored.topic.as_str().into()) else {
        return true;
    };
    let (tenant, client_id, topic) = node.tenants().as_written(&stored.publisher, topic);
    let authenticator = &node.authenticator;
    let (is_allowed, principal) = match author.and_then(author::principal) {
        Some(principal) => {
            let permissions = authenticator.permissions(&principal);
            (
                permissions.is_none_or(|rules| rules.may_publish(&topic)),
                principal,
            )
        }
        // Without a stored principal, only the session's user name and client id are known. Without
        // a session, the message is recent enough that the rules have not changed.
        None => {
            let Some(session) = node.cluster.sessions().session_info(&stored.publisher) else {
                return true;
            };
            // The session's user name may be unverified, so check the anonymous client as well.
            let nobody = Principal {
                tenant,
                ..Principal::anonymous(client_id, IpAddr::V4(Ipv4Addr::UNSPECIFIED))
            };
            let user = Principal {
                user: Some(session.user).filter(|user| !user.is_empty()),
                ..nobody.clone()
            };
            let might = |who| authenticator.might_publish(who, &topic);
            (might(&user) || might(&nobody), user)
        }
    };
    if !is_allowed {
        node.metrics.denied(Denied::Will);
        let user = cluster::shown_user(principal.user.as_deref().unwrap_or_default()).into_owned();
        // Without a stored principal, the client's address is not known.
        let address = Some(principal.address.to_canonical()).filter(|address| !address.is_unspecified());
        let address = address.map(|address| address.to_string());
        if let Some(left_out) = node.audit.denials.line() {
            info!(target: "audit", event = "denied", action = Denied::Will.as_str(), topic = ?stored.topic,
                client_id = ?stored.publisher, ?user, address = address.as_ref().map(tracing::field::display), left_out);
        }
        let cause = Cause::new(
            RefusalKind::Rule,
            "no access rule allows it any more",
            CHECK_RULES,
        );
        node.audit.refused(Refused {
            action: Denied::Will.as_str(),
            client_id: stored.publisher.clone(),
            user,
            address: address.unwrap_or_default(),
            topic: stored.topic.clone(),
            reason_code: Some(ReasonCode::NotAuthorized),
            ..Refused::new(cause)
        });
    }
    is_allowed
}

/// Checks the publisher of a due timer against the current bans, and counts a drop.
fn may_fire(node: &Node, publisher: &str, user: &str) -> bool {
    let client = Some(publisher).filter(|name| !name.is_empty());
    let user = Some(user).filter(|name| !name.is_empty());
    let is_banned = bans::find(&node.cluster, None, user, client).is_some();
    if is_banned {
        node.metrics.lost(Loss::Banned, publisher, 1);
    }
    !is_banned
}

/// Sends messages on their path, and waits for all their destinations.
async fn send(
    node: &Arc<Node>,
    lane: &Arc<str>,
    path: Path,
    role: RoundRole,
    messages: Vec<OutboxMessage>,
    to_published: impl Fn(OutboxMessage) -> Option<PublishedMessage>,
) -> Vec<RoutingResult> {
    if path == Path::Direct {
        let messages = messages.into_iter().filter_map(to_published).collect();
        return distribute::publish(&node.dispatcher, lane, messages, role).await;
    }
    let to_retained = |message: OutboxMessage| {
        Some(RetainedPublish {
            may_sync_later: false,
            stored: message.publication.clone(),
            published: to_published(message)?,
            role: RoundRole::Skips,
        })
    };
    let messages = messages.into_iter().filter_map(to_retained).collect();
    retained_order::publish(&node.dispatcher, messages).await
}

/// Keeps the name of the original publisher, which No Local and the hash strategies of shared
/// subscriptions depend on.
fn published(
    node: &Node,
    shard: ShardId,
    message: OutboxMessage,
    is_unordered: bool,
) -> Option<PublishedMessage> {
    let position = Position::of(&message.publication);
    Some(PublishedMessage {
        login: user_of(node, &message).as_deref().map(login_of),
        publisher: message.publication.publisher.as_str().into(),
        message: from_stored(&message.publication)?,
        source: Some(OutboxId {
            shard,
            number: message.number,
        }),
        is_unordered,
        share: message.share().cloned(),
        follows: true,
        follows_backlog: position.is_will(),
        position,
    })
}

/// The publisher's user name, if an integration may want it.
fn user_of(node: &Node, message: &OutboxMessage) -> Option<String> {
    if !node.cluster.streams().has_integrations() {
        return None;
    }
    let publisher = &message.publication.publisher;
    match &message.kind {
        OutboxKind::Fired(timer) => Some(timer.user.clone()),
        OutboxKind::Presence(event) => Some(event.user.clone()),
        OutboxKind::Will(author) => author.user.clone(),
        _ => Some(node.cluster.sessions().session_info(publisher)?.user),
    }
}

/// Fails if any destination did not get a message. All messages are then sent again, and
/// destinations ignore those they have. Messages that a shard refused are not repeated, since it
/// would refuse them again.
fn check_results(results: &[RoutingResult]) -> Result<(), ProposeError> {
    let is_done = |result: &RoutingResult| !result.is_failed() || result.reason_code == REFUSED;
    if results.iter().all(is_done) {
        Ok(())
    } else {
        Err(ProposeError::Busy)
    }
}
