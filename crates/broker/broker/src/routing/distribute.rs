//! Routes batches of messages from any publishers, in order, and collects the answers of their
//! destinations.
//!
//! Some messages come from an outbox: a shard's numbered list of messages to publish, which it
//! resends after a failure. Destinations skip repetitions by their numbers. A shard that has seen
//! number 8 normally skips 7, too. So if 7 has no route yet, 8 is held back with it.

use std::sync::Arc;

use cluster::proto::{Fence, Login, shard_command::Command};
use cluster::{ProposeError, RoundRole};
use hash_maps::{HashMap, HashMapExt};
use mqtt_codec::QoS;
use mqtt_topic::TopicName;
use smallvec::SmallVec;
use tokio::sync::oneshot;

use crate::limits::decision::{Decision, Fault, Reply, is_failure, worse};
use crate::routing::dispatcher::Dispatcher;
use crate::routing::lookup::{LookedUp, look_up};
use crate::routing::mailbox::LiveMessage;
use crate::routing::outbox_dedup::OutboxId;
use crate::routing::position::Position;
use crate::routing::publisher::{Outgoing, Publisher, Routed};
use crate::routing::router::Route;
use crate::routing::untaken::{Fate, Untaken, Uptake, settle};

/// A message with what routing has to know about its origin.
#[derive(Clone, Debug)]
pub(crate) struct PublishedMessage {
    /// Client id, for No Local and for shared subscriptions that choose by publisher.
    pub(crate) publisher: Arc<str>,
    pub(crate) login: Option<Arc<Login>>,
    pub(crate) message: LiveMessage,
    /// Number in an outbox. Destinations use it to ignore repeated messages.
    pub(crate) source: Option<OutboxId>,
    /// Whether the message may reach shards before lower numbers of its outbox. The outbox's leader
    /// decides this for a whole batch, because the routing node may not know of a new protocol yet.
    pub(crate) is_unordered: bool,
    /// Restricts delivery to one member of this shared subscription.
    pub(crate) share: Option<Arc<str>>,
    /// The publisher has earlier messages in queues, which a QoS 0 message must not overtake.
    pub(crate) follows: bool,
    /// Earlier messages of the publisher and topic may be in the backlog of a group.
    pub(crate) follows_backlog: bool,
    pub(crate) position: Position,
    /// The token of the integration that publishes it.
    pub(crate) fence: Option<Fence>,
}

/// The combined answer of a message's destinations.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RoutingResult {
    pub(crate) reply: Reply,
    /// Number of shards and other nodes that store or receive it above QoS 0.
    pub(crate) destinations: usize,
    /// The best result among the destinations.
    pub(crate) uptake: Uptake,
}

impl RoutingResult {
    pub(crate) const UNCONFIRMED: Self = Self::failed(Err(Fault::Unconfirmed));

    pub(crate) const fn failed(reply: Reply) -> Self {
        Self {
            reply,
            destinations: 0,
            uptake: Uptake::Taken,
        }
    }

    /// Whether a message above QoS 0 reached nobody, because every matching queue is full.
    pub(crate) fn is_full(&self) -> bool {
        self.uptake() <= Uptake::QueuesFull
    }

    /// The result for a message above QoS 0 that has not failed.
    pub(crate) fn uptake(&self) -> Uptake {
        if self.destinations == 0 || self.is_failed() {
            Uptake::Taken
        } else {
            self.uptake
        }
    }

    pub(crate) fn is_failed(&self) -> bool {
        is_failure(self.reply)
    }
}

/// The answer of one destination for a batch.
#[derive(Debug)]
pub(crate) struct DestinationAnswer<T> {
    /// The caller's identifier of each message.
    pub(crate) tickets: SmallVec<T, 4>,
    pub(crate) reply: Reply,
    /// The messages that no queue there has taken. `None` for a node.
    pub(crate) untaken: Option<Untaken<T>>,
}

/// Messages in flight and the destinations that have not answered yet.
pub(crate) struct Distribution {
    dispatcher: Arc<Dispatcher>,
    role: RoundRole,
    results: Vec<RoutingResult>,
    fates: Vec<Fate>,
    answers: Vec<oneshot::Receiver<DestinationAnswer<usize>>>,
}

