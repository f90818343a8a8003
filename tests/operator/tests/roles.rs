//! Roles of API tokens: a back end may only publish to its topics, and a reader gets no hashes.

use harness::{Broker, BrokerOptions, Client, ConnectOptions};
use serde_json::json;
use tempfile::NamedTempFile;

use crate::support::Api;

const READ: &str = "read-0123456789abcdef0123456789ab";
const WRITE: &str = "write-0123456789abcdef0123456789a";
const BILLING: &str = "billing-0123456789abcdef012345678";
const UPDATES: &str = "updates-0123456789abcdef012345678";

/// A broker, and its file of publish tokens.
fn start() -> (Broker, NamedTempFile) {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(
        &file,
        format!("\u{feff}# billing\r\n{BILLING} bills/+ news/#\r\n"),
    )
    .unwrap();
    let config = Some(format!(
        "[admin]\nread_tokens = ['{READ}']\nwrite_tokens = ['{WRITE}']\n\
         publish_tokens = ['{UPDATES} firmware/#']\npublish_token_file = {:?}\n",
        file.path()
    ));
    (
        Broker::start(BrokerOptions {
            config,
            ..BrokerOptions::default()
        })
        .unwrap(),
        file,
    )
}

fn api(broker: &Broker, token: &str) -> Api {
    Api::at(broker.admin_addr()).token(token)
}

#[tokio::test(flavor = "multi_thread")]
async fn publish_token_reaches_only_its_topics() {
    let (broker, file) = start();
    let publish = |token, topics: &[&str]| {
        let messages: Vec<_> = topics
            .iter()
            .map(|topic| json!({"topic": topic, "qos": 1}))
            .collect();
        api(&broker, token)
            .ask("POST", "/api/v1/publish", Some(&json!({"messages": messages})))
            .unwrap()
            .status
    };
    let mut client = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("c"))
        .await
        .unwrap();
    client.subscribe("#", 1).await.unwrap();
    for other in ["bills/1/2", "firmware/1", "bills/#", "$SYS/x"] {
        assert_eq!(publish(BILLING, &["news", other]), 403, "{other}");
    }
    assert_eq!(publish(BILLING, &["bills/1"]), 200);
    assert_eq!(
        client.receive().await.unwrap().publication.topic().as_str(),
        "bills/1"
    );

    std::fs::write(&file, "").unwrap();
    api(&broker, WRITE)
        .post("/api/v1/config/reload", &json!({}))
        .unwrap();
    assert_eq!(publish(BILLING, &["bills/1"]), 401);
    assert_eq!(publish(UPDATES, &["firmware/1"]), 200);
    let shown = api(&broker, READ).get("/api/v1/config").unwrap().to_string() + &broker.log();
    assert!(!shown.contains(UPDATES) && !shown.contains(BILLING));
}

#[test]
fn publish_token_is_refused_on_all_other_routes() {
    let (broker, _file) = start();
    let document = api(&broker, READ).get("/api/v1/openapi.json").unwrap();
    let mut open = Vec::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for method in methods.as_object().unwrap().keys() {
            let answer =
                api(&broker, BILLING).ask(&method.to_uppercase(), &path.replace(['{', '}'], ""), None);
            open.extend((answer.unwrap().status != 403).then(|| format!("{method} {path}")));
        }
    }
    assert_eq!(open, ["get /api/v1/access", "post /api/v1/publish"]);
}

#[test]
fn only_a_write_token_gets_password_hashes() {
    let (broker, _file) = start();
    let user = json!({"name": "anna", "password": "secret"});
    assert_eq!(
        api(&broker, WRITE)
            .ask("POST", "/api/v1/users", Some(&user))
            .unwrap()
            .status,
        204
    );
    for (path, has_hashes) in [
        ("users", false),
        ("users/anna", false),
        ("users?hashes=true", true),
        ("export/users", true),
    ] {
        let ask = |token| {
            api(&broker, token)
                .ask("GET", &format!("/api/v1/{path}"), None)
                .unwrap()
        };
        assert_eq!(
            format!("{:?}", ask(WRITE)).contains("$argon2id$"),
            has_hashes,
            "{path}"
        );
        assert_eq!(ask(READ).status, if has_hashes { 403 } else { 200 }, "{path}");
    }
}

#[test]
fn a_reader_gets_no_backup_with_a_jwt() {
    let (broker, _file) = start();
    let user = "eyJhbGciOiJIUzI1NiJ9.e30.c2lnbmF0dXJl";
    let sessions = json!({"backup": "00ff", "items": [{"session": {
        "client_id": "c", "user": user, "session_expiry_s": 3600, "expires_in_s": 3600,
        "next_sequence": 0, "sent_before": 0, "subscriptions": [],
    }}]});
    let restored = api(&broker, WRITE).ask("POST", "/api/v1/sessions", Some(&sessions));
    assert_eq!(restored.unwrap().status, 200);
    for (token, is_allowed) in [(WRITE, true), (READ, false)] {
        let mut command = harness::flotilla(broker.admin_addr()).unwrap();
        command.env("FLOTILLA_TOKEN", token);
        let output = command.args(["ctl", "sessions", "backup"]).output().unwrap();
        assert_eq!(output.status.success(), is_allowed, "{output:?}");
        assert_eq!(String::from_utf8_lossy(&output.stdout).contains(user), is_allowed);
    }
}
