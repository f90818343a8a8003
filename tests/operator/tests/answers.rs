//! Stories, rankings, the tree of topics, searches and the comparison of nodes, and what answers
//! say when they cannot be current or a command has matched nothing.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Broker, Client, Cluster, ClusterOptions, ConnectOptions, Message, ctl, wait_for};
use mqtt_codec::{Acknowledgement, Packet, ReasonCode};
use serde_json::{Value, json};

use crate::support::{Api, Member, Node, complained, printed};

const LIMIT: Duration = Duration::from_secs(60);

fn get(cluster: &Cluster, path: &str) -> Result<Value> {
    Api::at(cluster.admin_addr(4)).get(&format!("/api/v1/{path}"))
}

/// Waits until an answer of the last node passes a check, and returns it.
async fn until(cluster: &Cluster, path: &str, check: impl Fn(&Value) -> bool) -> Result<Value> {
    let mut last = Value::Null;
    let passes = async || {
        last = get(cluster, path).unwrap_or_else(|error| json!(error.to_string()));
        check(&last)
    };
    wait_for(passes, LIMIT)
        .await
        .with_context(|| format!("{path}: {last}"))?;
    Ok(last)
}

/// One key of all items in a list.
fn column(list: &Value, key: &str) -> Value {
    list.as_array()
        .into_iter()
        .flatten()
        .map(|item| item[key].clone())
        .collect()
}

/// One test, because starting five nodes takes longer than all its steps.
#[tokio::test(flavor = "multi_thread")]
async fn any_of_five_nodes_answers_for_all_and_says_what_it_cannot_know() -> Result<()> {
    let config = "[mqtt]\ndelayed_messages = true\n\
                  [integrations.out]\nkind = 'http'\nfrom = ['out']\nurl = 'http://127.0.0.1:1/'\npartitions = 16\n";
    let options = ClusterOptions::of(5, config);
    let mut cluster = tokio::task::spawn_blocking(|| Cluster::start(options)).await??;
    story_follows_a_clean_session_across_nodes(&cluster).await?;
    rankings_and_the_tree_add_up_all_nodes(&cluster).await?;
    a_difference_is_named_until_it_is_exempt(&cluster).await?;
    lost_shards_are_marked(&mut cluster).await
}

async fn story_follows_a_clean_session_across_nodes(cluster: &Cluster) -> Result<()> {
    let connect = |node| Client::connect(cluster.mqtt_addr(node), ConnectOptions::v5("meter"));
    connect(0).await?.disconnect().await?;
    let _taken_over = connect(1).await?;
    drop(connect(2).await?);
    let is_told = |story: &Value| story["connections"].as_array().is_some_and(|all| all.len() == 3);
    let story = until(cluster, "clients/meter/story", is_told).await?;
    let connections = &story["connections"];
    ensure!(column(connections, "node") == json!([2, 1, 0].map(|node| cluster.name(node))));
    let reasons = column(&column(connections, "ending"), "reason");
    ensure!(
        reasons == json!(["io_error", "takeover", "client_disconnect"]),
        "{story}"
    );
    ensure!(get(cluster, "clients/other/story")?["connections"] == json!([]));
    let is_shown = async || {
        let shown = Member(cluster, 3).ctl(&["clients", "show", "meter"]).unwrap();
        shown.status.code() == Some(4) && complained(&shown).contains("the connection broke")
    };
    wait_for(is_shown, LIMIT).await
}

async fn rankings_and_the_tree_add_up_all_nodes(cluster: &Cluster) -> Result<()> {
    for node in cluster.all() {
        let options = ConnectOptions::v5(format!("sensor-{node}"));
        let mut sensor = Client::connect(cluster.mqtt_addr(node), options).await?;
        let reading = |number| {
            Message::new(&format!("site/{node}/{number}"), "1")
                .qos(1)
                .retain()
        };
        sensor.publish_pipelined((0..20).map(reading)).await?;
        sensor
            .publish(Message::new("site", "x".repeat(5000)).qos(1).retain())
            .await?;
    }
    let topics = &get(cluster, "top?by=bytes&limit=1")?["topics"];
    let expected = json!([{"name": "site", "messages": 5, "bytes": 25_000}]);
    ensure!(
        topics["items"] == expected && topics["messages"] == 105,
        "{topics}"
    );

    let is_counted = |page: &Value| column(&page["items"], "count") == json!([1, 100]);
    let root = until(cluster, "retained/tree", is_counted).await?;
    let message = &root["items"][0]["message"];
    ensure!(message["bytes"] == 5000 && message["truncated"] == true && message["stored_at_ms"].is_u64());
    let mut topics = Vec::new();
    let mut next = Some(String::new());
    while let Some(after) = next {
        let page = get(
            cluster,
            &format!("retained/tree?branch=site&limit=1&after={after}"),
        )?;
        topics.push(page["items"][0]["topic"].clone());
        next = page["next"].as_str().map(str::to_owned);
    }
    ensure!(
        topics == ["site", "site/0/", "site/1/", "site/2/", "site/3/", "site/4/"],
        "{topics:?}"
    );
    ensure!(ctl(cluster.admin_addr(0), "retained tree site/3", "")?.contains("sensor-3"));
    Ok(())
}

