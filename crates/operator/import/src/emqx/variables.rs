//! Reads the `EMQX_…` variables, which override most files of a node. Their values may be secrets,
//! so findings show only their names.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;

use super::hocon::{self, Statement};
use super::settings::{LIST, Setting, Settings};
use super::{keys, version_4};
use crate::findings::{Findings, SourceLine};

pub(super) const PREFIX: &str = "EMQX_";
/// Parts of the names without `__` that can restrict clients.
const RESTRICTING: &str = "AUTH ACL ANONYMOUS LOADED MODULE MAX_PACKET_SIZE SECURITY_PROFILE";
/// Names that the start scripts and images of EMQX use for the process itself.
const OF_SCRIPTS: &str = "NAME HOST NODE_NAME NODE_COOKIE HOME ETC_DIR LOG_DIR DEFAULT_LOG_HANDLER VERSION \
    DESCRIPTION REL_FORM CONSOLE_FLAVOR SSL_DIST_OPTFILE START_MODE START_DAEMON_MODE WAIT_FOR_START \
    WAIT_FOR_STOP LICENSE_CONF";
/// Paths at which a text would erase the checks of the files. The same holds for their items.
const CHECKS: [&str; 3] = ["authentication", "authorization", "authorization.sources"];

/// The variables in the order of their names, in which EMQX applies them.
#[derive(Default)]
pub(super) struct Variables(BTreeMap<String, Variable>);

struct Variable {
    name: String,
    value: String,
    place: SourceLine,
}

/// The changes that the variables make to the settings, in order.
pub(super) struct Overrides(Vec<Change>);

enum Change {
    Set(String, Setting),
    Unset(String),
}

impl Variables {
    /// Joins the variables of the environment and of a file. The file takes precedence.
    pub(super) fn read(
        environment: &[(String, String)],
        file: Option<&Path>,
        findings: &mut Findings,
    ) -> anyhow::Result<Self> {
        let mut variables = Self::default();
        for (name, value) in environment {
            variables.add(name, value, SourceLine::new(Path::new("environment"), 0));
        }
        if let Some(file) = file {
            variables.0.extend(Self::read_file(file, findings)?.0);
        }
        Ok(variables)
    }

    fn read_file(file: &Path, findings: &mut Findings) -> anyhow::Result<Self> {
        let mut variables = Self::default();
        let text = text_file::read(file)?;
        let lines: Vec<_> = text_file::lines(&text).collect();
        let mut rest = lines.as_slice();
        while let Some((&(number, line), following)) = rest.split_first() {
            rest = following;
            let line = line.trim();
            let place = SourceLine::new(file, number);
            if let Some((name, value)) = assignment(line) {
                let (value, taken) = whole_value(value, rest).unwrap_or_else(|| (value.to_owned(), 0));
                rest = &rest[taken..];
                variables.add(name, &value, place);
            } else if line.contains(PREFIX) && !line.starts_with('#') {
                findings.error(&place, "", "write `NAME=value`, one variable on each line");
            }
        }
        if variables.0.is_empty() {
            let text = "has no `EMQX_…` variable: create it with `docker exec CONTAINER env > FILE`, or \
                        leave out `--env-file`";
            findings.error(&SourceLine::new(file, 0), "", text);
        }
        Ok(variables)
    }

    /// Adds `etc/emqx.env`, if there is one. The start script runs it, so it overrides the others.
    pub(super) fn add_boot_file(&mut self, file: &Path, findings: &mut Findings) -> anyhow::Result<()> {
        if !file.exists() {
            return Ok(());
        }
        for (number, line) in text_file::lines(&text_file::read(file)?) {
            let line = line.trim();
            let place = SourceLine::new(file, number);
            if let Some((name, value)) = self.shell_assignment(line) {
                self.add(name, &value, place);
            } else if !line.is_empty() && !line.starts_with('#') {
                findings.error(
                    &place,
                    "",
                    "write `NAME=value` with a plain value, in a copy of the file",
                );
            }
        }
        Ok(())
    }

