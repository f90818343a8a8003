//! Converts the HTTP back end of the plugin mosquitto-go-auth to `[auth.http]`.

use std::collections::BTreeMap;
use std::path::Path;

use config::AuthHttp;

use super::access::Security;
use super::line::Line;
use crate::emqx::SYSTEM_CAS;
use crate::findings::{Findings, SourceLine};
use crate::output::{Lines, Output};

const REQUIRED: [&str; 5] = [
    "backends",
    "http_host",
    "http_port",
    "http_getuser_uri",
    "http_aclcheck_uri",
];
/// Other options that are converted with any value.
const OPTIONAL: [&str; 7] = [
    "http_superuser_uri",
    "http_with_tls",
    "http_verify_peer",
    "http_response_mode",
    "http_params_mode",
    "http_user_agent",
    "disable_superuser",
];
/// Prefixes of the options that change no decision of the service.
const TUNING: [&str; 8] = [
    "log_",
    "cache",
    "hasher",
    "auth_jitter_seconds",
    "acl_jitter_seconds",
    "redis_cluster_addresses",
    "retry_count",
    "exhaust_backend_first",
];
const DEFAULT_TIMEOUT_S: u64 = 5;
const DEFAULT_CACHE_S: u64 = 30;

/// The plugin's options, by their names without `auth_opt_` or `plugin_opt_`.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct GoAuth {
    /// The line that loads the plugin.
    place: SourceLine,
    values: BTreeMap<String, String>,
    places: BTreeMap<String, SourceLine>,
}

/// Writes the login service, if any listener uses the plugin. The service decides for all of them.
pub(super) fn convert(listeners: &[&Security], output: &mut Output, findings: &mut Findings) {
    let Some(plugin) = listeners.iter().find_map(|security| security.go_auth.as_ref()) else {
        return;
    };
    for security in listeners {
        if security
            .go_auth
            .as_ref()
            .is_none_or(|other| other.values != plugin.values)
        {
            let text = "mosquitto-go-auth has to be the same for all listeners: import each listener \
                        into a separate configuration";
            findings.error(&plugin.place, "plugin", text);
        }
        let files = [
            &security.password_file,
            &security.acl_file,
            &security.dynamic_security,
        ];
        for place in files.into_iter().flatten().map(|file| &file.place) {
            let text =
                "cannot be combined with mosquitto-go-auth: move these users and rules into its service";
            findings.error(place, "", text);
        }
    }
    plugin.check(findings);
    let lines = output.section("auth.http");
    plugin.set_requests(lines);
    plugin.set_connection(lines, findings);
    plugin.set_times(output, findings);
    let text = "reading is checked for each filter, not for each message: the service has to deny \
                `acc` 1 for a filter that matches any forbidden topic";
    findings.warning(&plugin.place, "plugin", text);
}

impl GoAuth {
    pub(super) fn begin(line: &Line<'_>) -> Self {
        Self {
            place: line.place.clone(),
            values: BTreeMap::new(),
            places: BTreeMap::new(),
        }
    }

    /// Adds an option. It replaces an earlier one of its name.
    pub(super) fn take(&mut self, line: &Line<'_>) {
        let (_, name) = line.key.split_once("_opt_").unwrap_or_default();
        self.values.insert(name.to_owned(), line.text().to_owned());
        self.places.insert(name.to_owned(), line.place.clone());
    }

    /// The value of an option. Empty if it is not set.
    fn value(&self, name: &str) -> &str {
        self.values.get(name).map_or("", String::as_str)
    }

    fn is_on(&self, name: &str) -> bool {
        self.value(name) == "true"
    }

    /// Whether the service makes a check: `user`, `superuser` or `acl`.
    fn is_registered(&self, check: &str) -> bool {
        let checks = self.value("http_register");
        checks.is_empty() || checks.split(',').any(|listed| listed.trim() == check)
    }

    fn check(&self, findings: &mut Findings) {
        for name in REQUIRED {
            if self.value(name).is_empty() {
                let text =
                    "missing: only the `http` back end of mosquitto-go-auth is converted, and it needs this";
                findings.error(&self.place, name, text);
            }
        }
        for (name, place) in &self.places {
            if let Some(problem) = self.problem(name) {
                findings.error(place, name, problem);
            }
        }
    }

