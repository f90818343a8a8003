//! Cancelling a queued command, by its id or its idempotency key.

use api::{CancelCommand, CancelledCommand, LIMIT_MAX};
use axum::Extension;
use broker::operator::{IdempotencyKey, Operator};
use cluster::ShardUnavailable;
use cluster::proto::{Cancellation, CommandQuery};
use parking_lot::Mutex;
use tracing::info;

use crate::access::Granted;
use crate::error::AdminError;
use crate::http::{Json, Reply};
use crate::node::ThisNode;
use crate::scope::Scope;

/// Longer than any id that the broker makes.
const ID_BYTES_MAX: usize = 100;
const NEEDS_TENANT: &str = "`sender` needs its tenant: write `TENANT/user:NAME`, or `/user:NAME` for none";

pub(crate) async fn cancel_command(
    scope: Scope,
    this: ThisNode,
    Extension(granted): Extension<Granted>,
    Json(request): Json<CancelCommand>,
) -> Reply<CancelledCommand> {
    let mut query = query_of(&scope, &request)?;
    let operator = this.ready()?;
    let mut answer = CancelledCommand::default();
    if let Some(text) = request.idempotency_key {
        let mut key = granted.key(text);
        if let Some(sender) = request.sender {
            key.sender.clone_from(&sender);
            if key.tenant.is_empty() && operator.tenant_settings().is_on() {
                // A guess at the tenant would close another key, and report that as a success.
                let parts = sender.split_once('/').filter(|(name, _)| !name.contains(':'));
                let (tenant, sender) = parts.ok_or_else(|| AdminError::invalid(NEEDS_TENANT))?;
                (key.tenant, key.sender) = (tenant.to_owned(), sender.to_owned());
            }
        }
        cancel_key(&operator, &key, &mut query, &mut answer).await?;
    }
    if query.id.is_empty() {
        return Ok(Json(answer));
    }
    let cluster = operator.cluster();
    let answer = Mutex::new(answer);
    let report = |client: &str, result| count(&mut answer.lock(), client, result);
    let ended = cluster.ops().cancel_command(&query, &report).await;
    let mut answer = answer.into_inner();
    let cancelled = answer.cancelled;
    info!(target: "audit", event = "command cancelled", id = ?query.id, client_id = ?query.client, cancelled);
    ended.map_err(|ShardUnavailable(shard)| {
        AdminError::Unavailable(format!(
            "shard {shard} did not answer, so the command may still be queued there: repeat the request. \
             So far it is cancelled for {cancelled} receivers"
        ))
    })?;
    answer.may_have_been_sent_to.sort_unstable();
    Ok(Json(answer))
}

/// Cancels an unused key or the timer of a used one, and puts the id of its message into `query`.
async fn cancel_key(
    operator: &Operator,
    key: &IdempotencyKey,
    query: &mut CommandQuery,
    answer: &mut CancelledCommand,
) -> Result<(), AdminError> {
    let first = operator.close_key(key).await.map_err(AdminError::Unavailable)?;
    answer.key_was_unused = first.is_cancelled;
    if !first.timer.is_empty() {
        let cancelled = operator.cancel_timers(vec![first.timer]).await;
        answer.cancelled = cancelled.map_err(AdminError::unavailable)?;
    } else if first.id.is_empty() && !first.is_cancelled {
        let reason = "the message has no receipts, so it cannot be cancelled: add its topic to mqtt.receipts";
        return Err(AdminError::Conflict(reason.to_owned()));
    }
    info!(target: "audit", event = "key cancelled", key = ?key.text, sender = ?key.sender, timers = answer.cancelled);
    query.id = first.id;
    Ok(())
}

fn query_of(scope: &Scope, request: &CancelCommand) -> Result<CommandQuery, AdminError> {
    if let Some(key) = &request.idempotency_key {
        // An unused key and a timer can only be cancelled for all receivers.
        if key.is_empty() || !request.id.is_empty() || request.client_id.is_some() {
            let reason = "`idempotency_key` must not be empty, and excludes `id` and `client_id`";
            return Err(AdminError::invalid(reason));
        }
    } else if !(1..=ID_BYTES_MAX).contains(&request.id.len()) {
        return Err(AdminError::invalid("`id` is not the id of a command"));
    }
    if let Some(client) = &request.client_id {
        scope.check_client(client)?;
        if client.is_empty() {
            return Err(AdminError::invalid(
                "`client_id` is empty: leave it out to cancel for all receivers",
            ));
        }
    }
    Ok(CommandQuery {
        id: request.id.clone(),
        client: request.client_id.clone().unwrap_or_default(),
        prefix: scope.prefix(),
        after: String::new(),
    })
}

fn count(answer: &mut CancelledCommand, client: &str, result: Cancellation) {
    match result {
        Cancellation::NotQueued => {}
        Cancellation::Cancelled => answer.cancelled += 1,
        Cancellation::MayHaveBeenSent => {
            answer.may_have_been_sent += 1;
            if answer.may_have_been_sent_to.len() < LIMIT_MAX {
                answer.may_have_been_sent_to.push(client.to_owned());
            }
        }
    }
}