    /// Evaluates `NAME=value` or `NAME="${NAME:-default}"`. `None`: it needs a shell.
    fn shell_assignment<'a>(&self, line: &'a str) -> Option<(&'a str, String)> {
        let (name, value) = assignment(line)?;
        let mut value = value.trim_matches('"');
        if let Some(default) = value.strip_prefix(&format!("${{{name}:-")) {
            value = match self.0.get(name) {
                Some(inherited) if !inherited.value.is_empty() => {
                    return Some((name, inherited.value.clone()));
                }
                _ => default.strip_suffix('}')?,
            };
        }
        let is_plain = !value.contains(['$', '`', '\\', '"', '\'', '#', ';']);
        is_plain.then(|| (name, value.to_owned()))
    }

    fn add(&mut self, name: &str, value: &str, place: SourceLine) {
        if name.starts_with(PREFIX) {
            let variable = Variable {
                name: name.to_owned(),
                value: value.to_owned(),
                place,
            };
            self.0.insert(name.to_owned(), variable);
        }
    }

    /// The text of a note on the number of variables with settings.
    pub(super) fn summary(&self) -> String {
        match self.0.values().filter(|variable| variable.is_setting()).count() {
            0 => "no settings were found in `EMQX_…` variables: if a container has some, save them with \
                  `docker exec CONTAINER env > FILE`, and pass that as `--env-file`"
                .to_owned(),
            count => format!("`EMQX_…` variables that were read: {count}"),
        }
    }

    /// Reports the variables that may restrict clients, for an import of only users or rules.
    pub(super) fn report_without_configuration(&self, findings: &mut Findings) {
        for variable in self.0.values().filter(|variable| !variable.is_harmless()) {
            let key = variable.key();
            if !keys::is_unrelated_to_access(&key) && !key.starts_with("node.") {
                let text = "may restrict clients: pass `emqx.conf` as `--conf` to convert it, or unset it";
                findings.error(&variable.place, &variable.name, text);
            }
        }
    }

    /// Parses the values, and reports the variables that change no setting.
    pub(super) fn overrides(&self, is_version_4: bool, findings: &mut Findings) -> Overrides {
        let mut changes = Vec::new();
        for variable in self.0.values() {
            if variable.is_harmless() {
                let text = "not converted: they describe the node or its container";
                findings.note(&variable.place, &variable.name, text);
            } else if !variable.is_setting() {
                let text = "unknown, so it may restrict clients: check its effect, and unset it";
                findings.error(&variable.place, &variable.name, text);
            } else if is_version_4 {
                changes.extend(variable.changes_in_version_4());
            } else if let Some(restricts) = variable.restricts_version_4() {
                variable.report_leftover(restricts, findings);
            } else {
                match variable.changes() {
                    Ok(own) => changes.extend(own),
                    Err(problem) => findings.error(&variable.place, &variable.name, problem),
                }
            }
        }
        Overrides(changes)
    }
}

impl Overrides {
    pub(super) fn apply(&self, settings: &mut Settings) {
        for change in &self.0 {
            match change {
                Change::Set(path, setting) => settings.set(path, setting.clone()),
                Change::Unset(path) => settings.unset(path),
            }
        }
    }
}

impl Variable {
    /// Whether it belongs to the configuration.
    fn is_setting(&self) -> bool {
        let has_form = self.name.contains("__")
            || self.value.trim_start_matches([' ', '"']).starts_with(['{', '['])
            || RESTRICTING.split(' ').any(|part| self.name.contains(part));
        has_form && !self.is_harmless()
    }

    /// Whether it is one of a start script, or the address of a Kubernetes service named `emqx…`.
    fn is_harmless(&self) -> bool {
        let name = &self.name[PREFIX.len()..];
        let words: Vec<&str> = name.split('_').collect();
        let is_service = name.ends_with("SERVICE_HOST")
            || name.contains("SERVICE_PORT")
            || (name.ends_with("PORT") && self.value.contains("://"))
            || words
                .windows(3)
                .any(|part| matches!(part, ["PORT", _, "TCP" | "UDP"]));
        (is_service && !name.contains("__"))
            || OF_SCRIPTS.split_whitespace().any(|known| known == name)
            || (name == "FEATURES" && self.value == "FULL")
    }

    /// The key as a file would have it: `EMQX_A__02__B_C` is `a.2.b_c`.
    fn key(&self) -> String {
        let parts = self.name[PREFIX.len()..]
            .split("__")
            .filter(|part| !part.is_empty());
        let parts = parts.map(|part| match part.parse::<u64>() {
            Ok(position) => position.to_string(),
            Err(_) => part.to_ascii_lowercase(),
        });
        parts.collect::<Vec<_>>().join(".")
    }

    /// Sets a value. Findings show `detail` behind the variable's name.
    fn set(&self, path: &str, detail: &str, value: &str) -> Change {
        let key = format!("{}{detail}", self.name);
        Change::Set(path.to_owned(), Setting::new(&key, value, self.place.clone()))
    }

