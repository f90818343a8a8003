//! Import and export of users, rules and bans. An import checks the whole file before it sends the
//! first entry.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, ensure};
use api::{Format, ImportQuery, List, ListQuery, RulesView, UserRequest, routes};
use clap::Args;
use serde_json::{Value, json};

use super::arguments::ProgressFlag;
use super::backup::exact::Removals;
use super::backup::restore::{self, RestoreFlags};
use super::backup::scope::Scope;
use super::backup::{Outcome, Part, is_archive, named};
use super::backup_output::BackupOutput;
use super::login_time;
use super::progress::Progress;
use super::rules::{preview, print_warnings};
use super::{Ctl, harm, success};
use access_lists::export::Export;
use access_lists::{bans, rule_warnings, rules, users};

/// Entries in one request.
const BATCH: usize = 1000;
/// The number of claim values that count as one entry towards `BATCH`.
const VALUES_PER_USER: usize = 20;
/// Maximum size of a file: more than the largest export.
const FILE_BYTES_MAX: u64 = 4 << 30;

#[derive(Debug, Args)]
pub(crate) struct ImportFlags {
    /// Only check the file. For rules, also show who would lose and gain what.
    #[arg(long)]
    dry_run: bool,
    /// Columns to ignore, separated by commas: names, or numbers of unnamed ones.
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',')]
    skip_columns: Vec<String>,
    #[command(flatten)]
    progress: ProgressFlag,
    /// The file, which may be one of `flotilla ctl backup`. Default: standard input.
    file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct UserImportFlags {
    /// Hash plain passwords with salted SHA-256, not argon2id. Only for random passwords of at
    /// least 20 characters.
    #[arg(long)]
    fast_hash: bool,
    /// Also store a verifier for SCRAM-SHA-256 for each plain password.
    #[arg(long, conflicts_with = "fast_hash")]
    scram: bool,
    /// List the users that the file lacks, and remove them. With --dry-run, only list them.
    #[arg(long)]
    exact: bool,
    /// Remove only users of this tenant.
    #[arg(long, value_name = "NAME", requires = "exact")]
    tenant: Option<String>,
    #[command(flatten)]
    import: ImportFlags,
}

#[derive(Debug, Args)]
pub(crate) struct ExportFlags {
    /// Default: by the file name (`.csv`, `.json`, or `.jsonl` for JSON lines). Otherwise CSV, or
    /// JSON with `--output json`.
    #[arg(long, value_name = "FORMAT", value_parser = ["csv", "json"])]
    format: Option<String>,
    #[command(flatten)]
    progress: ProgressFlag,
    /// Output file. Default: standard output.
    file: Option<PathBuf>,
}

impl ImportFlags {
    /// The flags that restore one part, if the file is a backup.
    fn as_restore(&self, part: Part) -> Option<RestoreFlags> {
        let file = self.file.as_deref();
        is_archive(file).then(|| RestoreFlags {
            dry_run: self.dry_run,
            ..RestoreFlags::of_part(part, file, self.progress)
        })
    }

    /// Reads and parses the file. An error begins with its name.
    fn read<T>(&self, parse: impl FnOnce(&str) -> anyhow::Result<T>) -> anyhow::Result<T> {
        let file = named(self.file.as_deref());
        let name = file.unwrap_or(Path::new("standard input")).display();
        read_text(file)
            .and_then(|text| parse(&text))
            .with_context(|| format!("nothing was imported: {name}"))
    }
}

fn read_text(file: Option<&Path>) -> anyhow::Result<String> {
    let bytes = match file {
        Some(path) if path.metadata()?.len() > FILE_BYTES_MAX => None,
        Some(path) => text_file::read_at_most(File::open(path)?, FILE_BYTES_MAX)?,
        None => text_file::read_at_most(io::stdin(), FILE_BYTES_MAX)?,
    };
    let bytes = bytes.context("larger than 4 GiB: split the file")?;
    ensure!(
        !bytes.starts_with(b"PK\x03\x04"),
        "this is a workbook or a ZIP archive: save the table as CSV"
    );
    Ok(text_file::decode(&bytes)?)
}

