//! Answers to operators from this node: from its replicas of shards, and from its own connections.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use cluster_proto::inspect::Question;
use cluster_proto::inspected::Answer;
use cluster_proto::{
    ClientSubscription, ConnectionFacts, Failed, Inspect, Inspected, Keepers, KeepersOf, SessionFacts,
    SessionOf, SessionQuery, ShardId, SubscriptionQuery, call_response, failed::Reason, has_part,
};
use cluster_state::{FORGOTTEN_AFTER_MS, SessionView, ShardState};
use futures_util::future::BoxFuture;
use mqtt_topic::TopicSpace;

use super::super::Ops;
use super::protocol_9;
use crate::base::{DIGEST_PREFIX, Observer, searched_user, simulation_env};
use crate::local::failed;
use crate::shard::Slot;
use crate::time::Clock;

/// Number of sessions read before the lock is released. Then the shard may apply entries.
const SLICE: usize = 1000;
/// Approximate limits for one answer: items and bytes.
const ITEMS_MAX: usize = 10_000;
const PAGE_BYTES: usize = 2 << 20;
/// Time for the next entry of a busy shard. A request asks for the receivers of its message after
/// the commit, and has to wait for their acknowledgements anyway.
const KEEPERS_PATIENCE: Duration = Duration::from_millis(40);

fn clamp_items(limit: u64) -> usize {
    ITEMS_MAX.min(usize::try_from(limit).unwrap_or(ITEMS_MAX))
}

/// Remaining room in a page.
pub(super) struct PageBudget {
    items: usize,
    bytes: usize,
}

impl PageBudget {
    pub(super) fn new(limit: u64) -> Self {
        Self {
            items: clamp_items(limit),
            bytes: PAGE_BYTES,
        }
    }

    pub(super) fn take(&mut self, bytes: usize) {
        self.items = self.items.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    pub(super) fn is_full(&self) -> bool {
        self.items == 0 || self.bytes == 0
    }
}

impl Ops {
    /// Answers another node's question.
    pub(crate) async fn answer_inspect(&self, request: Inspect) -> call_response::Body {
        let Some(question) = request.question else {
            let detail = "this node runs a version that does not know the question";
            return call_response::Body::Failed(Failed::new(Reason::Unknown, detail));
        };
        let shard = ShardId(u16::try_from(request.shard).unwrap_or(u16::MAX));
        let found = match protocol_9::new_question(&question) {
            Some(meant) => self.answer(shard, &meant).await.map(protocol_9::old_answer),
            None => self.answer(shard, &question).await,
        };
        match found {
            Some(found) => call_response::Body::Inspected(found),
            None => failed(Reason::NoReplica, None),
        }
    }

    /// Answers an operator's question on this node. Returns `None` if it is about a shard that has
    /// no complete replica here. Questions about the whole node ignore `shard`.
    pub(super) fn answer<'a>(
        &'a self,
        shard: ShardId,
        question: &'a Question,
    ) -> BoxFuture<'a, Option<Inspected>> {
        Box::pin(async move {
            let slot = async || {
                self.shards.complete_replica(shard)?;
                let slot = self.shards.slot(shard)?;
                let patience = matches!(question, Question::Keepers(_)).then_some(KEEPERS_PATIENCE);
                self.shards.catch_up(slot, patience).await;
                Some(slot)
            };
            match question {
                Question::Sessions(query) => sessions(slot().await?, query).await,
                Question::Session(of) => session(self, slot().await?, of).await,
                Question::Subscriptions(query) => subscriptions(slot().await?, query).await,
                Question::Keepers(of) => keepers(slot().await?, of),
                Question::Timers(query) => self.timers_here(slot().await?, query.clone()).await,
                Question::Command(query) => self.command_here(slot().await?, query.clone()).await,
                Question::LongestQueues(ranking) => longest_queues(slot().await?, ranking.limit).await,
                Question::Level(query) => super::tree::level(slot().await?, query).await,
                Question::TenantsStored(query) => self.tenants_here(slot().await?, query).await,

                Question::Counts(of) => Some(Answer::Counts(self.shards.count_here(of)).into()),
                Question::Settings(_) => Some(Answer::Settings(self.shared_settings()).into()),
                Question::ChangeSubscription(change) => Some(Inspected {
                    answer: self
                        .change_subscription_here(change)
                        .await
                        .map(Answer::ReasonCode),
                    ..Inspected::default()
                }),
                Question::Addresses(_)
                | Question::Authors(_)
                | Question::ForgetAnswers(_)
                | Question::Story(_)
                | Question::Takers(_)
                | Question::Trace(_)
                | Question::User(_) => Some(self.local.observer.answer(question)),
                Question::ClientsAt(_)
                | Question::Connected(_)
                | Question::ForgetTenant(_)
                | Question::Refusals(_)
                | Question::Slowest(_)
                | Question::TenantsTraffic(_)
                | Question::Tokens(_)
                | Question::Top(_) => {
                    let question = question.clone();
                    Some(self.observed(move |observer| observer.answer(&question)).await)
                }
            }
        })
    }

    /// Facts about a client that is connected to this node.
    pub(crate) async fn observed_connection(&self, client: String) -> ConnectionFacts {
        self.observed(move |observer| observer.connection(&client)).await
    }

    /// Runs a question that may look through all subscriptions of this node, away from the threads
    /// that serve clients.
    async fn observed<T: Default + Send + 'static>(
        &self,
        look: impl FnOnce(&dyn Observer) -> T + Send + 'static,
    ) -> T {
        let observer = self.local.observer.clone();
        let looked = simulation_env::blocking(move || look(observer.as_ref())).await;
        looked.unwrap_or_default()
    }
}

