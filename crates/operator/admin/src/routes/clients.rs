//! API operations on clients: list them, show details, disconnect one, and delete offline sessions.

use std::collections::BTreeSet;

use access::Cidr;
use api::{Behind, BehindQuery, ClientTraffic, LastDisconnect, SlowSubscriber};
use api::{ClientCertificate, DeletedSessions, SessionIds, WillView};
use api::{ClientDetail, ClientView, ConnectionView, Page, QueuedView, SubscriptionView};
use api::{ClientQuery, DisconnectQuery, SessionAction, limit_of};
use axum::extract::Path;
use axum::response::NoContent;
use broker::operator::{Disconnected, Operator};
use cluster::proto::{CertificateNames, WillFacts};
use cluster::proto::{ClientsAt, ConnectionFacts, QueuedFacts, SessionFacts, SessionQuery, Subscription};
use cluster::{ConnectionSummary, NodeId, ShardUnavailable};
use futures_util::future::join_all;
use tracing::info;

use crate::error::AdminError;
use crate::http::{Done, Json, Query, Reply, check_count, end_page};
use crate::last_known::Blind;
use crate::node::{MemberNames, Node, ThisNode};
use crate::scope::Scope;

/// Queued messages shown in the details of a client.
const QUEUE_SHOWN: usize = 50;
/// Subscriptions of a client that get a note because they are hardly meant.
const DOUBTS_SHOWN: usize = 5;
/// Sessions that one request reads or deletes at the same time.
const LOOKUPS_AT_ONCE: usize = 64;

pub(crate) async fn clients(
    scope: Scope,
    this: ThisNode,
    Query(query): Query<ClientQuery>,
) -> Reply<Page<ClientView>> {
    let operator = this.operator()?;
    let names = MemberNames::of(&operator);
    let limit = limit_of(query.limit);
    let find = |wanted: &str| {
        let node = names.find(wanted);
        node.ok_or_else(|| AdminError::NotFound(format!("no node has the name or id `{wanted}`")))
    };
    let node = query.node.as_deref().map(find).transpose()?;
    let session_query = SessionQuery {
        behind: query.after.max(scope.prefix()),
        // One more than requested shows whether there is another page.
        limit: limit as u64 + 1,
        client_part: query.filter,
        user: query.user,
        connected: query.connected,
        node: node.map(|node| node.0),
        tenant: scope.tenant_name(),
    };
    let mut found = match &query.address {
        Some(address) => sessions_at(&this, &session_query, address, limit).await?,
        None => sessions(&this, &session_query, limit).await?,
    };
    found.items.retain(|facts| scope.has_client(&facts.client));
    // The list is sorted, so it ends where the scope ends.
    found.next.take_if(|client| !scope.has_client(client));
    let mut summaries = operator.cluster().ops().summaries(&found.items).await;
    let blind = Blind::of(&operator);
    let items = found.items.into_iter().map(|facts| {
        let summary = summaries.found.remove(&facts.client);
        client_view(&operator, &names, &blind, facts, summary)
    });
    let notes = names.silence_notes(
        summaries.missing,
        "its addresses and non-persistent subscriptions",
    );
    found.notes.extend(notes);
    Ok(Json(Page {
        items: items.collect(),
        covers: found.covers,
        next: found.next,
        notes: found.notes,
    }))
}

async fn sessions(this: &Node, query: &SessionQuery, limit: usize) -> Result<Page<SessionFacts>, AdminError> {
    let operator = this.operator()?;
    let mut found = operator.cluster().ops().sessions(query).await;
    let next = end_page(&mut found.items, limit, |last| last.client.clone());
    Ok(Page {
        covers: this.covers(&operator, found.shards),
        items: found.items,
        next,
        notes: Vec::new(),
    })
}

