//! The endpoints, asked over a socket.

use std::net::Ipv4Addr;

use metrics_exporter_prometheus::PrometheusBuilder;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::*;

struct Node {
    admin: Admin,
    health: Arc<Health>,
    condition: Arc<parking_lot::Mutex<Condition>>,
}

impl Node {
    async fn starting() -> Self {
        Self::with_access(Access::default()).await
    }

    async fn with_access(access: Access) -> Self {
        let health = Arc::new(Health::default());
        let recorder = PrometheusBuilder::new().build_recorder();
        metrics::with_local_recorder(&recorder, || {
            metrics::counter!("flotilla_tests_total").increment(2)
        });
        let build = BuildInfo {
            version: "1.2.3",
            commit: "abc",
            rustc: "1.95.0",
            manual: crate::Manual::default(),
        };
        let bind = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let admin = Admin::start(bind, Arc::clone(&health), recorder.handle(), build, access, None)
            .await
            .unwrap();
        Self {
            admin,
            health,
            condition: Arc::default(),
        }
    }

    async fn running() -> Self {
        let node = Self::starting().await;
        node.condition.lock().is_ready = true;
        let condition = Arc::clone(&node.condition);
        node.health.set_check(move || condition.lock().clone());
        node
    }

    /// Status and the rest of the answer.
    async fn get(&self, path: &str) -> (u16, String) {
        self.ask(&format!("GET {path}"), "").await
    }

