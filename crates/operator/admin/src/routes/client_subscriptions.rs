//! Adds and removes the subscriptions of a session.

use api::{NewSubscription, OneSubscription};
use axum::extract::Path;
use axum::response::NoContent;
use broker::operator::ChangeError;
use cluster::proto::ChangeSubscription;
use mqtt_topic::expand_queue;
use tracing::info;

use super::warned::Warned;
use crate::error::AdminError;
use crate::http::{Done, Json, Query};
use crate::node::{Node, ThisNode};
use crate::scope::Scope;

pub(crate) async fn subscribe_client(
    scope: Scope,
    this: ThisNode,
    Path(client): Path<String>,
    Json(request): Json<NewSubscription>,
) -> Result<Warned<NoContent>, AdminError> {
    scope.check_session(&this.operator()?, &client).await?;
    let qos = request.qos.unwrap_or(1);
    if qos > 2 {
        return Err(AdminError::invalid("`qos` must be 0, 1 or 2"));
    }
    change(&this, &scope, &client, &request.filter, Some(qos.into())).await?;
    info!(target: "audit", event = "client subscribed", client_id = ?client, filter = ?request.filter, qos);
    Ok(Warned(
        Vec::from_iter(this.config.doubt_about_filter(&request.filter)),
        NoContent,
    ))
}

pub(crate) async fn unsubscribe_client(
    scope: Scope,
    this: ThisNode,
    Path(client): Path<String>,
    Query(query): Query<OneSubscription>,
) -> Done {
    scope.check_session(&this.operator()?, &client).await?;
    change(&this, &scope, &client, &query.filter, None).await?;
    info!(target: "audit", event = "client unsubscribed", client_id = ?client, filter = ?query.filter);
    Ok(NoContent)
}

async fn change(
    this: &Node,
    scope: &Scope,
    client: &str,
    filter: &str,
    qos: Option<u32>,
) -> Result<(), AdminError> {
    let change = ChangeSubscription {
        client: client.to_owned(),
        filter: expand_queue(filter).to_string(),
        qos,
    };
    let changed = this.ready()?.change_subscription(change, scope.tenant()).await;
    changed.map_err(|error| match error {
        ChangeError::NotFound(reason) => AdminError::NotFound(format!("client `{client}` {reason}")),
        ChangeError::Refused(reason) => AdminError::Invalid(reason),
        ChangeError::Unconfirmed => AdminError::unavailable(
            "the change was not confirmed, and the client may have reconnected: try again",
        ),
    })
}
