//! `flotilla ctl rules`: lists and edits the access rules that are stored in the cluster.

pub(super) mod preview;

use std::process::ExitCode;

use access::rules::Rules;
use anyhow::{Context, ensure};
use api::{List, NewRules, RulesHistory, RulesRollback, RulesVersion, RulesView, routes};
use clap::{Args, Subcommand};
use serde_json::json;

use super::backup_streams::status_of;
use super::transfer::{self, ExportFlags, ImportFlags};
use super::{Ctl, Refused, harm, success};
use access_lists::rules;
use terminal::{cell, plain, span, table};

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
        #[command(flatten)]
        dry_run: DryRun,
    },
    /// Remove a rule. An empty list allows nothing.
    #[command(visible_alias = "delete")]
    Remove {
        /// Line number, or text of the rule. A text removes every copy.
        rule: String,
        #[command(flatten)]
        dry_run: DryRun,
    },
    /// Remove the whole list. Only rules files count then; without one, everything is allowed.
    Disable(DryRun),
    /// List the earlier versions of the rules, or show one.
    History {
        /// The revision to show.
        revision: Option<u64>,
    },
    /// Go back to an earlier version of the rules.
    #[command(visible_alias = "undo")]
    Rollback {
        /// Revision to go back to. Default: the version before the last change.
        revision: Option<u64>,
        #[command(flatten)]
        dry_run: DryRun,
    },
    /// Replace the rules by those of a rules file, or of CSV or JSON with the column `rule`.
    Import(ImportFlags),
    /// Write all rules.
    Export(ExportFlags),
}

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct DryRun {
    /// Change nothing, and show who would lose and gain what.
    #[arg(long = "dry-run", id = "dry_run")]
    is_set: bool,
}

pub(super) fn run(ctl: &Ctl<'_>, command: Option<&RulesCommand>) -> anyhow::Result<ExitCode> {
    match command {
        None | Some(RulesCommand::List) => list(ctl),
        Some(RulesCommand::Add {
            rules,
            before,
            dry_run,
        }) => add(ctl, rules, *before, *dry_run),
        Some(RulesCommand::Remove { rule, dry_run }) => remove(ctl, rule, *dry_run),
        Some(RulesCommand::Disable(DryRun { is_set: true })) => preview::show(ctl, None),
        Some(RulesCommand::Disable(_)) => ctl.change(routes::disable_rules()),
        Some(RulesCommand::History { revision: None }) => history(ctl),
        Some(RulesCommand::History { revision }) => show_version(ctl, *revision),
        Some(RulesCommand::Rollback { revision, dry_run }) => roll_back(ctl, *revision, *dry_run),
        Some(RulesCommand::Import(flags)) => transfer::import_rules(ctl, flags),
        Some(RulesCommand::Export(flags)) => transfer::export(ctl, List::Rules, flags),
    }
}

pub(super) fn print_warnings(warnings: &[String]) {
    for warning in warnings {
        eprintln!("warning: {}", plain(warning));
    }
}

/// Stores edited rules, unless somebody else has changed them since they were read. If the
/// change `may_deny` anything, it says how many sessions lose rights.
fn store(ctl: &Ctl<'_>, rules: &RulesView, may_deny: bool, dry_run: DryRun) -> anyhow::Result<ExitCode> {
    if dry_run.is_set {
        return preview::show(ctl, Some(rules.items.clone()));
    }
    let new = NewRules {
        items: rules.items.clone(),
        revision: Some(rules.revision),
    };
    let note = may_deny.then(|| harm::of_rules(ctl, &new.items)).flatten();
    ctl.send(routes::set_rules(&new))?;
    harm::print(note);
    transfer::warn_of_first_rules(rules);
    ctl.done()
}

fn list(ctl: &Ctl<'_>) -> anyhow::Result<ExitCode> {
    let rules = ctl.ask(routes::rules())?;
    if ctl.is_json() {
        return ctl.write_json(&json!(rules)).map(success);
    }
    ctl.write(&numbered(&rules.items))?;
    print_warnings(&rules.warnings);
    match (rules.file, rules.enabled) {
        (Some(file), _) => eprintln!("after these, the node checks {}", plain(&file)),
        (None, true) => eprintln!("everything that no rule allows is denied"),
        (None, false) => eprintln!("there are no rules, so everything is allowed"),
    }
    Ok(ExitCode::SUCCESS)
}

fn numbered(lines: &[String]) -> String {
    let rows = lines.iter().zip(1_u32..);
    let rows = rows.map(|(rule, line)| [line.to_string(), rule.replace('\t', " ")]);
    table(["LINE", "RULE"], rows.collect())
}

