//! Progress of long commands on standard error: in a terminal, or with `--progress`.

use std::io::{IsTerminal as _, Write as _, stderr};
use std::time::{Duration, Instant};

/// Shortest time between two updates.
const UPDATE_INTERVAL: Duration = Duration::from_millis(500);

/// Progress display of one command.
pub(super) struct Progress {
    /// `None`: disabled or finished.
    display: Option<Display>,
    /// Earliest time of the next update.
    due: Instant,
    /// The text of the last update.
    last: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Display {
    /// Each update replaces the one before.
    Terminal,
    /// Each update is a line of its own.
    Lines,
}

impl Progress {
    /// Enabled in a terminal, or if `requested` by `--progress`.
    pub(super) fn new(requested: bool) -> Self {
        let display = if stderr().is_terminal() {
            Some(Display::Terminal)
        } else {
            requested.then_some(Display::Lines)
        };
        Self {
            display,
            due: Instant::now(),
            last: String::new(),
        }
    }

    /// Whether the display is enabled.
    pub(super) fn is_shown(&self) -> bool {
        self.display.is_some()
    }

    /// Shows the progress, twice a second at the most. An unchanged text is not repeated.
    pub(super) fn update(&mut self, line: impl FnOnce() -> String) {
        let Some(display) = self.display.filter(|_| Instant::now() >= self.due) else {
            return;
        };
        let line = line();
        if line != self.last {
            write_best_effort(&formatted(&line, display));
            self.last = line;
        }
        self.due = Instant::now() + UPDATE_INTERVAL;
    }

    /// Ends the display. In line mode, prints the final state first.
    pub(super) fn finish(&mut self, line: impl FnOnce() -> String) {
        if self.display == Some(Display::Lines) {
            self.due = Instant::now();
            self.update(line);
        }
        self.clear();
    }

    /// Clears the progress line of a terminal, so that the result can take its place.
    fn clear(&mut self) {
        if self.display.take() == Some(Display::Terminal) && !self.last.is_empty() {
            write_best_effort("\x1b[K");
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}

fn formatted(line: &str, display: Display) -> String {
    match display {
        // The cursor returns to the start of the line, so that other output overwrites the
        // progress.
        Display::Terminal => format!("\x1b[K{line}\r"),
        Display::Lines => format!("{line}\n"),
    }
}

/// Ignores errors: a closed standard error must not stop the command.
fn write_best_effort(text: &str) {
    let mut err = stderr().lock();
    let _ = err.write_all(text.as_bytes()).and_then(|()| err.flush());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminal_updates_replace_each_other() {
        assert_eq!(formatted("7 sessions", Display::Terminal), "\x1b[K7 sessions\r");
        assert_eq!(formatted("7 sessions", Display::Lines), "7 sessions\n");
    }
}
