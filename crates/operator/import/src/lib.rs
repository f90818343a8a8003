//! `flotilla import`: converts the configuration and the sessions of another broker, and lists what
//! cannot be converted.

// These printing macros escape control characters, and replace those of `std`.
#[macro_use]
extern crate terminal;

mod arguments;
mod authorities;
mod emqx;
mod findings;
mod mosquitto;
pub mod mosquitto_db;
mod output;
mod rules_text;
mod sessions;
mod version;

use std::io::{self, Write as _};
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, ensure};
use terminal::EXIT_WRONG_CONFIGURATION;
use text_file::{NewFileMode, StagedFile};

pub use arguments::ImportArguments;
use arguments::{ImportFrom, Target};
use findings::{Findings, Severity, with_causes};
use output::{Destination, Output};
use sessions::Backup;

/// File name of the configuration in the output directory.
const CONFIGURATION: &str = "flotilla.toml";
/// File name of the sessions and retained messages in the output directory.
const BACKUP: &str = "backup.jsonl";

/// Validates the text of a configuration file like `flotilla start`.
pub type Check = fn(&Path, &str) -> anyhow::Result<config::Config>;

/// The result of an import, before it is written.
#[derive(Default)]
struct Imported<'a> {
    output: Option<Output>,
    backup: Option<Backup<'a>>,
    findings: Findings,
}

/// Runs the command.
pub fn run(arguments: &ImportArguments, check: Check) -> anyhow::Result<ExitCode> {
    let (ImportFrom::Mosquitto { target, .. } | ImportFrom::Emqx { target, .. }) = &arguments.from;
    let destination = match (&target.to_cluster, &target.out) {
        (Some(_), _) => Destination::Cluster,
        (None, Some(_)) => Destination::Folder,
        (None, None) => Destination::Configuration,
    };
    let mut db_bytes = Vec::new();
    let mut imported = match convert(&arguments.from, destination, check, &mut db_bytes) {
        Ok(imported) => imported,
        Err(error) => {
            eprintln!("flotilla: {}", with_causes(&error));
            return Ok(ExitCode::from(EXIT_WRONG_CONFIGURATION));
        }
    };
    eprint!("{}", imported.findings);
    if imported.findings.worst() == Some(Severity::Error) {
        eprintln!(
            "nothing was written: see the lines marked `error`. If the old broker is still in use, \
             change only a copy of its configuration"
        );
        return Ok(ExitCode::from(EXIT_WRONG_CONFIGURATION));
    }
    if imported.output.is_some() {
        eprintln!(
            "note: some defaults always differ, such as the limits of queues, topics and sessions: see \
             `docs/reference/import.md#defaults-that-differ`"
        );
        eprintln!(
            "note: a session belongs to the user who created it: if a device keeps its client id but changes \
             its user name, see `auth.client_ids`"
        );
        if matches!(arguments.from, ImportFrom::Emqx { .. }) {
            eprintln!(
                "note: EMQX keeps QoS 0 messages for absent sessions, and Flotilla does not: publish and \
                 subscribe with QoS 1 wherever an absent client must not miss a message"
            );
        }
    }
    write(&mut imported, target, check)?;
    if imported.findings.worst() == Some(Severity::Warning) {
        eprintln!("exit code 2: the result was written, but check the lines marked `warning`");
        return Ok(ExitCode::from(EXIT_WRONG_CONFIGURATION));
    }
    Ok(ExitCode::SUCCESS)
}

/// Reads and converts the files. A database is read into `db_bytes`, which the result borrows.
fn convert<'a>(
    from: &ImportFrom,
    destination: Destination,
    check: Check,
    db_bytes: &'a mut Vec<u8>,
) -> anyhow::Result<Imported<'a>> {
    let configuration = match from {
        ImportFrom::Mosquitto { conf: None, .. } => None,
        ImportFrom::Mosquitto {
            conf: Some(conf),
            from_version,
            ..
        } => Some(mosquitto::import(conf, *from_version, destination)?),
        ImportFrom::Emqx {
            conf,
            users,
            acl,
            env_file,
            from_version,
            ..
        } => {
            let environment = emqx_variables();
            let files = emqx::Files {
                conf: conf.as_deref(),
                users: users.as_deref(),
                acl: acl.as_deref(),
                env_file: env_file.as_deref(),
                environment: &environment,
                version: *from_version,
            };
            Some(emqx::import(&files, destination, check)?)
        }
    };
    let mut imported = Imported::default();
    if let Some((mut output, findings)) = configuration {
        imported.findings = findings;
        output.place_access(destination, &mut imported.findings);
        imported.output = Some(output);
    }
    if let ImportFrom::Mosquitto {
        db: Some(db),
        unfinished_qos2,
        target,
        ..
    } = from
    {
        *db_bytes = std::fs::read(db).with_context(|| db.display().to_string())?;
        let earlier = target.out.clone().unwrap_or_default().join(CONFIGURATION);
        let keys = sessions::configuration(imported.output.as_mut(), &earlier);
        let backup = Backup::read(db, db_bytes, &keys, *unfinished_qos2, &mut imported.findings)?;
        backup.make_room(db, imported.output.as_mut(), &earlier, &mut imported.findings);
        imported.backup = Some(backup);
    }
    Ok(imported)
}

