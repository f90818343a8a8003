//! The page of streams and groups.

use std::time::Duration;

use anyhow::Result;
use harness::{Broker, BrokerOptions, Client, ConnectOptions, Message, wait_for};

use super::{browser, looks_well, open};
use crate::support::Api;

const GROUP: &str = "$share/<b>workers/jobs/#";
const MEMBER: &str = "<img src=x>";

/// Starts a node with a group and a stream that have five messages each.
async fn broker_with_messages() -> Result<Broker> {
    let config =
        format!("[[streams]]\nname = '{GROUP}'\n[[streams]]\nname = 'archive'\nfilters = ['jobs/+']\n");
    let broker = Broker::start(BrokerOptions {
        config: Some(config),
        ..BrokerOptions::default()
    })?;
    wait_for(
        async || broker.log().contains("declared=2"),
        Duration::from_secs(20),
    )
    .await?;
    let mut device = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("device")).await?;
    for _ in 0..5 {
        device.publish(Message::new("jobs/a", "x").qos(1)).await?;
    }
    Ok(broker)
}

pub(super) fn cell_is(column: &str, text: &str) -> String {
    format!("document.querySelector('[data-label=\"{column}\"]')?.textContent === '{text}'")
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn a_group_shows_its_backlog_its_plot_and_the_messages_of_each_member() -> Result<()> {
    let (browser, broker) = (browser().await?, broker_with_messages().await?);
    let mut page = open(&browser, broker.admin_addr(), "streams").await?;
    page.wait(&cell_is("Backlog", "5")).await?;
    page.wait(&cell_is("Messages", "5")).await?;
    page.fill("filter", "workers").await?;
    page.expect("No stream matches").await?;
    page.click(GROUP).await?;
    page.expect("No connected members").await?;
    // The plot comes from the node's history. Its axis reaches 6 only with the backlog of 5.
    page.wait("[...document.querySelectorAll('.plot text')].some((text) => text.textContent === '6')")
        .await?;
    let history = Api::at(broker.admin_addr()).get("/api/v1/history")?;
    let newest = history["samples"].as_array().and_then(|samples| samples.last());
    assert_eq!(newest.map(|sample| &sample["backlog"]), Some(&5.into()));

    let options = ConnectOptions::v5(MEMBER).receive_maximum(2);
    let mut member = Client::connect(broker.mqtt_addr(), options).await?;
    member.subscribe(GROUP, 1).await?;
    page.wait(&cell_is("Client", MEMBER)).await?;
    page.wait(&cell_is("Unfinished", "2")).await?;
    assert_eq!(
        page.eval("document.querySelectorAll('b, img[src=x]').length")
            .await?,
        0
    );

    for _ in 0..5 {
        member.receive().await?;
    }
    page.wait("document.querySelector('.tile .value').textContent === '0'")
        .await?;
    assert!(page.complaints.is_empty(), "{:?}", page.complaints);

    // Last, because the first page stops its updates behind further ones.
    let pages = [
        ("streams", "archive"),
        ("streams?name=%24share/%3Cb%3Eworkers/jobs/%23", MEMBER),
        ("streams?name=archive", "Declared stream"),
    ];
    looks_well(&browser, broker.admin_addr(), &pages).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn the_page_of_a_deleted_stream_drops_its_numbers() -> Result<()> {
    let (browser, broker) = (browser().await?, broker_with_messages().await?);
    let mut page = open(&browser, broker.admin_addr(), "streams?name=archive").await?;
    page.expect("5 messages").await?;
    let api = Api::at(broker.admin_addr());
    assert_eq!(
        api.ask("DELETE", "/api/v1/streams?name=archive", None)?.status,
        204
    );
    page.wait(
        "document.querySelector('.banner.bad') !== null && !document.body.innerText.includes('5 messages')",
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn the_page_of_a_stream_shows_how_it_differs_from_its_block() -> Result<()> {
    let (browser, broker) = (browser().await?, broker_with_messages().await?);
    harness::ctl(broker.admin_addr(), "streams declare archive --keep-for 1h", "")?;
    let mut page = open(&browser, broker.admin_addr(), "streams?name=archive").await?;
    page.expect("keep_for is 1h in the cluster, but 0s in the file")
        .await?;
    assert!(page.complaints.is_empty(), "{:?}", page.complaints);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn a_group_is_declared_read_and_rewound() -> Result<()> {
    let (browser, broker) = (browser().await?, Broker::with_config("")?);
    let mut page = open(&browser, broker.admin_addr(), "streams").await?;
    page.click("Declare a group").await?;
    for (name, value) in [
        ("name", "billing"),
        ("topics", "meters/#"),
        ("keep_for_seconds", "2"),
    ] {
        page.fill(name, value).await?;
    }
    page.submit("Declare").await?;
    let mut meter = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("meter")).await?;
    meter.publish(Message::new("meters/1", MEMBER).qos(1)).await?;
    page.click("$share/billing/meters/#").await?;
    page.expect("at least 2 h").await?;
    page.click("Show messages").await?;
    page.wait(&cell_is("Payload", MEMBER)).await?;
    page.wait(&cell_is("Publisher", "meter")).await?;
    for (to, backlog) in [("now", 0), ("1h", 1)] {
        page.click("Rewind").await?;
        page.fill("to", to).await?;
        page.submit("Rewind").await?;
        page.wait(&format!(
            "document.querySelector('.tile .value').textContent === '{backlog}'"
        ))
        .await?;
    }
    assert!(page.complaints.is_empty(), "{:?}", page.complaints);
    Ok(())
}
