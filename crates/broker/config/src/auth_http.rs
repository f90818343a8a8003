//! `[auth.http]`: the authentication service, and the check that URLs of services are safe.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use hyper::Uri;

use super::section::Problem;
use super::{ServiceMethod, ServicePreset, TimeSpan};

section! {
    /// An HTTP service that decides on logins, and optionally on topics.
    /// `docs/guides/login-service.md` has the formats and placeholders. Nothing is allowed while it
    /// does not answer.
    pub struct AuthHttp {
        /// URL for logins, such as `https://auth.example/mqtt`. Not set: logins are not sent.
        /// Plain `http` is limited to this machine, unless `insecure` is set.
        url: Option<String> = None;
        /// The broker that the service was written for. It sets the default requests, and the way
        /// in which answers are read.
        preset: ServicePreset = ServicePreset::Flotilla;
        /// Method of the requests for logins.
        method: ServiceMethod = ServiceMethod::Post;
        /// Fields of a login, with placeholders: JSON, or a form such as
        /// `name=${user}&secret=${password}`. Not set: those of the preset.
        body: Option<String> = None;
        /// Further headers of all requests, with placeholders in their values.
        headers: BTreeMap<String, String> = BTreeMap::new();
        /// File with a token, which is sent as `Authorization: Bearer TOKEN`.
        token_file: Option<PathBuf> = None;
        /// Another header for that token, which then is sent without `Bearer`.
        token_header: Option<String> = None;
        /// URL that decides on each PUBLISH and will that no access rule matches.
        publish_url: Option<String> = None;
        /// URL that decides on each subscription that no access rule matches.
        subscribe_url: Option<String> = None;
        /// Method of the requests about topics.
        topic_method: ServiceMethod = ServiceMethod::Post;
        /// Fields of a request about a topic, like `body`.
        topic_body: Option<String> = None;
        /// Whether the topic of a shared subscription is sent with its `$share/NAME/`, as Mosquitto
        /// does.
        share_in_topic: bool = false;
        /// Whether a topic is allowed if the service answers `ignore`.
        allow_ignored_topics: bool = false;
        /// URL that is asked after a login whether the client is a superuser. Only for `emqx4` and the
        /// `go-auth` presets.
        superuser_url: Option<String> = None;
        /// Fields of that request, like `body`.
        superuser_body: Option<String> = None;
        /// CA certificates in PEM that the service is verified against, for `https`.
        #[marks(PublicFile)]
        ca: Option<PathBuf> = None;
        /// Allows plain `http` beyond loopback: everybody on the network path can read passwords
        /// and forge answers that admit any client. Logged at each start.
        insecure: bool = false;
        /// Time limit for one request, including the connection. When the service begins to fail,
        /// logins and packets are held for this time, and their requests are repeated.
        timeout: TimeSpan = TimeSpan::from_secs(5), TimeSpan::from_millis(10) => TimeSpan::from_secs(60);
        /// Concurrent requests about logins, and as many about topics. Further ones wait up to
        /// `timeout`, connected clients first; that does not count as a failure of the service.
        /// Requests for one address are limited like its parallel logins: see `auth.failures_free`.
        requests_max: u32 = 100, 1 => 10_000;
        /// Cached answers about logins, and as many about topics. The oldest are dropped when the
        /// cache is full. 0: no cache.
        cache_max: u32 = 10_000, 0 => 10_000_000;
        /// Time that an `allow` is cached, unless it expires earlier. 0s: not at all.
        allow_for: TimeSpan = TimeSpan::from_secs(60), TimeSpan::ZERO => TimeSpan::from_days(1);
        /// Time that a `deny` or an `ignore` is cached. 0s: not at all.
        deny_for: TimeSpan = TimeSpan::from_secs(5), TimeSpan::ZERO => TimeSpan::from_days(1);
        /// Failed requests in a row after which the node pauses between its probes. Refusals,
        /// such as status 401, are not failures. Status 500 and invalid answers count once for each
        /// user name. For topics, only timeouts and failed connections count.
        failures_max: u32 = 5, 1 => 1_000_000;
        /// Longest pause between two probes of a failing service. A pause is a quarter of the
        /// outage so far, and at least 100 ms.
        pause: TimeSpan = TimeSpan::from_secs(10), TimeSpan::from_millis(10) => TimeSpan::from_secs(3600);
    }
}

impl AuthHttp {
    /// Whether passwords are sent over the network without encryption.
    pub fn is_risky(&self) -> bool {
        let mut uris = self.urls().filter_map(|(_, url)| url.parse::<Uri>().ok());
        uris.any(|uri| !is_https(&uri) && !is_loopback(&uri))
    }

    /// Whether the service decides on any topics.
    pub fn checks_topics(&self) -> bool {
        self.publish_url.is_some() || self.subscribe_url.is_some()
    }

    /// Whether the service decides on both messages and subscriptions, in place of access rules.
    pub fn checks_all_topics(&self) -> bool {
        self.publish_url.is_some() && self.subscribe_url.is_some()
    }