/// The variables of this process that EMQX would read.
fn emqx_variables() -> Vec<(String, String)> {
    // `vars` would panic on any variable that is not UTF-8.
    std::env::vars_os()
        .map(|(name, value)| (name.display().to_string(), value.display().to_string()))
        .filter(|(name, _)| name.starts_with("EMQX_"))
        .collect()
}

/// Writes all files, or none if one of them exists already.
fn write(imported: &mut Imported<'_>, target: &Target, check: Check) -> anyhow::Result<()> {
    // `--db` requires `--out`.
    let backup = imported.backup.as_ref().zip(target.out.as_deref());
    if let Some((_, folder)) = backup {
        ensure_absent(&folder.join(BACKUP))?;
    }
    if let Some(output) = &mut imported.output {
        write_configuration(output, target, check)?;
    }
    if let Some((backup, folder)) = backup {
        std::fs::create_dir_all(folder).with_context(|| folder.display().to_string())?;
        backup.write(&folder.join(BACKUP))?;
    }
    Ok(())
}

fn ensure_absent(path: &Path) -> anyhow::Result<()> {
    ensure!(
        path.symlink_metadata().is_err(),
        "{} exists already: move it, or choose another directory",
        path.display()
    );
    Ok(())
}

/// Writes the configuration and its other files to a folder, or the configuration alone to standard
/// output. Then validates it like `flotilla start`.
fn write_configuration(output: &mut Output, target: &Target, check: Check) -> anyhow::Result<()> {
    let Some(folder) = &target.out else {
        ensure!(
            output.files.is_empty(),
            "the result includes files of users, rules or passwords: specify a directory with `--out DIRECTORY`"
        );
        let toml = output.configuration(Path::new(""));
        io::stdout().write_all(toml.as_bytes())?;
        check(Path::new(CONFIGURATION), &toml)?;
        return Ok(());
    };
    let folder = std::path::absolute(folder)?;
    let toml = output.configuration(&folder);
    let configuration = (CONFIGURATION, &toml);
    let files = || {
        output
            .files
            .iter()
            .map(|file| (file.name.as_str(), &file.text))
            .chain([configuration])
    };
    for (name, _) in files() {
        ensure_absent(&folder.join(name))?;
    }
    std::fs::create_dir_all(&folder).with_context(|| folder.display().to_string())?;
    // All files are staged first, so that a full disk leaves none of them.
    let mut staged = Vec::new();
    for (name, text) in files() {
        let path = folder.join(name);
        let mode = if name == CONFIGURATION && !output.is_private {
            NewFileMode::Umask
        } else {
            NewFileMode::Private
        };
        let file = StagedFile::create(&path, mode).and_then(|file| file.finish(text));
        staged.push((file.with_context(|| path.display().to_string())?, path));
    }
    // Before the files appear, so that the command can be repeated if the cluster refuses.
    if let Some(admin) = &target.to_cluster {
        store(output, admin)?;
    }
    for (file, path) in staged {
        file.commit_new().with_context(|| path.display().to_string())?;
        eprintln!("{} written", path.display());
    }
    // Reports missing or invalid files that the configuration names now, not at the first start.
    check(&folder.join(CONFIGURATION), &toml)?;
    Ok(())
}

fn store(output: &Output, admin: &str) -> anyhow::Result<()> {
    let users = output.users.iter().flatten();
    let users: Vec<_> = users
        .map(|user| (user.name.as_str(), user.hash.as_str()))
        .collect();
    ctl::store_access(admin, &users, output.rules.as_deref())?;
    let rules = if output.rules.is_some() {
        "the rules"
    } else {
        "no rules"
    };
    eprintln!(
        "{} users and {rules} stored in the cluster; listeners and limits apply when its nodes use {CONFIGURATION}",
        users.len()
    );
    Ok(())
}