    /// The reason why an option cannot be converted.
    fn problem(&self, name: &str) -> Option<&'static str> {
        let value = self.value(name);
        let (is_convertible, problem) = match name {
            "backends" => (
                value == "http",
                "only `http` alone is converted: move the other users and rules into an HTTP service",
            ),
            "http_method" => (
                !["GET", "PUT"].contains(&value),
                "let the service accept POST, and remove this line from a copy of the file",
            ),
            "http_register" => (
                self.is_registered("user") && self.is_registered("acl"),
                "the service has to check logins and topics: list both `user` and `acl`",
            ),
            "http_timeout" | "auth_cache_seconds" | "acl_cache_seconds" => {
                (value.parse::<u64>().is_ok(), "write a whole number of seconds")
            }
            _ => (
                REQUIRED.contains(&name)
                    || OPTIONAL.contains(&name)
                    || TUNING.iter().any(|prefix| name.starts_with(*prefix))
                    || value == "false",
                "not converted, and may restrict clients: check its effect, and remove it from a copy \
                 of the file",
            ),
        };
        if is_convertible { None } else { Some(problem) }
    }

    /// The URL whose path is in this option.
    fn url(&self, name: &str) -> String {
        let scheme = if self.is_on("http_with_tls") {
            "https"
        } else {
            "http"
        };
        let host = self.value("http_host");
        let port = self.value("http_port");
        format!("{scheme}://{host}:{port}{}", self.value(name))
    }

    fn set_requests(&self, lines: &mut Lines) {
        let preset = match self.value("http_response_mode") {
            "json" => "go-auth-json",
            "text" => "go-auth-text",
            _ => "go-auth",
        };
        lines.set("preset", preset);
        lines.set("url", self.url("http_getuser_uri"));
        lines.set("publish_url", self.url("http_aclcheck_uri"));
        lines.set("subscribe_url", self.url("http_aclcheck_uri"));
        lines.set("share_in_topic", true);
        if !self.value("http_superuser_uri").is_empty()
            && self.is_registered("superuser")
            && !self.is_on("disable_superuser")
        {
            lines.set("superuser_url", self.url("http_superuser_uri"));
        }
        if self.value("http_params_mode") == "form" {
            lines.set("body", "clientid=${client}&password=${password}&username=${user}");
            lines.set(
                "topic_body",
                "acc=${acc}&clientid=${client}&topic=${topic}&username=${user}",
            );
            lines.set("superuser_body", "username=${user}");
        }
        if let Some(agent) = self.values.get("http_user_agent") {
            lines.set("headers", BTreeMap::from([("user-agent", agent.as_str())]));
        }
    }

    fn set_connection(&self, lines: &mut Lines, findings: &mut Findings) {
        let service = AuthHttp {
            url: Some(self.url("http_getuser_uri")),
            ..AuthHttp::default()
        };
        if service.is_risky() {
            lines.set("insecure", true);
            let text = "requests to the service are sent unencrypted, as before";
            findings.note(&self.place, "plugin", text);
        }
        if !self.is_on("http_with_tls") {
            return;
        }
        match SYSTEM_CAS.into_iter().find(|path| Path::new(path).exists()) {
            Some(path) => lines.set("ca", path),
            None => {
                let text = "this machine has no CA certificates: install them, or import in Flotilla's image";
                findings.error(&self.place, "http_with_tls", text);
            }
        }
        if !self.is_on("http_verify_peer") {
            let text =
                "Flotilla always verifies the service's certificate: check its name, and `auth.http.ca`";
            findings.warning(&self.place, "http_verify_peer", text);
        }
    }

    fn set_times(&self, output: &mut Output, findings: &mut Findings) {
        let seconds = |name: &str, default: u64| self.value(name).parse::<u64>().unwrap_or(default);
        let timeout_s = match seconds("http_timeout", DEFAULT_TIMEOUT_S) {
            // No limit.
            0 => u64::MAX,
            limit => limit,
        };
        output.seconds("auth.http", "timeout", timeout_s);
        if self.is_on("cache") {
            let logins_s = seconds("auth_cache_seconds", DEFAULT_CACHE_S);
            let topics_s = seconds("acl_cache_seconds", DEFAULT_CACHE_S);
            output.seconds("auth.http", "allow_for", logins_s.min(topics_s));
        } else {
            let text =
                "answers are cached, so a revoked permission works until `auth.http.allow_for` has passed";
            findings.note(&self.place, "plugin", text);
        }
    }
}
