//! Streams and the backlogs of shared subscriptions, through `flotilla ctl` and the API.

mod backup;
mod dead_letters;
mod declared;
mod limits;
mod rewind;

use std::net::SocketAddr;

use harness::{Broker, BrokerOptions, Client, ConnectOptions, LIMIT, Message, wait_for};
use serde_json::Value;

use crate::support::Api;

const GROUP: &str = "$share/billing/orders/#";

fn start() -> Broker {
    Broker::start(BrokerOptions::default()).unwrap()
}

/// Starts a broker that has enough shards for several partitions.
fn start_alone() -> Broker {
    Broker::start(BrokerOptions::alone()).unwrap()
}

/// Standard output of a successful command. `GROUP` stands for the group's name.
#[track_caller]
fn ctl(broker: &Broker, line: &str) -> String {
    harness::ctl(broker.admin_addr(), &line.replace("GROUP", GROUP), "").unwrap()
}

#[track_caller]
fn ctl_json(broker: &Broker, line: &str) -> Value {
    serde_json::from_str(&ctl(broker, &format!("{line} --output json"))).unwrap()
}

/// Checks that a command fails with this exit code, and that it prints `reason`.
#[track_caller]
fn assert_fails(broker: &Broker, line: &str, code: u8, reason: &str) {
    let result = harness::ctl(broker.admin_addr(), &line.replace("GROUP", GROUP), "");
    let error = result.expect_err(line).to_string();
    let complaint = error.split_once(&format!("exit status: {code}: "));
    assert!(
        complaint.is_some_and(|(_, text)| text.contains(reason)),
        "{error}"
    );
}

/// Waits until the stream or group has the values of `expected`, and returns it.
async fn wait_until(admin: SocketAddr, name: &str, expected: Value) -> Value {
    let (api, mut stream) = (Api::at(admin), Value::Null);
    let is_reached = async || {
        let list = api.get("/api/v1/streams").unwrap();
        let found = list["streams"]
            .as_array()
            .unwrap()
            .iter()
            .find(|one| one["name"] == name);
        stream = found.cloned().unwrap_or_default();
        let mut keys = expected.as_object().unwrap().iter();
        stream["is_complete"] == true && keys.all(|(key, value)| stream[key] == *value)
    };
    let reached = wait_for(is_reached, LIMIT).await;
    assert!(reached.is_ok(), "expected {expected} for {name}, found {stream}");
    stream
}

async fn connect(address: SocketAddr, client_id: &str) -> Client {
    let options = ConnectOptions::v5(client_id).persistent();
    Client::connect(address, options).await.unwrap()
}

async fn subscriber(address: SocketAddr, client_id: &str, filter: &str) -> Client {
    let mut client = connect(address, client_id).await;
    assert_eq!(client.subscribe(filter, 1).await.unwrap() as u8, 1, "{filter}");
    client
}

/// Publishes from one client, so that the messages are in one partition and keep their order.
async fn publish(address: SocketAddr, payloads: &[&str]) {
    let mut shop = Client::connect(address, ConnectOptions::v5("shop"))
        .await
        .unwrap();
    for payload in payloads {
        shop.publish(Message::new("orders/new", payload).qos(1))
            .await
            .unwrap();
    }
    shop.disconnect().await.unwrap();
}

/// Receives and acknowledges this many messages. Returns their payloads.
async fn receive(client: &mut Client, count: usize) -> Vec<String> {
    let mut payloads = Vec::new();
    for _ in 0..count {
        let message = client.receive().await.unwrap().publication;
        payloads.push(String::from_utf8_lossy(message.payload_slice()).into_owned());
    }
    payloads
}

/// Turns a message into a dead letter of `GROUP`, which has no backlog and `deliveries_max` 3. The
/// member `crasher` loses its connection three times before its acknowledgement.
async fn poison(broker: &Broker, publisher: &str, message: Message) {
    let (mqtt, admin) = (broker.mqtt_addr(), broker.admin_addr());
    let before = wait_until(admin, GROUP, serde_json::json!({"backlog": 0})).await;
    let mut client = Client::connect(mqtt, ConnectOptions::v5(publisher))
        .await
        .unwrap();
    client.publish(message.qos(1)).await.unwrap();
    for _ in 0..3 {
        let mut member = subscriber(mqtt, "crasher", GROUP).await;
        member.expect_publish().await.unwrap();
        drop(member);
        let is_gone =
            async || Api::at(admin).get("/api/v1/clients/crasher").unwrap()["session"]["connected"] == false;
        wait_for(is_gone, LIMIT).await.unwrap();
    }
    let dead_letters = before["dead_letters"].as_u64().unwrap() + 1;
    wait_until(
        admin,
        GROUP,
        serde_json::json!({"backlog": 0, "dead_letters": dead_letters}),
    )
    .await;
}