pub(super) fn import_users(ctl: &Ctl<'_>, options: &UserImportFlags) -> anyhow::Result<ExitCode> {
    let (flags, fast_hash) = (&options.import, options.fast_hash);
    let tenant = options.tenant.as_deref();
    if let Some(mut flags) = flags.as_restore(Part::Users) {
        ensure!(tenant.is_none(), "a backup has its own scope: leave out --tenant");
        flags.exact = options.exact;
        return restore::run(ctl, &flags);
    }
    let mut all = flags.read(|text| users::read(text, &flags.skip_columns, fast_hash))?;
    for user in all.iter_mut().filter(|_| options.scram) {
        let is_ascii = user.password.as_deref().is_none_or(str::is_ascii);
        ensure!(
            is_ascii,
            "nothing was imported: --scram needs an ASCII password for {:?}",
            user.name
        );
        user.scram = Some(true);
    }
    if let Some(note) = login_time::note(&all, fast_hash) {
        eprintln!("note: {note}");
    }
    let count = all.len();
    let mut removals = None;
    if options.exact {
        ensure!(
            count > 0,
            "nothing was imported: the file has no users, so --exact would remove all"
        );
        let names = all.iter().map(|user| user.name.as_str()).collect();
        let found = Removals::of_users(ctl, &Scope::of(ctl, tenant)?, &names)?;
        removals = Some((found.show(), found));
    }
    let mut weight = 0;
    let shares_batch = |user: &UserRequest, _: &UserRequest| {
        weight += VALUES_PER_USER + user.given_count();
        if weight >= BATCH * VALUES_PER_USER {
            weight = 0;
        }
        weight > 0
    };
    let batches = all.chunk_by_mut(shares_batch).map(|batch| {
        hash_on_all_cores(batch, fast_hash)?;
        Ok(batch.iter().map(row_of).collect())
    });
    let mut outcome = send(ctl, List::Users, flags, count, batches)?;
    if let Some((shown, removals)) = removals {
        outcome.json["removals"] = shown;
        if !flags.dry_run {
            let (line, are_gone) = removals.remove(ctl, List::Users)?;
            outcome.text += &line;
            outcome.is_complete = are_gone;
        }
    }
    outcome.print(ctl)
}

fn row_of(user: &UserRequest) -> Value {
    // Nodes of the last release import an unknown column only if it is empty.
    let claims = match &user.claims {
        Some(claims) if claims.is_empty() => json!(""),
        claims => json!(claims),
    };
    json!({"name": user.name, "password_hash": user.password_hash, "groups": user.groups, "claims": claims})
}

fn hash_on_all_cores(batch: &mut [UserRequest], fast: bool) -> anyhow::Result<()> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let hash = |part: &mut [UserRequest]| {
        part.iter_mut()
            .try_for_each(|user| users::hash_password(user, fast))
    };
    std::thread::scope(|scope| {
        let parts = batch.chunks_mut(batch.len().div_ceil(cores));
        let threads: Vec<_> = parts.map(|part| scope.spawn(|| hash(part))).collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().expect("hashing does not panic"))
    })
}

pub(super) fn import_rules(ctl: &Ctl<'_>, flags: &ImportFlags) -> anyhow::Result<ExitCode> {
    if let Some(flags) = flags.as_restore(Part::Rules) {
        return restore::run(ctl, &flags);
    }
    let lines = flags.read(|text| rules::read(text, &flags.skip_columns))?;
    if flags.dry_run && !lines.is_empty() {
        return check_rules(ctl, lines);
    }
    let rows = lines.iter().map(|rule| json!({"rule": rule})).collect();
    let before: Option<RulesView> = if lines.is_empty() {
        None
    } else {
        Some(ctl.ask(routes::rules())?)
    };
    let note = before.as_ref().and_then(|_| harm::of_rules(ctl, &lines));
    let code = send(ctl, List::Rules, flags, lines.len(), [Ok(rows)])?.print(ctl)?;
    harm::print(note);
    if let Some(before) = &before {
        warn_of_first_rules(before);
    }
    Ok(code)
}

/// Reports that rules are valid, and their effect. A file can be checked without a node, too.
fn check_rules(ctl: &Ctl<'_>, lines: Vec<String>) -> anyhow::Result<ExitCode> {
    let count = lines.len();
    let text = lines.join("\n");
    let preview = preview::fetch(ctl, Some(lines)).inspect_err(|error| {
        print_warnings(&rule_warnings::of_text(
            &text,
            "",
            rule_warnings::RuleHazards::default(),
        ));
        eprintln!("the effect on clients is unknown: {error:#}");
    });
    if ctl.is_json() {
        return ctl
            .write_json(&json!({"valid": count, "imported": 0, "preview": preview.ok()}))
            .map(success);
    }
    ctl.write(&format!("rules: {count} valid, 0 imported\n"))?;
    preview.map_or(Ok(ExitCode::SUCCESS), |preview| preview::print(ctl, &preview))
}

/// Prints a warning after rules were stored, if everything was allowed before.
pub(super) fn warn_of_first_rules(before: &RulesView) {
    if !before.enabled && before.file.is_none() {
        eprintln!("rules are now in force: everything that no rule allows is denied");
    }
}

