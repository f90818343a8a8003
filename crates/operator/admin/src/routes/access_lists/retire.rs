//! Retires a device: its user, session, will, timers and retained messages.

use api::{Retire, Retired};
use axum::extract::Path;
use broker::operator::{Disconnected, Operator};
use cluster::proto::SessionQuery;
use mqtt_topic::TopicFilter;
use tracing::info;

use super::{Lists, timers, users};
use crate::error::AdminError;
use crate::http::{Json, Reply, check_count};
use crate::node::ThisNode;
use crate::scope::Scope;

/// A device has few topics. A filter that matches more is most likely a mistake.
const RETAINED_MAX: usize = 1000;

pub(crate) async fn retire(
    scope: Scope,
    this: ThisNode,
    lists: Lists,
    Path(client): Path<String>,
    Json(mut request): Json<Retire>,
) -> Reply<Retired> {
    let operator = this.ready()?;
    scope.check_session(&operator, &client).await?;
    request
        .user
        .iter()
        .try_for_each(|user| scope.check_removal(&operator, user))?;
    for filter in &mut request.retained {
        *filter = scope.narrow(filter)?;
    }
    let sessions = operator.cluster().sessions();
    let session = operator.cluster().ops().session(&client, 0).await;
    let session = session.map_err(|_| AdminError::unavailable("the session's shard did not respond"))?;
    let logged_in_as = session.map(|session| session.facts.user);
    let user = user_to_remove(&operator, &scope, (&client, logged_in_as.as_deref()), &request).await?;
    // Refuses wrong filters before anything changes.
    retained_topics(&operator, &request.retained).await?;
    let had_password = operator.cluster().read_access(|state| {
        let stored = user.as_ref().and_then(|name| state.users().get(name));
        stored.is_some_and(|stored| stored.hashes().is_some())
    });
    let mut notes = Vec::new();
    if let Some(user) = &user {
        users::check_removal(&lists, user).await?;
        // Removing the user closes the connection, which would publish the will.
        let discarded = sessions.discard_will(&client).await;
        discarded.map_err(AdminError::unavailable)?;
        notes = users::remove(&lists, user, false).await?.0;
    }
    // The device may have reconnected with a new will.
    let discarded = sessions.discard_will(&client).await;
    discarded.map_err(AdminError::unavailable)?;
    let ended = operator.disconnect(&client, true).await;
    let ended = ended.map_err(AdminError::unavailable)?;
    let session = logged_in_as.is_some() || ended != Disconnected::Unknown;
    // Timers first, since one may retain a message.
    let timers = operator.cancel_all_timers(timers::of_client(&client)).await;
    let timers = timers.map_err(AdminError::Unavailable)?;
    let retained = retained_topics(&operator, &request.retained).await?;
    if !session && user.is_none() && timers == 0 && retained.is_empty() {
        let reason = format!("client `{client}` has no session, stored user, timer or such retained message");
        return Err(AdminError::NotFound(reason));
    }
    operator
        .delete_retained(&retained)
        .await
        .map_err(AdminError::Unavailable)?;
    info!(target: "audit", event = "client retired", client_id = ?client, user = ?user.as_deref().unwrap_or_default(), timers, retained = retained.len());
    if let Some(user) = &user {
        notes.extend(timers::left_by(&operator, &scope, user, this.config.mqtt.delayed_messages).await);
    }
    let may_return = "No stored password was removed, so the device can connect again. Revoke its password, token \
                      or certificate, or ban its client id.";
    notes.extend((!had_password).then(|| may_return.to_owned()));
    Ok(Json(Retired {
        notes,
        user,
        session,
        timers,
        retained,
    }))
}

/// The stored user to remove. `logged_in_as`: the user of the client's session.
async fn user_to_remove(
    operator: &Operator,
    scope: &Scope,
    (client, logged_in_as): (&str, Option<&str>),
    request: &Retire,
) -> Result<Option<String>, AdminError> {
    let cluster = operator.cluster();
    let is_stored = |name: &str| cluster.read_access(|state| state.users().get(name).is_some());
    let user = logged_in_as.unwrap_or(client);
    match (&request.user, request.keep_user) {
        (Some(_), true) => {
            return Err(AdminError::invalid("`user` and `keep_user` exclude each other"));
        }
        (Some(named), false) if is_stored(named) => return Ok(Some(named.clone())),
        // The repetition of a request that failed half-way finds no user.
        (Some(named), false) if named != user => {
            return Err(AdminError::NotFound(format!(
                "the cluster stores no user `{named}`"
            )));
        }
        (_, keeps) if keeps || !is_stored(user) || scope.check_removal(operator, user).is_err() => {
            return Ok(None);
        }
        _ => {}
    }
    let query = SessionQuery {
        user: Some(user.to_owned()),
        limit: 2,
        ..SessionQuery::default()
    };
    let found = cluster.ops().sessions(&query).await;
    if found.shards < usize::from(cluster.shards().count()) {
        return Err(AdminError::unavailable(
            "a shard did not respond, so other clients of the user are unknown",
        ));
    }
    match found.items.iter().find(|other| other.client != client) {
        Some(other) => {
            let other = if scope.has_client(&other.client) {
                format!("client `{}`", other.client)
            } else {
                "another client".to_owned()
            };
            Err(AdminError::Conflict(format!(
                "{other} also logs in as `{user}`: keep the user, or name it to remove it for all its clients"
            )))
        }
        None => Ok(Some(user.to_owned())),
    }
}

/// The topics with a retained message that match one of the filters.
async fn retained_topics(operator: &Operator, filters: &[String]) -> Result<Vec<String>, AdminError> {
    check_count(filters.len(), "filters")?;
    let mut topics = std::collections::BTreeSet::new();
    for filter in filters {
        TopicFilter::parse(filter.as_str().into())
            .map_err(|error| AdminError::Invalid(format!("`{filter}`: {error}")))?;
        let shards = operator.cluster().shards();
        let found = shards.retained(filter, RETAINED_MAX + 1).await;
        let found = found.map_err(AdminError::unavailable)?;
        topics.extend(found.into_iter().map(|message| message.topic));
        if topics.len() > RETAINED_MAX {
            return Err(AdminError::Invalid(format!(
                "`{filter}`: more than {RETAINED_MAX} retained messages match: name only the device's own topics"
            )));
        }
    }
    Ok(topics.into_iter().collect())
}
