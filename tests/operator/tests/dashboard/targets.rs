//! The pages of a PostgreSQL integration and of a bridge.

use anyhow::Result;
use harness::{Broker, BrokerOptions, Client, ConnectOptions, Message, Postgres};

use super::integrations::{wait_for_backlog, wait_for_state};
use super::{browser, looks_well, open};
use crate::support::Page;

pub(super) fn node(config: String) -> Result<Broker> {
    Broker::start(BrokerOptions {
        config: Some(config),
        ..BrokerOptions::alone()
    })
}

pub(super) async fn publish(broker: &Broker, topic: &str, payload: &str) -> Result<()> {
    let mut device = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("device")).await?;
    device.publish(Message::new(topic, payload).qos(1)).await?;
    device.disconnect().await
}

/// Sends the payload 22 with the form "Try one message".
pub(super) async fn try_one_message(page: &mut Page) -> Result<()> {
    page.fill("topic", "t/2").await?;
    page.fill("payload", "22").await?;
    page.click("Send").await?;
    page.expect("with the id").await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(
    any(missing = "chromium", missing = "postgresql"),
    ignore = "needs chromium and postgresql"
)]
async fn postgresql_shows_a_missing_table_a_refused_row_and_no_password() -> Result<()> {
    let (browser, postgres) = (browser().await?, Postgres::new().await?);
    let broker = node(format!(
        "[integrations.archive]\nkind = 'postgres'\nfrom = ['t/#']\ntable = 'readings'\n\
         url = 'postgres://app:right%20horse@{}/app'\ncolumns = {{ number = '${{payload}}' }}\n",
        postgres.address
    ))?;
    publish(&broker, "t/1", "21").await?;
    publish(&broker, "t/1", "warm").await?;
    let mut page = open(&browser, broker.admin_addr(), "integrations?name=archive").await?;
    wait_for_state(&mut page, "blocked").await?;
    page.expect("the table \"readings\" does not exist").await?;
    wait_for_backlog(&mut page, 2).await?;
    assert_eq!(
        page.eval("document.body.innerHTML.includes('horse')").await?,
        false
    );

    postgres.psql("app", "CREATE TABLE readings (number int)")?;
    page.expect("invalid input syntax for type integer").await?;
    wait_for_backlog(&mut page, 0).await?;
    try_one_message(&mut page).await?;
    page.expect("number = '22'").await?;
    assert_eq!(
        postgres.psql("app", "SELECT number FROM readings ORDER BY 1")?,
        "21\n22"
    );
    page.screenshot("integration-postgresql").await?;
    let pages = [
        ("integrations", "postgres://"),
        ("integrations?name=archive", "Requeue all"),
    ];
    looks_well(&browser, broker.admin_addr(), &pages).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn a_bridge_shows_both_directions_and_an_outage() -> Result<()> {
    let (browser, mut remote) = (browser().await?, Broker::start(BrokerOptions::alone())?);
    let mut service = Client::connect(remote.mqtt_addr(), ConnectOptions::v5("service")).await?;
    service.subscribe("t/#", 1).await?;
    // Retained, so that it also arrives if the bridge subscribes later.
    service
        .publish(Message::new("commands/1", "open").qos(1).retain())
        .await?;
    let broker = node(format!(
        "[integrations.cloud]\nkind = 'mqtt'\nurl = 'mqtt://{}'\nfrom = ['t/#']\nsubscribe = ['commands/#']\n",
        remote.mqtt_addr()
    ))?;
    let mut page = open(&browser, broker.admin_addr(), "integrations?name=cloud").await?;
    page.expect("1 published, 0 skipped").await?;
    try_one_message(&mut page).await?;
    assert_eq!(service.receive().await?.publication.topic().as_str(), "t/2");

    remote.kill9();
    publish(&broker, "t/1", "21").await?;
    wait_for_state(&mut page, "retrying").await?;
    page.expect("cannot connect to").await?;
    wait_for_backlog(&mut page, 1).await?;
    page.screenshot("integration-bridge").await?;
    remote.restart()?;
    wait_for_state(&mut page, "running").await?;
    wait_for_backlog(&mut page, 0).await?;
    let pages = [
        ("integrations", "mqtt://"),
        ("integrations?name=cloud", "Last error"),
    ];
    looks_well(&browser, broker.admin_addr(), &pages).await
}