/// Visits the sessions after a client id until `visit` breaks, a slice at a time. Returns `None` if
/// there is no replica here.
pub(super) async fn visit_sessions(
    slot: &Slot,
    behind: &str,
    mut visit: impl FnMut(&ShardState, &str, SessionView) -> ControlFlow<()>,
) -> Option<()> {
    let mut behind = Some(behind.to_owned());
    while let Some(from) = behind.take() {
        let mut seen = 0;
        slot.replica()?.machine.read(|state| {
            state.sessions_after(&from, &mut |client, view| {
                visit(state, client, view)?;
                seen += 1;
                if seen < SLICE {
                    return ControlFlow::Continue(());
                }
                behind = Some(client.to_string());
                ControlFlow::Break(())
            });
        });
        if behind.is_some() {
            tokio::task::yield_now().await;
        }
    }
    Some(())
}

/// Whether a session has a client id of the tenant, but uses topics outside of it. It is
/// then the operator's, from before tenants were turned on.
fn is_foreign(state: &ShardState, client: &str, tenant: Option<&TopicSpace>) -> bool {
    let owner = client.split_once('/').map(|(name, _)| name);
    let Some(space) = tenant.filter(|space| owner == Some(space.name())) else {
        return false;
    };
    let subscriptions = state.subscriptions(client);
    let filters = subscriptions.iter().map(|one| &*one.filter);
    let will_topic = state.will_facts(client).map(|will| will.topic);
    !space.owns_session(filters, will_topic.as_deref())
}

async fn sessions(slot: &Slot, query: &SessionQuery) -> Option<Inspected> {
    let mut found = Inspected::default();
    // Shards count the sessions of each user name, but not of its digest.
    if let Some(user) = &query.user
        && !user.contains(DIGEST_PREFIX)
        && slot.replica()?.machine.read(|state| state.sessions_of_user(user)) == 0
    {
        return Some(found);
    }
    let mut room = PageBudget::new(query.limit);
    let space = TopicSpace::new(&query.tenant).ok();
    let add = |state: &ShardState, client: &str, view: SessionView| {
        let user = searched_user(&view.user, query.user.as_deref());
        if query.selects(client, &user, view.connected.then_some(view.owner.node))
            && !is_foreign(state, client, space.as_ref())
        {
            room.take(client.len() + view.user.len() + 64);
            found.sessions.push(facts(client, view));
        }
        if room.is_full() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    };
    visit_sessions(slot, &query.behind, add).await?;
    found.more = room.is_full();
    Some(found)
}

async fn longest_queues(slot: &Slot, limit: u64) -> Option<Inspected> {
    let limit = clamp_items(limit);
    let mut sessions: Vec<SessionFacts> = Vec::new();
    let rank = |_: &ShardState, client: &str, view: SessionView| {
        let place = sessions.partition_point(|longer| longer.queued_messages >= view.queued_messages);
        if view.queued_messages > 0 && place < limit {
            sessions.insert(place, facts(client, view));
            sessions.truncate(limit);
        }
        ControlFlow::Continue(())
    };
    visit_sessions(slot, "", rank).await?;
    Some(Inspected {
        sessions,
        ..Inspected::default()
    })
}

