//! Retries requests to the login service during a short outage.
//!
//! If the service restarts within `retry_for`, clients only notice a delay. Once an outage has
//! lasted longer, requests are not retried: a waiting packet delays all later ones of its client.

use std::ops::Range;
use std::time::Duration;

use access::http_auth::ResponseError;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use super::service::ServiceError;
use crate::auth::http_client::HttpError;

/// The pause before the first repetition. It doubles up to `RETRY_PAUSE_MAX`.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(50);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(800);

pub(super) struct Outage {
    retry_for: Duration,
    failing: Mutex<Failures>,
}

/// The times of the first and the latest failure since the last successful request.
#[derive(Default)]
struct Failures {
    /// Failures that concern all clients, such as a refused connection.
    down: Option<Range<Instant>>,
    /// Failures that one request may cause every time, such as status 500. They are kept apart, so
    /// that they do not use up the retry time of a real outage.
    errors: Option<Range<Instant>>,
}

impl Outage {
    pub(super) fn new(retry_for: Duration) -> Self {
        Self {
            retry_for,
            failing: Mutex::default(),
        }
    }

    /// Sends a request, and repeats it after errors that may be temporary.
    pub(super) async fn with_retries<T, F>(&self, request: impl Fn() -> F) -> Result<T, ServiceError>
    where
        F: Future<Output = Result<T, ServiceError>>,
    {
        let asked = Instant::now();
        let mut pause = RETRY_PAUSE_MIN;
        let mut first_outage = None;
        loop {
            let error = match request().await {
                Ok(answer) => {
                    *self.failing.lock() = Failures::default();
                    return Ok(answer);
                }
                Err(error) => error,
            };
            let may_be_specific = match error {
                ServiceError::Request(HttpError::Body)
                | ServiceError::Response(ResponseError::Throttled | ResponseError::Status(500..)) => true,
                _ if error.is_outage() => false,
                _ => return Err(error),
            };
            let now = Instant::now();
            let outage = self.note_failure(may_be_specific, now);
            // A new start means that another request has succeeded, so this request is at fault.
            let others_succeeded = may_be_specific && *first_outage.get_or_insert(outage) != outage;
            let until = asked.min(outage) + self.retry_for;
            if now >= until || others_succeeded {
                return Err(error);
            }
            sleep_until(until.min(now + pause)).await;
            pause = RETRY_PAUSE_MAX.min(2 * pause);
        }
    }

    /// Returns the start of the outage. A failure long after the last one starts a new outage.
    fn note_failure(&self, may_be_specific: bool, now: Instant) -> Instant {
        let mut all = self.failing.lock();
        let failing = if may_be_specific {
            &mut all.errors
        } else {
            &mut all.down
        };
        let start = match &*failing {
            Some(known) if now - known.end <= 2 * self.retry_for => known.start,
            _ => now,
        };
        *failing = Some(start..now);
        start
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RETRY_FOR: Duration = Duration::from_secs(5);

    /// Asks a service that answers with status 500 for a time. Returns the time until the result.
    async fn ask(outage: &Outage, failing_for: Duration) -> Result<Duration, Duration> {
        let begun = Instant::now();
        let request = || async {
            if begun.elapsed() < failing_for {
                return Err(ResponseError::Status(500).into());
            }
            Ok(begun.elapsed())
        };
        outage.with_retries(request).await.map_err(|_| begun.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn questions_are_held_only_at_the_start_of_an_outage() {
        let outage = Outage::new(RETRY_FOR);
        assert!(ask(&outage, RETRY_FOR / 2).await.unwrap() <= RETRY_FOR / 2 + RETRY_PAUSE_MAX);
        assert_eq!(ask(&outage, Duration::MAX).await, Err(RETRY_FOR));
        assert_eq!(ask(&outage, Duration::MAX).await, Err(Duration::ZERO));
        tokio::time::sleep(3 * RETRY_FOR).await;
        assert!(ask(&outage, RETRY_FOR / 2).await.is_ok(), "another outage");
    }

    #[tokio::test(start_paused = true)]
    async fn a_question_that_fails_while_others_pass_is_not_held() {
        let outage = Outage::new(RETRY_FOR);
        let results = tokio::join!(ask(&outage, Duration::MAX), ask(&outage, Duration::ZERO));
        assert_eq!(results, (Err(RETRY_PAUSE_MIN), Ok(Duration::ZERO)));
    }
}
