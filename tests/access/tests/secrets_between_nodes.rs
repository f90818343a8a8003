//! Secrets in a cluster never appear in a log. Three nodes forward messages, take over clients and
//! stop. The secrets are passwords, tokens, requests and answers of an authentication service, API
//! tokens, and the keys of the nodes.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Certificate, Client, Cluster, ClusterOptions, ConnectOptions, Message, passwd, peer_keys};
use mqtt_codec::ReasonCode;
use tempfile::TempDir;
use tokio::task::block_in_place;

use crate::leaks::ensure_none;
use crate::scram::tried;
use crate::service::service_that;
use crate::tokens::{SECRET, token};

/// Contains characters that are escaped in quoted text.
const PASSWORD: &str = "planted\"pass\\word\"4711";
const PROVED: &str = "planted-proved-4711";
const WRONG: &str = "planted-wrong-4711";
/// Sent to the authentication service, and returned by it.
const ASKED: &str = "planted-asked-4711";
const CLAIM: &str = "planted-claim-4711";
const GARBLED: &str = "planted-garbled-4711";
const PAYLOAD: &str = "planted-payload-4711";
const RETAINED: &str = "planted-retained-4711";
const WILL: &str = "planted-will-4711";
/// Sent by an operator.
const READ_TOKEN: &str = "planted-read-token-0123456789abcdef";
const WRITE_TOKEN: &str = "planted-write-token-0123456789abcdef";
const WRONG_TOKEN: &str = "planted-wrong-token-0123456789abcdef";
const OPERATORS: &str = "planted-operators-4711";

/// Start timeout of three nodes with verbose logs.
const READY: Duration = Duration::from_secs(60);

