//! The nodes' log lines, for tests that check them.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use tracing::subscriber::DefaultGuard;
use tracing_subscriber::util::SubscriberInitExt;

/// Records log lines of all nodes, instead of printing them, until it is dropped.
pub struct RecordedLog {
    text: Text,
    _recording: DefaultGuard,
}

#[derive(Clone, Default)]
struct Text(Arc<Mutex<String>>);

impl RecordedLog {
    /// Begins to record the lines that pass a filter in the form of `RUST_LOG`.
    pub fn begin(filter: &str) -> Self {
        let text = Text::default();
        let writer = text.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_ansi(false)
            .without_time()
            .with_writer(move || writer.clone());
        Self {
            text,
            _recording: subscriber.finish().set_default(),
        }
    }

    /// Number of lines that contain all these words.
    pub fn count(&self, words: &[&str]) -> usize {
        let has_words = |line: &&str| words.iter().all(|word| line.contains(word));
        self.text.0.lock().lines().filter(has_words).count()
    }
}

impl io::Write for Text {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.lock().push_str(&String::from_utf8_lossy(line));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
