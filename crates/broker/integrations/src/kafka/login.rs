//! The tokens for SASL/OAUTHBEARER: from a provider, or from a file that another program renews.
//!
//! rdkafka cannot pass SASL extensions with a token. With those, librdkafka asks the provider itself.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use config::Integration;
use flotilla_client::net::TlsOptions;
use rdkafka::ClientConfig;
use tokio::runtime::Handle;

use crate::definition::Mistake;
use crate::failure::{Failure, Kind};
use crate::http::client::HttpClient;
use crate::http::oauth::{Provider, lack_of_token};
use crate::secrets;

/// The lifetime that librdkafka is told for a token from a file. It asks again before the end.
const FILE_TOKEN_LIFETIME: Duration = Duration::from_secs(5);
/// Longest time for which a renewal holds up the records. Its answer is then looked for again and again.
const RENEWAL_WAIT: Duration = Duration::from_millis(100);
const RENEWAL_POLL: Duration = Duration::from_secs(2);

/// A token, and the time of its end.
type Token = (String, Instant);

/// One client's last token from a provider, and its open request for the next.
#[derive(Default)]
pub(super) struct Renewal {
    token: Option<Token>,
    request: Option<Receiver<Result<Token, Failure>>>,
}

/// The source of tokens.
pub(super) enum OAuth {
    Provider {
        provider: Box<Provider>,
        tls: Arc<rustls::ClientConfig>,
        timeout: Duration,
    },
    File(PathBuf),
    /// librdkafka asks the provider, on a thread of its own.
    Librdkafka,
}

impl OAuth {
    /// `None`: the entry has no tokens.
    pub(super) fn of(entry: &Integration) -> Result<Option<Arc<Self>>, Mistake> {
        let provider = Provider::of(entry)?;
        if let Some(file) = &entry.token_file {
            if provider.is_some() || entry.username.is_some() {
                return Err((
                    "token_file",
                    "replaces `username` and `oauth_url`: remove them".to_owned(),
                ));
            }
            secrets::line("token_file", file)?;
            return Ok(Some(Arc::new(Self::File(file.clone()))));
        }
        let Some(provider) = provider else {
            return Ok(None);
        };
        if !entry.sasl_extensions.is_empty() {
            return Ok(Some(Arc::new(Self::Librdkafka)));
        }
        let has_tls = provider.url.starts_with("https://");
        // The provider is often a public one, while Kafka has a private authority.
        let tls = TlsOptions {
            tls_use_os_certs: has_tls,
            insecure: !has_tls,
            ..secrets::tls_options(entry)
        };
        Ok(Some(Arc::new(Self::Provider {
            provider: Box::new(provider),
            tls: Arc::new(secrets::tls_config(&tls)?),
            timeout: entry.timeout.get(),
        })))
    }

    /// Returns a token with the lifetime to tell librdkafka. It is called on the thread that polls, so
    /// only the first call waits long for a provider.
    pub(super) fn token(
        self: &Arc<Self>,
        runtime: &Handle,
        renewal: &mut Renewal,
    ) -> Result<(String, Duration), Failure> {
        let wait = match &**self {
            Self::File(file) => {
                let token = secrets::line("token_file", file);
                let token =
                    token.map_err(|(key, text)| Failure::new(Kind::Blocked, format!("{key}: {text}")))?;
                return Ok((token, FILE_TOKEN_LIFETIME));
            }
            // Two requests, each with a limit for the head and for the body of its answer.
            Self::Provider { timeout, .. } if renewal.token.is_none() => *timeout * 4,
            _ => RENEWAL_WAIT,
        };
        let request = renewal.request.take().unwrap_or_else(|| self.request(runtime));
        let mut lifetime_max = Duration::MAX;
        match request.recv_timeout(wait) {
            Ok(answer) => renewal.token = Some(answer.map_err(|cause| lack_of_token(&cause))?),
            Err(RecvTimeoutError::Timeout) => {
                renewal.request = Some(request);
                lifetime_max = RENEWAL_POLL;
            }
            Err(RecvTimeoutError::Disconnected) => {}
        }
        let now = Instant::now();
        match &renewal.token {
            Some((token, end)) if *end > now => Ok((token.clone(), lifetime_max.min(*end - now))),
            _ => Err(lack_of_token(&Failure::new(Kind::Unavailable, "no response"))),
        }
    }

    /// Asks the provider on the runtime.
    fn request(self: &Arc<Self>, runtime: &Handle) -> Receiver<Result<Token, Failure>> {
        let (sender, answer) = mpsc::sync_channel(1);
        let source = Arc::clone(self);
        runtime.spawn(async move {
            if let Self::Provider {
                provider,
                tls,
                timeout,
            } = &*source
            {
                let token = provider.bare_token(&HttpClient::new(tls, *timeout)).await;
                // An error means that the client has ended.
                let _ = sender.send(token.map(|(text, lifetime)| (text, Instant::now() + lifetime)));
            }
        });
        answer
    }
}

/// Lets librdkafka request the tokens, and send them with `sasl_extensions`.
pub(super) fn add_extensions(entry: &Integration, client: &mut ClientConfig) -> Result<(), Mistake> {
    let mistake = |text: &str| Err(("sasl_extensions", text.to_owned()));
    let (Some(url), Some(id), Some(secret)) = (&entry.oauth_url, &entry.username, secrets::password(entry)?)
    else {
        return mistake(
            "needs `oauth_url`, the client's id in `username`, and its secret in `password_file`",
        );
    };
    if entry.oauth_parameters.keys().any(|name| name != "scope") {
        return mistake("allows only `scope` in `oauth_parameters`: remove the others");
    }
    let mut pairs = Vec::new();
    for (name, value) in &entry.sasl_extensions {
        // RFC 7628, section 3.1. librdkafka splits the list at commas.
        let is_name =
            !name.is_empty() && name != "auth" && name.bytes().all(|byte| byte.is_ascii_alphabetic());
        let is_value = value
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && !b",\\".contains(&byte));
        if !is_name || !is_value {
            return mistake(&format!(
                "{name:?} is not valid: a name has only letters, and a value has no space, comma or backslash"
            ));
        }
        pairs.push(format!("{name}={value}"));
    }
    client
        .set("sasl.oauthbearer.method", "oidc")
        .set("sasl.oauthbearer.token.endpoint.url", url)
        .set("sasl.oauthbearer.client.id", id)
        .set("sasl.oauthbearer.client.secret", secret)
        .set("sasl.oauthbearer.extensions", pairs.join(","))
        .set("https.ca.location", "probe");
    if let Some(scope) = entry.oauth_parameters.get("scope") {
        client.set("sasl.oauthbearer.scope", scope);
    }
    Ok(())
}
