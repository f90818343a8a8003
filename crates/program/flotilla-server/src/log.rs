//! Logging to standard error, as text or JSON.

use std::fmt::{self, Debug, Write};
use std::io::{self, IsTerminal};
use std::sync::{Mutex, PoisonError};

use anyhow::Context;
use broker::config::{Log, LogFormat};
use text_file::needs_escape;
use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::{Level, Metadata};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::ParseError;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FormatFields, MakeWriter};

use crate::journal;

/// Changes the log level at run time.
pub(crate) struct LogControl {
    level: Mutex<String>,
    replace: Box<dyn Fn(EnvFilter) -> Result<(), String> + Send + Sync>,
}

impl LogControl {
    /// The current log level, in the notation of `log.level`.
    pub(crate) fn level(&self) -> String {
        self.level.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Changes the log level until the next start. An invalid level is an error and changes
    /// nothing.
    pub(crate) fn set(&self, level: &str) -> Result<(), String> {
        if let Some(problem) = level_problem(level) {
            return Err(problem);
        }
        (self.replace)(filter(level).map_err(|error| error.to_string())?)?;
        level.clone_into(&mut self.level.lock().unwrap_or_else(PoisonError::into_inner));
        Ok(())
    }
}

/// Starts logging for the whole process.
pub(crate) fn init(config: &Log) -> anyhow::Result<LogControl> {
    let subscriber = tracing_subscriber::fmt()
        .with_writer(Output(config.format))
        // Reporting a failed write to the same stream would panic, and so end the node.
        .log_internal_errors(false)
        .with_env_filter(filter(&config.level).context("log.level")?);
    macro_rules! start {
        ($subscriber:expr) => {{
            let subscriber = $subscriber.with_filter_reloading();
            let handle = subscriber.reload_handle();
            let started = subscriber.try_init();
            started.map_err(|error| anyhow::anyhow!("cannot start logging: {error}"))?;
            Box::new(move |filter: EnvFilter| handle.reload(filter).map_err(|error| error.to_string()))
        }};
    }
    // The reload handles of the two formats have different types, so a closure hides them.
    let replace: Box<dyn Fn(EnvFilter) -> Result<(), String> + Send + Sync> = match config.format {
        LogFormat::Text => {
            let colours = io::stderr().is_terminal();
            start!(subscriber.with_ansi(colours).fmt_fields(Fields))
        }
        LogFormat::Json => start!(subscriber.json().flatten_event(true)),
    };
    Ok(LogControl {
        level: Mutex::new(config.level.clone()),
        replace,
    })
}

/// Formats fields as text. Escapes control characters and direction marks, so that values sent by
/// clients can neither forge a log line nor send commands to a terminal.
struct Fields;

impl<'writer> FormatFields<'writer> for Fields {
    fn format_fields<R: RecordFields>(&self, writer: Writer<'writer>, fields: R) -> fmt::Result {
        let mut line = WithoutControls(writer);
        let mut separator = "";
        let mut result: fmt::Result = Ok(());
        fields.record(&mut |field: &Field, value: &dyn Debug| {
            // Records of the `log` crate name their origin in fields `log.*`. The target of the
            // line shows it already.
            if result.is_err() || field.name().starts_with("log.") {
                return;
            }
            result = match field.name() {
                "message" => write!(line, "{separator}{value:?}"),
                name => write!(line, "{separator}{name}={value:?}"),
            };
            separator = " ";
        });
        result
    }
}

/// Writes control characters as `\u{…}`.
struct WithoutControls<W>(W);

impl<W: Write> Write for WithoutControls<W> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for part in text.split_inclusive(needs_escape) {
            match part.chars().next_back().filter(|last| needs_escape(*last)) {
                None => self.0.write_str(part)?,
                Some(last) => {
                    self.0.write_str(&part[..part.len() - last.len_utf8()])?;
                    write!(self.0, "{}", last.escape_default())?;
                }
            }
        }
        Ok(())
    }
}

/// Standard error, for a log in this format.
struct Output(LogFormat);

impl MakeWriter<'_> for Output {
    type Writer = EventWriter;

    fn make_writer(&self) -> EventWriter {
        EventWriter(self.0, Level::INFO)
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> EventWriter {
        EventWriter(self.0, *event.level())
    }
}

/// Writes an event of this format and level. Each write is a whole line.
struct EventWriter(LogFormat, Level);

impl io::Write for EventWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let Self(format, level) = *self;
        let mut text = String::from_utf8_lossy(line);
        if format == LogFormat::Json {
            // JSON permits some control characters and direction marks as they are.
            text = terminal::plain_lines(&text).into_owned().into();
        }
        io::stderr().write_all(journal::with_priority(level, &text).as_bytes())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