/// The topics whose routes `distribute` needs.
pub(crate) fn topics_of(messages: &[PublishedMessage]) -> Vec<TopicName> {
    let routed = messages.iter().filter(|published| published.share.is_none());
    routed
        .map(|published| published.message.publication.topic().clone())
        .collect()
}

/// Routes messages in order, and waits for their destinations.
pub(crate) async fn publish(
    dispatcher: &Arc<Dispatcher>,
    lane: &Arc<str>,
    messages: Vec<PublishedMessage>,
    role: RoundRole,
) -> Vec<RoutingResult> {
    let routes = look_up(dispatcher, topics_of(&messages)).await;
    distribute(dispatcher, lane, messages, &routes, role)
        .results()
        .await
}

/// Routes messages in order. On return they are in the mailboxes of this node and queued for other
/// destinations. Messages of one lane arrive there in order.
pub(crate) fn distribute(
    dispatcher: &Arc<Dispatcher>,
    lane: &Arc<str>,
    messages: Vec<PublishedMessage>,
    routes: &LookedUp,
    role: RoundRole,
) -> Distribution {
    let mut publishers: HashMap<Arc<str>, Publisher<usize>> = HashMap::new();
    let mut results = Vec::with_capacity(messages.len());
    let mut fates = Vec::from_iter(messages.iter().map(|_| Fate::default()));
    let mut outgoing = Outgoing::new();
    let mut previous: Option<Arc<str>> = None;
    let mut is_held_back = false;
    let last_unordered = messages
        .last()
        .filter(|last| last.is_unordered)
        .and_then(|last| last.source);
    for (index, published) in messages.into_iter().enumerate() {
        let found = routes.get(published.message.publication.topic());
        let is_unroutable = found.is_none() && published.share.is_none();
        // Destinations that got a later message of an outbox would ignore this one's repetition.
        is_held_back |= is_unroutable && published.source.is_some();
        if is_unroutable || is_held_back || published.fence.is_some_and(|fence| is_fenced(dispatcher, &fence))
        {
            results.push(RoutingResult::UNCONFIRMED);
            continue;
        }
        let name = Arc::clone(&published.publisher);
        // Flush one publisher before the next, which keeps the order between them.
        if let Some(previous) = previous
            .replace(Arc::clone(&name))
            .filter(|previous| *previous != name)
            && let Some(publisher) = publishers.get_mut(&previous)
        {
            outgoing.append(publisher.flush(dispatcher));
        }
        let publisher = publishers
            .entry(Arc::clone(&name))
            .or_insert_with(|| Publisher::in_lane(name, Arc::clone(lane)).awaiting_qos_0());
        results.push(route(
            dispatcher,
            publisher,
            (index, &mut fates[index]),
            published,
            found,
        ));
    }
    if let Some(publisher) = previous.and_then(|last| publishers.get_mut(&last)) {
        outgoing.append(publisher.flush(dispatcher));
    }
    if let Some(last) = last_unordered {
        set_floor(&mut outgoing, last.source_floor());
        if last.gaps.is_some() {
            leave_out_lost(dispatcher, &mut outgoing, &mut results);
        }
    }
    Distribution {
        dispatcher: Arc::clone(dispatcher),
        role,
        fates,
        results,
        answers: send(dispatcher, lane, outgoing, role),
    }
}

/// Whether a later runner may have published by now. A node without a lease would not know.
fn is_fenced(dispatcher: &Dispatcher, fence: &Fence) -> bool {
    !dispatcher.cluster.may_acknowledge() || !dispatcher.fences.lock().accept(fence)
}

/// Fails the messages for lost shards at once, so that their outbox need not wait for a timeout.
fn leave_out_lost(
    dispatcher: &Arc<Dispatcher>,
    outgoing: &mut Outgoing<usize>,
    results: &mut [RoutingResult],
) {
    let shards = dispatcher.cluster.shards();
    for mut proposal in outgoing
        .proposals
        .extract_if(.., |proposal| shards.is_lost(proposal.shard))
    {
        for index in &proposal.acks.tickets {
            results[*index].reply = Err(Fault::ShardLost);
        }
        // This counts the QoS 0 messages among them as dropped.
        proposal
            .acks
            .settle(dispatcher, Err(ProposeError::NoQuorum), drop);
    }
}