async fn a_difference_is_named_until_it_is_exempt(cluster: &Cluster) -> Result<()> {
    let is_equal =
        |compared: &Value| compared["nodes"][4].is_string() && compared["differences"] == json!([]);
    until(cluster, "config/compare", is_equal).await?;
    let path = cluster.config_path(2);
    let changed = std::fs::read_to_string(&path)? + "\n[queues]\nmessages_max = 5\n[auth]\nscram = false\n";
    std::fs::write(&path, &changed)?;
    let has_alarm = |overview: &Value| overview["alarms"].to_string().contains("nodes_differ");
    let overview = until(cluster, "overview", has_alarm).await?;
    ensure!(overview["suggestions"] == json!([format!("Restart {} to apply auth.scram.", cluster.name(2))]));
    let differences = &get(cluster, "config/compare")?["differences"];
    ensure!(
        column(differences, "key") == json!(["queues.messages_max"]),
        "{differences}"
    );
    ensure!(differences[0]["values"][1] == json!({"value": "5", "nodes": [cluster.name(2)]}));
    ensure!(Member(cluster, 0).ctl(&["config", "compare"])?.status.code() == Some(3));
    ensure!(cluster.metric(4, "flotilla_config_difference_age_seconds")? >= 10.0);

    std::fs::write(
        &path,
        changed.replace("[cluster]\n", "[cluster]\nmay_differ = ['queues']\n"),
    )?;
    until(cluster, "overview", |overview| !has_alarm(overview)).await?;
    ensure!(ctl(cluster.admin_addr(0), "config compare", "")?.contains("queues.messages_max (exempt)"));

    let correct = std::fs::read_to_string(&path)?;
    for (text, failed, code) in [
        ("mistyped = 1\n", json!([cluster.name(2)]), 3),
        ("", json!([]), 0),
    ] {
        std::fs::write(&path, correct.clone() + text)?;
        until(cluster, "config/compare", |compared| {
            compared["failed_reloads"] == failed
        })
        .await?;
        ensure!(Member(cluster, 4).ctl(&["config", "compare"])?.status.code() == Some(code));
    }
    Ok(())
}

async fn lost_shards_are_marked(cluster: &mut Cluster) -> Result<()> {
    let mut clients = Vec::new();
    for number in 0..64 {
        let options = ConnectOptions::v5(format!("device-{number}"));
        let mut client = Client::connect(cluster.mqtt_addr(0), options).await?;
        client
            .publish(Message::new(&format!("$delayed/900/{number}"), "x").qos(1))
            .await?;
        clients.push(client);
    }
    until(cluster, "integrations", |all| {
        all["integrations"][0]["state"] == "running"
    })
    .await?;
    // Two nodes that share a shard take its majority with them.
    let shards = get(cluster, "overview")?["shards"].clone();
    let id = |node| {
        Api::at(cluster.admin_addr(node))
            .get("/api/v1/node")
            .map(|node| node["node_id"].clone())
    };
    let pair = |other| Ok::<_, anyhow::Error>([id(0)?, id(other)?]);
    let shares = |pair: &[Value; 2]| {
        let replicas = column(&shards, "replicas");
        let mut all = replicas
            .as_array()
            .into_iter()
            .flatten()
            .flat_map(Value::as_array);
        all.any(|replicas| pair.iter().all(|node| replicas.contains(node)))
    };
    let other = (1..4).find(|other| pair(*other).is_ok_and(|pair| shares(&pair)));
    let other = other.context("no other node shares a shard with the first")?;
    cluster.kill9(0);
    cluster.kill9(other);

    until(cluster, "overview", |overview| overview["last_known"].is_string()).await?;
    let has_some =
        |page: &Value| page["items"][0].is_object() && page["covers"]["shards"].as_u64() < Some(16);
    until(cluster, "timers", has_some).await?;
    let listed = Member(cluster, 4).ctl(&["timers"])?;
    ensure!(
        listed.status.success() && complained(&listed).contains("out of date"),
        "{listed:?}"
    );
    ensure!(
        !Member(cluster, 4)
            .ctl(&["timers", "cancel", "--filter", "#"])?
            .status
            .success()
    );
    ensure!(get(cluster, "integrations")?["integrations"][0]["state"] != "running");
    let connected = get(cluster, "clients?connected=true")?;
    ensure!(
        !column(&connected["items"], "is_last_known")
            .to_string()
            .contains("false"),
        "{connected}"
    );
    let has_failed = async || {
        let mut stories = (0..64).flat_map(|number| get(cluster, &format!("clients/device-{number}/story")));
        stories
            .any(|story| column(&column(&story["connections"], "ending"), "reason") == json!(["node_down"]))
    };
    wait_for(has_failed, LIMIT).await
}

