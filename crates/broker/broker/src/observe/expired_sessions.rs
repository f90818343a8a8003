//! Logs and lists the sessions that have expired, or were ended after a long absence. Their clients
//! are not told the reason, so only the operator can find out why their messages are gone.

use std::collections::VecDeque;
use std::time::Duration;

use cluster::RefusalKind;
use cluster::proto::Refusal;
use config::TimeSpan;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::info;

use super::refusals::beginning;
use crate::limits::log_limit::LogLimit;

const KEPT_MAX: usize = 5000;
const LINE_INTERVAL: Duration = Duration::from_millis(100);
const LINES_AT_ONCE: u32 = 1000;

pub(crate) struct ExpiredSessions {
    /// The value of `limits.session_expiry_max` at the start.
    first_limit_s: u32,
    lines: LogLimit,
    /// The expired sessions, the latest first.
    recent: Mutex<VecDeque<Expired>>,
}

struct Expired {
    client: String,
    at: Instant,
    interval: TimeSpan,
    setting: &'static str,
    /// Whether it was ended early, because `setting` was nearly used up.
    is_forgotten: bool,
}

impl Expired {
    fn reason(&self) -> String {
        let Self {
            interval, setting, ..
        } = self;
        if self.is_forgotten {
            format!(
                "the session was ended after an absence of {interval}, because {setting} was nearly used up"
            )
        } else {
            format!("the session expired after {interval}, as set by {setting}")
        }
    }
}

impl ExpiredSessions {
    pub(crate) fn new(first_limit_s: u32) -> Self {
        Self {
            first_limit_s,
            lines: LogLimit::with_burst(LINE_INTERVAL, LINES_AT_ONCE),
            recent: Mutex::default(),
        }
    }

    /// Records an expiry. `is_capped` says that the server's limit has shortened the interval.
    /// Restored sessions and those of version 0.4.0 lack that flag, so the limit is compared too.
    pub(crate) fn note(&self, client_id: &str, expiry_s: u32, is_capped: bool) {
        let setting = if is_capped || expiry_s == self.first_limit_s {
            "limits.session_expiry_max"
        } else {
            "the client's Session Expiry Interval"
        };
        if let Some(left_out) = self.lines.line() {
            info!(
                ?client_id,
                after_s = expiry_s,
                setting,
                left_out,
                "session expired"
            );
        }
        self.list(client_id, expiry_s.into(), setting, false);
    }

    /// Records the end of a session after a long absence, because `limit` was nearly used up.
    pub(crate) fn note_forgotten(&self, client_id: &str, away_s: u64, limit: &'static str) {
        if let Some(left_out) = self.lines.line() {
            info!(?client_id, away_s, limit, left_out, "forgotten session ended");
        }
        self.list(client_id, away_s, limit, true);
    }

    fn list(&self, client_id: &str, after_s: u64, setting: &'static str, is_forgotten: bool) {
        let mut recent = self.recent.lock();
        recent.truncate(KEPT_MAX - 1);
        recent.push_front(Expired {
            client: beginning(client_id).to_owned(),
            at: Instant::now(),
            interval: TimeSpan::from_secs(after_s),
            setting,
            is_forgotten,
        });
    }

    /// The entries for the list of refusals, the latest first.
    pub(crate) fn refusals(&self, now_ms: u64) -> Vec<Refusal> {
        let refusal = |expired: &Expired| Refusal {
            at_ms: now_ms.saturating_sub(expired.at.elapsed().as_millis() as u64),
            count: 1,
            action: "resume".to_owned(),
            client: expired.client.clone(),
            kind: RefusalKind::Expiry.as_str().to_owned(),
            reason: expired.reason(),
            advice: format!("raise {} if the client stays away for so long", expired.setting),
            ..Refusal::default()
        };
        self.recent.lock().iter().map(refusal).collect()
    }
}
