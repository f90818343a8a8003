//! Asks the login service about the topics that no access rule matches.

use std::time::Duration;

use access::http_auth::AuthResponse;
use tokio::time::Instant;
use tracing::warn;

use super::{BackendVerdict, GateState};
use crate::auth::question::{Question, TopicAnswer};

impl GateState {
    /// `None`: the service has not decided.
    pub(super) async fn ask_about_topic(&self, question: Question) -> Option<TopicAnswer> {
        let policy = self.policy.load_full();
        let endpoint = policy.endpoint(question.wish)?;
        let client_id = question.principal.client_id.clone();
        let answer = self.topic_service.ask(endpoint, question, None).await;
        let (verdict, problem) = match &answer {
            Ok((AuthResponse::Allow(_), _)) => (BackendVerdict::Allow, None),
            Ok((AuthResponse::Ignore, _)) => (BackendVerdict::Ignore, None),
            Ok((AuthResponse::Deny, _)) => (BackendVerdict::Deny, None),
            Ok((AuthResponse::Refuse(reason), _)) => (BackendVerdict::Deny, Some(reason.clone())),
            Err(error) => (BackendVerdict::Unavailable, Some(error.to_string())),
        };
        self.metrics.topic_verdicts[verdict as usize].increment(1);
        if let Some(problem) = problem
            && let Some(left_out) = self.topic_problems.line()
        {
            warn!(
                ?client_id,
                problem, left_out, "the auth.http service has not allowed a topic"
            );
        }
        let is_allowed = match verdict {
            BackendVerdict::Allow => true,
            BackendVerdict::Ignore => self.auth.http.allow_ignored_topics,
            BackendVerdict::Deny | BackendVerdict::Unavailable => false,
        };
        let (_, valid_for_ms) = answer.ok()?;
        Some(TopicAnswer {
            is_allowed,
            valid_until: Instant::now() + Duration::from_millis(valid_for_ms),
        })
    }
}
