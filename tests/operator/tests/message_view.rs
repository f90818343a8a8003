//! One view of a message, wherever it is stored, and only for those who may read it.

use anyhow::{Context, Result, ensure};
use harness::{Broker, ConnectOptions, Message};
use serde_json::{Value, json};

use crate::commands::{expect, subscriber};
use crate::scopes::{OTHERS, OWN, add_user, connect, start};
use crate::support::Api;

/// The values that the items of a page have under a key.
fn column(page: &Value, key: &str) -> Value {
    let items = page["items"].as_array().into_iter().flatten();
    items.map(|item| item[key].clone()).collect()
}

fn first_id(api: &Api, path: &str) -> Result<String> {
    let page = api.get(path)?;
    let id = page["items"][0].get("id").context("the list is empty")?;
    Ok(id.to_string().replace('"', ""))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_shown_in_the_same_way_wherever_it_is_stored() -> Result<()> {
    let broker = Broker::with_config("[mqtt]\ndelayed_messages = true\n")?;
    let (admin, api) = (broker.admin_addr(), Api::at(broker.admin_addr()));
    api.post("/api/v1/streams", &json!({"name": "log", "filters": ["doors/#"]}))?;
    let door = subscriber(broker.mqtt_addr(), ConnectOptions::v5("door"), "doors/1").await?;
    door.disconnect().await?;
    // Longer than what any list shows.
    let payload = "x".repeat(5000) + "end";
    for topic in ["doors/1", "$delayed/900/doors/1"] {
        let message = json!({"topic": topic, "payload": payload, "retain": true,
            "content_type": "text/plain", "user_properties": [["order", "17"]]});
        api.post("/api/v1/publish", &message)?;
    }
    for (place, list, missing) in [
        ("queued door", "queue?client=door", "99".to_owned()),
        ("timer", "timers", "0".repeat(32)),
        ("stored log", "streams/messages?name=log", "0-99".to_owned()),
    ] {
        let list = format!("/api/v1/{list}");
        assert_eq!(column(&api.get(&list)?, "truncated"), json!([true]), "{list}");
        let id = first_id(&api, &list)?;
        let said = expect(admin, &format!("message {place} {id}"), 0, &payload)?;
        for text in ["doors/1", "text/plain", "order=17", "5003 bytes, text"] {
            ensure!(said.contains(text), "{place} lacks {text}: {said}");
        }
        expect(admin, &format!("message {place} {missing}"), 4, "no such message")?;
    }
    expect(admin, "message retained doors/1", 0, "order=17")?;
    let binary = json!({"topic": "image", "payload": "/wA=", "encoding": "base64", "retain": true});
    api.post("/api/v1/publish", &binary)?;
    expect(admin, "message retained image", 0, "\nff00\n")?;
    broker
        .wait_audited("payloads read", &["/api/v1/queue", "door"])
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_is_listed_to_its_end_with_the_times_of_its_commands() -> Result<()> {
    let broker = Broker::with_config("[mqtt]\nreceipts = ['doors/#']\n")?;
    let api = Api::at(broker.admin_addr());
    let door = subscriber(broker.mqtt_addr(), ConnectOptions::v5("door"), "doors/1").await?;
    door.disconnect().await?;
    let messages = ["open", "close", "lock"].map(|payload| json!({"topic": "doors/1", "payload": payload}));
    for message in &messages {
        api.post("/api/v1/publish", message)?;
    }
    let first = api.get("/api/v1/queue?client=door&limit=2")?;
    assert_eq!(column(&first, "payload"), json!(["open", "close"]));
    let retained = json!({"topic": "now", "payload": "x", "retain": true});
    api.post("/api/v1/publish", &retained)?;
    let now = api.get("/api/v1/retained/message?topic=now")?["stored_at_ms"].as_u64();
    let times = first["items"][0]["published_at_ms"].as_u64().zip(now);
    ensure!(
        times.is_some_and(|(published, now)| published.abs_diff(now) < 60_000),
        "{times:?}"
    );
    let after = first["next"].as_str().context("no second page")?;
    let second = api.get(&format!("/api/v1/queue?client=door&limit=2&after={after}"))?;
    assert_eq!(column(&second, "payload"), json!(["lock"]));
    assert_eq!(second["next"], Value::Null);
    expect(broker.admin_addr(), "clients queue door", 0, "lock").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_opens_only_its_own_messages() -> Result<()> {
    let (broker, operator, customer) = start("")?;
    for (tenant, shown) in [(OWN, json!(["secret"])), (OTHERS[0], json!([]))] {
        add_user(&operator, tenant)?;
        let mut meter = connect(&broker, tenant, ConnectOptions::v5("meter").persistent()).await?;
        meter.subscribe("command", 1).await?;
        meter
            .publish(Message::new("$delayed/900/later", "secret").qos(1))
            .await?;
        meter.disconnect().await?;
        let command = json!({"topic": format!("{tenant}/command"), "payload": "secret"});
        operator.post("/api/v1/publish", &command)?;

        let id = first_id(&operator, &format!("/api/v1/timers?filter={tenant}/later"))?;
        let timer = customer.get(&format!("/api/v1/timers?id={id}"))?;
        assert_eq!(column(&timer, "payload"), shown);
        let queue = customer.ask("GET", &format!("/api/v1/queue?client={tenant}/meter"), None)?;
        let expected = if tenant == OWN { (200, true) } else { (403, false) };
        assert_eq!((queue.status, queue.body.contains("secret")), expected);
    }
    Ok(())
}
