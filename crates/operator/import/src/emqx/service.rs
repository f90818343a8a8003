//! Joins the HTTP requests about logins and topics into `[auth.http]`.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use config::AuthHttp;

use super::headers::{self, Headers};
use super::installation::Installation;
use super::limits::milliseconds;
use super::object::Object;
use super::request::{Request, Subject};
use crate::findings::Findings;
use crate::output::{Lines, Output};

/// The login service. Its requests share their headers, their CA and their timeout.
#[derive(Clone, Default)]
pub(super) struct Service {
    lines: Lines,
    headers: Headers,
    /// Scheme, host and port of each request.
    origins: Vec<String>,
    ca: Option<PathBuf>,
    login_method: String,
    timeout_ms: Option<u64>,
}

impl Service {
    /// Adds the request of an authenticator or a source. A failure changes nothing.
    pub(super) fn add(
        &mut self,
        source: &Object<'_>,
        subject: Subject,
        findings: &mut Findings,
    ) -> Result<()> {
        let request = Request::read(source, subject)?;
        let mut next = self.clone();
        if source.node.is_version_4 {
            next.lines.set("preset", "emqx4");
            next.set_connection(&Object::new(source.node, "auth.http"), &request.url, findings)?;
        } else {
            next.lines.set("preset", "emqx5");
            next.set_connection(source, &request.url, findings)?;
        }
        next.join_headers(&request)?;
        next.set_request(request, subject)?;
        let mut probe = next.lines.clone();
        probe.set("headers", next.headers.clone());
        probe.validate("auth.http", source.node.check)?;
        *self = next;
        Ok(())
    }

    pub(super) fn allow_ignored_topics(&mut self) {
        self.lines.set("allow_ignored_topics", true);
    }

    pub(super) fn checks_topics(&self) -> bool {
        self.lines.get("publish_url").is_some()
    }

    fn set_request(&mut self, request: Request, subject: Subject) -> Result<()> {
        let body_key = match subject {
            Subject::Login => {
                self.lines.set("url", request.url);
                self.lines.set("method", request.method.as_str());
                self.login_method = request.method;
                "body"
            }
            Subject::Superuser => {
                ensure!(
                    request.method == self.login_method,
                    "it needs the method of the login request"
                );
                self.lines.set("superuser_url", request.url);
                "superuser_body"
            }
            Subject::Topic => {
                self.lines.set("publish_url", request.url.as_str());
                self.lines.set("subscribe_url", request.url);
                self.lines.set("topic_method", request.method);
                "topic_body"
            }
        };
        if let Some(body) = request.body {
            self.lines.set(body_key, body);
        }
        Ok(())
    }

    fn set_connection(&mut self, source: &Object<'_>, url: &str, findings: &mut Findings) -> Result<()> {
        let alone = AuthHttp {
            url: Some(url.to_owned()),
            ..AuthHttp::default()
        };
        if url.starts_with("https:") {
            let ca = source.service_ca(findings)?;
            ensure!(
                self.ca.as_ref().is_none_or(|known| *known == ca),
                "logins and topics need the same `ssl.cacertfile`"
            );
            self.lines.path("ca", &ca);
            self.ca = Some(ca);
        } else if alone.is_risky() {
            self.lines.set("insecure", true);
            source.note(
                "requests to the service are sent unencrypted, as before",
                findings,
            );
        }
        for key in ["request_timeout", "request.timeout", "timeout"] {
            let timeout_ms = source.value(key).and_then(milliseconds).filter(|time| *time > 0);
            self.timeout_ms = self.timeout_ms.max(timeout_ms);
        }
        source.dismiss_tuning("request");
        Ok(())
    }

    fn join_headers(&mut self, request: &Request) -> Result<()> {
        let origin: String = request.url.split_inclusive('/').take(3).collect();
        // A secret for one server must not reach another one.
        let is_one_server = self.origins.iter().all(|known| *known == origin);
        let mut fits = is_one_server || self.headers == request.headers;
        for (name, value) in &request.headers {
            let known = self.headers.insert(name.clone(), value.clone());
            fits &= known.is_none_or(|known| known == *value);
        }
        ensure!(fits, "logins and topics need the same `headers`");
        self.origins.push(origin);
        Ok(())
    }

    pub(super) fn write(mut self, node: &Installation, output: &mut Output, findings: &mut Findings) {
        if self.origins.is_empty() {
            return;
        }
        let cache_seconds = if self.checks_topics() {
            topic_cache_ms(node) / 1000
        } else {
            0
        };
        if cache_seconds > 0 && self.lines.get("url").is_some() {
            let text = "logins are cached as long as topics, so a revoked password works until \
                        `auth.http.allow_for` has passed";
            findings.note(&node.main, "", text);
        }
        headers::write(self.headers, "service-token", &mut self.lines, output);
        output.section("auth.http").append(self.lines);
        output.seconds("auth.http", "allow_for", cache_seconds);
        if let Some(timeout_ms) = self.timeout_ms {
            output.seconds("auth.http", "timeout", timeout_ms.div_ceil(1000));
        }
    }
}

/// The time for which EMQX caches the decision on any topic.
fn topic_cache_ms(node: &Installation) -> u64 {
    let settings = &node.settings;
    let switch = settings
        .value("authorization.cache.enable")
        .or(settings.value("enable_acl_cache"));
    let time = settings
        .value("authorization.cache.ttl")
        .or(settings.value("acl_cache_ttl"));
    if matches!(switch, Some("false" | "off")) || !settings.items("authorization.cache.excludes").is_empty() {
        return 0;
    }
    milliseconds(time.unwrap_or("1m")).unwrap_or(0)
}