fn history(ctl: &Ctl<'_>) -> anyhow::Result<ExitCode> {
    let row = |version: &RulesVersion| {
        [
            cell(&version.revision),
            span(Some(version.replaced_ago_s)) + " ago",
            if version.enabled {
                cell(&version.items.len())
            } else {
                "off".to_owned()
            },
            format!("+{} -{}", version.restores, version.removes),
        ]
    };
    ctl.show(routes::rules_history(), |history: &RulesHistory| {
        let head = ["REVISION", "REPLACED", "LINES", "ROLLBACK CHANGES"];
        table(head, history.items.iter().map(row).collect())
    })?;
    Ok(ExitCode::SUCCESS)
}

/// An earlier version, or the newest of them. Also returns the revision of the present rules.
fn fetch_version(ctl: &Ctl<'_>, revision: Option<u64>) -> anyhow::Result<(RulesVersion, u64)> {
    let history = ctl.ask(routes::rules_history())?;
    let is_meant = |version: &RulesVersion| revision.is_none_or(|revision| revision == version.revision);
    let version = history.items.into_iter().find(is_meant).ok_or(Refused {
        status: 404,
        reason: "no such earlier version: `flotilla ctl rules history` lists them".to_owned(),
    })?;
    Ok((version, history.revision))
}

fn show_version(ctl: &Ctl<'_>, revision: Option<u64>) -> anyhow::Result<ExitCode> {
    match fetch_version(ctl, revision)? {
        (version, _) if ctl.is_json() => ctl.write_json(&json!(version))?,
        (version, _) if version.enabled => ctl.write(&numbered(&version.items))?,
        _ => ctl.write("the rules were switched off\n")?,
    }
    Ok(ExitCode::SUCCESS)
}

fn roll_back(ctl: &Ctl<'_>, revision: Option<u64>, dry_run: DryRun) -> anyhow::Result<ExitCode> {
    let (version, present) = fetch_version(ctl, revision)?;
    if dry_run.is_set {
        return preview::show(ctl, version.enabled.then_some(version.items));
    }
    let rollback = RulesRollback {
        to: Some(version.revision),
        revision: Some(present),
    };
    let note = version
        .enabled
        .then(|| harm::of_rules(ctl, &version.items))
        .flatten();
    ctl.send(routes::roll_back_rules(&rollback))?;
    harm::print(note);
    eprintln!("the rules of revision {} are in force again", version.revision);
    ctl.done()
}

fn add(ctl: &Ctl<'_>, new: &[String], before: Option<usize>, dry_run: DryRun) -> anyhow::Result<ExitCode> {
    for rule in new {
        rules::check_one(rule)
            .with_context(|| format!("{rule:?} is not a rule (put each rule in single quotes)"))?;
    }
    let attempt = || {
        let mut rules = ctl.ask(routes::rules())?;
        let end = rules.items.len() + 1;
        let line = before.unwrap_or(end);
        ensure!((1..=end).contains(&line), "--before must be from 1 to {end}");
        // A repeated rule at the end would never decide anything.
        let trimmed = new.iter().map(|rule| rule.trim().to_owned());
        let added: Vec<String> = trimmed
            .filter(|rule| before.is_some() || !rules.items.contains(rule))
            .collect();
        rules.items.splice(line - 1..line - 1, added);
        let may_deny = before.is_some() || !rules.enabled || rules.file.is_some();
        store(ctl, &rules, may_deny, dry_run).inspect(|_| warn_of_shadowed(&rules.items, new))
    };

    for _ in 1..ATTEMPTS_MAX {
        match attempt() {
            // A line number may mean another place after a change.
            Err(error) if before.is_none() && status_of(&error) == Some(409) => {}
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

fn remove(ctl: &Ctl<'_>, rule: &str, dry_run: DryRun) -> anyhow::Result<ExitCode> {
    let mut rules = ctl.ask(routes::rules())?;
    let is_meant = |(known, line): (&String, usize)| {
        rule.parse() == Ok(line) || known.split_whitespace().eq(rule.split_whitespace())
    };
    let others = rules.items.iter().zip(1..).filter(|line| !is_meant(*line));
    let others: Vec<String> = others.map(|(rule, _)| rule.clone()).collect();
    let missing = Refused {
        status: 404,
        reason: "no such rule: `flotilla ctl rules` lists them".to_owned(),
    };
    ensure!(others.len() < rules.items.len(), missing);
    rules.items = others;
    store(ctl, &rules, true, dry_run)
}
