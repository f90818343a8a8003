//! `flotilla ctl rules`: lists and edits the access rules that are stored in the cluster.

use std::process::ExitCode;

use access::rules::Rules;
use anyhow::{Context, ensure};
use api::{List, NewRules, RulesView};
use clap::Subcommand;
use serde_json::json;

use super::transfer::{self, ExportFlags, ImportFlags};
use super::{Ctl, Refused};
use access_lists::rules;
use terminal::{plain, table};

const PATH: &str = "/api/v1/rules";
/// Attempts to add a rule while others change the rules, too.
const ATTEMPTS_MAX: usize = 20;

#[derive(Debug, Subcommand)]
pub(crate) enum RulesCommand {
    /// List the rules in the order in which they are checked.
    List,
    /// Add rules at the end, unless they exist. From the first rule on, everything that no rule
    /// allows is denied.
    Add {
        /// Rules in single quotes, such as 'allow all devices/${user}/#'.
        #[arg(required = true, value_name = "RULE")]
        rules: Vec<String>,
        /// Insert them before this line instead.
        #[arg(long, value_name = "LINE")]
        before: Option<usize>,
    },
    /// Remove a rule. An empty list allows nothing.
    #[command(visible_alias = "delete")]
    Remove {
        /// Line number or text of the rule.
        rule: String,
    },
    /// Remove the whole list. Only rules files count then; without one, everything is allowed.
    Disable,
    /// Replace the rules by those of a rules file, or of CSV or JSON with the column `rule`.
    Import(ImportFlags),
    /// Write all rules.
    Export(ExportFlags),
}

pub(super) fn run(ctl: &Ctl<'_>, command: Option<&RulesCommand>) -> anyhow::Result<ExitCode> {
    match command {
        None | Some(RulesCommand::List) => list(ctl),
        Some(RulesCommand::Add { rules, before }) => add(ctl, rules, *before),
        Some(RulesCommand::Remove { rule }) => remove(ctl, rule),
        Some(RulesCommand::Disable) => ctl.change("DELETE", PATH),
        Some(RulesCommand::Import(flags)) => transfer::import_rules(ctl, flags),
        Some(RulesCommand::Export(flags)) => transfer::export(ctl, List::Rules, flags),
    }
}

fn fetch(ctl: &Ctl<'_>) -> anyhow::Result<RulesView> {
    ctl.get(PATH)
}

/// Stores edited rules, unless somebody else has changed them since `fetch`.
fn store(ctl: &Ctl<'_>, rules: &RulesView) -> anyhow::Result<ExitCode> {
    let new = NewRules {
        items: rules.items.clone(),
        revision: Some(rules.revision),
    };
    ctl.send("PUT", PATH, &new)?;
    transfer::warn_of_first_rules(rules);
    ctl.done()
}

fn list(ctl: &Ctl<'_>) -> anyhow::Result<ExitCode> {
    let rules = fetch(ctl)?;
    if ctl.is_json() {
        return ctl.write_json(&json!(rules));
    }
    let rows = rules
        .items
        .iter()
        .zip(1_u32..)
        .map(|(rule, line)| [line.to_string(), plain(&rule.replace('\t', " "))]);
    ctl.write(&table(["LINE", "RULE"], rows.collect()))?;
    match (rules.file, rules.enabled) {
        (Some(file), _) => eprintln!("after these, the node checks {}", plain(&file)),
        (None, true) => eprintln!("everything that no rule allows is denied"),
        (None, false) => eprintln!("there are no rules, so everything is allowed"),
    }
    Ok(ExitCode::SUCCESS)
}

fn add(ctl: &Ctl<'_>, new: &[String], before: Option<usize>) -> anyhow::Result<ExitCode> {
    for rule in new {
        rules::check_one(rule)
            .with_context(|| format!("{rule:?} is not a rule (put each rule in single quotes)"))?;
    }
    let attempt = || {
        let mut rules = fetch(ctl)?;
        let end = rules.items.len() + 1;
        let line = before.unwrap_or(end);
        ensure!((1..=end).contains(&line), "--before must be from 1 to {end}");
        // A repeated rule at the end would never decide anything.
        let trimmed = new.iter().map(|rule| rule.trim().to_owned());
        let added: Vec<String> = trimmed
            .filter(|rule| before.is_some() || !rules.items.contains(rule))
            .collect();
        rules.items.splice(line - 1..line - 1, added);
        store(ctl, &rules).inspect(|_| warn_of_shadowed(&rules.items, new))
    };
    let is_conflict =
        |error: &anyhow::Error| matches!(error.downcast_ref(), Some(Refused { status: 409, .. }));
    for _ in 1..ATTEMPTS_MAX {
        match attempt() {
            // A line number may mean another place after a change.
            Err(error) if before.is_none() && is_conflict(&error) => {}
            result => return result,
        }
    }
    attempt()
}

/// Warns of each new rule that earlier rules cover. Only the first copy of a rule is checked.
fn warn_of_shadowed(lines: &[String], new: &[String]) {
    // A newer node may have rules that this program cannot parse.
    let Ok(parsed) = Rules::parse(&lines.join("\n")) else {
        return;
    };
    for rule in new {
        let found = lines
            .iter()
            .zip(1_u32..)
            .find(|(known, _)| known.as_str() == rule.trim());
        if let Some((_, line)) = found
            && let Some(first) = parsed.shadowed_by(line)
        {
            eprintln!("line {line} never applies: line {first} decides first; use --before {first}");
        }
    }
}

fn remove(ctl: &Ctl<'_>, rule: &str) -> anyhow::Result<ExitCode> {
    let mut rules = fetch(ctl)?;
    let is_meant = |(known, line): (&String, usize)| {
        rule.parse() == Ok(line) || known.split_whitespace().eq(rule.split_whitespace())
    };
    let index = rules.items.iter().zip(1..).position(is_meant).ok_or(Refused {
        status: 404,
        reason: "no such rule: `flotilla ctl rules` lists them".to_owned(),
    })?;
    rules.items.remove(index);
    store(ctl, &rules)
}