fn judge(request: &str) -> String {
    match () {
        () if request.contains(r#""user":"dora""#) => {
            format!(r#"{{"result":"allow","claims":{{"site":"{CLAIM}"}}}}"#)
        }
        // This answer is incomplete, so it admits nobody.
        () if request.contains(r#""user":"eve""#) => format!(r#"{{"result":"{GARBLED}"}}"#),
        () => r#"{"result":"deny"}"#.to_owned(),
    }
}

fn config(files: &Path, port: u16) -> String {
    let text = "\
[auth]
password_file = 'FILES/users'
jwt_keys = ['FILES/key']
jwt_algorithms = ['HS256']
[auth.http]
url = 'https://localhost:PORT/who'
ca = 'FILES/cert.pem'
[access]
rules = 'FILES/rules'
[admin]
read_tokens = ['READ']
write_tokens = ['WRITE']
[log]
level = 'trace'
";
    text.replace("FILES", &files.display().to_string())
        .replace("PORT", &port.to_string())
        .replace("READ", READ_TOKEN)
        .replace("WRITE", WRITE_TOKEN)
}

/// Starts three nodes with certificates and all kinds of secrets in their configuration.
async fn three(files: &Path) -> Result<Cluster> {
    let users = files.join("users");
    passwd(&users, "anna", PASSWORD, &[])?;
    passwd(&users, "carla", PROVED, &["--scram"])?;
    std::fs::write(files.join("key"), SECRET)?;
    std::fs::write(files.join("rules"), "allow all a/#\n")?;
    let port = service_that(&Certificate::create(files)?, judge).await?;
    let mut cluster = Cluster::prepare(ClusterOptions {
        config: config(files, port),
        cluster_keys: peer_keys(files),
        ..ClusterOptions::default()
    })?;
    cluster.write_peer_certificate(files)?;
    block_in_place(|| cluster.launch_all(READY))?;
    Ok(cluster)
}

/// All secrets of the test, and the forms in which they are stored in files.
fn planted(files: &Path, tokens: &[String]) -> Result<Vec<String>> {
    let mut planted: Vec<String> = [
        PASSWORD,
        PROVED,
        WRONG,
        ASKED,
        CLAIM,
        GARBLED,
        PAYLOAD,
        RETAINED,
        WILL,
        READ_TOKEN,
        WRITE_TOKEN,
        WRONG_TOKEN,
        OPERATORS,
        SECRET,
    ]
    .map(str::to_owned)
    .to_vec();
    planted.extend_from_slice(tokens);
    let users = std::fs::read_to_string(files.join("users"))?;
    let hashes = users.lines().filter_map(|line| line.split_once(':'));
    planted.extend(hashes.map(|(_, hash)| hash.to_owned()));
    let key = std::fs::read_to_string(files.join("node.key"))?;
    let lines = key.lines().filter(|line| !line.starts_with("-----"));
    planted.extend(lines.map(str::to_owned));
    Ok(planted)
}

async fn login(cluster: &Cluster, node: usize, who: (&str, &str), options: ConnectOptions) -> Result<Client> {
    let options = options.credentials(who.0, who.1.as_bytes());
    Client::connect(cluster.mqtt_addr(node), options).await
}

async fn is_refused(cluster: &Cluster, node: usize, who: (&str, &str), expected: ReasonCode) -> Result<()> {
    let mut client = Client::open(cluster.mqtt_addr(node)).await?;
    let options = ConnectOptions::v5("refused").credentials(who.0, who.1.as_bytes());
    client.send_connect(options).await?;
    let said = client.expect_connack().await?.reason_code;
    ensure!(said == expected, "{}: {said:?}", who.0);
    Ok(())
}

/// Sends a request to a node's API. Returns the status of the answer.
fn ask(cluster: &Cluster, node: usize, token: &str, request: &str, body: &str) -> Result<u16> {
    let headers = [("authorization", &*format!("Bearer {token}"))];
    let opened = block_in_place(|| test_tools::http::open(cluster.admin_addr(node), request, &headers, body));
    Ok(opened?.0)
}

/// Receives messages with these payloads, in any order.
async fn expect(client: &mut Client, payloads: &[&str]) -> Result<()> {
    let mut missing = payloads.to_vec();
    while !missing.is_empty() {
        let received = client.receive().await?;
        let received = received.publication.payload();
        let place = missing.iter().position(|payload| received == payload.as_bytes());
        missing.swap_remove(place.with_context(|| format!("{received:?} beside {missing:?}"))?);
    }
    Ok(())
}

/// Connects with every authentication method, with valid and with invalid credentials.
async fn comings(cluster: &Cluster, good: &str, forged: &str) -> Result<()> {
    login(cluster, 0, ("dora", ASKED), ConnectOptions::v5("dora")).await?;
    let (mut carla, said, _) = tried(cluster.mqtt_addr(1), ("carla", PROVED), "carla").await?;
    ensure!(said.reason_code == ReasonCode::Success, "{said:?}");
    carla.ping().await?;
    let (_, said, _) = tried(cluster.mqtt_addr(2), ("carla", WRONG), "carla").await?;
    ensure!(said.reason_code == ReasonCode::NotAuthorized, "{said:?}");
    login(cluster, 2, ("", good), ConnectOptions::v311("bob")).await?;
    is_refused(cluster, 0, ("anna", WRONG), ReasonCode::BadUserNameOrPassword).await?;
    is_refused(cluster, 1, ("", forged), ReasonCode::BadUserNameOrPassword).await?;
    is_refused(cluster, 1, ("fred", ASKED), ReasonCode::BadUserNameOrPassword).await?;
    let eve = ConnectOptions::v5("refused").credentials("eve", ASKED.as_bytes());
    Client::expect_turned_away(cluster.mqtt_addr(2), eve).await
}

/// Uses each API token on each node.
fn operating(cluster: &Cluster) -> Result<()> {
    let message = format!(r#"{{"topic":"a/operators","payload":"{OPERATORS}","qos":1}}"#);
    for node in cluster.all() {
        for (token, request, body, expected) in [
            (READ_TOKEN, "GET /api/v1/sessions", "", 200),
            (READ_TOKEN, "GET /api/v1/config", "", 200),
            (READ_TOKEN, "POST /api/v1/publish", message.as_str(), 403),
            (WRITE_TOKEN, "POST /api/v1/publish", message.as_str(), 200),
            (WRONG_TOKEN, "GET /api/v1/sessions", "", 401),
        ] {
            let status = ask(cluster, node, token, request, body)?;
            ensure!(status == expected, "{request} with {token}: {status}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_logs_of_a_cluster_contain_no_secrets_and_no_payloads() -> Result<()> {
    let files = TempDir::with_prefix("flotilla-access-")?;
    let mut cluster = three(files.path()).await?;
    let good = token(r#""sub":"bob""#, 3600);
    let forged = format!("{good}AAAA");
    comings(&cluster, &good, &forged).await?;

    let kept = || ConnectOptions::v5("anna").persistent();
    let mut anna = login(&cluster, 0, ("anna", PASSWORD), kept()).await?;
    ensure!(anna.subscribe("a/#", 2).await? == ReasonCode::GrantedQoS2);
    let mut here = login(&cluster, 2, ("", &good), ConnectOptions::v5("here")).await?;
    ensure!(here.subscribe("a/+", 1).await? == ReasonCode::GrantedQoS1);
    let will = Message::new("a/will", WILL).qos(1);
    let mut bob = login(&cluster, 1, ("", &good), ConnectOptions::v5("bob").will(will)).await?;
    for message in [
        Message::new("a/0", PAYLOAD),
        Message::new("a/1", PAYLOAD).qos(1),
        Message::new("a/2", PAYLOAD).qos(2),
        Message::new("b/denied", PAYLOAD).qos(1),
        Message::new("a/3", RETAINED).qos(1).retain(),
    ] {
        bob.publish(message).await?;
    }
    drop(bob);
    for receiver in [&mut anna, &mut here] {
        expect(receiver, &[PAYLOAD, PAYLOAD, PAYLOAD, RETAINED, WILL]).await?;
    }

    let mut next = login(&cluster, 2, ("anna", PASSWORD), kept()).await?;
    anna.expect_disconnect(ReasonCode::SessionTakenOver).await?;
    operating(&cluster)?;
    expect(&mut next, &[OPERATORS; 3]).await?;
    drop(next);

    // One node is killed and another stopped. Messages queued meanwhile are then read from disks
    // and logs.
    block_in_place(|| cluster.kill9(1));
    let mut bob = login(&cluster, 0, ("", &good), ConnectOptions::v5("bob")).await?;
    bob.publish(Message::new("a/4", PAYLOAD).qos(1)).await?;
    block_in_place(|| -> Result<()> {
        cluster.launch(1)?;
        cluster.wait_ready(&[0, 1, 2], READY)?;
        cluster.stop(2)?;
        cluster.launch(2)?;
        cluster.wait_ready(&[0, 1, 2], READY)
    })?;
    let mut anna = login(&cluster, 1, ("anna", PASSWORD), kept()).await?;
    expect(&mut anna, &[PAYLOAD]).await?;

    let planted = planted(files.path(), &[good, forged])?;
    for node in cluster.all() {
        let log = cluster.log(node);
        for word in ["event=\"login\"", "event=\"login refused\"", " TRACE "] {
            ensure!(log.contains(word), "the log of node {node} lacks `{word}`");
        }
        ensure_none(&log, &planted).with_context(|| cluster.name(node).to_owned())?;
    }
    Ok(())
}