#[tokio::test(flavor = "multi_thread")]
async fn searches_find_messages_and_dead_letters_by_topic_publisher_and_time() -> Result<()> {
    let broker = Broker::with_config("")?;
    let admin = broker.admin_addr();
    ctl(admin, "streams declare all t/#", "")?;
    let mut worker = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("worker").persistent()).await?;
    ctl(admin, "shares declare $share/w/t/+/bad", "")?;
    worker.subscribe("$share/w/t/+/bad", 1).await?;
    for name in ["old", "new"] {
        let mut device = Client::connect(broker.mqtt_addr(), ConnectOptions::v5(name)).await?;
        device
            .publish(Message::new(&format!("t/{name}/bad"), "x").qos(1))
            .await?;
        let reading = |number| Message::new(&format!("t/{name}/{number}"), "x").qos(1);
        device.publish_pipelined((0..3000).map(reading)).await?;
        let job = worker.expect_publish().await?;
        let refusal = Acknowledgement::new(job.packet_id.context("QoS 1")?, ReasonCode::PayloadFormatInvalid);
        worker.send(&Packet::PubAck(refusal)).await?;
    }
    let found = |command: &str| {
        let page: Value = serde_json::from_str(&ctl(admin, &format!("--output json {command}"), "")?)?;
        anyhow::Ok(column(&page["items"], "topic"))
    };
    ensure!(found("streams messages all --topic t/+/7")? == json!(["t/new/7", "t/old/7"]));
    ensure!(found("streams messages all --publisher old --limit 2")? == json!(["t/old/2999", "t/old/2998"]));
    ensure!(found("streams messages all --topic t/old/bad --since 1h")? == json!(["t/old/bad"]));
    ensure!(found("streams messages all --until 1h")? == json!([]));
    ensure!(found("streams messages all --since 2100-01-01T00:00:00Z")? == json!([]));
    let letters = "shares dead-letters list $share/w/t/+/bad";
    let is_set_aside = async || found(letters).is_ok_and(|topics| topics[1].is_string());
    wait_for(is_set_aside, LIMIT).await?;
    ensure!(found(&format!("{letters} --publisher new"))? == json!(["t/new/bad"]));
    ensure!(found(&format!("{letters} --until 1h"))? == json!([]));
    let story = ctl(admin, "clients story old", "")?;
    ensure!(
        story.contains("t/old/bad") && !story.contains("t/new/bad"),
        "{story}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_matches_nothing_succeeds_with_a_hint() -> Result<()> {
    let broker = Broker::with_config("[tenants]\nfrom = ['user']\n")?;
    ctl(broker.admin_addr(), "users add acme.ida", "a long password")?;
    let options = ConnectOptions::v5("meter").credentials("acme.ida", b"a long password");
    let mut meter = Client::connect(broker.mqtt_addr(), options).await?;
    meter
        .publish(Message::new("site/7/power", "230").qos(1).retain())
        .await?;
    for (command, hint) in [
        ("retained delete acme/site/7/", "`acme/site/7/#`"),
        ("retained delete --filter site/#", "begin with its name"),
        ("retained --filter acme/site", "`acme/site/#`"),
        ("bans add --client meter", "with its tenant"),
        ("bans add --user ida", "with its tenant"),
        ("streams declare short site/#", "`TENANT/site/#`"),
        ("shares declare $share/w/site/#", "`TENANT/site/#`"),
        ("streams declare whole acme/site/#", ""),
        ("streams messages whole --publisher meter", "begin with its name"),
        ("streams messages whole --topic other/#", "outside the filters"),
        ("retained delete acme/site/7/power", ""),
        ("bans add --client acme/meter", "this affects: 1"),
        ("bans add --user acme.ida", ""),
    ] {
        let output = broker.ctl(&Vec::from_iter(command.split(' ')))?;
        let said = complained(&output);
        let is_right = said.contains(hint) && said.is_empty() == hint.is_empty();
        ensure!(output.status.success() && is_right, "{command}: {said}");
    }
    ensure!(printed(&broker.ctl(&["retained", "delete", "acme/site/7/power"])?) == "nothing deleted\n");
    Ok(())
}