/// Makes shards remember each number from `floor` on, instead of only the highest one.
fn set_floor(outgoing: &mut Outgoing<usize>, floor: u64) {
    for proposal in &mut outgoing.proposals {
        for command in &mut proposal.commands {
            if let Some(Command::Append(append)) = &mut command.command {
                append.source_floor = Some(floor);
            }
        }
    }
}

fn route(
    dispatcher: &Dispatcher,
    publisher: &mut Publisher<usize>,
    (index, fate): (usize, &mut Fate),
    published: PublishedMessage,
    route: Option<Arc<Route>>,
) -> RoutingResult {
    let PublishedMessage {
        message,
        source,
        share,
        follows,
        follows_backlog,
        position,
        login,
        fence,
        ..
    } = published;
    publisher.fence = fence.map(Box::new);
    publisher.login = login;
    publisher.follows_backlog = follows_backlog;
    publisher.move_to(dispatcher, position);
    let qos = message.qos;
    if follows && qos == QoS::AtMostOnce {
        publisher.follow_earlier(dispatcher);
    }
    let group = share
        .as_ref()
        .map(|share| dispatcher.router.group_route(share, &dispatcher.cluster));
    let (matched, destinations) = match (group, source, route) {
        (Some(Some(group)), Some(source), _) => {
            publisher.publish_shared(dispatcher, message, index, source, &group);
            (true, 0)
        }
        (None, _, Some(route)) => {
            let Routed {
                matched,
                destinations,
                forwarded,
            } = publisher.publish(dispatcher, (message, route), index, source);
            fate.forwarded = forwarded;
            (matched, destinations)
        }
        _ => (false, 0),
    };
    if !matched {
        dispatcher.metrics.no_subscribers.increment(1);
    }
    RoutingResult {
        reply: Ok(if matched {
            Decision::Taken
        } else {
            Decision::NoSubscribers
        }),
        destinations: if qos == QoS::AtMostOnce { 0 } else { destinations },
        // `Distribution::results` replaces this.
        uptake: Uptake::Taken,
    }
}

impl Distribution {
    /// Waits for all destinations. The cluster answers for a node that dies.
    pub(crate) async fn results(mut self) -> Vec<RoutingResult> {
        for answer in std::mem::take(&mut self.answers) {
            match answer.await {
                Ok(answer) => self.record(answer),
                // The node is stopping.
                Err(_) => self.fail_all(),
            }
        }
        let mut open = Untaken::new();
        for (index, fate) in self.fates.into_iter().enumerate() {
            match fate.result() {
                Some(uptake) => self.results[index].uptake = uptake,
                None if self.results[index].is_failed() => {}
                None => open.push_back((index, fate)),
            }
        }
        if !open.is_empty() {
            let (settled, reply) = Box::pin(settle(&self.dispatcher, open, self.role)).await;
            for (index, fate) in settled {
                let result = &mut self.results[index];
                result.reply = worse(result.reply, reply);
                result.uptake = fate.result().unwrap_or(Uptake::Taken);
            }
        }
        self.results
    }

    fn record(&mut self, mut answer: DestinationAnswer<usize>) {
        for index in &answer.tickets {
            let result = &mut self.results[*index];
            result.reply = worse(result.reply, answer.reply);
            self.fates[*index].record(index, answer.untaken.as_mut());
        }
    }

    fn fail_all(&mut self) {
        for result in &mut self.results {
            result.reply = Err(Fault::Unconfirmed);
        }
    }
}

/// Sends one batch to each destination, which leaves no gap in what it takes. A destination that
/// took only a later message of an outbox would ignore the earlier one as a repetition.
pub(crate) fn send(
    dispatcher: &Arc<Dispatcher>,
    lane: &Arc<str>,
    outgoing: Outgoing<usize>,
    role: RoundRole,
) -> Vec<oneshot::Receiver<DestinationAnswer<usize>>> {
    let Outgoing { proposals, forwards } = outgoing;
    let mut answers = Vec::new();
    for proposal in proposals {
        let (done, answer) = oneshot::channel();
        // The receiver may be gone.
        proposal.send(dispatcher, role, move |answer| drop(done.send(answer)));
        answers.push(answer);
    }
    for batch in forwards {
        let (done, answer) = oneshot::channel();
        if !batch.tickets.is_empty() {
            answers.push(answer);
        }
        batch.send(dispatcher, lane, move |answer| drop(done.send(answer)));
    }
    answers
}
