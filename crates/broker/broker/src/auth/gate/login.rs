//! Authentication by the credentials of a CONNECT packet, with the configured methods in order.
//!
//! The first method that allows or denies the client decides. For example, a user that the password
//! file lacks goes on to the login service, but a wrong password ends the login. If a method is
//! unavailable, the client is refused. A client that fails a check of its credentials never becomes
//! anonymous.

use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use access::backoff::Key;
use access::http_auth::AuthResponse as ServiceAnswer;
use access::jwt;
use access::rules::Permissions;
use admission::Priority;
use config::{AuthMethod, ServicePreset};
use mqtt_codec::ReasonCode;
use tokio::time::Instant;

use super::login_queue::{Attempt, LoginKeys, Progress};
use super::policy::Policy;
use super::sources::Passwords;
use super::{BackendVerdict, Gate, causes};
use crate::auth::question::{Question, QuestionKind};
use crate::auth::{AcceptedLogin, Denial, Judgement, Login, LoginMethod, Secret};
use crate::cause::Cause;

/// Decision of one authentication method.
enum Decision {
    Allow(Box<AcceptedLogin>),
    /// The login has no credentials for this method.
    NotApplicable,
    /// The method does not know the client; another one may.
    Unknown(Option<Cause>),
    /// The credentials are wrong, whatever other methods would say.
    Deny(Option<Cause>),
}

impl Decision {
    fn allow(accepted: AcceptedLogin) -> Self {
        Self::Allow(Box::new(accepted))
    }

    /// Accepts a client with its own access rules (`acl`), if it has any. Invalid ones deny it.
    fn allow_with_acl(mut accepted: AcceptedLogin, acl: Option<Result<Permissions, String>>) -> Self {
        match acl.transpose() {
            Ok(acl) => {
                accepted.principal.acl = acl.map(Arc::new);
                Self::allow(accepted)
            }
            Err(problem) => Self::Deny(Some(causes::acl(&problem))),
        }
    }
}

impl Gate {
    pub(super) async fn login(&self, login: Login, order: &[AuthMethod]) -> Judgement {
        let mut result = self.authenticate(&login, order).await;
        if let Ok(accepted) = &result
            && let Err(refusal) = self.check_client_id(accepted)
        {
            result = Err(refusal);
        }
        self.note(&login, login.username.as_deref(), &result);
        result
    }

    async fn authenticate(&self, login: &Login, order: &[AuthMethod]) -> Judgement {
        let has_credentials = login.username.is_some() || login.password.is_some();
        let mut attempt = Attempt::new(&self.login_queue, self.keys(login));
        attempt.tenant = login.tenant;
        if has_credentials && self.knows_users() {
            attempt.wait_for_slots().await?;
        }
        let attempt = Arc::new(attempt);
        let policy = self.policy.load_full();
        let mut was_checked = false;
        let mut is_denied = false;
        let mut cause = None;
        for method in order {
            let started = Instant::now();
            let decision = match method {
                AuthMethod::Certificate => Ok(self.by_certificate(login)),
                AuthMethod::Password => self.by_password(login, &attempt).await,
                AuthMethod::Jwt => self.by_token(&policy, login).await,
                AuthMethod::Http => self.by_service(&policy, login, &attempt).await,
            };
            self.measure(*method, &decision, started);
            let decision = decision?;
            attempt.set(Progress::Open);
            match decision {
                Decision::Allow(accepted) => {
                    // A certificate does not prove the user name in CONNECT, so failures for that
                    // name stay.
                    if *method != AuthMethod::Certificate {
                        attempt.succeed();
                    }
                    return Ok(*accepted);
                }
                Decision::NotApplicable => {}
                Decision::Unknown(why) => (was_checked, cause) = (true, cause.or(why)),
                Decision::Deny(why) => {
                    (was_checked, is_denied, cause) = (true, true, cause.or(why));
                    break;
                }
            }
        }
        if was_checked {
            attempt.set(Progress::Failed);
        }
        // If no method checks user names, a client that sends one is still anonymous.
        let claims_identity = is_denied || (has_credentials && self.knows_users());
        if login.permits_anonymous && !claims_identity && !self.is_closed_by_stored_users(&login.listener) {
            return Ok(AcceptedLogin::new(login.principal(None), LoginMethod::Anonymous));
        }
        Err(Denial {
            reason_code: if claims_identity {
                ReasonCode::BadUserNameOrPassword
            } else {
                ReasonCode::NotAuthorized
            },
            cause,
            is_own_backoff: false,
        })
    }