/// A page of the sessions whose clients are connected from an address. Only nodes know addresses,
/// so the other conditions are applied afterwards, and may shorten the page.
async fn sessions_at(
    this: &Node,
    query: &SessionQuery,
    address: &str,
    limit: usize,
) -> Result<Page<SessionFacts>, AdminError> {
    let block =
        Cidr::of_search(address).map_err(|error| AdminError::Invalid(format!("`address`: {error}")))?;
    let operator = this.operator()?;
    let ops = operator.cluster().ops();
    let search = ClientsAt {
        block: block.canonical(),
        behind: query.behind.clone(),
        limit: query.limit,
    };
    let gathered = ops.clients_at(search).await;
    let mut clients = gathered.found;
    let next = end_page(&mut clients, limit, String::clone);
    let mut items = Vec::new();
    let mut answering: BTreeSet<_> = (0..operator.cluster().shards().count()).collect();
    for some in clients.chunks(LOOKUPS_AT_ONCE) {
        for session in join_all(some.iter().map(|client| ops.session(client, 0))).await {
            match session {
                Ok(session) => items.extend(session.map(|session| session.facts)),
                Err(ShardUnavailable(shard)) => {
                    answering.remove(&shard.0);
                }
            }
        }
    }
    items.retain(|facts| {
        let user = cluster::searched_user(&facts.user, query.user.as_deref());
        query.selects(&facts.client, &user, connected_to(facts).map(|node| node.0))
    });
    let names = MemberNames::of(&operator);
    Ok(Page {
        covers: this.covers(&operator, answering.len()),
        notes: names.silence_notes(gathered.missing, "its clients"),
        items,
        next,
    })
}

pub(crate) async fn behind(this: ThisNode, Query(query): Query<BehindQuery>) -> Reply<Behind> {
    let operator = this.operator()?;
    let names = MemberNames::of(&operator);
    let ops = operator.cluster().ops();
    let limit = limit_of(query.limit);
    let (queues, slowest) = tokio::join!(ops.longest_queues(limit), ops.slowest(limit));
    let mut summaries = ops.summaries(&queues.items).await.found;
    let blind = Blind::of(&operator);
    let views = queues.items.into_iter().map(|facts| {
        let summary = summaries.remove(&facts.client);
        client_view(&operator, &names, &blind, facts, summary)
    });
    let subscribers = slowest.found.into_iter().map(|(node, one)| SlowSubscriber {
        client_id: one.client,
        node: names.get(node),
        address: one.address,
        waiting_bytes: one.waiting_bytes,
        in_flight: one.in_flight,
    });
    let notes = names.silence_notes(slowest.missing, "its slow subscribers");
    Ok(Json(Behind {
        covers: this.covers(&operator, queues.shards),
        queues: views.collect(),
        subscribers: subscribers.collect(),
        notes,
    }))
}

pub(crate) async fn client(scope: Scope, this: ThisNode, Path(client): Path<String>) -> Reply<ClientDetail> {
    scope.check_client(&client)?;
    let operator = this.operator()?;
    let names = MemberNames::of(&operator);
    let cluster = operator.cluster();
    let session = cluster.ops().session(&client, QUEUE_SHOWN).await;
    let session = session.map_err(|ShardUnavailable(shard)| {
        AdminError::Unavailable(format!(
            "no node with a replica of shard {shard}, which stores the session of `{client}`, responded"
        ))
    })?;
    let session = session.filter(|session| scope.has_session(session));
    let mut session = session.ok_or_else(|| unknown_client(&client))?;
    session
        .queue
        .retain(|item| item.topic.as_ref().is_none_or(|topic| scope.has_topic(topic)));
    let session_facts = session.facts;
    let node = connected_to(&session_facts);
    let connection_facts = match node {
        Some(node) => cluster.ops().connection(node, &client).await,
        None => None,
    };
    let certificate = match connection_facts {
        Some(_) => certificate_of(&operator, &session_facts).await,
        None => None,
    };
    let mut notes = match (node, &connection_facts) {
        (Some(node), None) => names.silence_notes(vec![node], "details of the connection"),
        _ => Vec::new(),
    };
    let subscription = |subscription: &Subscription, kept: bool| {
        let node = node.filter(|_| !kept).map(|node| names.get(node));
        super::topics::subscription(client.clone(), subscription, kept, node)
    };
    let kept = session.subscriptions.iter().map(|one| subscription(one, true));
    let with_connection = connection_facts.iter().flat_map(|facts| &facts.subscriptions);
    let subscriptions: Vec<SubscriptionView> = kept
        .chain(with_connection.map(|one| subscription(one, false)))
        .collect();
    let doubts = subscriptions
        .iter()
        .filter_map(|one| this.config.doubt_about_filter(&one.filter));
    notes.extend(doubts.take(DOUBTS_SHOWN));
    let now_ms = operator.now_ms();
    let queue = session
        .queue
        .iter()
        .map(|item| queued_view(item, &session_facts, now_ms))
        .collect();
    let summary = connection_facts.as_ref().map(|facts| ConnectionSummary {
        address: facts.address.clone(),
        subscriptions: facts.subscriptions.len() as u32,
    });
    let connection = connection_facts.map(connection_view);
    Ok(Json(ClientDetail {
        covers: this.covers_all(&operator),
        session: client_view(&operator, &names, &Blind::of(&operator), session_facts, summary),
        connection,
        will: session.will.map(|will| will_view(will, now_ms)),
        certificate,
        subscriptions,
        queue,
        notes,
    }))
}

