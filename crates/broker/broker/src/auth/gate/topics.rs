//! Asks the HTTP login service about the topics that no access rule matches.
//!
//! A superuser may use all topics. If `superuser_url` failed during a client's login, it is asked
//! again whenever the service denies that client a topic.

use std::time::Duration;

use access::Principal;
use access::http_auth::AuthResponse;
use admission::Priority;
use mqtt_topic::SubscriptionFilter;
use tokio::time::Instant;
use tracing::warn;

use super::service::ServiceError;
use super::{BackendVerdict, Gate};
use crate::auth::question::{Question, QuestionKind, TopicAnswer};

impl Gate {
    /// Returns the service's decision, or `None` if the service has failed.
    pub(super) async fn ask_about_topic(&self, question: Question) -> Option<TopicAnswer> {
        let about_superuser = question.may_be_superuser.then(|| {
            Box::new(Question {
                tenant: question.tenant,
                ..Question::new(
                    QuestionKind::Superuser,
                    question.principal.clone(),
                    question.port,
                    question.priority,
                )
            })
        });
        let mut answer = self.ask_by_preset(question).await?;
        if let Some(question) = about_superuser.filter(|_| !answer.is_allowed) {
            // The denial does not count for a superuser, so it is a failure while that is unknown.
            answer.is_allowed = Box::pin(self.is_superuser(*question)).await.ok()?;
        }
        Some(answer)
    }

    /// Whether every denial for this client comes from the service. Its login then does not depend
    /// on `superuser_url`, since each denial can repeat that question.
    pub(super) fn only_service_denies(&self, principal: &Principal) -> bool {
        let principal = self.with_stored_attributes(principal);
        let sources = [self.policy.load().rules.clone(), self.stored_rules()];
        self.auth.http.checks_all_topics()
            && !sources
                .iter()
                .flatten()
                .any(|rules| rules.permissions(&principal).has_denials())
    }

    /// Asks `superuser_url`, if there is one.
    pub(super) async fn is_superuser(&self, question: Question) -> Result<bool, ServiceError> {
        let policy = self.policy.load_full();
        let Some(endpoint) = policy.endpoint(QuestionKind::Superuser) else {
            return Ok(false);
        };
        let asked = self.superuser_service.ask(endpoint, question, None).await;
        if let Err(problem) = &asked
            && let Some(left_out) = self.topic_problems.line()
        {
            warn!(%problem, left_out, "auth.http.superuser_url has failed");
        }
        Ok(matches!(asked?.0, AuthResponse::Allow(_)))
    }

    async fn ask_by_preset(&self, question: Question) -> Option<TopicAnswer> {
        if self.auth.http.preset.is_go_auth() {
            // Boxed, so that other presets do not carry its state.
            return Box::pin(self.ask_like_go_auth(question)).await;
        }
        self.ask_once(question).await
    }

    /// Makes the checks that a service for mosquitto-go-auth relies on.
    async fn ask_like_go_auth(&self, question: Question) -> Option<TopicAnswer> {
        // Mosquitto denies names with wildcards, so a service may put names into filters unchecked.
        let has_wildcard = |name: &str| name.contains(['+', '#']);
        let principal = &question.principal;
        if principal.user.as_deref().is_none_or(has_wildcard) || has_wildcard(&principal.client_id) {
            self.metrics.topic_verdicts[BackendVerdict::Deny as usize].increment(1);
            return Some(TopicAnswer {
                is_allowed: false,
                valid_until: Instant::now() + self.auth.http.deny_for.get(),
            });
        }
        if question.wish != QuestionKind::Subscribe {
            return self.ask_once(question).await;
        }
        // A service may allow every subscription, and restrict only reading.
        let topic = match SubscriptionFilter::parse(question.topic.as_str().into()) {
            Ok(filter) if self.auth.http.share_in_topic => filter.filter().to_string(),
            _ => question.topic.clone(),
        };
        let about_reading = Question {
            is_read: true,
            topic,
            priority: Priority::Begun,
            ..question.clone()
        };
        let subscribing = self.ask_once(question).await?;
        if !subscribing.is_allowed {
            return Some(subscribing);
        }
        let reading = self.ask_once(about_reading).await?;
        Some(TopicAnswer {
            is_allowed: reading.is_allowed,
            valid_until: reading.valid_until.min(subscribing.valid_until),
        })
    }

    async fn ask_once(&self, question: Question) -> Option<TopicAnswer> {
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
