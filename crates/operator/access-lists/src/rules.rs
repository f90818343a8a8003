//! Checks the cluster's rules, and reads them from files.

use access::LineError;
use access::rules::Rules;
use anyhow::{anyhow, ensure};

use crate::rows;

/// Maximum size of all rules. They are one log entry, and each node parses them after a change.
const BYTES_MAX: usize = 1 << 20;
/// The comment that stands for an enabled list without rules in a file.
pub(super) const EMPTY_LIST: &str = "# no rule allows anything";

/// Whether a line makes an import replace the rules.
pub(super) fn is_entry(line: &str) -> bool {
    let line = line.trim();
    line == EMPTY_LIST || !(line.is_empty() || line.starts_with('#'))
}

/// Checks rules, and joins them to the text of a rules file.
pub fn checked_text(lines: &[String]) -> anyhow::Result<String> {
    let mut text = String::new();
    for (line, number) in lines.iter().map(|line| line.trim()).zip(1..) {
        ensure!(
            !line.contains(['\n', '\r']),
            "line {number}: a rule cannot contain a line break"
        );
        text.extend([line, "\n"]);
    }
    ensure!(
        text.len() <= BYTES_MAX,
        "the rules are larger than 1 MiB: use groups and placeholders such as ${{user}}, or a rules file"
    );
    Rules::parse(&text).map_err(|errors| anyhow!(LineError::summary(&errors)))?;
    Ok(text)
}

/// Checks a single rule.
pub fn check_one(rule: &str) -> anyhow::Result<()> {
    Rules::parse(rule)
        .map(drop)
        .map_err(|errors| anyhow!("{}", errors[0].message))
}

/// Reads and checks a rules file, or a table with the column `rule`. A file without entries gives
/// no lines: storing only its comments would deny everything.
pub fn read(text: &str, skipped: &[String]) -> anyhow::Result<Vec<String>> {
    let mut lines = Vec::new();
    // A rules file may have the word `rule` in a comment.
    if Rules::parse(text).is_err() && rows::is_table(text, &["rule"]) {
        rows::for_each_checked(text, &["rule"], &["rule"], skipped, |row| {
            let rule = row.get("rule").unwrap_or_default();
            // An error value such as `#REF!` would be taken for a comment. `# NOTE!` and `####` are
            // comments.
            if !rule.starts_with("# ") && !rule.starts_with("##") {
                row.check_intact("rule")?;
            }
            check_one(rule).map(|()| lines.push(rule.to_owned()))
        })?;
    } else {
        lines.extend(text.trim_end().lines().map(str::to_owned));
    }
    checked_text(&lines)?;
    if !lines.iter().any(|line| is_entry(line)) {
        lines.clear();
    }
    Ok(lines)
}