pub(super) fn import_bans(ctl: &Ctl<'_>, flags: &ImportFlags) -> anyhow::Result<ExitCode> {
    if let Some(flags) = flags.as_restore(Part::Bans) {
        return restore::run(ctl, &flags);
    }
    let mut rows: Vec<Value> = Vec::new();
    // The node gets the rows as they are, since durations count from the cluster's time.
    flags.read(|text| {
        bans::read(text, &flags.skip_columns, 0, |_, row| {
            rows.push(
                row.values
                    .keys()
                    .map(|column| (column, row.get(column)))
                    .collect(),
            )
        })
    })?;
    send(
        ctl,
        List::Bans,
        flags,
        rows.len(),
        rows.chunks(BATCH).map(|batch| Ok(batch.into())),
    )?
    .print(ctl)
}

/// Sends JSON arrays with `count` entries in total.
fn send(
    ctl: &Ctl<'_>,
    list: List,
    flags: &ImportFlags,
    count: usize,
    batches: impl IntoIterator<Item = anyhow::Result<Vec<Value>>>,
) -> anyhow::Result<Outcome> {
    let name = list.as_str();
    let mut imported = 0;
    if !flags.dry_run {
        let mut progress = Progress::new(flags.progress.progress);
        for batch in batches {
            let sent = ctl.ask(routes::import_list(list, &ImportQuery::default(), &batch?));
            let answer = sent.with_context(|| {
                format!("the import stopped after {imported} of {count} {name}, and can be repeated")
            })?;
            imported += answer.imported;
            progress.update(|| format!("importing {name}: {imported} of {count}"));
        }
    }
    let json = json!({"valid": count, "imported": imported});
    let text = format!("{name}: {count} valid, {imported} imported\n");
    Ok(Outcome::complete(json, text))
}

/// Chooses the format: by `--format`, else by a known extension, else by `--output`.
fn start_export(list: List, format: Option<&str>, file: Option<&Path>, is_json_output: bool) -> Export {
    let extension = file.and_then(|file| file.extension()?.to_str());
    let extension = extension.unwrap_or_default().to_ascii_lowercase();
    let is_json_lines = ["jsonl", "ndjson"].contains(&extension.as_str());
    let is_json = match format.unwrap_or(&extension) {
        "csv" => false,
        "json" => true,
        _ => is_json_lines || is_json_output,
    };
    let mut export = Export::new(list, if is_json { Format::Json } else { Format::Csv });
    export.is_json_lines = is_json_lines;
    export
}

pub(super) fn export(ctl: &Ctl<'_>, list: List, flags: &ExportFlags) -> anyhow::Result<ExitCode> {
    let name = list.as_str();
    let file = named(flags.file.as_deref());
    let mut export = start_export(list, flags.format.as_deref(), file, ctl.is_json());

    // Written at the end, so that a failed export prints nothing to standard output.
    let mut text = Vec::new();
    let mut progress = Progress::new(flags.progress.progress);
    while let Some(after) = export.wanted() {
        text.extend(export.piece(&fetch_page(ctl, list, after)?)?);
        progress.update(|| format!("exporting {name}: {}", export.count));
    }
    drop(progress);
    let mut output = BackupOutput::open(file)?;
    output.write(&text)?;
    output.commit()?;
    eprintln!("{name}: {} exported", export.count);
    Ok(ExitCode::SUCCESS)
}

/// Fetches a page of a list, for an export. Users come with their hashes.
pub(super) fn fetch_page(ctl: &Ctl<'_>, list: List, after: &str) -> anyhow::Result<Value> {
    let query = ListQuery {
        hashes: list == List::Users,
        after: after.to_owned(),
        limit: Some(BATCH),
        ..ListQuery::default()
    };
    Ok(match list {
        List::Users => ctl.ask_json(routes::users(&query))?.json,
        List::Rules => ctl.ask_json(routes::rules())?.json,
        List::Bans => ctl.ask_json(routes::bans(&query))?.json,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn export_format_follows_flag_then_extension_then_output() {
        let csv = "\"rule\"\n\"a\"\n\"b\"\n";
        let array = "[\n{\"rule\": \"a\"},\n{\"rule\": \"b\"}\n]\n";
        let lines = "{\"rule\": \"a\"}\n{\"rule\": \"b\"}\n";
        for (format, file, is_json_output, expected) in [
            (None, "u.txt", false, csv),
            (None, "u.txt", true, array),
            (None, "u.csv", true, csv),
            (None, "u.JSON", false, array),
            (None, "u.jsonl", false, lines),
            (Some("csv"), "u.jsonl", true, csv),
        ] {
            let mut export = start_export(List::Rules, format, Some(Path::new(file)), is_json_output);
            let written = export.piece(&json!({"items": ["a", "b"]})).unwrap();
            assert_eq!(String::from_utf8(written).unwrap(), expected, "{file}");
        }
    }
}