async fn session(ops: &Ops, slot: &Slot, of: &SessionOf) -> Option<Inspected> {
    let replica = slot.replica()?;
    let observer = Arc::clone(&ops.local.observer);
    let now_ms = ops.local.clock.now_ms();
    let away_ms = replica.machine.read(|state| state.absence_ms(&of.client, now_ms));
    // An absence looks too long until the shard has learned of the cluster's last downtime.
    let is_forgotten = away_ms > FORGOTTEN_AFTER_MS && ops.shards.pending_downtime(&replica).is_none();
    let found = replica.machine.read(|state| {
        let view = state.session(&of.client)?;
        let (queue, _) = state.queue_from(&of.client, of.queue_from, clamp_items(of.queue_max), usize::MAX);
        let will = state.will_facts(&of.client);
        Some((view, state.subscriptions(&of.client), queue, will))
    });
    let Some((view, subscriptions, queue, will)) = found else {
        return Some(Inspected::default());
    };
    let with_messages = of.with_messages;
    let queue = if queue.is_empty() {
        Vec::new()
    } else {
        simulation_env::blocking(move || replica.machine.describe_queue(&queue, with_messages, &*observer))
            .await
            .unwrap_or_default()
    };
    let subscriptions = subscriptions.into_iter().map(|subscription| ClientSubscription {
        client: String::new(),
        subscription: Some(subscription),
    });
    Some(Inspected {
        sessions: vec![SessionFacts {
            is_forgotten,
            ..facts(&of.client, view)
        }],
        subscriptions: subscriptions.collect(),
        queue,
        will,
        ..Inspected::default()
    })
}

async fn subscriptions(slot: &Slot, query: &SubscriptionQuery) -> Option<Inspected> {
    let mut found = Inspected::default();
    let mut room = PageBudget::new(query.limit);
    // The last page may have ended in the middle of a session.
    let mut behind = query.behind_client.clone();
    add_subscriptions(slot, &behind, query, &mut found, &mut room)?;
    while !room.is_full() {
        let clients = clients_with_subscriptions(slot, &behind)?;
        let Some(last) = clients.last() else {
            return Some(found);
        };
        behind.clone_from(last);
        for client in &clients {
            add_subscriptions(slot, client, query, &mut found, &mut room)?;
        }
        tokio::task::yield_now().await;
    }
    found.more = true;
    Some(found)
}

/// Adds a client's subscriptions to a page. The session may have changed since its client id was
/// read, as it may after the answer.
fn add_subscriptions(
    slot: &Slot,
    client: &str,
    query: &SubscriptionQuery,
    found: &mut Inspected,
    room: &mut PageBudget,
) -> Option<()> {
    if !has_part(client, &query.client_part) {
        return Some(());
    }
    let space = TopicSpace::new(&query.tenant).ok();
    let kept = slot.replica()?.machine.read(|state| {
        let is_shown = !is_foreign(state, client, space.as_ref());
        is_shown.then(|| state.subscriptions(client))
    });
    let behind = (&*query.behind_client, &*query.behind_filter);
    for subscription in kept.into_iter().flatten() {
        let filter = &*subscription.filter;
        if room.is_full() {
            break;
        }
        if (client, filter) <= behind || !has_part(filter, &query.filter_part) {
            continue;
        }
        room.take(client.len() + filter.len() + 32);
        found.subscriptions.push(ClientSubscription {
            client: client.to_owned(),
            subscription: Some(subscription),
        });
    }
    Some(())
}

/// The next sessions with subscriptions, at most `SLICE`, and in any case the last one that was
/// looked at. Returns `None` if there is no replica here.
fn clients_with_subscriptions(slot: &Slot, behind: &str) -> Option<Vec<String>> {
    let replica = slot.replica()?;
    let mut clients = Vec::new();
    let mut seen = 0;
    replica.machine.read(|state| {
        state.sessions_after(behind, &mut |client, view| {
            seen += 1;
            if view.subscriptions > 0 || seen == SLICE {
                clients.push(client.to_string());
            }
            if seen == SLICE {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        });
    });
    Some(clients)
}

fn keepers(slot: &Slot, of: &KeepersOf) -> Option<Inspected> {
    let tenant = TopicSpace::containing(&of.prefix);
    let mut clients = Vec::new();
    slot.replica()?.machine.read(|state| {
        state.keepers(&of.topic, &mut |client| {
            if client.starts_with(&of.prefix) && !is_foreign(state, client, tenant.as_ref()) {
                clients.push(client.clone());
            }
        });
    });
    // Sort outside the shard's lock: a broadcast topic has all sessions of the shard.
    clients.sort_unstable();
    clients.dedup();
    let listed = clamp_items(of.listed_max);
    let keepers = Keepers {
        count: clients.len() as u64,
        first: clients.iter().take(listed).map(ToString::to_string).collect(),
    };
    Some(Answer::Keepers(keepers).into())
}

fn facts(client: &str, view: SessionView) -> SessionFacts {
    SessionFacts {
        client: client.to_owned(),
        owner: Some(view.owner),
        connected: view.connected,
        user: view.user,
        queued_messages: view.queued_messages,
        queued_bytes: view.queued_bytes,
        subscriptions: view.subscriptions,
        expires_at_ms: view.expires_at_ms,
        expiry_s: view.expiry_s,
        sent_before: view.sent_before,
        last_disconnect: view.last_disconnect,
        has_password: view.has_password,
        is_forgotten: false,
    }
}