    /// Whether the variable restricts clients in EMQX 4. `None`: it is not one that only 4 reads.
    fn restricts_version_4(&self) -> Option<bool> {
        let value = self.value.trim_matches([' ', '"']);
        match self.key().as_str() {
            "allow_anonymous" => Some(value != "true"),
            "acl_nomatch" => Some(value != "allow"),
            "acl_deny_action" => Some(value != "ignore"),
            "loaded_plugins" | "loaded_modules" => Some(
                ["auth", "acl", "hook", "rewrite"]
                    .iter()
                    .any(|part| value.contains(part)),
            ),
            _ => None,
        }
    }

    fn report_leftover(&self, restricts: bool, findings: &mut Findings) {
        if restricts {
            let text = "a restriction of EMQX 4, which 5 ignores. For EMQX 4, pass its own `emqx.conf`. For 5, \
                        remove the variable, and check the result: without an authenticator, anybody can connect";
            findings.error(&self.place, &self.name, text);
        } else {
            findings.note(&self.place, &self.name, "a key of EMQX 4, which 5 ignores");
        }
    }

    fn changes_in_version_4(&self) -> Vec<Change> {
        let key = self.key();
        if key != "loaded_plugins" && key != "loaded_modules" {
            return vec![self.set(&version_4::path_of(&key), "", &self.value)];
        }
        // The official image adds these names to the lists in its files.
        self.value
            .split(|next: char| !next.is_ascii_alphanumeric() && next != '_')
            .filter(|name| !name.is_empty())
            .map(|name| self.set(&format!("loaded.{name}"), &format!(": {name}"), "true"))
            .collect()
    }

    fn changes(&self) -> Result<Vec<Change>, String> {
        let path = self.key();
        let value = self.value.trim();
        let is_address = value.parse::<SocketAddr>().is_ok();
        let is_text = is_address || !(value.starts_with(['{', '[']) || value == "null");
        let without_position = path.trim_end_matches(|last: char| last.is_ascii_digit() || last == '.');
        if is_text && CHECKS.contains(&without_position) {
            return Err("write an object or a list, without `\"` around it".to_owned());
        }
        // The HOCON reader would take the `//` of an unquoted URL for a comment.
        if is_text && !value.starts_with('"') {
            return Ok(vec![self.set(&path, "", value)]);
        }
        let entries = hocon::read(&format!("{path} = {value}"), "").map_err(|(_, problem)| problem)?;
        let mut changes = vec![Change::Unset(path.clone())];
        for entry in entries {
            let inner = entry.path.strip_prefix(&path).ok_or("write only one value")?;
            changes.push(match &entry.statement {
                Statement::Value(value) => self.set(&entry.path, inner, value),
                Statement::List => self.set(&entry.path, inner, LIST),
                Statement::Null => Change::Unset(entry.path.clone()),
                Statement::Include { .. } => return Err("move the `include` to `emqx.conf`".to_owned()),
            });
        }
        Ok(changes)
    }
}

/// Completes an object or list from the following lines, as `env` prints it. Also returns the number
/// of lines taken. `None`: it is complete already, or does not end before the next variable of EMQX.
fn whole_value(start: &str, following: &[(usize, &str)]) -> Option<(String, usize)> {
    if !start.starts_with(['{', '[']) || hocon::lines_of_value(start.chars()).is_some() {
        return None;
    }
    let is_variable = |line: &str| assignment(line.trim()).is_some_and(|(name, _)| name.starts_with(PREFIX));
    let following = following.iter().map(|(_, line)| *line);
    let lines = std::iter::once(start).chain(following.take_while(|line| !is_variable(line)));
    let count = hocon::lines_of_value(lines.clone().flat_map(|line| line.chars().chain(['\n'])))?;
    let lines: Vec<&str> = lines.take(count).collect();
    let value = lines.join("\n");
    // The last line may go on after the value.
    hocon::read(&format!("value = {value}"), "").ok()?;
    Some((value, lines.len() - 1))
}

/// Splits `NAME=value`, also in the form `export NAME='value'`.
fn assignment(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.strip_prefix("export ").unwrap_or(line).split_once('=')?;
    let is_name = name
        .chars()
        .all(|next| next.is_ascii_alphanumeric() || "_-.".contains(next));
    let unquoted = value.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\''));
    is_name.then_some((name, unquoted.unwrap_or(value)))
}
