//! Finding out what is wrong: alarms, destinations, stored messages and doubtful filters.

use std::time::Duration;

use anyhow::{Context, Result};
use harness::{Broker, Client, ConnectOptions, Message, wait_for};
use serde_json::json;

use crate::support::{Api, Node, printed};

const LIMIT: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn dropped_messages_and_backlogs_are_in_the_overview_of_every_node() -> Result<()> {
    let broker = Broker::with_config("[queues]\nmessages_max = 2\n")?;
    Api::at(broker.admin_addr()).post("/api/v1/streams", &json!({"name": "$share/workers/jobs"}))?;
    let mut absent = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("absent").persistent()).await?;
    absent.subscribe("jobs", 1).await?;
    absent.disconnect().await?;
    let mut device = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("device")).await?;
    for _ in 0..5 {
        device.publish(Message::new("jobs", "x").qos(1)).await?;
    }
    let expected = [
        "5 messages in backlogs",
        "Messages are dropped: queue_full\n  3 did not",
        "absent",
        "/runbooks/FlotillaMessagesDropped",
    ];
    for node in broker.nodes() {
        let shown = || printed(&node.ctl(&["overview"]).unwrap());
        let is_complete = async || {
            let text = shown();
            expected.iter().all(|part| text.contains(part))
        };
        wait_for(is_complete, LIMIT).await.with_context(shown)?;
        for command in [["refusals", "--kind", "drop"], ["clients", "show", "absent"]] {
            let text = printed(&node.ctl(&command)?);
            let names_it = |line: &str| line.contains("absent") && line.contains("(queue_full)");
            assert!(text.lines().any(names_it), "{text}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn explain_names_streams_integrations_and_groups_without_members() -> Result<()> {
    let broker = Broker::with_config(
        "[[streams]]\nname = 'archive'\nfilters = ['t/#']\n[[streams]]\nname = '$share/w/t/#'\n\
         [integrations.hook]\nkind = 'http'\nfrom = ['t/#']\nurl = 'http://127.0.0.1:1/'\n",
    )?;
    let expected = "to one member of $share/w/t/# (round-robin): no member yet; it waits in the backlog\n\
                    to the stream archive\nto the integration hook\n";
    let shown = || printed(&broker.ctl(&["explain", "t/1"]).unwrap());
    wait_for(async || shown() == expected, LIMIT)
        .await
        .with_context(shown)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_pages_of_a_stream_have_each_message_once_and_the_newest_first() -> Result<()> {
    let broker = Broker::with_config("")?;
    let api = Api::at(broker.admin_addr());
    api.post(
        "/api/v1/streams",
        &json!({"name": "archive", "filters": ["t/+"], "key": "topic"}),
    )?;
    let mut device = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("device")).await?;
    let message = |number: u32| Message::new(&format!("t/{}", number % 7), number.to_string()).qos(1);
    device.publish_pipelined((0..500).map(message)).await?;
    let mut numbers: Vec<u32> = Vec::new();
    let mut next = Some(String::new());
    while let Some(after) = next {
        let page = api.get(&format!(
            "/api/v1/streams/messages?name=archive&limit=33&after={after}"
        ))?;
        for item in page["items"].as_array().context("items")? {
            numbers.push(item["payload"].as_str().context("a payload")?.parse()?);
        }
        next = page["next"].as_str().map(str::to_owned);
        assert!(numbers.len() <= 500);
    }
    assert!(numbers.iter().rev().filter(|number| *number % 7 == 0).is_sorted());
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(0..500));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_and_the_page_of_a_client_explain_a_filter_that_is_hardly_meant() -> Result<()> {
    for (filter, expected) in [
        ("sensors/*", "no wildcard"),
        ("$exclusive/a", "belongs to another broker"),
        ("$SYS/brokers/#", "mqtt.presence_events"),
    ] {
        let broker = Broker::with_config("")?;
        let mut client = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("c")).await?;
        client.subscribe(filter, 0).await?;
        let api = Api::at(broker.admin_addr());
        let is_explained = async || {
            let shown = api.get("/api/v1/clients/c").unwrap_or_default();
            shown["notes"].to_string().contains(expected) && broker.log().contains(expected)
        };
        wait_for(is_explained, LIMIT).await.context(filter)?;
    }
    Ok(())
}
