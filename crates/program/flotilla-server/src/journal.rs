//! Priorities for systemd's journal. It files a line of standard error as "info", unless the line
//! starts with a priority such as `<4>` (sd-daemon(3)).

use std::borrow::Cow;
use std::io;
use std::sync::LazyLock;

use tracing::Level;

/// Whether standard error goes to the journal. The variable alone does not show that, because a
/// process with redirected output inherits it.
static IS_CONNECTED: LazyLock<bool> = LazyLock::new(|| {
    let Ok(stream) = rustix::fs::fstat(io::stderr()) else {
        return false;
    };
    let own = format!("{}:{}", stream.st_dev, stream.st_ino);
    std::env::var("JOURNAL_STREAM").is_ok_and(|journal| journal == own)
});

/// Puts the level's priority before each line, if standard error goes to the journal.
pub(crate) fn with_priority(level: Level, text: &str) -> Cow<'_, str> {
    if !*IS_CONNECTED {
        return text.into();
    }
    let priority = match level {
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        _ => "<7>",
    };
    let lines = text.split_inclusive('\n');
    lines.flat_map(|line| [priority, line]).collect()
}

/// Prints the error that ends the program.
pub fn print_error(error: &str) {
    eprintln!("{}", with_priority(Level::ERROR, &format!("flotilla: {error}")));
}
