//! Publishes messages from the outboxes of the replicated state: QoS 2 messages of persistent
//! publishers after PUBREL, wills, presence events, receipts, due timers, and messages that
//! disconnected members of shared subscriptions did not receive. A message is sent to all its
//! destinations before it is marked as done. After a failure it is sent again, and destinations
//! that already have it ignore it.
//!
//! Each shard has one outbox, a numbered list that its leader sends in batches. For example, the
//! leader sends a will as number 7, and crashes. The next leader sends 7 again, and subscribers get
//! it once. A message that needs a lost shard (one without a majority) stays behind, and unrelated
//! ones overtake it.

mod locked;
mod overtaking;
mod permission;
mod refusals;
mod stages;

use std::sync::Arc;
use std::time::Duration;

use cluster::proto::{OutboxDone, OutboxGaps, Publication};
use cluster::{OUTBOX_BATCH_MAX, OutboxKind, OutboxMessage, ProposeError, RoundRole, ShardId, fault};
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use hash_maps::{HashMap, HashSet};
use tokio::sync::Mutex;
use tokio::time::MissedTickBehavior;
use tracing::warn;

use crate::limits::decision::{Decision, Fault};
use crate::node::Node;
use crate::ops::observer::OutboxSignal;
use crate::ops::{presence, receipt};
use crate::routing::assignment::assign;
use crate::routing::distribute::{self, PublishedMessage, RoutingResult};
use crate::routing::locked_batch::{self, BatchMessage, EarlierBatches};
use crate::routing::message::{ZERO_EXPIRY_MS, from_stored, login_of};
use crate::routing::outbox_dedup::OutboxId;
use crate::routing::position::Position;
use crate::routing::retained_order::{self, RetainedPublish};
use overtaking::{OrderKeys, Overtaking, lost_shards_change};
use permission::{is_allowed, needs_lease};
use stages::{Path, Stage, Stages};

/// A batch with more messages first yields to other tasks, one shard at a time. Afterwards its
/// sender waits while the renewal of the node's lease is overdue.
const LARGE_BATCH: usize = 128;
/// Delay before a shard is tried again if its messages could not be read or stored.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// Time that a stopping node gives the running batches.
const FINISH_TIMEOUT: Duration = Duration::from_secs(2);

/// Empties the outboxes of the shards that this node leads, until it stops. Each shard is handled
/// independently, so that one with problems does not delay the others.
pub(crate) async fn run(node: Arc<Node>, signal: Arc<OutboxSignal>) {
    let turn = Mutex::new(());
    let mut draining = FuturesUnordered::new();
    let mut busy: HashSet<ShardId> = HashSet::default();
    // Outboxes that have nothing left but messages for lost shards.
    let mut resting: HashMap<ShardId, Overtaking> = HashMap::default();
    let mut checks = tokio::time::interval(overtaking::CHECK_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        for shard in signal.take(|shard| !busy.contains(&shard)) {
            busy.insert(shard);
            let sender = OutboxSender {
                node: &node,
                shard,
                lane: format!("outbox {shard}").into(),
                overtaking: resting.remove(&shard).unwrap_or_default(),
            };
            draining.push(sender.send_with_retry(&signal, &turn));
        }
        tokio::select! {
            biased;
            () = node.stopping.cancelled() => break,
            Some(sender) = draining.next() => {
                busy.remove(&sender.shard);
                if sender.overtaking.has_waiting() {
                    resting.insert(sender.shard, sender.overtaking);
                }
            }
            _ = checks.tick(), if !resting.is_empty() => resting.keys().for_each(|shard| signal.set(*shard)),
            () = signal.notify.notified() => {}
        }
    }
    // Let running batches finish. The next leader of the shard sends the rest, and repeats batches
    // that were interrupted; destinations recognize repeated messages by their number.
    let rest = async { while draining.next().await.is_some() {} };
    let _ = tokio::time::timeout(FINISH_TIMEOUT, rest).await;
}

/// Sends the messages of one shard's outbox.
struct OutboxSender<'a> {
    node: &'a Arc<Node>,
    shard: ShardId,
    /// All messages take the same lane, so that they stay in order.
    lane: Arc<str>,
    overtaking: Overtaking,
}

