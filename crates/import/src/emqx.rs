//! Import from EMQX 5: the listeners of `emqx.conf`, exported users, and the rules of `acl.conf`.

mod acl;
mod erlang;
mod hocon;
mod listeners;
mod settings;
mod users;

use std::path::{Path, PathBuf};

use super::findings::{Findings, SourceLine};
use super::output::{Output, OwnFile};
use super::rules_text::{Action, RulesText};
use settings::Settings;
use users::{SaltPosition, Users};

/// The files to import. Each one is optional.
#[derive(Debug, Default)]
pub(super) struct Files<'a> {
    pub(super) conf: Option<&'a Path>,
    pub(super) users: Option<&'a Path>,
    pub(super) acl: Option<&'a Path>,
}

/// Converts the files.
///
/// # Errors
/// A file cannot be read.
pub(super) fn import(files: &Files<'_>) -> anyhow::Result<(Output, Findings)> {
    let mut output = Output::new("files of EMQX");
    let mut findings = Findings::default();
    let settings = files.conf.map(Settings::read).transpose()?;
    let users = match files.users {
        Some(path) => {
            let salt = settings.as_ref().map_or(SaltPosition::default(), |settings| {
                salt_position(settings, &mut findings)
            });
            Some(users::read(path, salt, &mut findings)?)
        }
        None => None,
    };
    if let Some(settings) = &settings {
        listeners::import(settings, &mut output, &mut findings);
        other_settings(settings, users.is_some(), &mut findings);
    }
    let beside = settings
        .as_ref()
        .and_then(|settings| rules_of(settings, &mut findings));
    if let Some(path) = files.acl.map(Path::to_owned).or(beside) {
        let text = rules(&path, settings.as_ref(), users.as_ref(), &mut findings)?;
        let (name, key) = ("rules", ("access", "rules"));
        output.files.push(OwnFile { name, key, text });
    }
    if let Some(Users { text, .. }) = users {
        let (name, key) = ("users", ("auth", "password_file"));
        output.files.push(OwnFile { name, key, text });
    }
    Ok((output, findings))
}

/// Converts the rules of `acl.conf`. Rules for superusers are added before them, and the default of
/// `no_match` behind them.
fn rules(
    path: &Path,
    settings: Option<&Settings>,
    users: Option<&Users>,
    findings: &mut Findings,
) -> anyhow::Result<String> {
    let mut rules = RulesText::default();
    let everything = [(Action::Both, "#"), (Action::Subscribe, "$SYS/#")];
    for user in users.into_iter().flat_map(|users| &users.superusers) {
        for (action, topic) in everything {
            // A superuser whose name cannot be written into a rule is left out, and so has fewer
            // permissions.
            let _ = rules.rule(true, action, topic, &[("user", user.clone())]);
        }
    }
    acl::read(path, &mut rules, findings)?;
    let no_match = settings.and_then(|settings| settings.value("authorization.no_match"));
    if no_match != Some("deny") {
        for (action, topic) in everything {
            let _ = rules.rule(true, action, topic, &[]);
        }
        let text = "operations without a matching rule are allowed, as by default in EMQX \
                    (`no_match`): delete the last lines of `rules` to deny them";
        findings.note(&SourceLine::new(path, 0), "", text);
    }
    Ok(rules.text("an acl.conf"))
}

/// The `acl.conf` named in `authorization`, or the one in the same folder.
fn rules_of(settings: &Settings, findings: &mut Findings) -> Option<PathBuf> {
    let mut found = None;
    for index in settings.items("authorization.sources") {
        let source = format!("authorization.sources.{index}");
        let value = |key: &str| settings.setting(&format!("{source}.{key}"));
        if value("enable").is_some_and(|enable| enable.value == "false") {
            continue;
        }
        match (value("type"), value("path")) {
            (Some(kind), Some(path)) if kind.value == "file" => found = Some(settings.path(&path.value)),
            (Some(kind), _) if kind.value != "file" => {
                let text = "authorization sources other than files are not supported: write the \
                            rules into an `acl.conf`, pass it with `--acl`, and remove this source \
                            from a copy of the file";
                findings.error(&settings.place(kind.line), &kind.value, text);
            }
            _ => {}
        }
    }
    let beside = settings.path("acl.conf");
    found.or_else(|| beside.exists().then_some(beside))
}

fn salt_position(settings: &Settings, findings: &mut Findings) -> SaltPosition {
    let mut position = SaltPosition::default();
    for index in settings.items("authentication") {
        let value = |key: &str| settings.setting(&format!("authentication.{index}.{key}"));
        if value("password_hash_algorithm.salt_position").is_some_and(|found| found.value == "suffix") {
            position = SaltPosition::Suffix;
        }
        if let Some(kind) = value("user_id_type").filter(|kind| kind.value == "clientid") {
            let text = "these users are identified by client id, which is not supported: clients \
                        have to send a user name";
            findings.warning(&settings.place(kind.line), "user_id_type", text);
        }
    }
    position
}

/// Reports the sections that are not converted, and a configuration that would admit no client.
fn other_settings(settings: &Settings, has_users: bool, findings: &mut Findings) {
    const SECTIONS: [&str; 8] = [
        "mqtt",
        "retainer",
        "durable_sessions",
        "limiter",
        "force_shutdown",
        "flapping_detect",
        "cluster",
        "node",
    ];
    for section in SECTIONS {
        if let Some(line) = settings.line_of(section) {
            let text = "not converted: see the table in `docs/migrating.md` for the corresponding keys";
            findings.note(&settings.place(line), section, text);
        }
    }
    let is_other = |index: &String| {
        let backend = settings.value(&format!("authentication.{index}.backend"));
        backend != Some("built_in_database")
    };
    if let Some(index) = settings.items("authentication").into_iter().find(is_other) {
        let line = settings
            .line_of(&format!("authentication.{index}"))
            .unwrap_or_default();
        let text = "not converted: configure `auth.jwt_keys` or `[auth.http]` for these clients";
        findings.warning(&settings.place(line), "authentication", text);
    } else if !has_users {
        let text = "no client can connect, since there are no users (`--users`). If EMQX admitted \
                    anonymous clients, set `allow_anonymous = true`";
        findings.warning(&settings.place(0), "", text);
    }
}

#[cfg(test)]
mod tests;