    /// The keys under which a failure of this login is counted.
    fn keys(&self, login: &Login) -> LoginKeys {
        // A user name sent with a token proves nothing, and many clients may use the same, so no
        // failure is counted for it.
        let is_guess = (self.has_passwords() || self.service.is_some())
            && !login.password.as_ref().is_some_and(looks_like_token);
        let address = login.address.ip();
        let user = login.username.as_deref();
        // The decision of a service may also depend on the client id.
        let client_id = self.service.as_ref().map(|_| login.client_id.as_str());
        let password = login.password.as_ref().map(|password| &password.0);
        let credentials = (
            Key::address(address),
            user,
            password,
            client_id,
            self.generation.load(Ordering::Acquire),
            user.and_then(|user| self.stored_hashes(user)),
        );
        let mut keys = LoginKeys::new(address, is_guess.then(|| user.unwrap_or_default()));
        keys.guess = self.hasher.hash_one((user, password));
        keys.credentials = Some(Key::Credentials(self.hasher.hash_one(credentials)));
        keys
    }

    fn by_certificate(&self, login: &Login) -> Decision {
        let Some(certificate) = &login.certificate else {
            return Decision::NotApplicable;
        };
        match certificate.name(self.auth.certificate_user) {
            Some(name) => Decision::allow(AcceptedLogin::new(
                login.principal(Some(name.to_owned())),
                LoginMethod::Certificate,
            )),
            None => Decision::NotApplicable,
        }
    }

    async fn by_password(&self, login: &Login, attempt: &Arc<Attempt>) -> Result<Decision, Denial> {
        if !self.has_passwords() {
            return Ok(Decision::NotApplicable);
        }
        let (Some(user), Some(password)) = (&login.username, &login.password) else {
            return Ok(Decision::NotApplicable);
        };
        // The first stored user must not add the cost of a password hash to each login by token.
        if self.auth.password_file.is_none() && self.auth.has_tokens() && looks_like_token(password) {
            return Ok(Decision::NotApplicable);
        }
        let Passwords { file, is_stored } = self.passwords(user);
        let verified = self.hashing.verify(&file, user, password, attempt).await;
        let is_correct = verified.map_err(|_| Denial::new(ReasonCode::ServerBusy))?;
        if is_correct
            && !is_stored
            && let Some(upgrades) = &self.upgrades
        {
            upgrades.request(&file, user, password);
        }
        Ok(match (is_correct, file.knows(user)) {
            (true, _) => Decision::allow(AcceptedLogin {
                password_revision: file.revision(user),
                ..AcceptedLogin::new(login.principal(Some(user.clone())), LoginMethod::Password)
            }),
            (false, true) => Decision::Deny(None),
            (false, false) => Decision::Unknown(None),
        })
    }

    /// The user comes from the token; the user name in CONNECT is ignored.
    async fn by_token(&self, policy: &Policy, login: &Login) -> Result<Decision, Denial> {
        let (Some(tokens), Some(password)) = (&policy.tokens, &login.password) else {
            return Ok(Decision::NotApplicable);
        };
        let Ok(token) = std::str::from_utf8(&password.0) else {
            return Ok(Decision::Unknown(None));
        };
        let verified = tokens.verify(token, self.key_sets.as_deref(), || self.wall_clock().as_secs());
        let Some(verified) = verified.await else {
            return Err(Denial::new(ReasonCode::ServerUnavailable));
        };
        Ok(match verified {
            Ok(valid) => {
                let mut principal = login.principal(Some(valid.user));
                principal.groups = valid.groups;
                principal.claims = valid.claims;
                let acl = valid.acl.map(|acl| Permissions::from_acl(&acl, &principal));
                let accepted = AcceptedLogin {
                    expires_at_ms: Some(self.to_cluster_time(valid.expires_at)),
                    ..AcceptedLogin::new(principal, LoginMethod::Jwt)
                };
                Decision::allow_with_acl(accepted, acl)
            }
            // An ordinary password is not a malformed token.
            Err(jwt::TokenError::Malformed) if !looks_like_token(password) => Decision::Unknown(None),
            Err(error) => Decision::Unknown(Some(causes::token(error))),
        })
    }

