//! The retained topics as a tree, and advice for a topic that has no retained message.

use api::{Page, TreeEntry, TreeQuery, limit_of};
use broker::config::Config;
use broker::operator::Operator;
use cluster::proto::{LevelEntry, LevelQuery, Publication};

use super::messages::{SHOWN_BYTES, retained_view};
use crate::error::AdminError;
use crate::http::{Json, Query, Reply, end_page};
use crate::node::ThisNode;
use crate::scope::Scope;

pub(crate) async fn retained_tree(
    scope: Scope,
    this: ThisNode,
    Query(query): Query<TreeQuery>,
) -> Reply<Page<TreeEntry>> {
    let operator = this.operator()?;
    let ops = operator.cluster().ops();
    let branch = query.branch.trim_end_matches('#');
    if branch.contains(['+', '#']) {
        let reason = "a branch has no wildcards: write it as `site/7`, or list messages with a filter";
        return Err(AdminError::invalid(reason));
    }
    let limit = limit_of(query.limit);
    let prefix = if branch.is_empty() {
        scope.prefix()
    } else {
        as_prefix(branch)
    };
    scope.check_topic(&prefix)?;
    let mut entries = Vec::new();
    if prefix != branch && scope.has_topic(branch) && query.after.is_empty() {
        entries = ops.retained_level(&first_entry(branch)).await.items;
        entries.retain(|entry| entry.topic == branch);
    }
    let level = LevelQuery {
        prefix,
        after: query.after,
        // One more than requested shows whether there is another page.
        limit: limit as u64 + 1,
    };
    let found = ops.retained_level(&level).await;
    entries.extend(found.items);
    let next = end_page(&mut entries, limit, |last| last.topic.clone());
    let is_empty = entries.is_empty() && level.after.is_empty() && !branch.is_empty();
    Ok(Json(Page {
        covers: this.covers(&operator, found.shards),
        notes: Vec::from_iter(tenant_advice(&this.config).filter(|_| is_empty)),
        items: entries.into_iter().map(|entry| view(&operator, entry)).collect(),
        next,
    }))
}

/// Says that a topic or filter matches no retained message, and what may have been meant.
pub(super) async fn nothing_matches(operator: &Operator, config: &Config, filter: &str) -> String {
    let prefix = as_prefix(filter);
    let ops = operator.cluster().ops();
    let below = ops.retained_level(&first_entry(&prefix)).await;
    let advice = if below.items.is_empty() {
        tenant_advice(config).unwrap_or_else(|| "`flotilla ctl retained tree` shows the topics.".to_owned())
    } else {
        format!("There are some below it: use the filter `{prefix}#`.")
    };
    format!("No retained message matches `{filter}`. {advice}")
}

/// Advice for a name that matches nothing, if the cluster has tenants.
pub(super) fn tenant_advice(config: &Config) -> Option<String> {
    let advice = "The topics and client ids of a tenant begin with its name, as in `acme/site/7`, and its `$` \
                  topics with `$tenant/acme/`.";
    config.tenants.is_on().then(|| advice.to_owned())
}

fn as_prefix(branch: &str) -> String {
    if branch.is_empty() || branch.ends_with('/') {
        branch.to_owned()
    } else {
        format!("{branch}/")
    }
}

fn first_entry(prefix: &str) -> LevelQuery {
    LevelQuery {
        prefix: prefix.to_owned(),
        after: String::new(),
        limit: 1,
    }
}

fn view(operator: &Operator, entry: LevelEntry) -> TreeEntry {
    let message = entry.message.map(|message| {
        let topic = entry.topic.clone();
        let mut view = retained_view(operator, &Publication { topic, ..message }, Some(SHOWN_BYTES));
        view.message.bytes = entry.payload_bytes;
        // The entry has only a part of the message, whose tag would never match.
        view.etag.clear();
        view
    });
    TreeEntry {
        topic: entry.topic,
        count: entry.count.max(1),
        message,
    }
}
