//! Rate limit for log lines about a lasting condition. A reason is logged when it changes, and
//! repeated from time to time.

use std::time::Duration;

use tokio::time::Instant;

/// Interval at which an unchanged reason is logged again.
const LOG_REPEAT_INTERVAL: Duration = Duration::from_secs(10);

/// The reason that was logged last.
#[derive(Default)]
pub(crate) struct StatusLog(Option<(String, Instant)>);

impl StatusLog {
    /// Whether the reason should be logged now. If so, it counts as logged.
    pub(crate) fn should_log(&mut self, reason: &str) -> bool {
        let should_log = self
            .0
            .as_ref()
            .is_none_or(|(known, at)| known != reason || at.elapsed() > LOG_REPEAT_INTERVAL);
        if should_log {
            self.0 = Some((reason.to_owned(), Instant::now()));
        }
        should_log
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_reason_is_logged_when_it_changes_and_repeated_after_a_while() {
        let mut said = StatusLog::default();
        assert!(said.should_log("alone"));
        assert!(!said.should_log("alone"));
        assert!(said.should_log("no quorum"));
        tokio::time::advance(LOG_REPEAT_INTERVAL).await;
        assert!(!said.should_log("no quorum"));
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(said.should_log("no quorum"));
    }
}
