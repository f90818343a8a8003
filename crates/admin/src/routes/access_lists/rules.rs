//! The routes that show and change the access rules.

use api::{NewRules, RulesView};
use axum::response::NoContent;
use cluster::proto::{ChangeAccess, RulesChange};
use utoipa_axum::routes;

use super::{Lists, Routes, invalid, on_worker};
use crate::http::{Done, Json};

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(rules, set_rules, disable_rules))
}

/// The access rules that are stored in the cluster.
#[utoipa::path(get, path = "/api/v1/rules", responses((status = 200, body = RulesView)))]
async fn rules(lists: Lists) -> Json<RulesView> {
    Json(list(&lists))
}

pub(super) fn list(lists: &Lists) -> RulesView {
    let rules = lists.cluster.read_access(|state| state.rules().clone());
    RulesView {
        enabled: rules.text.is_some(),
        revision: rules.revision,
        items: rules.text().lines().map(str::to_owned).collect(),
        file: lists.rules_file.clone(),
    }
}

/// Replaces the rules.
#[utoipa::path(
    put, path = "/api/v1/rules",
    request_body = NewRules,
    responses((status = 204, description = "In force on all nodes."), (status = 409)),
)]
async fn set_rules(lists: Lists, Json(new): Json<NewRules>) -> Done {
    let change = on_worker(move || change(Some(&new.items), new.revision)).await?;
    lists.commit(change).await.map(|()| NoContent)
}

/// Removes the list of rules.
///
/// Everything is allowed then, unless there is a rules file.
#[utoipa::path(
    delete, path = "/api/v1/rules",
    responses((status = 204, description = "In force on all nodes.")),
)]
async fn disable_rules(lists: Lists) -> Done {
    let change = change(None, None).map_err(invalid)?;
    lists.commit(change).await.map(|()| NoContent)
}

/// The command that replaces the rules if they still have this revision. Without lines, it switches
/// them off.
pub(super) fn change(lines: Option<&[String]>, revision: Option<u64>) -> anyhow::Result<ChangeAccess> {
    let text = lines.map(access_lists::rules::checked_text).transpose()?;
    Ok(ChangeAccess {
        rules: Some(RulesChange { text, revision }),
        ..ChangeAccess::default()
    })
}
