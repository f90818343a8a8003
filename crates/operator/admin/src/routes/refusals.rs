//! Recent refusals of all nodes: refused connections and packets, and closed connections.

use api::{RefusalKindView, RefusalView, Refusals};
use api::{RefusalQuery, limit_of};
use cluster::RefusalKind;
use cluster::proto::{self, Refusal};

use crate::error::AdminError;
use crate::http::{Json, Query, Reply};
use crate::node::{MemberNames, ThisNode};
use crate::scope::Scope;

pub(crate) async fn refusals(
    scope: Scope,
    this: ThisNode,
    Query(query): Query<RefusalQuery>,
) -> Reply<Refusals> {
    let operator = this.operator()?;
    let names = MemberNames::of(&operator);
    let limit = limit_of(query.limit);
    let asked = proto::RefusalQuery {
        client: query.client,
        user: query.user.map(|user| cluster::shown_user(&user).into_owned()),
        address: query.address,
        kind: query
            .kind
            .filter(|kind| !kind.is_empty())
            .map(checked_kind)
            .transpose()?,
        part: query.filter,
        tenant: scope.tenant_name(),
        // One more than requested shows whether there are more.
        limit: limit as u64 + 1,
    };
    let cluster::Gathered { mut found, missing } = operator.cluster().ops().refusals(&asked).await;
    if scope.tenant().is_some() {
        found
            .items
            .iter_mut()
            .for_each(|(_, refused)| hide_reason_of_ban(refused));
    }
    let kinds = RefusalKind::ALL.map(|kind| RefusalKindView {
        kind: kind.as_str().to_owned(),
        description: kind.description().to_owned(),
        count: found.counts.get(kind.as_str()).copied().unwrap_or(0),
    });
    let more = found.items.len() > limit;
    let now_ms = operator.now_ms();
    let items = found.items.into_iter().take(limit);
    Ok(Json(Refusals {
        node: this.name(),
        items: items
            .map(|(node, refused)| view(refused, names.get(node), now_ms))
            .collect(),
        more,
        kinds: kinds.into(),
        notes: names.silence_notes(missing, "its refusals"),
    }))
}

/// The reason of a ban or suspension is an operator's own note. It follows the first colon.
fn hide_reason_of_ban(refused: &mut Refusal) {
    if refused.kind == RefusalKind::Ban.as_str() {
        refused
            .reason
            .truncate(refused.reason.find(": ").unwrap_or(usize::MAX));
        refused.advice = "ask the operator of the cluster".to_owned();
    }
}

fn checked_kind(kind: String) -> Result<String, AdminError> {
    let known = RefusalKind::ALL.map(RefusalKind::as_str);
    if !known.contains(&kind.as_str()) {
        return Err(AdminError::Invalid(format!(
            "`kind` must be one of {}",
            known.join(", ")
        )));
    }
    Ok(kind)
}

fn view(refused: Refusal, node: String, now_ms: u64) -> RefusalView {
    let known = |text: String| (!text.is_empty()).then_some(text);
    RefusalView {
        node,
        ago_s: now_ms.saturating_sub(refused.at_ms) / 1000,
        count: refused.count,
        action: refused.action,
        client_id: refused.client,
        user: cluster::shown_user(&refused.user).into_owned(),
        address: refused.address,
        topic: known(refused.topic),
        kind: refused.kind,
        listener: known(refused.listener),
        advice: known(refused.advice),
        reason_code: refused.reason_code.map(|code| code as u8),
        reason: refused.reason,
        rule_line: refused.rule_line,
    }
}
