//! Access tokens of OAuth 2, for a client's secret (RFC 6749, section 4.4) or a service account.

mod account;

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cluster::{Clock, SystemClock};
use config::Integration;
use http_body_util::Full;
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use hyper::{Request, Response};
use percent_encoding::{percent_decode_str, utf8_percent_encode};
use serde_json::Value;
use tokio::sync::{Mutex, Notify};
use tokio::time::{Instant, sleep, timeout};

use super::client::HttpClient;
use super::endpoint::parse_url;
use crate::definition::{Mistake, mistake};
use crate::failure::{Failure, Kind};
use crate::pace::Backoff;
use crate::secrets;
use account::Account;

const BEARER: &str = "Bearer ";
const JWT_GRANT: &str = "urn%3Aietf%3Aparams%3Aoauth%3Agrant-type%3Ajwt-bearer";
/// The lifetime of a token that states none, and the longest one that counts.
const LIFETIME: Duration = Duration::from_secs(3600);
const LIFETIME_MAX: Duration = Duration::from_secs(30 * 86_400);
/// Time between two renewals because of a refusal. It doubles while refusals go on: they may
/// concern single messages, and providers limit the tokens of a client.
const REFUSAL_INTERVAL_MIN: Duration = Duration::from_secs(10);
const REFUSAL_INTERVAL_MAX: Duration = Duration::from_secs(300);
const EARLY_RENEWAL_TIMEOUT: Duration = Duration::from_secs(3);

/// The token endpoint and the client's login.
pub(crate) struct Provider {
    pub(crate) url: String,
    form: String,
    login: Login,
}

enum Login {
    /// Both values are encoded for a form.
    Secret {
        id: String,
        secret: String,
    },
    Key(Box<Account>),
}

impl Login {
    /// Removes the credentials from a provider's text, which may repeat the request.
    fn hide_in(&self, text: &str) -> String {
        const HIDDEN: &str = "***";
        match self {
            Self::Secret { id, secret } => text
                .replace(&STANDARD.encode(format!("{id}:{secret}")), HIDDEN)
                .replace(secret, HIDDEN)
                .replace(&*percent_decode_str(secret).decode_utf8_lossy(), HIDDEN),
            Self::Key(_) => {
                // An assertion begins with the Base64 of `{"`.
                let words = text
                    .split(' ')
                    .map(|word| if word.contains("eyJ") { HIDDEN } else { word });
                Vec::from_iter(words).join(" ")
            }
        }
    }
}

struct Token {
    header: HeaderValue,
    renew_at: Instant,
    ends_at: Instant,
    is_refused: bool,
}

/// The token of a running target.
#[derive(Default)]
pub(super) struct TokenCache {
    token: parking_lot::Mutex<Option<Token>>,
    renewal: Mutex<TokenRequests>,
    refusal: Notify,
}

#[derive(Default)]
struct TokenRequests {
    /// The provider has accepted the login in the body, and not in the header.
    logs_in_by_form: bool,
    backoff: Backoff,
    /// The last failure, and the time of the next attempt.
    failure: Option<(Failure, Instant)>,
    refused_at: Option<Instant>,
    refusal_interval: Duration,
}

impl TokenRequests {
    /// Whether a refusal at this time may cause a renewal. If so, it counts.
    fn count_refusal(&mut self, now: Instant) -> bool {
        let since = self.refused_at.map_or(Duration::MAX, |at| now - at);
        if since < self.refusal_interval {
            return false;
        }
        self.refusal_interval = if since > REFUSAL_INTERVAL_MAX * 2 {
            REFUSAL_INTERVAL_MIN
        } else {
            REFUSAL_INTERVAL_MAX.min(self.refusal_interval * 2)
        };
        self.refused_at = Some(now);
        true
    }
}

fn encoded(text: &str) -> String {
    utf8_percent_encode(text, template::RESERVED).to_string()
}

