//! `flotilla ctl config compare`: the settings and access files that differ between nodes.

use std::process::ExitCode;

use api::{ConfigComparison, routes};
use terminal::{cell, exit_code, plain, table};

use super::Ctl;
use super::list::print_notes;

pub(super) fn show(ctl: &Ctl<'_>) -> anyhow::Result<ExitCode> {
    let comparison = ctl.show(routes::compare_config(), |comparison: &ConfigComparison| {
        let pending = comparison.needs_restart.iter().map(|pending| {
            plain(&format!(
                "{} needs a restart for: {}",
                pending.node,
                pending.keys.join(", ")
            )) + "\n"
        });
        failed_reloads(comparison) + &differences(comparison) + &pending.collect::<String>()
    })?;
    print_notes(&comparison.notes);
    let are_equal = comparison.differences.iter().all(|one| one.is_exempt);
    Ok(exit_code(are_equal && comparison.failed_reloads.is_empty()))
}

fn failed_reloads(comparison: &ConfigComparison) -> String {
    if comparison.failed_reloads.is_empty() {
        return String::new();
    }
    format!(
        "the changed files could not be loaded on: {}\n\
         The previous settings are in use there. `flotilla ctl config reload` on such a node shows the mistakes.\n",
        plain(&comparison.failed_reloads.join(", "))
    )
}

fn differences(comparison: &ConfigComparison) -> String {
    if let [only] = &comparison.nodes[..] {
        return format!("there is no other node to compare {} with\n", plain(only));
    }
    if comparison.differences.is_empty() && !comparison.failed_reloads.is_empty() {
        return String::new();
    }
    if comparison.differences.is_empty() {
        return format!(
            "the same settings are in use on: {}\n",
            plain(&comparison.nodes.join(", "))
        );
    }
    let mut rows = Vec::new();
    for difference in &comparison.differences {
        let exempt = if difference.is_exempt { " (exempt)" } else { "" };
        for (number, value) in (1..).zip(&difference.values) {
            rows.push([
                format!("{}{exempt}", difference.key),
                number.to_string(),
                cell(&value.nodes.join(", ")),
                value
                    .value
                    .clone()
                    .unwrap_or_else(|| "not set, or the default".to_owned()),
            ]);
        }
    }
    table(["KEY", "VARIANT", "NODES", "VALUE"], rows)
}
