//! The routes that show and change the access rules.

use std::collections::HashSet;

use access::rules::Rules;
use access_lists::rule_warnings;
use api::{NewRules, ProposedRules, RulesHistory, RulesPreview, RulesRollback, RulesVersion, RulesView};
use broker::config::WideSubscriptions;
use cluster::proto::{ChangeAccess, EarlierRules, RulesChange};
use cluster::tag;

use super::preview::{self, Comparison};
use super::{Changed, Conditional, Lists, invalid, on_worker};
use crate::error::AdminError;
use crate::http::{Json, Reply};
use crate::node::ThisNode;
use crate::routes::conditions::{Tagged, etag};
use crate::routes::saved::Lines;

const STALE_FILE: &str = "this node has failed to load its changed files, so the previous version of the file \
    of rules applies: `flotilla ctl config reload` shows the mistakes";

pub(crate) async fn rules(lists: Lists) -> Result<Tagged<Json<RulesView>>, AdminError> {
    let mut view = list(&lists);
    let is_file_stale = view.file.is_some() && lists.cluster.ops().has_failed_reload();
    let warned = tokio::task::spawn_blocking(move || {
        view.warnings = rule_warnings::of_text(&view.items.join("\n"), "", lists.around.hazards);
        if is_file_stale {
            view.warnings.push(STALE_FILE.to_owned());
        }
        Tagged(Some(view.etag.clone()), Json(view))
    });
    warned.await.map_err(AdminError::unavailable)
}

/// The rules without their warnings.
pub(super) fn list(lists: &Lists) -> RulesView {
    let rules = lists.read(|state| state.rules().clone());
    RulesView {
        enabled: rules.text.is_some(),
        revision: rules.revision,
        etag: etag(tag::of_rules(rules.text.as_deref())),
        items: rules.text().lines().map(str::to_owned).collect(),
        file: lists.rules_file.clone(),
        warnings: Vec::new(),
    }
}

pub(crate) async fn set_rules(
    Conditional(lists): Conditional,
    Lines(lines): Lines,
    Json(new): Json<NewRules>,
) -> Changed {
    let mut change = on_worker(move || change(Some(&new.items), new.revision)).await?;
    change.line = lines.first().copied();
    lists.commit(change).await
}

pub(crate) async fn disable_rules(Conditional(lists): Conditional) -> Changed {
    lists.commit(change(None, None).map_err(invalid)?).await
}

pub(crate) async fn preview_rules(
    this: ThisNode,
    lists: Lists,
    Json(new): Json<ProposedRules>,
) -> Reply<RulesPreview> {
    preview(&this, &lists, new.items).await
}

pub(super) async fn preview(
    this: &ThisNode,
    lists: &Lists,
    lines: Option<Vec<String>>,
) -> Reply<RulesPreview> {
    let change = on_worker(move || change(lines.as_deref(), None)).await?;
    let (change, review) = lists.review(change).await?;
    let texts = [
        lists.read(|state| state.rules().text.clone()),
        change.rules.and_then(|rules| rules.text),
    ];
    // Rules that this version cannot read allow nothing.
    let parse = |text: Option<String>| text.map(|text| Rules::parse(&text).unwrap_or_default());
    let [before, after] = on_worker(move || Ok(texts.map(parse))).await?;
    let comparison = Comparison {
        operator: this.operator()?,
        before,
        after,
        accepts_wide: this.config.auth.wide_subscriptions == WideSubscriptions::Filter,
    };
    Ok(Json(RulesPreview {
        warnings: review.warnings,
        ..preview::run(comparison).await?
    }))
}

pub(crate) async fn rules_history(lists: Lists) -> Reply<RulesHistory> {
    let (present, earlier): (_, Vec<EarlierRules>) =
        lists.read(|state| (state.rules().clone(), state.earlier_rules().cloned().collect()));
    let now_ms = lists.now_ms();
    let history = on_worker(move || {
        let present_lines: HashSet<&str> = present.text().lines().collect();
        let version = |rules: &EarlierRules| {
            let lines: HashSet<&str> = rules.text().lines().collect();
            RulesVersion {
                revision: rules.revision,
                replaced_ago_s: now_ms.saturating_sub(rules.replaced_ms) / 1000,
                enabled: rules.text.is_some(),
                items: rules.text().lines().map(str::to_owned).collect(),
                restores: lines.difference(&present_lines).count(),
                removes: present_lines.difference(&lines).count(),
            }
        };
        Ok(RulesHistory {
            revision: present.revision,
            items: earlier.iter().map(version).collect(),
        })
    });
    history.await.map(Json)
}

pub(crate) async fn roll_back_rules(
    Conditional(lists): Conditional,
    Json(rollback): Json<RulesRollback>,
) -> Changed {
    let rules = lists.read(|state| {
        let is_meant = |rules: &&EarlierRules| rollback.to.is_none_or(|revision| revision == rules.revision);
        Some(RulesChange {
            text: state.earlier_rules().find(is_meant)?.text.clone(),
            revision: rollback.revision.or(Some(state.rules().revision)),
        })
    });
    if rules.is_none() {
        let reason = "no such earlier version: `flotilla ctl rules history` lists them";
        return Err(AdminError::NotFound(reason.to_owned()));
    }
    let change = ChangeAccess {
        rules,
        ..ChangeAccess::default()
    };
    lists.commit(change).await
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