impl Provider {
    pub(crate) fn of(entry: &Integration) -> Result<Option<Self>, Mistake> {
        let (url, grant, login) = if let Some(file) = &entry.oauth_key_file {
            let has_bearer = entry.token_file.is_some() && entry.token_header.is_none();
            if has_bearer || secrets::password(entry)?.is_some() {
                return mistake(
                    "oauth_key_file",
                    "replaces a password and `token_file`: remove them",
                );
            }
            let account = Box::new(Account::read(file, entry)?);
            (account.token_url.clone(), JWT_GRANT, Login::Key(account))
        } else if let Some(url) = &entry.oauth_url {
            let (Some(id), Some(secret)) = (&entry.username, secrets::password(entry)?) else {
                return mistake(
                    "oauth_url",
                    "needs `oauth_key_file`, or the client's id in `username` and its secret in `password_file`",
                );
            };
            let login = Login::Secret {
                id: encoded(id),
                secret: encoded(&secret),
            };
            (url.clone(), "client_credentials", login)
        } else if entry.oauth_parameters.is_empty() {
            return Ok(None);
        } else {
            return mistake("oauth_url", "is missing: `oauth_parameters` needs it");
        };
        if parse_url(&url)
            .map_err(|message| ("oauth_url", message))?
            .has_placeholders()
        {
            return mistake("oauth_url", "cannot have placeholders");
        }
        let mut form = format!("grant_type={grant}");
        for (name, value) in &entry.oauth_parameters {
            let is_signed = matches!(&login, Login::Key(account) if account.signs(name));
            if name != "grant_type" && !is_signed {
                form += &format!("&{}={}", encoded(name), encoded(value));
            }
        }
        Ok(Some(Self { url, form, login }))
    }

    /// Requests a token, and returns it with its lifetime.
    #[cfg(feature = "kafka")]
    pub(crate) async fn bare_token(&self, client: &HttpClient) -> Result<(String, Duration), Failure> {
        let token = self.issue(client, &mut false).await?;
        let text = String::from_utf8_lossy(&token.header.as_bytes()[BEARER.len()..]);
        Ok((text.into_owned(), token.ends_at - Instant::now()))
    }

    /// Providers take a secret either in the header or in the body, so both are tried.
    async fn issue(&self, client: &HttpClient, by_form: &mut bool) -> Result<Token, Failure> {
        let asked_at = Instant::now();
        let mut response = self.ask(client, *by_form).await?;
        if matches!(self.login, Login::Secret { .. }) && matches!(response.status().as_u16(), 400 | 401 | 403)
        {
            let second = self.ask(client, !*by_form).await?;
            if second.status().is_success() {
                *by_form = !*by_form;
                response = second;
            }
        }
        token_of(&response, asked_at, &self.login)
    }

    async fn ask(&self, client: &HttpClient, by_form: bool) -> Result<Response<Vec<u8>>, Failure> {
        let Self { url, form, login } = self;
        let request = Request::post(url)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .header(ACCEPT, "application/json");
        let request = match login {
            Login::Key(account) => {
                let assertion = account
                    .assertion(SystemClock::default().wall_ms() / 1000)
                    .map_err(|_| Failure::new(Kind::Blocked, "cannot sign: replace `oauth_key_file`"))?;
                request.body(Full::from(format!("{form}&assertion={assertion}")))
            }
            Login::Secret { id, secret } if by_form => request.body(Full::from(format!(
                "{form}&client_id={id}&client_secret={secret}"
            ))),
            Login::Secret { id, secret } => {
                let login = STANDARD.encode(format!("{id}:{secret}"));
                request
                    .header(AUTHORIZATION, format!("Basic {login}"))
                    .body(Full::from(form.clone()))
            }
        };
        client
            .fetch(request.map_err(|error| Failure::new(Kind::Blocked, error))?)
            .await
    }
}

/// The failure of a target whose token request has failed. No message is at fault.
pub(crate) fn lack_of_token(cause: &Failure) -> Failure {
    let kind = if cause.kind == Kind::Blocked {
        Kind::Blocked
    } else {
        Kind::Unavailable
    };
    Failure::new(kind, format!("no token from `oauth_url`: {}", cause.text))
}

fn token_of(response: &Response<Vec<u8>>, asked_at: Instant, login: &Login) -> Result<Token, Failure> {
    let answer: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    let status = response.status();
    // Some providers report errors with status 200.
    if !status.is_success() || answer["access_token"].is_null() && answer["error"].is_string() {
        let is_passing = status.is_server_error() || matches!(status.as_u16(), 408 | 429);
        let kind = if is_passing {
            Kind::Unavailable
        } else {
            Kind::Blocked
        };
        let mut text = format!("{status} {}", answer["error"].as_str().unwrap_or_default());
        if let Some(description) = answer["error_description"].as_str() {
            text += &format!(": {}", login.hide_in(description));
        }
        return Err(Failure::new(kind, text));
    }
    let header = answer["access_token"]
        .as_str()
        .and_then(|token| format!("{BEARER}{token}").try_into().ok());
    // Some providers write the number as a string.
    let seconds = answer["expires_in"]
        .as_f64()
        .or_else(|| answer["expires_in"].as_str()?.parse().ok());
    let stated = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    let lifetime = stated
        .filter(|time| !time.is_zero())
        .unwrap_or(LIFETIME)
        .min(LIFETIME_MAX);
    Ok(Token {
        header: header.ok_or_else(|| Failure::new(Kind::Blocked, "the answer has no `access_token`"))?,
        renew_at: asked_at + lifetime * 3 / 4,
        ends_at: asked_at + lifetime,
        is_refused: false,
    })
}

