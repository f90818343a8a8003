//! The dashboard: static files built into the binary. They contain no data, so they need no token;
//! their scripts request the data from `/api/v1`.

use axum::Router;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use broker::host_name;

use crate::node::NodeCell;

const INDEX: &str = include_str!("dashboard/index.html");

macro_rules! files {
    ($($name:literal => $kind:expr),* $(,)?) => {
        &[$(($name, $kind, include_str!(concat!("dashboard/", $name)))),*]
    };
}

const JAVASCRIPT: &str = "text/javascript; charset=utf-8";
/// Name, content type and content of each file.
const FILES: &[(&str, &str, &str)] = files!(
    "api.js" => JAVASCRIPT,
    "app.js" => JAVASCRIPT,
    "bans.js" => JAVASCRIPT,
    "behind.js" => JAVASCRIPT,
    "client.js" => JAVASCRIPT,
    "clients.js" => JAVASCRIPT,
    "connect.js" => JAVASCRIPT,
    "console.js" => JAVASCRIPT,
    "declare.js" => JAVASCRIPT,
    "dialog.js" => JAVASCRIPT,
    "dom.js" => JAVASCRIPT,
    "drain.js" => JAVASCRIPT,
    "explain.js" => JAVASCRIPT,
    "format.js" => JAVASCRIPT,
    "groups.js" => JAVASCRIPT,
    "harm.js" => JAVASCRIPT,
    "history.js" => JAVASCRIPT,
    "integrations.js" => JAVASCRIPT,
    "letters.js" => JAVASCRIPT,
    "limits.js" => JAVASCRIPT,
    "list.js" => JAVASCRIPT,
    "live.js" => JAVASCRIPT,
    "message.js" => JAVASCRIPT,
    "mqtt.js" => JAVASCRIPT,
    "node.js" => JAVASCRIPT,
    "overview.js" => JAVASCRIPT,
    "plot.js" => JAVASCRIPT,
    "preview.js" => JAVASCRIPT,
    "queue.js" => JAVASCRIPT,
    "refusals.js" => JAVASCRIPT,
    "resources.js" => JAVASCRIPT,
    "retained.js" => JAVASCRIPT,
    "routes.js" => JAVASCRIPT,
    "rules.js" => JAVASCRIPT,
    "search.js" => JAVASCRIPT,
    "seen.js" => JAVASCRIPT,
    "settings.js" => JAVASCRIPT,
    "stored.js" => JAVASCRIPT,
    "story.js" => JAVASCRIPT,
    "streams.js" => JAVASCRIPT,
    "tenants.js" => JAVASCRIPT,
    "theme.js" => JAVASCRIPT,
    "timers.js" => JAVASCRIPT,
    "top.js" => JAVASCRIPT,
    "trace.js" => JAVASCRIPT,
    "transfer.js" => JAVASCRIPT,
    "users.js" => JAVASCRIPT,
    "warnings.js" => JAVASCRIPT,
    "watch.js" => JAVASCRIPT,
    "widgets.js" => JAVASCRIPT,
    "icon.svg" => "image/svg+xml",
    "style.css" => "text/css; charset=utf-8",
);

pub(crate) fn routes(node: NodeCell) -> Router {
    Router::new()
        .route("/", get(index))
        .route("/dashboard", get(index))
        .route("/dashboard/{file}", get(file))
        .with_state(node)
}

async fn index(State(node): State<NodeCell>, headers: HeaderMap) -> Response {
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let listeners = node.get().map(|node| &node.listeners);
    let websockets = listeners
        .into_iter()
        .flatten()
        .filter(|listener| listener.protocol == "ws" || listener.protocol == "wss")
        .filter_map(|listener| Some((listener.protocol.as_str(), listener.address.rsplit(':').next()?)));
    let policy = policy(host_name(host.unwrap_or("")), websockets);
    html_response(INDEX.to_owned(), policy)
}

/// An HTML page with its Content-Security-Policy.
pub(crate) fn html_response(html: String, policy: String) -> Response {
    let head = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8".to_owned()),
        (header::CONTENT_SECURITY_POLICY, policy),
    ];
    (hardening(), head, html).into_response()
}

async fn file(Path(name): Path<String>) -> Response {
    let Some((_, kind, content)) = FILES.iter().find(|(known, ..)| *known == name) else {
        return (StatusCode::NOT_FOUND, "file not found\n").into_response();
    };
    (hardening(), [(header::CONTENT_TYPE, *kind)], *content).into_response()
}

/// The Content-Security-Policy. Permits only resources from this node, and connections to its
/// WebSocket listeners for the MQTT client in the page.
pub(crate) fn policy<'a>(host: &str, websockets: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    let mut connect = "'self'".to_owned();
    // The host name comes from the request, and must not add directives to the policy.
    let is_name = |host: &str| {
        !host.is_empty()
            && host
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-.:".contains(&byte))
    };
    if is_name(host) {
        let host = if host.contains(':') {
            format!("[{host}]")
        } else {
            host.to_owned()
        };
        for (protocol, port) in websockets {
            connect.push_str(&format!(" {protocol}://{host}:{port}"));
        }
    }
    format!(
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src {connect}; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    )
}

fn hardening() -> [(header::HeaderName, &'static str); 5] {
    [
        (header::CACHE_CONTROL, "no-cache"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::X_FRAME_OPTIONS, "DENY"),
        (header::REFERRER_POLICY, "no-referrer"),
        (
            header::HeaderName::from_static("cross-origin-opener-policy"),
            "same-origin",
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_only_permits_this_node() {
        let shown = policy("node.example", [("ws", "8083")].into_iter());
        assert!(
            shown.contains("connect-src 'self' ws://node.example:8083;"),
            "{shown}"
        );
        assert!(shown.starts_with("default-src 'none'; script-src 'self';"));
        let six = policy("::1", [("wss", "8084")].into_iter());
        assert!(six.contains("wss://[::1]:8084;"), "{six}");
    }

    #[test]
    fn host_header_cannot_extend_the_policy() {
        for name in ["x; script-src *", "a b", "*", "", "'unsafe-inline'"] {
            let shown = policy(name, [("ws", "8083")].into_iter());
            assert!(shown.contains("connect-src 'self';"), "{name}: {shown}");
        }
    }

    #[test]
    fn files_contain_no_external_addresses() {
        let allowed = ["http://www.w3.org/2000/svg"];
        for (name, _, content) in FILES.iter().chain([&("index.html", "", INDEX)]) {
            let mut rest = content.to_string();
            for known in allowed {
                rest = rest.replace(known, "");
            }
            assert!(!rest.contains("http://") && !rest.contains("https://"), "{name}");
        }
    }

    #[test]
    fn imported_scripts_exist() {
        let named: Vec<&str> = FILES.iter().map(|(name, ..)| *name).collect();
        for (name, _, content) in FILES {
            for part in content.split("from './").skip(1) {
                let wanted = part.split('\'').next().unwrap();
                assert!(named.contains(&wanted), "{name} imports {wanted}");
            }
        }
    }
}