fn filter(level: &str) -> Result<EnvFilter, ParseError> {
    // openraft logs every step of every Raft group at `info`, and every attempt to reach a node
    // that is down at `warn`. rustls logs a warning for each client that sends an IP address as
    // server name or violates the protocol. The node logs unreachable peers and failed handshakes
    // itself, with a rate limit. To see the libraries' messages, too, add their modules to
    // `log.level`: later directives win.
    let quiet = "openraft=error,rustls=error";
    // The storage libraries describe each start at `info`. After a kill, raft-engine also calls the
    // unfinished end of its log a corruption. `storage` refuses a log that lacks synced data.
    let (storage, recovery) = match general_level(level) {
        LevelFilter::INFO | LevelFilter::WARN => (LevelFilter::WARN, LevelFilter::ERROR),
        other => (other, other),
    };
    let engine = format!("raft_engine={storage},raft_engine::file_pipe_log::pipe_builder={recovery}");
    EnvFilter::builder().parse(format!(
        "{quiet},{engine},{STORE}={},{level}",
        storage.min(STORE_MAX)
    ))
}

/// The storage library. At levels more verbose than `STORE_MAX`, it logs the stored data, including
/// payloads.
const STORE: &str = "sled";
const STORE_MAX: LevelFilter = LevelFilter::INFO;

/// The level for modules that `level` does not name.
fn general_level(level: &str) -> LevelFilter {
    let words = level.split(',').map(str::trim).filter(|part| !part.contains('='));
    let general = words.filter_map(|word| word.parse().ok()).next_back();
    general.unwrap_or(LevelFilter::ERROR)
}

/// Error text for a `log.level` that is invalid or would log payloads; `None` if it is valid. A
/// word without `=` has to be a level: `inof` is taken for a typo, not for the name of a module.
pub(crate) fn level_problem(level: &str) -> Option<String> {
    let logs_payloads = |part: &&str| {
        let word = part.rsplit_once('=').map(|(_, word)| word.trim());
        let level = word.and_then(|word| word.parse::<LevelFilter>().ok());
        part.starts_with(STORE) && level.is_some_and(|level| level > STORE_MAX)
    };
    if let Some(part) = level.split(',').map(str::trim).find(logs_payloads) {
        return Some(format!(
            "`{part}` would log the payloads of messages: use `{STORE}={STORE_MAX}` or a less verbose level"
        ));
    }
    // `LevelFilter` also parses numbers and the empty text.
    let is_level = |word: &str| {
        word.starts_with(|c: char| c.is_ascii_alphabetic()) && word.parse::<LevelFilter>().is_ok()
    };
    let invalid = level
        .split(',')
        .map(str::trim)
        .find(|part| match part.rsplit_once('=') {
            Some((name, word)) => name.is_empty() || !is_level(word),
            None => !is_level(part),
        });
    invalid.map(|part| {
        format!("`{part}` is not a log level: use error, warn, info, debug, trace or off, or MODULE=LEVEL")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_may_be_general_or_for_a_module() {
        for (level, valid) in [
            ("info", true),
            ("off", true),
            ("warn,broker=debug, cluster::raft=trace", true),
            ("inof", false),
            ("info,broker=loud", false),
            ("=info", false),
            ("3", false),
            ("", false),
            ("info,", false),
            ("trace,sled=warn", true),
            ("info,sled=debug", false),
            ("sled::tree = trace", false),
        ] {
            assert_eq!(level_problem(level).is_none(), valid, "{level}");
        }
    }

    #[test]
    fn control_characters_are_escaped() {
        for (value, written) in [
            ("c-1 ünï", "c-1 ünï"),
            ("c\n2026 audit: x", "c\\n2026 audit: x"),
            ("\x1b[31mred\r", "\\u{1b}[31mred\\r"),
            ("\u{9b}2J\u{7f}", "\\u{9b}2J\\u{7f}"),
        ] {
            let mut text = String::new();
            WithoutControls(&mut text).write_str(value).unwrap();
            assert_eq!(text, written);
        }
    }

    #[test]
    fn rustls_warnings_are_off_unless_requested() {
        for (level, expected) in [
            ("info", "rustls=error"),
            ("trace", "rustls=error"),
            ("info,rustls=warn", "rustls=warn"),
        ] {
            let filter = filter(level).unwrap().to_string();
            assert!(filter.contains(expected), "{level}: {filter}");
        }
    }

    #[test]
    fn storage_library_never_logs_payloads() {
        for (level, expected) in [
            ("trace", "sled=info"),
            ("warn,broker=trace", "sled=warn"),
            ("off,audit=info", "sled=off"),
            ("trace,sled=error", "sled=error"),
        ] {
            let filter = filter(level).unwrap().to_string();
            assert!(filter.contains(expected), "{level}: {filter}");
        }
    }
}