pub(crate) async fn disconnect(
    scope: Scope,
    this: ThisNode,
    Path(client): Path<String>,
    Query(query): Query<DisconnectQuery>,
) -> Done {
    let operator = this.ready()?;
    scope.check_session(&operator, &client).await?;
    match operator
        .disconnect(&client, query.session == SessionAction::End)
        .await
    {
        Ok(Disconnected::Told | Disconnected::Ended) => Ok(NoContent),
        Ok(Disconnected::Unanswered) => Err(AdminError::Unavailable(format!(
            "the node that `{client}` is connected to did not respond"
        ))),
        Ok(Disconnected::NotConnected) => Err(AdminError::Conflict(format!("`{client}` is not connected"))),
        Ok(Disconnected::Unknown) => Err(unknown_client(&client)),
        Err(error) => Err(AdminError::Unavailable(error.to_string())),
    }
}

pub(crate) async fn delete_sessions(
    scope: Scope,
    this: ThisNode,
    Json(request): Json<SessionIds>,
) -> Reply<DeletedSessions> {
    request
        .client_ids
        .iter()
        .try_for_each(|client| scope.check_client(client))?;
    check_count(request.client_ids.len(), "client ids")?;
    let operator = this.ready()?;
    let mut client_ids = Vec::new();
    let mut outcome = Ok(());
    for some in request.client_ids.chunks(LOOKUPS_AT_ONCE) {
        let delete = async |client: &String| {
            scope.check_session(&operator, client).await?;
            delete_if_offline(&operator, client).await
        };
        let results = join_all(some.iter().map(delete)).await;
        for (client, result) in some.iter().zip(results) {
            match result {
                Ok(true) => client_ids.push(client),
                Ok(false) => {}
                Err(error) => outcome = Err(error),
            }
        }
        if outcome.is_err() {
            break;
        }
    }
    let deleted = client_ids.len();
    info!(target: "audit", event = "sessions deleted", deleted, client_ids = ?client_ids);
    outcome.map(|()| Json(DeletedSessions { deleted }))
}

async fn delete_if_offline(operator: &Operator, client: &str) -> Result<bool, AdminError> {
    let cluster = operator.cluster();
    // Unknown and connected clients need no log entry. The shard checks again.
    let session = cluster.ops().session(client, 0).await.map_err(silent_shard)?;
    if session.is_none_or(|session| session.facts.connected) {
        return Ok(false);
    }
    let ended = cluster.sessions().end_offline_session(client).await;
    ended.map_err(AdminError::unavailable)
}

pub(super) fn silent_shard(ShardUnavailable(shard): ShardUnavailable) -> AdminError {
    AdminError::Unavailable(format!("no node with a replica of shard {shard} responded"))
}

pub(super) fn unknown_client(client: &str) -> AdminError {
    AdminError::NotFound(format!("client `{client}` is not connected and has no session"))
}

/// The node that the client is connected to.
fn connected_to(facts: &SessionFacts) -> Option<NodeId> {
    facts
        .owner
        .filter(|_| facts.connected)
        .map(|owner| owner.node_id())
}

