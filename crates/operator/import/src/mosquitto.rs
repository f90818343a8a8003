//! Import of a mosquitto.conf(5), as read by mosquitto 2.0 and 2.1. Each line becomes a
//! configuration key or a finding that says what to do.

mod access;
mod bridge;
mod dynamic_security;
mod files;
mod go_auth;
mod limits;
mod line;
mod listener;
mod opening;
mod paths;
mod plugins;
mod words;

use std::path::Path;
use std::sync::Arc;

use super::findings::{Findings, SourceLine, with_causes};
use super::output::{Destination, Output};
use super::version::Version;
use access::Security;
use bridge::Bridge;
use line::Line;
use listener::Listener;
use plugins::Plugin;
use words::{Counterpart, counterpart};

/// The version that changed the placeholders in rules.
const VERSION_2_1: Version = Version(2, 1);

/// State of an import while the lines are read.
struct Import {
    /// The file that includes the others (`include_dir`).
    main: Arc<Path>,
    /// The version that `--from-version` names.
    version: Option<Version>,
    destination: Destination,
    output: Output,
    findings: Findings,
    /// The first one is the default listener. It is opened if any line configures it, or if there
    /// is no other listener.
    listeners: Vec<Listener>,
    per_listener: bool,
    /// Users and rules for all listeners. Not used with `per_listener_settings`.
    security: Security,
    plugins: Vec<Plugin>,
    limits: limits::Limits,
    bridges: Vec<Bridge>,
}

/// The context of the next line in one file. An included file starts with the default listener, and
/// does not change the context of the including file.
struct Cursor {
    is_included: bool,
    /// Index of the listener that the next lines configure.
    listener: usize,
    /// Index of the bridge that the next lines configure. A `listener` does not end it.
    bridge: Option<usize>,
}

/// Converts the file and those that it includes.
///
/// # Errors
/// The file cannot be read.
pub(super) fn import(
    conf: &Path,
    version: Option<Version>,
    destination: Destination,
) -> anyhow::Result<(Output, Findings)> {
    let mut import = Import {
        main: conf.into(),
        version,
        destination,
        output: Output::new("a mosquitto.conf"),
        findings: Findings::default(),
        listeners: vec![Listener::default()],
        per_listener: false,
        security: Security::default(),
        plugins: Vec::new(),
        limits: limits::Limits::default(),
        bridges: Vec::new(),
    };
    import.file(conf, false)?;
    import.finish();
    // mosquitto admits a client whose will the rules deny.
    import.output.section("auth").set("denied_will", "drop");
    import.output.section("mqtt").set("control_characters", "refuse");
    for bridge in import.bridges {
        bridge.finish(&mut import.output, &mut import.findings);
    }
    Ok((import.output, import.findings))
}

impl Import {
    fn file(&mut self, path: &Path, is_included: bool) -> anyhow::Result<()> {
        let text = text_file::read(path)?;
        let mut cursor = Cursor {
            is_included,
            listener: 0,
            bridge: None,
        };
        for (number, text) in text_file::lines(&text) {
            if let Some(line) = Line::parse(text, SourceLine::new(path, number)) {
                self.line(&line, &mut cursor);
            }
        }
        Ok(())
    }

    fn line(&mut self, line: &Line<'_>, cursor: &mut Cursor) {
        match line.key {
            "include_dir" => return self.include(line, cursor),
            "connection" => {
                cursor.bridge = Some(self.bridges.len());
                return self.bridges.push(Bridge::begin(line));
            }
            "listener" => {
                cursor.listener = self.listeners.len();
                self.listeners.push(Listener::begin(line));
                return;
            }
            _ => {}
        }
        match self.convert(line, cursor) {
            Ok(true) => {}
            Ok(false) => self.report(line, counterpart(line)),
            Err(problem) => self.findings.error(&line.place, line.key, problem),
        }
        let is_missing = || !line.path(&self.main).exists();
        if words::FILES.contains(&line.key) && is_missing() {
            let text = "file not found: create it, or name another one in the new configuration";
            self.findings.warning(&line.place, line.key, text);
        }
    }

    /// Converts a line. Returns `false` if no configuration key corresponds to it.
    fn convert(&mut self, line: &Line<'_>, cursor: &Cursor) -> Result<bool, String> {
        Ok(self.read_bridge(line, cursor.bridge)
            || self.read_access(line, cursor.listener)?
            || self.listeners[cursor.listener].take(line, &self.main)?
            || self.read_limit(line))
    }

    fn read_bridge(&mut self, line: &Line<'_>, bridge: Option<usize>) -> bool {
        let Some(bridge) = bridge.filter(|_| words::is_bridge_option(line.key)) else {
            return false;
        };
        match self.bridges[bridge].take(line, &self.main) {
            Ok(counterpart) => self.report(line, counterpart),
            Err(problem) => {
                let text = format!("{problem}; the line is left out");
                self.findings.warning(&line.place, line.key, text);
            }
        }
        true
    }

    /// Reports how the effect of a line differs in this broker.
    fn report(&mut self, line: &Line<'_>, counterpart: Counterpart) {
        let (place, key) = (&line.place, line.key);
        match counterpart {
            Counterpart::Same => {}
            Counterpart::Other(what_to_do) => self.findings.note(place, key, what_to_do),
            Counterpart::Missing(what_to_do) => self.findings.warning(place, key, what_to_do),
            Counterpart::Needed(what_to_do) => self.findings.error(place, key, what_to_do),
        }
    }

    /// Reads the `*.conf` files of a directory, in the same order as mosquitto.
    fn include(&mut self, line: &Line<'_>, cursor: &Cursor) {
        if cursor.is_included {
            let text = "ignored: mosquitto follows it only in the main file";
            return self.findings.note(&line.place, line.key, text);
        }
        let read = paths::included_files(line, &self.main, &mut self.findings);
        let read = read.and_then(|files| files.iter().try_for_each(|file| self.file(file, true)));
        if let Err(error) = read {
            self.findings.error(&line.place, line.key, with_causes(&error));
        }
    }
}

#[cfg(test)]
mod tests;