/// How the messages of one batch are sent.
#[derive(Clone, Copy)]
struct BatchTerms {
    /// Whether the proposals may wait to be sent together with others.
    role: RoundRole,
    /// Shards take the numbers of the batch in any order.
    is_unordered: bool,
    /// The numbers known to have left the outbox. Present only if earlier messages may stay in it.
    gaps: Option<OutboxGaps>,
}

impl OutboxSender<'_> {
    async fn send_with_retry(mut self, signal: &OutboxSignal, turn: &Mutex<()>) -> Self {
        // During a restore, the subscribers of its receipts and timers may not be there yet.
        if !self.node.cluster.awaits_restore() {
            let Err(error) = self.send_all(turn).await else {
                return self;
            };
            warn!(shard = self.shard.0, %error, "cannot read or store the messages of an outbox yet: retrying");
        }
        let pause = tokio::time::sleep(RETRY_AFTER);
        self.node.stopping.run_until_cancelled(pause).await;
        signal.set(self.shard);
        self
    }

    async fn send_all(&mut self, turn: &Mutex<()>) -> Result<(), ProposeError> {
        let node = self.node;
        let shards = node.cluster.shards();
        loop {
            let lost = shards.lost();
            self.overtaking.begin_again_if_due(&lost);
            let mut messages = shards.outbox(self.shard, self.overtaking.read_to()).await?;
            let is_large = messages.len() > LARGE_BATCH;
            if is_large {
                let _turn = turn.lock().await;
                tokio::task::yield_now().await;
            }
            for message in &mut messages {
                complete(node, message);
            }
            let Some(terms) = self.terms_for(&messages, !lost.is_empty()) else {
                return Ok(());
            };
            // While a stream switches to more partitions, a message's partition is not known.
            if !node.cluster.streams().await_growth_pauses().await {
                return Err(ProposeError::Busy);
            }
            fault!(node.cluster.faults(), repeats_timers => repeat_timers(node, &self.lane, &messages).await);
            tokio::select! {
                biased;
                sent = self.send_in_parts(messages, terms) => sent?,
                // The batch may wait for a shard that has been lost meanwhile.
                () = lost_shards_change(shards, &lost) => {}
            }
            if node.stopping.is_cancelled() {
                return Ok(());
            }
            if is_large {
                shards.await_renewal().await;
            }
        }
    }

    /// Sends a batch in parts for which the cluster has room. Usually, it is one part.
    async fn send_in_parts(
        &mut self,
        mut messages: Vec<OutboxMessage>,
        terms: BatchTerms,
    ) -> Result<(), ProposeError> {
        while !messages.is_empty() {
            let count = self.node.admit_accepted(&messages).await;
            let rest = messages.split_off(count.ok_or(ProposeError::Busy)?);
            self.send_batch(std::mem::replace(&mut messages, rest), terms)
                .await?;
        }
        Ok(())
    }

    /// Decides how a batch is sent. Returns `None` if there is nothing to send.
    fn terms_for(&self, messages: &[OutboxMessage], has_lost_shards: bool) -> Option<BatchTerms> {
        let shards = self.node.cluster.shards();
        let gaps = shards.outbox_gaps_below(self.shard, messages.first()?.number)?;
        // The messages that have waited for a shard can be far apart.
        let has_gaps = has_lost_shards || messages.last()?.number >= gaps.oldest + OUTBOX_BATCH_MAX as u64;
        let is_direct = |message| Path::of(message, shards.count()) == Path::Direct;
        Some(BatchTerms {
            role: shards.outbox_role(self.shard),
            // Shards remember ascending numbers more cheaply. Retained messages travel through
            // other nodes, so they can break that order.
            is_unordered: has_gaps || !messages.iter().all(is_direct),
            gaps: has_gaps.then_some(gaps),
        })
    }

    /// Sends messages in stages, each of which can travel at once, and marks them as done.
    async fn send_batch(
        &mut self,
        mut messages: Vec<OutboxMessage>,
        terms: BatchTerms,
    ) -> Result<(), ProposeError> {
        let node = self.node;
        let last = messages.last().map_or(0, |last| last.number);
        self.overtaking
            .leave_out_waiting(&node.dispatcher, &mut messages)
            .await;
        self.store_refused(&mut messages, terms.gaps).await?;
        let has_chosen = assign(&node.dispatcher, self.shard, &messages).await?;
        if needs_lease(node, &messages) {
            return Err(ProposeError::NoQuorum);
        }
        // A chosen member without a session does not recognize a repetition.
        let may_mark_later =
            terms.role == RoundRole::Follows && !has_chosen && messages.iter().all(is_harmless_twice);
        let lock = self.lock(&messages, terms).await;
        // Under a lock, plain QoS 2 messages travel with the retained ones that they are among.
        let path_of = |message: &OutboxMessage| {
            let path = Path::of(message, node.cluster.shards().count());
            let may_join = path != Path::Direct || message.publication.qos == 2;
            if lock.is_some() && may_join {
                Path::Locked
            } else {
                path
            }
        };
        let mut messages = messages.into_iter().peekable();
        loop {
            let mut stages = Stages::new(terms.is_unordered);
            let mut taken = Vec::new();
            while let Some(message) = messages.next_if(|next| stages.may_add(path_of(next), next)) {
                taken.extend(terms.gaps.map(|_| OrderKeys::of(&message)));
                if is_allowed(node, &message) {
                    stages.push(path_of(&message), message);
                }
            }
            for stage in stages.finish() {
                self.send_stage(stage, terms).await?;
            }
            let up_to = messages.peek().map_or(last, |next| next.number - 1);
            match terms.gaps {
                Some(_) => self.mark_done_singly(taken, up_to).await?,
                None => mark_done(node, self.shard, up_to, may_mark_later && up_to == last).await?,
            }
            if up_to == last {
                return Ok(());
            }
        }
    }

    /// Sends the parts of a stage at once.
    ///
    /// # Errors
    /// A destination that is not lost has missed a message, so the batch has to be sent again.
    async fn send_stage(&mut self, stage: Stage, terms: BatchTerms) -> Result<(), ProposeError> {
        let mut sent = Vec::new();
        let mut parts = Vec::new();
        for (path, part) in stage {
            let mut messages = Vec::new();
            for mut message in part.messages {
                let keys = OrderKeys::of(&message);
                if !self.overtaking.must_wait(keys)
                    && let Some(mut published) = published(self.node, &message)
                {
                    let gaps = terms.gaps.filter(|_| {
                        fault!(self.node.cluster.faults(), hides_outbox_gaps => return false);
                        true
                    });
                    published.source = Some(OutboxId {
                        shard: self.shard,
                        number: message.number,
                        gaps,
                    });
                    published.is_unordered = terms.is_unordered;
                    message.publication.author = None;
                    messages.push((message.publication, published));
                    sent.push(keys);
                }
            }
            parts.push(send(self.node, &self.lane, path, terms.role, messages));
        }
        for (keys, result) in sent.into_iter().zip(join_all(parts).await.concat()) {
            match result.reply {
                Err(Fault::ShardLost) if self.overtaking.has_lost_shards() => self.overtaking.make_wait(keys),
                // The shard would refuse the message again.
                Ok(Decision::Refused) => {}
                _ if result.is_failed() => return Err(ProposeError::Busy),
                _ => {}
            }
        }
        Ok(())
    }

    /// Marks the `taken` messages as done by their numbers, except those that wait for a lost
    /// shard.
    async fn mark_done_singly(&mut self, mut taken: Vec<OrderKeys>, up_to: u64) -> Result<(), ProposeError> {
        taken.retain(|keys| !self.overtaking.must_wait(*keys));
        let done = self.node.cluster.shards().outbox_mark(OutboxDone {
            numbers: taken.iter().map(|keys| keys.number).collect(),
            overtaken_to: up_to,
            ..OutboxDone::default()
        });
        if !taken.is_empty() || !self.overtaking.has_reached(up_to) {
            self.node.cluster.shards().request(self.shard, done).await?;
        }
        for OrderKeys { number, .. } in taken {
            self.node
                .dispatcher
                .outbox_dedup
                .done(self.shard, number..number + 1);
        }
        self.overtaking.advance(up_to);
        Ok(())
    }
}