    /// Method and path, and further lines of the head.
    async fn ask(&self, line: &str, head: &str) -> (u16, String) {
        let mut stream = TcpStream::connect(self.admin.address()).await.unwrap();
        let request = format!("{line} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{head}\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        let status = answer.split_whitespace().nth(1).unwrap().parse().unwrap();
        (status, answer)
    }

    async fn status(&self, path: &str) -> u16 {
        self.get(path).await.0
    }
}

#[test]
fn largest_message_fits_a_part_of_a_backup_with_any_content() {
    let mut config = broker::config::Config::default();
    let too_large = api::MESSAGE_BYTES_MAX as u64 + 1;
    config.limits.packet_size_max = broker::config::ByteSize::from_bytes(too_large);
    assert!(!config.problems().is_empty(), "raise api::MESSAGE_BYTES_MAX");
    for byte in 0..=u8::MAX {
        let (text, _) = api::encoding::encode(&[byte; 1024]);
        let json_bytes = serde_json::to_string(&text).unwrap().len() * (api::MESSAGE_BYTES_MAX / 1024);
        assert!(json_bytes < api::BACKUP_PART_BYTES_MAX, "{byte}");
    }
}

#[tokio::test]
async fn while_starting_a_node_is_alive_and_nothing_else() {
    let node = Node::starting().await;
    assert_eq!(node.status("/livez").await, 200);
    assert_eq!(node.status("/startupz").await, 503);
    assert_eq!(node.status("/readyz").await, 503);
    assert_eq!(node.status("/healthz").await, 503);
}

#[tokio::test]
async fn a_running_node_is_ready() {
    let node = Node::running().await;
    for path in ["/livez", "/startupz", "/readyz", "/healthz"] {
        assert_eq!(node.status(path).await, 200, "{path}");
    }
}

#[tokio::test]
async fn a_node_that_is_no_longer_ready_has_still_started() {
    let node = Node::running().await;
    assert_eq!(node.status("/readyz").await, 200);
    node.condition.lock().is_ready = false;
    assert_eq!(node.status("/readyz").await, 503);
    assert_eq!(node.status("/startupz").await, 200);
    assert_eq!(node.status("/livez").await, 200);
}

#[tokio::test]
async fn a_node_out_of_service_is_not_ready_and_says_why() {
    let node = Node::running().await;
    node.condition.lock().is_draining = true;
    let (status, answer) = node.get("/readyz").await;
    assert_eq!(status, 503);
    assert!(
        answer.contains("[+]broker ok\n[-]not-draining failed\n"),
        "{answer}"
    );
    node.condition.lock().is_draining = false;
    assert_eq!(node.status("/readyz").await, 200);
}

#[tokio::test]
async fn a_stopping_node_is_not_ready_but_alive() {
    let node = Node::running().await;
    node.health.set_stopping();
    let (status, answer) = node.get("/readyz").await;
    assert_eq!(status, 503);
    assert!(answer.contains("[-]not-stopping failed"), "{answer}");
    assert_eq!(node.status("/livez").await, 200);
}

#[tokio::test]
async fn verbose_lists_each_check() {
    let node = Node::running().await;
    let (status, answer) = node.get("/healthz?verbose=1").await;
    assert_eq!(status, 200);
    assert!(
        answer
            .ends_with("[+]started ok\n[+]broker ok\n[+]not-draining ok\n[+]not-stopping ok\ncheck passed\n"),
        "{answer}"
    );
    let (_, short) = node.get("/healthz").await;
    assert!(short.ends_with("\r\n\r\nok\n"), "{short}");
}

#[tokio::test]
async fn a_node_short_of_memory_stays_ready_and_says_so() {
    let node = Node::running().await;
    node.condition.lock().overload_level = 1;
    let (_, answer) = node.get("/readyz?verbose").await;
    assert!(!answer.contains("overload"), "{answer}");
    node.condition.lock().overload_level = 2;
    let (status, answer) = node.get("/readyz?verbose").await;
    assert_eq!(status, 200);
    assert!(
        answer.ends_with("[!]overload level 2: new connections are refused\ncheck passed\n"),
        "{answer}"
    );
}

#[tokio::test]
async fn metrics_are_those_of_the_recorder_the_build_and_the_process() {
    let node = Node::running().await;
    let (status, answer) = node.get("/metrics").await;
    assert_eq!(status, 200);
    assert!(
        answer.contains("content-type: text/plain; version=0.0.4"),
        "{answer}"
    );
    assert!(answer.contains("\nflotilla_tests_total 2\n"), "{answer}");
    assert!(answer.contains(r#"flotilla_build_info{version="1.2.3",commit="abc",rustc="1.95.0"} 1"#));
    for name in [
        "flotilla_uptime_seconds",
        "process_cpu_seconds_total",
        "process_resident_memory_bytes",
        "process_open_fds",
        "process_max_fds",
        "process_start_time_seconds",
    ] {
        let line = answer
            .lines()
            .find(|line| line.starts_with(&format!("{name} ")))
            .expect(name);
        let value: f64 = line.split_whitespace().nth(1).unwrap().parse().unwrap();
        assert!(value >= 0.0, "{line}");
        assert!(answer.contains(&format!("# TYPE {name} ")), "{name}");
    }
}

#[tokio::test]
async fn an_unknown_path_is_not_found() {
    let node = Node::starting().await;
    for path in ["/nothing", "/api", "/api/v1/nothing", "/dashboard/nothing.js"] {
        assert_eq!(node.status(path).await, 404, "{path}");
    }
}

#[tokio::test]
async fn a_stop_does_not_wait_for_an_idle_connection() {
    let node = Node::running().await;
    let _idle = TcpStream::connect(node.admin.address()).await.unwrap();
    let address = node.admin.address();
    tokio::time::timeout(STOP_LIMIT * 3, node.admin.shutdown())
        .await
        .unwrap();
    assert!(TcpStream::connect(address).await.is_err());
}

#[tokio::test]
async fn the_api_is_unavailable_until_the_node_has_started() {
    let node = Node::starting().await;
    assert_eq!(node.status("/api/v1/cluster").await, 503);
    assert_eq!(node.status("/api/v1/openapi.json").await, 200);
}

#[tokio::test]
async fn responses_allow_for_a_proxy_with_a_path() {
    let node = Node::starting().await;
    for (path, expected) in [
        ("/api/v1/openapi.json", r#""url": "../..""#),
        ("/api/v1/clients/a/b", "a proxy must not decode"),
        ("/", "add a slash"),
    ] {
        let (_, text) = node.get(path).await;
        assert!(text.contains(expected), "{path}: {text}");
    }
}

#[tokio::test]
async fn a_web_page_may_not_change_anything() {
    let node = Node::starting().await;
    let page = "Origin: http://example.com\r\n";
    let (status, text) = node.ask("POST /api/v1/cluster/forget/b%20c", page).await;
    assert_eq!(status, 403, "{text}");
    assert!(text.contains("web pages"), "{text}");
}

#[tokio::test]
async fn the_dashboard_is_there_before_the_node_has_started() {
    let node = Node::starting().await;
    let (status, answer) = node.get("/").await;
    assert_eq!(status, 200);
    let policy = "content-security-policy: default-src 'none'; script-src 'self'; style-src 'self'";
    assert!(answer.contains(policy), "{answer}");
    let (status, script) = node.get("/dashboard/app.js").await;
    assert_eq!(status, 200);
    assert!(script.contains("content-type: text/javascript"), "{script}");
    assert!(script.contains("x-content-type-options: nosniff"), "{script}");
}

#[tokio::test]
async fn nothing_is_told_without_a_token_where_there_are_tokens() {
    let access = Access {
        read: vec!["r".repeat(TOKEN_BYTES_MIN)],
        write: vec!["w".repeat(TOKEN_BYTES_MIN)],
        ..Access::default()
    };
    let node = Node::with_access(access).await;
    let as_reader = format!("Authorization: Bearer {}\r\n", "r".repeat(TOKEN_BYTES_MIN));
    let as_writer = format!("Authorization: Bearer {}\r\n", "w".repeat(TOKEN_BYTES_MIN));
    for (line, head, expected) in [
        ("GET /api/v1/cluster", "", 401),
        ("GET /api/v1/openapi.json", "", 401),
        ("GET /api/v1/nothing", "", 401),
        ("GET /metrics", "", 200),
        ("GET /livez", "", 200),
        ("GET /api/v1/access", &as_reader, 200),
        ("POST /api/v1/cluster/forget/b%20c", &as_reader, 403),
        // These are permitted, and reach a node that is still starting.
        ("POST /api/v1/cluster/forget/b%20c", &as_writer, 503),
        ("GET /api/v1/cluster/scale-in?to=2", &as_reader, 503),
        ("POST /api/v1/cluster/scale-in?to=2", &as_reader, 403),
    ] {
        let (status, answer) = node.ask(line, head).await;
        assert_eq!(status, expected, "{line}: {answer}");
    }
    let (_, answer) = node.get("/api/v1/cluster").await;
    assert!(answer.contains("www-authenticate: Bearer"), "{answer}");
}

#[tokio::test]
async fn every_reference_within_the_document_leads_somewhere() {
    fn visit(value: &serde_json::Value, document: &serde_json::Value) {
        if let Some(reference) = value["$ref"].as_str() {
            let pointer = reference.strip_prefix('#').unwrap();
            assert!(document.pointer(pointer).is_some(), "{reference}");
        }
        let inner = value.as_object().map(|map| map.values().collect::<Vec<_>>());
        let inner = inner.or_else(|| value.as_array().map(|list| list.iter().collect()));
        inner
            .into_iter()
            .flatten()
            .for_each(|value| visit(value, document));
    }
    let document: serde_json::Value = serde_json::from_str(openapi_document()).unwrap();
    visit(&document, &document);
}
