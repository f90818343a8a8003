//! The comparison of all nodes' settings and access files.

use api::{ConfigComparison, KeyDifference, PendingKeys, ValueOnNodes};
use cluster::{Comparison, NodeId};

use crate::http::{Json, Reply};
use crate::node::{MemberNames, ThisNode};

pub(crate) async fn compare_config(this: ThisNode) -> Reply<ConfigComparison> {
    let operator = this.operator()?;
    let names = MemberNames::of(&operator);
    let ops = operator.cluster().ops();
    let census = ops.census().await;
    let comparison = ops.compare_settings(&census).await;
    let mut notes = Vec::new();
    for (node, numbers) in &census.members {
        let reason = match (comparison.nodes.contains_key(node), numbers) {
            (true, Some(_)) => continue,
            (true, None) => "did not respond: its last known settings were compared",
            (false, None) => "did not respond, and was not compared",
            (false, Some(_)) => "is starting, and was not compared",
        };
        notes.push(format!("{} {reason}.", names.get(*node)));
    }
    let differences = comparison.differences.iter();
    let failed = comparison.nodes.iter().filter(|(_, one)| one.has_failed_reload);
    Ok(Json(ConfigComparison {
        nodes: sorted_names(&names, comparison.nodes.keys()),
        differences: differences.map(|one| difference_view(&names, one)).collect(),
        needs_restart: pending_keys(&names, &comparison),
        failed_reloads: sorted_names(&names, failed.map(|(node, _)| node)),
        notes,
    }))
}

pub(crate) fn difference_view(names: &MemberNames, difference: &cluster::KeyDifference) -> KeyDifference {
    let values = difference.values.iter().map(|(value, nodes)| ValueOnNodes {
        value: value.as_ref().map(|value| value.shown.clone()),
        nodes: sorted_names(names, nodes),
    });
    KeyDifference {
        key: difference.key.clone(),
        values: values.collect(),
        is_exempt: difference.is_exempt,
    }
}

pub(crate) fn pending_keys(names: &MemberNames, comparison: &Comparison) -> Vec<PendingKeys> {
    let all = comparison.nodes.iter().map(|(node, settings)| PendingKeys {
        node: names.get(*node),
        keys: settings.needs_restart.clone(),
    });
    let mut pending: Vec<_> = all.filter(|pending| !pending.keys.is_empty()).collect();
    pending.sort_by(|one, other| one.node.cmp(&other.node));
    pending
}

pub(crate) fn sorted_names<'a>(
    names: &MemberNames,
    nodes: impl IntoIterator<Item = &'a NodeId>,
) -> Vec<String> {
    let mut all: Vec<String> = nodes.into_iter().map(|node| names.get(*node)).collect();
    all.sort();
    all
}