/// Fault injection: sends a copy of each due timer without its number.
async fn repeat_timers(node: &Node, lane: &Arc<str>, messages: &[OutboxMessage]) {
    let copies = messages
        .iter()
        .filter(|message| matches!(message.kind, OutboxKind::Fired(_)))
        .filter_map(|message| published(node, message))
        .collect();
    distribute::publish(&node.dispatcher, lane, copies, RoundRole::Skips).await;
}

/// Whether a repetition does no harm. Shards and nodes recognize one with QoS 2, but a new
/// subscriber could end on an old retained value. A receipt may arrive twice.
fn is_harmless_twice(message: &OutboxMessage) -> bool {
    let stored = &message.publication;
    match message.kind {
        OutboxKind::Plain => stored.qos == 2 && !stored.retain,
        OutboxKind::Receipt(_) => true,
        _ => false,
    }
}

/// Removes sent messages from the outbox. With `may_wait`, the shard's next log entry may do so.
async fn mark_done(node: &Node, shard: ShardId, up_to: u64, may_wait: bool) -> Result<(), ProposeError> {
    let shards = node.cluster.shards();
    let dispatcher = Arc::clone(&node.dispatcher);
    let forget = move || dispatcher.outbox_dedup.done(shard, 0..up_to + 1);
    if !may_wait || !shards.mark_outbox_later(shard, up_to, forget.clone()) {
        let done = shards.outbox_mark(OutboxDone {
            up_to,
            ..OutboxDone::default()
        });
        shards.request(shard, done).await?;
        forget();
    }
    Ok(())
}

