//! Assignment of an outbox's QoS 2 messages to members of shared subscriptions. The choice is
//! committed before a message is sent, so that a repetition on any node reaches the same member.

use cluster::proto::{Assignment, Assignments, shard_command::Command, shard_response::Response};
use cluster::{OutboxMessage, ProposeError, ShardId, fault};

use crate::routing::backlog::GroupRoute;
use crate::routing::dispatcher::Dispatcher;
use crate::routing::handover;
use crate::routing::message::from_stored;
use crate::routing::share::MemberRoute;

/// Commits the members for these messages, and keeps them for `Publisher`.
pub(crate) async fn assign(
    dispatcher: &Dispatcher,
    shard: ShardId,
    messages: &[OutboxMessage],
) -> Result<(), ProposeError> {
    fault!(dispatcher.cluster.faults(), chooses_again => return Ok(()));
    let has_groups =
        dispatcher.router.groups() > 0 || messages.iter().any(|message| message.share().is_some());
    if !has_groups {
        return Ok(());
    }
    let messages = messages
        .iter()
        .filter(|message| message.publication.qos == 2 && message.publication.timer.is_none());
    let assignments: Vec<Assignment> = messages
        .flat_map(|message| choose(dispatcher, shard, message))
        .collect();
    if assignments.is_empty() {
        return Ok(());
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
    Ok(())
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
            // An earlier assignment to a member stays, and the answer names it.
            return Some(Assignment {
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
            shard: match chosen.place {
                MemberRoute::Shard(shard) => Some(shard.into()),
                _ => None,
            },
        })
    };
    groups.into_iter().filter_map(assign).collect()
}