fn client_view(
    operator: &Operator,
    names: &MemberNames,
    blind: &Blind,
    facts: SessionFacts,
    summary: Option<ConnectionSummary>,
) -> ClientView {
    let node = connected_to(&facts);
    let now_ms = operator.now_ms();
    let left = |at: u64| at.saturating_sub(now_ms) / 1000;
    let non_persistent = summary.as_ref().map_or(0, |summary| summary.subscriptions);
    let shard = operator.cluster().shards().shard_of_client(&facts.client);
    ClientView {
        shard: shard.into(),
        is_last_known: blind.to_session(shard.0, node),
        client_id: facts.client,
        connected: facts.connected,
        node: node.map(|node| names.get(node)),
        node_id: node.map(|node| node.to_string()),
        epoch: facts.owner.unwrap_or_default().epoch.to_string(),
        user: cluster::shown_user(&facts.user).into_owned(),
        persistent: facts.expiry_s > 0,
        subscriptions: facts.subscriptions + u64::from(non_persistent),
        queued_messages: facts.queued_messages,
        queued_bytes: facts.queued_bytes,
        expires_in_s: facts.expires_at_ms.filter(|_| !facts.connected).map(left),
        address: summary.map(|summary| summary.address),
        last_disconnect: facts.last_disconnect.map(|last| disconnect_view(operator, last)),
    }
}

pub(super) fn disconnect_view(operator: &Operator, last: cluster::proto::LastDisconnect) -> LastDisconnect {
    LastDisconnect {
        at_ms: operator.date_of(last.at_ms).unix_ms(),
        ago_s: operator.now_ms().saturating_sub(last.at_ms) / 1000,
        reason: last.reason().as_str().to_owned(),
        text: last.reason().description().to_owned(),
        reason_code: last.reason_code,
    }
}

fn connection_view(facts: ConnectionFacts) -> ConnectionView {
    ConnectionView {
        address: facts.address,
        listener: facts.listener,
        protocol: facts.protocol,
        keep_alive_s: facts.keep_alive_s,
        connected_for_s: facts.connected_for_s,
        persistent: facts.persistent,
        in_flight: facts.in_flight,
        traffic: facts.traffic.map(|traffic| ClientTraffic {
            messages_received: traffic.messages_received,
            messages_sent: traffic.messages_sent,
            bytes_received: traffic.bytes_received,
            bytes_sent: traffic.bytes_sent,
            last_packet_ago_s: traffic.last_packet_ago_s.unwrap_or(facts.connected_for_s),
            last_publish_ago_s: traffic.last_publish_ago_s,
        }),
    }
}

/// Asks the node of a connected client for its certificate.
async fn certificate_of(operator: &Operator, session: &SessionFacts) -> Option<ClientCertificate> {
    let ops = operator.cluster().ops();
    let mut authors = ops.authors(std::slice::from_ref(session)).await;
    let names: CertificateNames = authors.remove(&session.client)?.certificate?;
    Some(ClientCertificate {
        common_names: names.common_name,
        dns: names.dns,
        emails: names.email,
        uris: names.uri,
        fingerprint: names.fingerprint,
    })
}

fn will_view(will: WillFacts, now_ms: u64) -> WillView {
    WillView {
        topic: will.topic,
        qos: will.qos as u8,
        retain: will.retain,
        delay_s: will.delay_s,
        grace_s: will.grace_s,
        bytes: will.payload_bytes,
        due_in_s: will.due_ms.map(|at| at.saturating_sub(now_ms) / 1000),
    }
}

fn queued_view(item: &QueuedFacts, session: &SessionFacts, now_ms: u64) -> QueuedView {
    let expires = (item.expires_at_ms != 0).then_some(item.expires_at_ms);
    QueuedView {
        sequence: item.sequence,
        topic: item.topic.clone(),
        bytes: item.payload_bytes,
        qos: item.qos as u8,
        retain: item.retain,
        received: item.received,
        sent_before: item.sequence < session.sent_before,
        receipt_id: item.receipt_id.clone(),
        expires_in_s: expires.map(|at| at.saturating_sub(now_ms) / 1000),
    }
}