    /// The keys of the URLs that are set, each with the part before its first placeholder.
    fn urls(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let urls = [
            ("url", &self.url),
            ("publish_url", &self.publish_url),
            ("subscribe_url", &self.subscribe_url),
            ("superuser_url", &self.superuser_url),
        ];
        urls.into_iter()
            .filter_map(|(key, url)| Some((key, url.as_deref()?.split("${").next()?)))
    }

    pub(super) fn check(&self, path: &str, problems: &mut Vec<Problem>) {
        use super::section::Section as _;
        self.check_bounds(path, problems);
        let has_tls = self.urls().any(|(_, url)| url.starts_with("https:"));
        for (key, url) in self.urls() {
            // The CA may be meant for another of the URLs.
            let has_ca = self.ca.is_some() && !(has_tls && url.starts_with("http:"));
            check_url(
                (&format!("{path}.{key}"), url),
                (&format!("{path}.ca"), has_ca),
                self.insecure,
                problems,
            );
        }
        let has_superusers = self.preset == ServicePreset::Emqx4 || self.preset.is_go_auth();
        for (key, is_useless, needs) in [
            ("body", self.body.is_some() && self.url.is_none(), "`url`"),
            (
                "topic_body",
                self.topic_body.is_some() && !self.checks_topics(),
                "`publish_url` or `subscribe_url`",
            ),
            (
                "token_header",
                self.token_header.is_some() && self.token_file.is_none(),
                "`token_file`",
            ),
            (
                "superuser_url",
                self.superuser_url.is_some() && !(has_superusers && self.url.is_some()),
                "`url` and the preset `emqx4`, or one of the `go-auth` presets",
            ),
        ] {
            if is_useless {
                problems.push(Problem::new(format!("{path}.{key}"), format!("needs {needs}")));
            }
        }
    }
}

/// Checks the URL of a service under `key`, and that `https` comes with CA certificates under
/// `ca_key`.
pub(super) fn check_url(
    (key, url): (&str, &str),
    (ca_key, has_ca): (&str, bool),
    may_be_plain: bool,
    problems: &mut Vec<Problem>,
) {
    let mut report = |key: &str, message: &str| problems.push(Problem::new(key, message));
    let Some(uri) = url.parse::<Uri>().ok().filter(|uri| uri.host().is_some()) else {
        return report(key, "is not a URL with a host: write `https://HOST:PORT/PATH`");
    };
    if uri
        .authority()
        .is_some_and(|authority| authority.as_str().contains('@'))
    {
        report(
            key,
            "contains credentials, which would not be sent: remove everything up to the @",
        );
    }
    match uri.scheme_str() {
        Some("https") if has_ca => {}
        Some("https") => report(
            ca_key,
            "is missing: `https` needs a PEM file with the CA certificates that the service is verified \
             against",
        ),
        Some("http") if has_ca => report(ca_key, "has no effect for `http`"),
        Some("http") if may_be_plain || is_loopback(&uri) => {}
        Some("http") => report(
            key,
            "plain `http` beyond this machine lets others on the network read and change the traffic: use \
             `https`",
        ),
        _ => report(key, "has to start with `https://` or `http://`"),
    }
}

fn is_https(uri: &Uri) -> bool {
    uri.scheme_str() == Some("https")
}

fn is_loopback(uri: &Uri) -> bool {
    let host = uri.host().unwrap_or_default();
    let address = host
        .trim_start_matches('[')
        .trim_end_matches(']')
        .parse::<IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem_paths(url: &str, ca: bool, insecure: bool) -> Vec<String> {
        let service = AuthHttp {
            url: Some(url.to_owned()),
            ca: ca.then(|| "ca.pem".into()),
            insecure,
            ..AuthHttp::default()
        };
        let mut problems = Vec::new();
        service.check("auth.http", &mut problems);
        problems.into_iter().map(|problem| problem.path).collect()
    }

    #[test]
    fn service_url_needs_tls_or_loopback() {
        for (url, ca, insecure, paths) in [
            ("http://127.0.0.1:9000/auth", false, false, &[][..]),
            ("http://localhost/auth", false, false, &[]),
            ("http://[::1]:9000/", false, false, &[]),
            ("https://auth.example/", true, false, &[]),
            ("http://auth.example/", false, true, &[]),
            ("http://auth.example/", false, false, &["auth.http.url"]),
            ("http://10.0.0.1/", false, false, &["auth.http.url"]),
            ("https://auth.example/", false, false, &["auth.http.ca"]),
            ("http://localhost/", true, false, &["auth.http.ca"]),
            ("https://me:secret@auth.example/", true, false, &["auth.http.url"]),
            ("ftp://auth.example/", false, true, &["auth.http.url"]),
            ("auth.example", false, true, &["auth.http.url"]),
            ("/auth", false, true, &["auth.http.url"]),
        ] {
            assert_eq!(problem_paths(url, ca, insecure), paths, "{url}");
        }
    }

    #[test]
    fn plain_http_beyond_loopback_is_risky() {
        let risky = |url: &str| {
            let service = AuthHttp {
                url: Some(url.to_owned()),
                ..AuthHttp::default()
            };
            service.is_risky()
        };
        assert!(risky("http://auth.example/"));
        assert!(!risky("https://auth.example/") && !risky("http://127.0.0.1/"));
        assert!(!AuthHttp::default().is_risky());
    }
}
