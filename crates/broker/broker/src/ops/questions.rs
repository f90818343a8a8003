//! Answers operators' questions about this node's clients, for this node or for another one.

use std::sync::atomic::Ordering;

use cluster::proto::inspect::Question;
use cluster::proto::inspected::Answer;
use cluster::proto::{Author, BoundTokens, Inspected, RefusalCount, RefusalQuery, Story};

use crate::net::certificates::now_s;
use crate::node::Node;
use crate::node::author;
use crate::observe::expired_sessions::ExpiredSessions;
use crate::observe::refusal_page::RefusalPage;
use crate::ops::operator;
use crate::routing::registry::Registry;

/// The most connections in a ranking.
const RANKED_MAX: u64 = 10_000;

pub(super) fn answer(node: &Node, expired: &ExpiredSessions, question: &Question) -> Inspected {
    let registry = &node.registry;
    let mut found = Inspected::default();
    match question {
        Question::Addresses(of) => {
            let summary = |client: &String| {
                let facts = registry.get(client)?.facts;
                Some((
                    facts.peer.to_string(),
                    facts.subscriptions.load(Ordering::Relaxed),
                ))
            };
            let summaries = of
                .clients
                .iter()
                .map(|client| summary(client).unwrap_or_default());
            (found.addresses, found.subscription_counts) = summaries.unzip();
        }
        Question::Authors(of) => {
            let author = |client: &String| author_of(registry, client).unwrap_or_default();
            found.authors = of.clients.iter().map(author).collect();
        }
        Question::ClientsAt(query) => found.clients = registry.clients_at(query),
        Question::Connected(query) => found.subscriptions = operator::subscriptions(node, query),
        Question::ForgetAnswers(_) => {
            node.authenticator.forget_answers();
            if node.config.auth.http.checks_topics() {
                node.cache_generation.fetch_add(1, Ordering::AcqRel);
            }
            registry.recheck_all();
        }
        Question::ForgetTenant(forget) => {
            node.audit.stories.forget_prefix(&format!("{}/", forget.tenant));
            node.audit
                .refusals
                .forget(|refusal| refusal.tenant == forget.tenant);
        }
        Question::Refusals(query) => {
            let page = refusals(node, expired, query);
            let counts = page.counts.into_iter();
            found.refusals = page.items;
            found.refusal_counts = counts.map(|(kind, count)| RefusalCount { kind, count }).collect();
        }
        Question::Slowest(ranking) => {
            found.slowest = registry.slowest(ranking.limit.min(RANKED_MAX) as usize, |client| {
                let session = node.cluster.sessions().session_info(client);
                session.map_or(0, |session| session.queued_bytes)
            });
        }
        Question::Story(of) => found.answer = Some(Answer::Story(story(node, &of.client))),
        Question::Takers(of) => {
            let has_taker = |topic: &String| node.dispatcher.router.route_here(topic).has_live_taker("");
            found.has_takers = of.topics.iter().map(has_taker).collect();
        }
        Question::TenantsTraffic(query) => {
            found.tenants = operator::tenant_traffic(node, &query.first, query.limit as usize);
        }
        Question::Tokens(of) => {
            let tokens = node.audit.bound_tokens.lock()(&of.tenant);
            found.answer = Some(Answer::Tokens(BoundTokens { tokens }));
        }
        Question::Top(query) => {
            let top = node.metrics.top.of_last(query.minutes, node.steady_ms());
            found.answer = Some(Answer::Top(top));
        }
        Question::Trace(poll) => found.answer = node.audit.traces.poll(poll).map(Answer::Trace),
        Question::User(of) => found.answer = Some(Answer::HasUser(node.authenticator.has_user(&of.name))),
        // The cluster answers these itself.
        Question::ChangeSubscription(_) | Question::Counts(_) | Question::Settings(_) => {}
        Question::Sessions(_) | Question::Session(_) | Question::Subscriptions(_) | Question::Keepers(_) => {}
        Question::Timers(_) | Question::Command(_) | Question::LongestQueues(_) | Question::Level(_) => {}
        Question::TenantsStored(_) => {}
    }
    found
}

/// The identity of a client that is connected to this node.
fn author_of(registry: &Registry, client: &str) -> Option<Author> {
    let facts = registry.get(client)?.facts;
    match &facts.principal {
        Some(principal) => author::of(principal),
        // The client's session has the names.
        None => Some(Author {
            address: facts.peer.ip().to_string(),
            listener: Some(facts.listener.to_string()),
            ..Author::default()
        }),
    }
}

/// Whether a time is before the deletion of a tenant. A node that was away then has not forgotten
/// the tenant's clients.
fn precedes_deletion(node: &Node, tenant: &str, time_ms: u64) -> bool {
    let deleted_ms = node.cluster.read_access(|state| state.deleted_ms(tenant));
    deleted_ms.is_some_and(|deleted_ms| node.cluster.clock().date_of(time_ms).unix_ms() <= deleted_ms)
}

fn story(node: &Node, client: &str) -> Story {
    let mut story = node.audit.stories.of(client);
    if let Some((tenant, _)) = client.split_once('/') {
        story.connections.retain(|past| {
            let known_ms = past.began_ms.unwrap_or(past.ending.unwrap_or_default().at_ms);
            !precedes_deletion(node, tenant, known_ms)
        });
    }
    story
}

/// The clients and messages that this node has recently refused or dropped.
fn refusals(node: &Node, expired: &ExpiredSessions, query: &RefusalQuery) -> RefusalPage {
    let streams = node.cluster.streams().all();
    let name_of = |id: u64| match streams.iter().find(|stream| stream.id == id) {
        Some(stream) => Some(stream.name.clone()),
        None => node.cluster.streams().name_after_drop(id),
    };
    let stream_name = |id: u64| match name_of(id) {
        // The backlog of a group has the name of its subscription.
        Some(name) if name.starts_with('$') => name,
        Some(name) => format!("$stream/{name}"),
        None => format!("$stream/{id} (deleted)"),
    };
    let now_ms = node.clock.now_ms();
    let refusals = &node.audit.refusals;
    refusals.forget(|refusal| precedes_deletion(node, &refusal.tenant, refusal.at_ms));
    let mut page = refusals.newest(query);
    page.search(query, &node.metrics.drops.refusals(now_ms, stream_name));
    page.search(query, &expired.refusals(now_ms));
    page.search(query, &node.audit.ending_certificates.refusals(now_ms, now_s()));
    page.keep_newest(query);
    page
}
