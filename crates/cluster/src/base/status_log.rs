//! Rate limit for log lines about a lasting condition. A reason is logged when it changes, and
//! repeated from time to time.

use std::time::Duration;

use tokio::time::Instant;

/// Interval at which an unchanged reason is logged again.
const SAY_AFTER: Duration = Duration::from_secs(10);

/// The reason that was logged last.
#[derive(Default)]
pub(crate) struct StatusLog(Option<(String, Instant)>);

impl StatusLog {
    /// Whether the reason should be logged now. If so, it counts as logged.
    pub(crate) fn is_news(&mut self, reason: &str) -> bool {
        let is_news = self
            .0
            .as_ref()
            .is_none_or(|(known, at)| known != reason || at.elapsed() > SAY_AFTER);
        if is_news {
            self.0 = Some((reason.to_owned(), Instant::now()));
        }
        is_news
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_reason_is_logged_when_it_changes_and_repeated_after_a_while() {
        let mut said = StatusLog::default();
        assert!(said.is_news("alone"));
        assert!(!said.is_news("alone"));
        assert!(said.is_news("no quorum"));
        tokio::time::advance(SAY_AFTER).await;
        assert!(!said.is_news("no quorum"));
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(said.is_news("no quorum"));
    }
}