impl TokenCache {
    /// The value of `Authorization`. While a renewal runs or fails, the old token serves to its
    /// end.
    pub(super) async fn header(
        &self,
        provider: &Provider,
        client: &HttpClient,
    ) -> Result<HeaderValue, Failure> {
        let mut renewal = match (self.renewal.try_lock(), self.valid_until(|token| token.ends_at)) {
            (Ok(renewal), _) => renewal,
            (Err(_), Some(header)) => return Ok(header),
            (Err(_), None) => self.renewal.lock().await,
        };
        if let Some(header) = self.valid_until(|token| token.renew_at) {
            return Ok(header);
        }
        let (failure, next_at) = match renewal
            .failure
            .take()
            .filter(|(_, next_at)| Instant::now() < *next_at)
        {
            Some(recent) => recent,
            None => match self
                .in_time(provider.issue(client, &mut renewal.logs_in_by_form))
                .await
            {
                Ok(token) => {
                    renewal.backoff = Backoff::default();
                    return Ok(self.token.lock().insert(token).header.clone());
                }
                Err(failure) => (failure, Instant::now() + renewal.backoff.next_delay()),
            },
        };
        let reported = lack_of_token(&failure);
        renewal.failure = Some((failure, next_at));
        self.valid_until(|token| token.ends_at).ok_or(reported)
    }

    /// A message waits for the renewal, so an early one gets little time.
    async fn in_time(&self, issuing: impl Future<Output = Result<Token, Failure>>) -> Result<Token, Failure> {
        if self.valid_until(|token| token.ends_at).is_none() {
            return issuing.await;
        }
        timeout(EARLY_RENEWAL_TIMEOUT, issuing)
            .await
            .map_err(|_| Failure::new(Kind::Unavailable, "no response"))?
    }

    fn valid_until(&self, end: fn(&Token) -> Instant) -> Option<HeaderValue> {
        let token = self.token.lock();
        token
            .as_ref()
            .filter(|token| Instant::now() < end(token))
            .map(|token| token.header.clone())
    }

    /// Has a refused token replaced, since it may have been revoked. It serves until then, since the
    /// refusal may concern only one message.
    pub(super) fn discard(&self, header: &HeaderValue) {
        if let Some(token) = self.token.lock().as_mut()
            && token.header == header
        {
            token.is_refused = true;
            self.refusal.notify_one();
        }
    }

    fn is_refused(&self) -> bool {
        self.token.lock().as_ref().is_some_and(|token| token.is_refused)
    }

    /// Replaces refused tokens beside the lanes, so that no message waits for that. Never returns.
    pub(super) async fn replace_refused(&self, provider: &Provider, client: &HttpClient) {
        loop {
            self.refusal.notified().await;
            if !self.is_refused() || !self.renewal.lock().await.count_refusal(Instant::now()) {
                continue;
            }
            let mut backoff = Backoff::default();
            while self.is_refused() {
                let mut renewal = self.renewal.lock().await;
                if let Ok(token) = provider.issue(client, &mut renewal.logs_in_by_form).await {
                    *self.token.lock() = Some(token);
                    break;
                }
                drop(renewal);
                sleep(backoff.next_delay()).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lasting_refusals_renew_rarely_and_a_quiet_time_resets_that() {
        let start = Instant::now();
        let mut renewal = TokenRequests::default();
        let renewed: Vec<u64> = (0..1000)
            .chain(2000..2020)
            .filter(|second| renewal.count_refusal(start + Duration::from_secs(*second)))
            .collect();
        assert_eq!(renewed, [0, 10, 30, 70, 150, 310, 610, 910, 2000, 2010]);
    }

    #[test]
    fn a_description_is_shown_without_the_secret() {
        let login = Login::Secret {
            id: "id".into(),
            secret: encoded("a&b"),
        };
        let answer = br#"{"error":"invalid_client","error_description":"expired: a&b a%26b aWQ6YSUyNmI="}"#;
        let response = Response::builder().status(401).body(answer.to_vec()).unwrap();
        let failure = token_of(&response, Instant::now(), &login).err().unwrap();
        assert_eq!(
            failure.text,
            "401 Unauthorized invalid_client: expired: *** *** ***"
        );
    }
}
