//! Turns a draft into a configuration: adds defaults, validates it as a whole, and checks that the
//! named files can be read.

use std::fs::File;
use std::path::Path;

use broker::config::{Config, Listener, Problem};
use serde::Deserialize;
use toml::{Table, Value};

use super::draft::{Block, Draft};
use super::keys::{self, INTEGRATIONS, LISTENERS, LISTS};
use super::{Loaded, Mistake, Mistakes, Origin, times};
use crate::{log, streams};

/// Returns the configuration, or every mistake in it.
pub(super) fn finish(mut draft: Draft) -> Result<Loaded, Mistakes> {
    require_addresses(&mut draft);
    let mut config = match Config::deserialize(to_table(&draft)) {
        Ok(config) => config,
        // Not expected: each value has been parsed on its own before.
        Err(error) => {
            draft.mistake(Origin::Default, "", error.message());
            return Err(Mistakes::new(draft.mistakes));
        }
    };
    if config.listeners.is_empty() && draft.mistakes.iter().all(|mistake| mistake.path != LISTENERS) {
        config.listeners = Listener::defaults();
    }
    config.complete();
    let mut problems = config.problems();
    if let Some(message) = log::level_problem(&config.log.level) {
        problems.push(Problem::new("log.level", message));
    }
    streams::check(&config.streams, &mut problems);
    check_integrations(&config, &draft.mistakes, &mut problems);
    check_files(&config, &mut problems);
    problems.extend(broker::file_problems(&config));
    if let Err(error) = admin::TlsCertificate::open(&config.admin) {
        let is_key = config.admin.key.as_ref() == Some(&error.path);
        let key = if is_key { "admin.key" } else { "admin.cert" };
        problems.push(Problem::new(key, error.to_string()));
    }
    problems.retain(|problem| !is_about_pending_file(problem, &draft.pending));
    for problem in problems {
        add_problem(problem, &mut draft);
    }
    for Problem { path, message } in config.doubts().into_iter().chain(times::doubts(&config.cluster)) {
        let origin = origin_of(&path, &draft);
        draft.warnings.push(
            Mistake {
                origin,
                path,
                message,
            }
            .to_string(),
        );
    }
    if draft.mistakes.is_empty() {
        Ok(Loaded {
            written_limits: config.limits.clone(),
            config,
            file: None,
            draft,
        })
    } else {
        Err(Mistakes::new(draft.mistakes))
    }
}

/// Whether a problem names a missing file in one of these directories.
fn is_about_pending_file(problem: &Problem, pending: &[String]) -> bool {
    let mut paths = problem.message.split([' ', ':', ',', '"', '`']).map(Path::new);
    paths.any(|path| pending.iter().any(|directory| path.starts_with(directory)) && !path.exists())
}

/// Requires `bind` in every configured listener: a default port would be a surprise.
fn require_addresses(draft: &mut Draft) {
    for index in 0..draft.listeners.len() {
        let path = format!("{LISTENERS}[{index}].bind");
        let is_set = draft.listeners[index].keys.contains_key("bind");
        if !is_set && draft.mistakes.iter().all(|mistake| mistake.path != path) {
            let origin = draft.listeners[index].origin.clone();
            draft.mistake(origin, path, "is missing: add `bind = \"127.0.0.1:1883\"`");
        }
    }
}

fn to_table(draft: &Draft) -> Table {
    let mut table = Table::new();
    for ((section, key), setting) in &draft.settings {
        keys::section_of(&mut table, section).insert((*key).to_owned(), setting.value.clone());
    }
    let block_table = |block: &Block| {
        let keys = block.keys.iter();
        Value::Table(
            keys.map(|(key, setting)| ((*key).to_owned(), setting.value.clone()))
                .collect(),
        )
    };
    for section in LISTS {
        let blocks = draft.blocks(section).iter().map(block_table).collect();
        table.insert(section.to_owned(), Value::Array(blocks));
    }
    let integrations = draft
        .integrations
        .iter()
        .map(|(name, block)| (name.clone(), block_table(block)));
    table.insert(INTEGRATIONS.to_owned(), Value::Table(integrations.collect()));
    table
}

/// Checks the addresses, placeholders and files of the integrations that have no other mistake.
fn check_integrations(config: &Config, mistakes: &[Mistake], problems: &mut Vec<Problem>) {
    let mut entries = config.integrations.clone();
    let paths = mistakes
        .iter()
        .map(|mistake| &mistake.path)
        .chain(problems.iter().map(|problem| &problem.path));
    for name in paths.filter_map(|path| path.strip_prefix("integrations.")?.split('.').next()) {
        entries.remove(name);
    }
    if let Err(found) = integrations::Definition::read_all(&entries) {
        problems.extend(found);
    }
}

fn check_files(config: &Config, problems: &mut Vec<Problem>) {
    for (index, listener) in config.listeners.iter().enumerate() {
        for (key, file) in listener.tls_files() {
            if let Some(error) = file.as_deref().and_then(unreadable) {
                problems.push(Problem::new(format!("{LISTENERS}[{index}].{key}"), error));
            }
        }
    }
    for (key, file) in config.cluster.tls.files() {
        if let Some(error) = file.and_then(|path| unreadable(path)) {
            problems.push(Problem::new(format!("cluster.tls.{key}"), error));
        }
    }
}

fn unreadable(path: &Path) -> Option<String> {
    let error = File::open(path).err()?;
    Some(format!("{}: {error}", path.display()))
}

/// Adds a problem with the origin of the value, unless the key has been reported already.
fn add_problem(problem: Problem, draft: &mut Draft) {
    if draft.mistakes.iter().any(|mistake| mistake.path == problem.path) {
        return;
    }
    let origin = origin_of(&problem.path, draft);
    // The mistake of a flag as a whole, such as a missing directory, explains those of its keys.
    let is_cause = |mistake: &Mistake| mistake.path.is_empty() && mistake.origin == origin;
    if matches!(origin, Origin::Flag(_)) && draft.mistakes.iter().any(is_cause) {
        return;
    }
    let hint = draft.hints.remove(&problem.path).unwrap_or_default();
    draft.mistake(origin, problem.path, problem.message + &hint);
}

/// The origin of the value at a path, such as `limits.receive_maximum`, `cluster.tls.key`,
/// `cluster.seeds[1]`, `listeners[0].bind` or `streams[0]`.
fn origin_of(path: &str, draft: &Draft) -> Origin {
    if let Some(rest) = path.strip_prefix("integrations.") {
        let named = |(name, key)| Some(draft.integrations.get(name)?.origin_of(key));
        let found = rest
            .rsplit_once('.')
            .and_then(named)
            .or_else(|| named((rest, "")));
        return found.cloned().unwrap_or(Origin::Default);
    }
    // One setting holds all kinds.
    let path = if path.starts_with("limits.kinds.") {
        "limits.kinds"
    } else {
        path
    };
    let (section, key) = path.rsplit_once('.').unwrap_or((path, ""));
    let key = key.split('[').next().unwrap_or(key);
    let origin = match section.split_once('[') {
        Some((list, index)) => {
            let index = index.trim_end_matches(']').parse::<usize>().unwrap_or(usize::MAX);
            draft.blocks(list).get(index).map(|block| block.origin_of(key))
        }
        None => {
            let mut settings = draft.settings.iter();
            let found = settings.find(|((s, k), _)| *s == section && *k == key);
            found.map(|(_, setting)| &setting.origin)
        }
    };
    origin.cloned().unwrap_or(Origin::Default)
}
