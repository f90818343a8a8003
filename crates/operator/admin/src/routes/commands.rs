//! Cancelling a queued command.

use api::{CancelCommand, CancelledCommand, LIMIT_MAX};
use cluster::ShardUnavailable;
use cluster::proto::{Cancellation, CommandQuery};
use parking_lot::Mutex;
use tracing::info;

use crate::error::AdminError;
use crate::http::{Json, Reply};
use crate::node::ThisNode;
use crate::scope::Scope;

/// Longer than any id that the broker makes.
const ID_BYTES_MAX: usize = 100;

pub(crate) async fn cancel_command(
    scope: Scope,
    this: ThisNode,
    Json(request): Json<CancelCommand>,
) -> Reply<CancelledCommand> {
    let query = query_of(&scope, request)?;
    let operator = this.ready()?;
    let cluster = operator.cluster();
    let answer = Mutex::new(CancelledCommand::default());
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

fn query_of(scope: &Scope, request: CancelCommand) -> Result<CommandQuery, AdminError> {
    if !(1..=ID_BYTES_MAX).contains(&request.id.len()) {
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
        id: request.id,
        client: request.client_id.unwrap_or_default(),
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
