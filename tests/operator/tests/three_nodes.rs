//! The API of a cluster with three nodes, on any of them.

use std::time::Duration;

use harness::{Client, Cluster, ClusterOptions, ConnectOptions, Message, wait_for};
use mqtt_codec::ReasonCode;
use serde_json::{Value, json};

use crate::support::{Api, Member, Node, printed};

async fn three() -> Cluster {
    tokio::task::spawn_blocking(|| Cluster::start(ClusterOptions::default()).unwrap())
        .await
        .unwrap()
}

fn items(value: &Value) -> &[Value] {
    value["items"].as_array().map_or(&[], Vec::as_slice)
}

/// Checks an overview of three nodes with one connection.
fn check_overview(api: &Api) {
    let overview = api.get("/api/v1/overview").unwrap();
    let nodes = overview["nodes"].as_array().unwrap();
    assert!(
        nodes.len() == 3 && nodes.iter().all(|node| node["answered"] == true),
        "{nodes:?}"
    );
    assert_eq!(
        nodes
            .iter()
            .map(|node| node["connections"].as_u64().unwrap())
            .sum::<u64>(),
        1
    );
    assert_eq!(overview["covers"]["shards"], overview["covers"]["of"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_answers_for_the_whole_cluster() {
    let cluster = three().await;
    let api = |node: usize| Api::at(cluster.admin_addr(node));
    let mut client = Client::connect(cluster.mqtt_addr(0), ConnectOptions::v5("device"))
        .await
        .unwrap();
    client.subscribe("devices/1", 1).await.unwrap();

    // The replicas of the other nodes may lag a little.
    let known = wait_for(
        async || {
            api(2)
                .get("/api/v1/clients/device")
                .is_ok_and(|shown| shown["session"]["connected"] == true)
        },
        Duration::from_secs(20),
    );
    known.await.unwrap();
    let shown = api(2).get("/api/v1/clients/device").unwrap();
    assert_eq!(shown["session"]["node"], cluster.name(0));
    assert_eq!(shown["connection"]["protocol"], "MQTT 5.0", "{shown}");
    assert_eq!(shown["subscriptions"][0]["filter"], "devices/1");

    // A trace begins with the client's node.
    let traced = api(1).follow("/api/v1/trace?client=device&seconds=60").unwrap();
    let place = traced
        .map(Result::unwrap)
        .find(|line| line["event"] == "place")
        .unwrap();
    assert_eq!(
        (&place["place"], &place["node"]),
        (&json!(cluster.name(0)), &json!(cluster.name(1)))
    );

    check_overview(&api(1));
    let explained = api(1).get("/api/v1/explain?topic=devices/1&qos=1").unwrap();
    assert_eq!(explained["nodes"][0]["name"], cluster.name(0), "{explained}");
    let outcome = api(1)
        .post(
            "/api/v1/publish",
            &json!({"topic": "devices/1", "payload": "open", "qos": 1}),
        )
        .unwrap();
    assert_eq!(items(&outcome)[0]["matched"], true);
    let received = client.expect_publish().await.unwrap();
    assert_eq!(received.publication.payload(), "open".as_bytes());

    // A refusal on one node is also reported by the others.
    let refused = ConnectOptions::v5("long".repeat(10_000));
    assert!(Client::connect(cluster.mqtt_addr(0), refused).await.is_err());
    let refusals = api(2).get("/api/v1/refusals").unwrap();
    assert_eq!(items(&refusals)[0]["node"], cluster.name(0), "{refusals}");

    api(2)
        .ask("POST", "/api/v1/clients/device/disconnect", None)
        .unwrap()
        .good()
        .unwrap();
    client
        .expect_disconnect(ReasonCode::AdministrativeAction)
        .await
        .unwrap();

    // The end of the session does not look like a takeover, through whichever node it comes.
    for node in cluster.all() {
        let options = ConnectOptions::v5(format!("ended-{node}")).persistent();
        let mut client = Client::connect(cluster.mqtt_addr(0), options).await.unwrap();
        let is_known = async || api(node).get(&format!("/api/v1/clients/ended-{node}")).is_ok();
        wait_for(is_known, Duration::from_secs(20)).await.unwrap();
        let command = format!("clients disconnect ended-{node} --end-session");
        harness::ctl(cluster.admin_addr(node), &command, "").unwrap();
        let told = client.expect_disconnect(ReasonCode::AdministrativeAction);
        told.await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_gone_raises_an_alarm_and_retained_messages_are_the_same_everywhere() {
    let mut cluster = three().await;
    let mut client = Client::connect(cluster.mqtt_addr(0), ConnectOptions::v5("c"))
        .await
        .unwrap();
    for number in 0..5 {
        let message = Message::new(&format!("t/{number}"), "x").qos(1).retain();
        client.publish(message).await.unwrap();
    }
    for node in cluster.all() {
        let list = Api::at(cluster.admin_addr(node)).get("/api/v1/retained").unwrap();
        assert_eq!(items(&list).len(), 5, "{node}");
    }
    cluster.kill9(2);
    let api = Api::at(cluster.admin_addr(0));
    let raised = wait_for(
        async || {
            let overview = api.get("/api/v1/overview").unwrap_or_default();
            let alarms = overview["alarms"].as_array().cloned().unwrap_or_default();
            alarms.iter().any(|alarm| alarm["name"] == "member_down")
        },
        Duration::from_secs(30),
    );
    raised.await.unwrap();
    let shown = Member(&cluster, 0).ctl(&["overview"]).unwrap();
    assert_eq!(shown.status.code(), Some(3));
    assert!(printed(&shown).contains("critical"), "{}", printed(&shown));

    let status = || api.ask("GET", "/api/v1/clients/unknown", None).unwrap().status;
    assert_eq!(status(), 404);
    cluster.kill9(1);
    wait_for(async || status() == 503, Duration::from_secs(30))
        .await
        .unwrap();
}

const CLIENTS: usize = 24;

/// Checks session, subscription and routing of each client, as a node reports them.
fn check_clients(api: &Api, cluster: &Cluster) {
    for number in 0..CLIENTS {
        let shown = api.get(&format!("/api/v1/clients/c{number:02}")).unwrap();
        assert_eq!(shown["session"]["node"], cluster.name(number % 5), "{shown}");
        assert_eq!(shown["subscriptions"][0]["filter"], format!("kept/{number:02}"));
        let explained = api.get(&format!("/api/v1/explain?topic=kept/{number:02}&qos=1"));
        assert_eq!(explained.unwrap()["shards"][0]["sessions"], 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_answers_for_shards_without_a_local_replica() {
    let five = ClusterOptions::of(5, "");
    let cluster = tokio::task::spawn_blocking(|| Cluster::start(five).unwrap());
    let cluster = cluster.await.unwrap();
    let mut clients = Vec::new();
    for number in 0..CLIENTS {
        let options = ConnectOptions::v5(format!("c{number:02}")).session_expiry(3600);
        let mut client = Client::connect(cluster.mqtt_addr(number % 5), options)
            .await
            .unwrap();
        client.subscribe(&format!("kept/{number:02}"), 1).await.unwrap();
        clients.push(client);
    }
    let mut passing = Client::connect(cluster.mqtt_addr(0), ConnectOptions::v5("passing"))
        .await
        .unwrap();
    passing.subscribe("passing/by", 0).await.unwrap();

    for node in cluster.all() {
        let api = Api::at(cluster.admin_addr(node));
        let all_are_known = || {
            let list = api.get("/api/v1/clients?connected=true&limit=10").ok()?;
            let next = list["next"].as_str()?.to_owned();
            let rest = api
                .get(&format!("/api/v1/clients?connected=true&after={next}"))
                .ok()?;
            assert_eq!(list["covers"]["shards"], list["covers"]["of"], "{list}");
            let names = items(&list).iter().chain(items(&rest));
            let names: Vec<&str> = names.filter_map(|one| one["client_id"].as_str()).collect();
            assert!(names.is_sorted(), "{names:?}");
            let have_addresses = items(&list).iter().all(|one| one["address"].is_string());
            assert!(have_addresses, "{list}");
            (names.len() == CLIENTS + 1).then_some(())
        };
        // Replicas may lag a little.
        let known = wait_for(async || all_are_known().is_some(), Duration::from_secs(20));
        known.await.unwrap();

        check_clients(&api, &cluster);
        let kept = api.get("/api/v1/subscriptions").unwrap();
        assert_eq!(items(&kept).len(), CLIENTS + 1, "{kept}");
        let overview = api.get("/api/v1/overview").unwrap();
        assert_eq!(overview["totals"]["connected"], CLIENTS + 1, "{overview}");
        assert!(
            api.get("/api/v1/clients/nobody")
                .unwrap_err()
                .to_string()
                .contains("no session")
        );
    }

    // Each client is disconnected through a node to which it is not connected, wherever its shard
    // is.
    for (number, client) in clients.iter_mut().enumerate() {
        let api = Api::at(cluster.admin_addr((number + 1) % 5));
        let answer = api.ask("POST", &format!("/api/v1/clients/c{number:02}/disconnect"), None);
        answer.unwrap().good().unwrap();
        client.receive_packet().await.unwrap();
        client.expect_closed().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn trace_watch_and_search_follow_a_client_from_node_to_node() -> anyhow::Result<()> {
    let cluster = three().await;
    let api = Api::at(cluster.admin_addr(0));
    let mut trace = api
        .follow("/api/v1/trace?client=meter&payloads=true")?
        .map(Result::unwrap);
    let mut watch = api
        .follow("/api/v1/watch?filter=power&client=meter")?
        .map(Result::unwrap);
    for node in [1, 2, 0] {
        let name = json!(cluster.name(node));
        let mut clients = Vec::new();
        for id in ["other", "meter"] {
            let mut client = Client::connect(cluster.mqtt_addr(node), ConnectOptions::v5(id)).await?;
            client
                .publish(Message::new("power", format!("{id} {node}")).qos(1))
                .await?;
            clients.push(client);
        }
        let payload = json!(format!("meter {node}"));
        let line = trace.find(|line| line["packet"] == "PUBLISH").unwrap();
        assert_eq!((&line["node"], &line["payload"]), (&name, &payload));
        let seen = watch.next().unwrap();
        assert_eq!(
            (&seen["client_id"], &seen["payload"]),
            (&json!("meter"), &payload)
        );
        assert!(
            seen["at_ms"]
                .as_u64()
                .unwrap()
                .abs_diff(line["at_ms"].as_u64().unwrap())
                < 60_000
        );

        let is_counted = async || {
            let shown = api.get("/api/v1/clients/meter").unwrap_or_default();
            shown["session"]["node"] == name && shown["connection"]["traffic"]["messages_received"] == 1
        };
        wait_for(is_counted, Duration::from_secs(20)).await?;
        let page = api.get("/api/v1/clients?address=127.0.0.0/8&limit=1")?;
        assert_eq!(
            (&page["items"][0]["node"], &page["next"]),
            (&name, &json!("meter"))
        );
        assert!(items(&api.get("/api/v1/clients?address=192.0.2.1")?).is_empty());
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trace_and_the_log_name_a_node_that_is_gone() -> anyhow::Result<()> {
    let mut cluster = three().await;
    let trace = Api::at(cluster.admin_addr(0)).follow("/api/v1/trace?topic=a")?;
    cluster.kill9(2);
    let gap = trace
        .map(Result::unwrap)
        .find(|line| line["node"] == cluster.name(2));
    assert_eq!(gap.unwrap()["event"], "gap");
    let names_it = |line: &str| line.contains("connection to peer lost") && line.contains(cluster.name(2));
    wait_for(
        async || cluster.log(0).lines().any(names_it),
        Duration::from_secs(20),
    )
    .await
}
