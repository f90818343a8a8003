//! Integrations for the API: list, pause, resume, and skip or try one message.

use api::encoding::decode;
use api::{
    IntegrationList, IntegrationView, IntegrationsQuery, OneIntegration, RetriedMessage, SkipRequest,
    TrialMessage, TrialResult,
};
use axum::response::NoContent;
use broker::operator::Operator;
use cluster::proto::{self, DeadLetter, Election, Publication, Stream, change_integration::Field};
use cluster::{NodeId, StreamStatus};
use tracing::info;

use super::{change_integration, failure, not_found, stream_view};
use crate::error::AdminError;
use crate::http::{Done, Json, Query, Reply};
use crate::last_known::stream_status;
use crate::node::{MemberNames, ThisNode};
use crate::routes::comparison::sorted_names;
use crate::stream_metrics::integration_state;

pub(crate) async fn integrations(
    this: ThisNode,
    Query(query): Query<IntegrationsQuery>,
) -> Reply<IntegrationList> {
    let operator = this.operator()?;
    let all = stream_status(&operator).await;
    let names = MemberNames::of(&operator);
    let views = all.iter().filter_map(|status| view(&operator, &names, status));
    let is_wanted = |view: &IntegrationView| query.name.as_ref().is_none_or(|name| *name == view.name);
    let integrations: Vec<_> = views.filter(is_wanted).collect();
    match query.name {
        Some(name) if integrations.is_empty() => Err(not_found(&stream_name(&name))),
        _ => Ok(Json(IntegrationList { integrations })),
    }
}

pub(crate) async fn pause_integration(this: ThisNode, Json(request): Json<OneIntegration>) -> Done {
    let operator = this.ready()?;
    change_integration(&operator, &stream_name(&request.name), Field::IsPaused(true)).await?;
    info!(target: "audit", event = "integration paused", name = ?request.name);
    Ok(NoContent)
}

pub(crate) async fn resume_integration(this: ThisNode, Json(request): Json<OneIntegration>) -> Done {
    let operator = this.ready()?;
    change_integration(&operator, &stream_name(&request.name), Field::IsPaused(false)).await?;
    info!(target: "audit", event = "integration resumed", name = ?request.name);
    Ok(NoContent)
}

pub(crate) async fn skip_message(this: ThisNode, Json(request): Json<SkipRequest>) -> Reply<RetriedMessage> {
    let operator = this.ready()?;
    let name = stream_name(&request.name);
    let status = status_of(&operator, &name).await?;
    let is_meant = |message: &&proto::RetriedMessage| request.id.as_ref().is_none_or(|id| *id == message.id);
    let not_retried = || {
        AdminError::Conflict(format!(
            "{:?} is retrying no such message: see `flotilla ctl integrations show`",
            request.name
        ))
    };
    let message = retried(&status).filter(is_meant).ok_or_else(not_retried)?;
    let letter = DeadLetter {
        offset: message.offset,
        deliveries: message.attempts,
        member: name.clone(),
        failed_at_ms: operator.now_ms(),
        answer: format!("skipped by an operator after: {}", message.answer),
    };
    let streams = operator.cluster().streams();
    let skipped = streams
        .skip(&status.stream, message.partition as usize, letter)
        .await;
    if !skipped.map_err(|error| failure(&name, &error))? {
        return Err(not_retried());
    }
    info!(target: "audit", event = "integration skipped a message", name = ?request.name, id = message.id);
    Ok(Json(retried_view(message)))
}

pub(crate) async fn try_integration(this: ThisNode, Json(request): Json<TrialMessage>) -> Reply<TrialResult> {
    let payload = decode(&request.payload, request.encoding);
    let payload = payload.ok_or_else(|| AdminError::invalid("`payload` is not base64"))?;
    let message = this.operator()?.checked_message(Publication {
        topic: request.topic,
        payload: payload.into(),
        qos: 1,
        publisher: request.client_id,
        ..Publication::default()
    });
    let name = request.name;
    let message = message.map_err(AdminError::Invalid)?;
    let result = (this.process.try_integration)(name.clone(), message).await;
    let missing = || AdminError::NotFound(format!("this node's configuration has no integration {name:?}"));
    let result = result.ok_or_else(missing)?;
    info!(target: "audit", event = "integration tried", name = ?name, id = result.id,
        is_delivered = result.is_delivered);
    Ok(Json(result))
}

/// An integration with an entry would begin again at once, without its backlog.
pub(super) async fn refuse_if_configured(operator: &Operator, name: &str) -> Result<(), AdminError> {
    let Some(integration) = name.strip_prefix(Stream::INTEGRATION_PREFIX) else {
        return Ok(());
    };
    match election(&status_of(operator, name).await?) {
        Some(election) if election.candidates > 0 => Err(AdminError::Conflict(format!(
            "a node still has the integration {integration:?}: remove its section from all configurations \
             first, or rewind it to `now` to skip its backlog"
        ))),
        Some(election) if election.is_settled => Ok(()),
        _ => Err(AdminError::Unavailable(format!(
            "it is not known yet whether a node has the integration {integration:?}: try again"
        ))),
    }
}

fn stream_name(integration: &str) -> String {
    format!("{}{integration}", Stream::INTEGRATION_PREFIX)
}

fn election(status: &StreamStatus) -> Option<&Election> {
    status.partitions.first()?.as_ref()?.election.as_ref()
}

async fn status_of(operator: &Operator, name: &str) -> Result<StreamStatus, AdminError> {
    let all = operator.cluster().streams().status().await;
    all.into_iter()
        .find(|status| status.stream.name == name)
        .ok_or_else(|| not_found(name))
}

fn retried(status: &StreamStatus) -> Option<&proto::RetriedMessage> {
    election(status)?.report.as_ref()?.retried.as_ref()
}

fn retried_view(message: &proto::RetriedMessage) -> RetriedMessage {
    RetriedMessage {
        id: message.id.clone(),
        topic: message.topic.clone(),
        client_id: message.client.clone(),
        answer: message.answer.clone(),
        attempts: message.attempts,
    }
}

fn view(operator: &Operator, names: &MemberNames, status: &StreamStatus) -> Option<IntegrationView> {
    let name = status.stream.integration()?;
    let election = election(status);
    let report = election
        .and_then(|election| election.report.clone())
        .unwrap_or_default();
    let is_run = election.is_some_and(|election| election.runner != 0 && election.runner == report.node);
    let has_error = !report.error.is_empty();
    let state = match integration_state(&status.stream, election) {
        // It does not deliver the messages of a lost partition.
        "running" if status.partitions.contains(&None) => "unknown",
        state => state,
    };
    let runner = NodeId(election.map_or(0, |election| election.runner));
    let unlike = operator.cluster().ops().comparison().nodes_unlike(runner, name);
    Some(IntegrationView {
        name: name.to_owned(),
        state: state.to_owned(),
        kind: report.kind,
        target: report.target,
        node: is_run.then_some(report.node_name),
        differing_nodes: sorted_names(names, &unlike),
        last_error: has_error.then_some(report.error),
        last_error_at_ms: has_error.then_some(report.error_at_ms),
        retried: retried(status).map(retried_view),
        hints: report.hints,
        received: report.received,
        refused: report.refused,
        received_per_second: if is_run { report.received_per_second } else { 0.0 },
        lag_records: report.lag_records.filter(|_| is_run),
        stream: stream_view(status, Vec::new(), operator.now_ms()),
    })
}
