//! Tells the cluster which lines of a backup each request has, so that it restores them only once.

use api::{Call, SAVED_LINES_HEADER, SavedLines};

/// `None`: the lines are restored whether they were before or not.
#[derive(Clone, Default)]
pub(crate) struct LineRecord(pub(crate) Option<SavedLines>);

impl LineRecord {
    /// Names the lines of a request.
    pub(crate) fn mark<R>(&self, mut call: Call<R>, numbers: Vec<u64>) -> Call<R> {
        if let Some(lines) = self.0.clone() {
            let value = serde_json::json!(SavedLines { numbers, ..lines });
            call.headers.push((SAVED_LINES_HEADER, value.to_string()));
        }
        call
    }

    /// Goes on behind this line. Unless the lines up to it are all done, the next restore has to
    /// try some of them again.
    pub(crate) fn advance(&mut self, last: u64, are_done: bool) {
        if let Some(lines) = &mut self.0 {
            let start = if are_done { lines.done.start } else { last + 1 };
            lines.done = start..last + 1;
        }
    }
}
