//! Commits where a message of an outbox goes before it is sent, so that a repetition goes the same
//! way.
//!
//! An outbox is a shard's replicated list of messages to publish. Suppose its leader gives a QoS 2
//! message to member `a` of a shared subscription, and fails. The next leader sends the message
//! again, and must not choose `b`. So the shard stores the first choice, and answers later ones
//! with it.
//!
//! A tracked message (one with delivery receipts) likewise keeps the shard that reports whether it
//! has a receiver. Otherwise it could be reported as both delivered and dropped.

use cluster::proto::{Assignment, Assignments, Tracking, shard_command::Command, shard_response::Response};
use cluster::{OutboxKind, OutboxMessage, ProposeError, ShardId, fault};

use crate::routing::backlog::GroupRoute;
use crate::routing::dispatcher::Dispatcher;
use crate::routing::handover;
use crate::routing::lookup::look_up;
use crate::routing::message::from_stored;
use crate::routing::receipts::{only_destination, reports_unmatched};
use crate::routing::share::MemberRoute;

/// Commits the choices for these messages, and keeps them for `Publisher`. Returns whether there
/// were any.
pub(crate) async fn assign(
    dispatcher: &Dispatcher,
    shard: ShardId,
    messages: &[OutboxMessage],
) -> Result<bool, ProposeError> {
    fault!(dispatcher.cluster.faults(), chooses_again => return Ok(false));
    let mut assignments = choose_destinations(dispatcher, messages).await?;
    let has_groups =
        dispatcher.router.groups() > 0 || messages.iter().any(|message| message.share().is_some());
    if has_groups {
        for message in messages {
            // A timer may have been set with a key.
            let is_keyed = matches!(message.kind, OutboxKind::Keyed(_) | OutboxKind::Fired(_));
            if (message.publication.qos == 2 || is_keyed) && message.publication.timer.is_none() {
                assignments.extend(choose(dispatcher, shard, message));
            }
        }
    }
    if assignments.is_empty() {
        return Ok(false);
    }
    let command = cluster::command(Command::Assign(Assignments {
        assignments: assignments.clone(),
    }));
    let answer = dispatcher.cluster.shards().request(shard, command).await?;
    let Some(Response::Assigned(earlier)) = answer.response else {
        // Another leader has delivered the messages.
        return Err(ProposeError::Busy);
    };
    dispatcher
        .outbox_dedup
        .assign(shard, assignments.into_iter().chain(earlier.assignments));
    Ok(true)
}

/// Names the only destination of each tracked message, or states that it has no single one.
async fn choose_destinations(
    dispatcher: &Dispatcher,
    messages: &[OutboxMessage],
) -> Result<Vec<Assignment>, ProposeError> {
    if dispatcher.tracked.is_empty() {
        return Ok(Vec::new());
    }
    let mut tracked = Vec::new();
    let mut topics = Vec::new();
    for outboxed in messages {
        if outboxed.share().is_none()
            && outboxed.publication.timer.is_none()
            && let Some(message) = from_stored(&outboxed.publication)
            && dispatcher.tracked.tracking(&message) != Tracking::None
            && reports_unmatched(&message)
        {
            topics.push(message.publication.topic().clone());
            tracked.push((outboxed.number, message));
        }
    }
    let routes = look_up(dispatcher, topics).await;
    let mut assignments = Vec::new();
    for (number, message) in tracked {
        let route = routes
            .get(message.publication.topic())
            .ok_or(ProposeError::Busy)?;
        assignments.push(Assignment {
            number,
            shard: only_destination(dispatcher, &message, &route).map(u32::from),
            ..Assignment::default()
        });
    }
    Ok(assignments)
}

/// Chooses a member of each shared subscription that gets a message.
fn choose(dispatcher: &Dispatcher, shard: ShardId, outboxed: &OutboxMessage) -> Vec<Assignment> {
    let stored = &outboxed.publication;
    let router = &dispatcher.router;
    let Some(message) = from_stored(stored) else {
        return Vec::new();
    };
    let groups: Vec<GroupRoute> = match outboxed.share() {
        Some(name) => router
            .group_route(name, &dispatcher.cluster)
            .into_iter()
            .collect(),
        None => router.route(&stored.topic, &dispatcher.cluster).groups,
    };
    let assign = |route: GroupRoute| {
        let group = route.members;
        if route.backlog.is_some() {
            // A group with a backlog needs no member, but one may have been chosen earlier. An
            // assignment without a client makes the shard answer with that choice.
            let may_have_member = outboxed.share().is_some() || !outboxed.is_first_attempt;
            return may_have_member.then(|| Assignment {
                number: outboxed.number,
                share_filter: group.name.to_string(),
                ..Assignment::default()
            });
        }
        let gone = outboxed
            .share()
            .map(|_| handover::gone(dispatcher, &group, shard));
        let choose = |except: &[_]| handover::choose(dispatcher, &group, &stored.publisher, &message, except);
        let chosen = choose(&gone.unwrap_or_default()).or_else(|| choose(&[]))?;
        Some(Assignment {
            number: outboxed.number,
            share_filter: group.name.to_string(),
            client: chosen.client.to_string(),
            shard: match chosen.route {
                MemberRoute::Shard(shard) => Some(shard.into()),
                _ => None,
            },
        })
    };
    groups.into_iter().filter_map(assign).collect()
}