/// Turns an event into its message, and gives a will or a message with the expiry 0 its time.
fn complete(node: &Node, message: &mut OutboxMessage) {
    let publication = &mut message.publication;
    match &message.kind {
        OutboxKind::Presence(event) => {
            *publication = presence::publication(event, |time_ms| node.cluster.clock().date_of(time_ms))
        }
        OutboxKind::Receipt(event) => *publication = receipt::publication(node, event, publication),
        OutboxKind::Will(_) => node.sender_properties.renew_time(publication),
        OutboxKind::Plain | OutboxKind::Keyed(_) | OutboxKind::Fired(_) => {}
        OutboxKind::Shared(_) => return,
    }
    if publication.has_zero_expiry && publication.timer.is_none() {
        publication.expires_at_ms = node.clock.now_ms() + ZERO_EXPIRY_MS;
    }
}

/// Sends messages on their path, and waits for all their destinations.
async fn send(
    node: &Arc<Node>,
    lane: &Arc<str>,
    path: Path,
    role: RoundRole,
    messages: Vec<(Publication, PublishedMessage)>,
) -> Vec<RoutingResult> {
    if path == Path::Direct {
        let messages = messages.into_iter().map(|(_, published)| published).collect();
        return distribute::publish(&node.dispatcher, lane, messages, role).await;
    }
    if path == Path::Locked {
        let unconfirmed = vec![RoutingResult::UNCONFIRMED; messages.len()];
        let batch = messages.into_iter().map(|(stored, published)| BatchMessage {
            stored: (stored.retain && published.share.is_none()).then_some(stored),
            published,
        });
        let earlier = &mut EarlierBatches::default();
        let results =
            locked_batch::publish(&node.dispatcher, None, batch.collect(), RoundRole::Skips, earlier);
        return results.await.unwrap_or(unconfirmed);
    }
    let to_retained = |(stored, published)| RetainedPublish {
        may_sync_later: false,
        stored,
        published,
        role: RoundRole::Skips,
    };
    let messages = messages.into_iter().map(to_retained).collect();
    retained_order::publish(&node.dispatcher, messages).await
}

/// Converts a message for routing. It keeps its original publisher, which No Local and the hash
/// strategies of shared subscriptions depend on.
fn published(node: &Node, message: &OutboxMessage) -> Option<PublishedMessage> {
    let position = Position::of(&message.publication);
    Some(PublishedMessage {
        login: user_of(node, message).as_deref().map(login_of),
        publisher: message.publication.publisher.as_str().into(),
        message: from_stored(&message.publication)?,
        source: None,
        is_unordered: false,
        fence: None,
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
        OutboxKind::Keyed(user) => Some(user.to_string()).filter(|user| !user.is_empty()),
        OutboxKind::Presence(event) => Some(event.user.clone()),
        OutboxKind::Will(author) => author.user.clone(),
        _ => Some(node.cluster.sessions().session_info(publisher)?.user),
    }
}
