//! The story of a client: its last connections on all nodes, its refused logins and dead letters.

use std::cmp::Reverse;

use api::{PastConnection, RefusalQuery, Story};
use axum::extract::Path;
use broker::operator::{Operator, STORY_CONNECTIONS};
use cluster::RefusalKind;
use cluster::{NodeId, proto};

use super::clients::disconnect_view;
use super::refusals::refusals;
use super::streams::dead_letters_of;
use super::tree::tenant_advice;
use crate::error::AdminError;
use crate::http::{Json, Query, Reply};
use crate::node::{MemberNames, ThisNode};
use crate::scope::Scope;

pub(crate) async fn client_story(scope: Scope, this: ThisNode, Path(client): Path<String>) -> Reply<Story> {
    let operator = this.operator()?;
    // The story is also wanted while the session's shard is down.
    if let Err(refusal @ AdminError::Forbidden(_)) = scope.check_session(&operator, &client).await {
        return Err(refusal);
    }
    let names = MemberNames::of(&operator);
    let search = RefusalQuery {
        client: Some(client.clone()),
        ..RefusalQuery::default()
    };
    let (stories, (dead_letters, is_complete), refused) = tokio::join!(
        operator.cluster().ops().stories(&client),
        dead_letters_of(&operator, &scope, &client),
        refusals(scope.clone(), this.clone(), Query(search))
    );
    let refused = refused?.0.items;
    let throttled = refused
        .iter()
        .find(|one| one.kind == RefusalKind::Throttle.as_str());
    let mut notes =
        Vec::from_iter(throttled.map(|one| format!("{} s ago, it was {}.", one.ago_s, one.reason)));
    let logins = refused.into_iter().filter(|one| one.action == "connect");
    let parts = stories.found;
    let since_ms = parts.iter().map(|(_, part)| part.since_ms).max().unwrap_or(0);
    let mut connections: Vec<_> = parts.into_iter().flat_map(|(_, part)| part.connections).collect();
    // Each replica reports a connection whose node was down. That node knows better, if it still
    // can.
    connections.sort_by_key(|one| (Reverse(one.epoch), one.began_ms.is_none()));
    connections.dedup_by(|other, kept| {
        let is_same = other.epoch == kept.epoch;
        // A frozen node notices the end only when it wakes.
        if is_same && other.ending.unwrap_or_default().at_ms < kept.ending.unwrap_or_default().at_ms {
            kept.ending = other.ending;
        }
        is_same
    });
    connections.truncate(STORY_CONNECTIONS);
    notes.extend(names.silence_notes(stories.missing, "the connections that ended there"));
    if !is_complete {
        notes.push("There may be more dead letters: search those of each group by publisher.".to_owned());
    }
    if connections.is_empty() && !client.contains('/') {
        notes.extend(tenant_advice(&this.config));
    }
    let views = connections.into_iter().map(|one| view(&operator, &names, one));
    Ok(Json(Story {
        connections: views.collect(),
        since_ms: operator.date_of(since_ms).unix_ms(),
        dead_letters,
        refused_logins: logins.take(STORY_CONNECTIONS).collect(),
        notes,
    }))
}

fn view(operator: &Operator, names: &MemberNames, past: proto::PastConnection) -> PastConnection {
    let ending = past.ending.unwrap_or_default();
    let known = |text: String| (!text.is_empty()).then_some(text);
    PastConnection {
        node: names.get(NodeId(past.node)),
        user: past.user,
        address: known(past.address),
        listener: known(past.listener),
        lasted_s: past
            .began_ms
            .map(|began_ms| ending.at_ms.saturating_sub(began_ms) / 1000),
        ending: disconnect_view(operator, ending),
    }
}