    /// Asks the authentication service, if the client has sent any credentials. Services for EMQX and
    /// VerneMQ expect every client, and those for mosquitto-go-auth both a user name and a password.
    async fn by_service(
        &self,
        policy: &Policy,
        login: &Login,
        attempt: &Arc<Attempt>,
    ) -> Result<Decision, Denial> {
        let (Some(service), Some(endpoint)) = (&self.service, policy.endpoint(QuestionKind::Login)) else {
            return Ok(Decision::NotApplicable);
        };
        let has_credentials = login.username.is_some() || login.password.is_some();
        if !has_credentials && login.certificate.is_none() && self.auth.http.preset == ServicePreset::Flotilla
        {
            return Ok(Decision::NotApplicable);
        }
        if self.auth.http.preset.is_go_auth() && (login.username.is_none() || login.password.is_none()) {
            return Ok(Decision::NotApplicable);
        }
        let question = |wish, priority| Question {
            password: login.password.clone(),
            clean_start: login.clean_start,
            tenant: login.tenant,
            ..Question::new(
                wish,
                login.principal(login.username.clone()),
                login.address.port(),
                priority,
            )
        };
        // Boxed, so that other logins do not carry its state.
        let (answer, _) = Box::pin(service.ask(
            endpoint,
            question(QuestionKind::Login, attempt.priority),
            Some(attempt),
        ))
        .await?;
        Ok(match answer {
            ServiceAnswer::Allow(mut allowed) => {
                let mut principal = login.principal(allowed.user.or_else(|| login.username.clone()));
                principal.groups = allowed.groups;
                principal.claims = allowed.claims;
                // If `superuser_url` can be asked later, its failure does not refuse the login.
                let has_superuser_url = self.policy.load().endpoint(QuestionKind::Superuser).is_some();
                let is_optional =
                    has_superuser_url && allowed.acl.is_none() && self.only_service_denies(&principal);
                let about_superuser = Question {
                    is_optional,
                    ..question(QuestionKind::Superuser, Priority::Begun)
                };
                let is_superuser = Box::pin(self.is_superuser(about_superuser)).await;
                let may_be_superuser = is_superuser.is_err() && is_optional;
                if !may_be_superuser {
                    allowed.is_superuser |= is_superuser?;
                }
                let acl = if allowed.is_superuser {
                    Some(Ok(Permissions::unrestricted()))
                } else {
                    allowed.acl.map(|acl| Permissions::from_acl(&acl, &principal))
                };
                let accepted = AcceptedLogin {
                    expires_at_ms: allowed.expires_at_ms,
                    may_be_superuser,
                    ..AcceptedLogin::new(principal, LoginMethod::Http)
                };
                Decision::allow_with_acl(accepted, acl)
            }
            ServiceAnswer::Deny => Decision::Deny(None),
            ServiceAnswer::Refuse(reason) => Decision::Deny(Some(causes::service_refusal(&reason))),
            ServiceAnswer::Ignore if has_credentials => Decision::Unknown(None),
            ServiceAnswer::Ignore => Decision::NotApplicable,
        })
    }

    fn measure(&self, method: AuthMethod, decision: &Result<Decision, Denial>, started: Instant) {
        let verdict = match decision {
            Ok(Decision::NotApplicable) => return,
            Ok(Decision::Allow(_)) => BackendVerdict::Allow,
            Ok(Decision::Deny(_)) => BackendVerdict::Deny,
            Ok(Decision::Unknown(_)) => BackendVerdict::Ignore,
            Err(_) => BackendVerdict::Unavailable,
        };
        self.metrics.verdicts[method as usize][verdict as usize].increment(1);
        self.metrics.durations[method as usize].record(started.elapsed());
    }
}

/// Whether a password is a JSON Web Token: three parts, of which the first is a JSON object in
/// base64. Real passwords do not look like this by chance.
fn looks_like_token(password: &Secret) -> bool {
    password.0.starts_with(b"ey") && password.0.iter().filter(|byte| **byte == b'.').count() == 2
}
