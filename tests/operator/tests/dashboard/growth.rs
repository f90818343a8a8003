//! A dialog harms no more than the operator has confirmed.

use anyhow::Result;
use harness::{Broker, Client, ConnectOptions, ctl};
use serde_json::json;

use super::{browser, open};
use crate::support::Api;

const GROWN: &str = "more than you have confirmed";

fn publish(api: &Api, topic: &str, count: usize) -> Result<()> {
    let message = json!({"topic": topic, "payload": "x".repeat(10_000), "qos": 1, "retain": true});
    (0..count).try_for_each(|_| api.post("/api/v1/publish", &message).map(drop))
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn a_backlog_that_has_grown_is_confirmed_again() -> Result<()> {
    let (browser, broker) = (browser().await?, Broker::with_config("")?);
    let (admin, api) = (broker.admin_addr(), Api::at(broker.admin_addr()));
    ctl(admin, "shares declare $share/g/jobs", "")?;
    publish(&api, "jobs", 10)?;
    let mut page = open(&browser, admin, "streams?name=%24share/g/jobs").await?;
    page.click("Change limits").await?;
    page.fill("bytes_max", "0.05").await?;
    page.click("Save").await?;
    page.expect("of 10 messages").await?;
    publish(&api, "jobs", 10)?;
    page.tick("consent").await?;
    page.click("Save").await?;
    page.expect("of 20 messages").await?;
    page.submit("Cancel").await?;

    page.click("Delete").await?;
    page.expect("20 stored messages").await?;
    publish(&api, "jobs", 1)?;
    page.click("Delete the group").await?;
    page.expect(GROWN).await?;
    page.expect("21 stored messages").await?;
    assert_eq!(api.get("/api/v1/streams")?["streams"][0]["backlog"], 21);
    publish(&api, "jobs", 1)?;
    page.tick("growing").await?;
    page.submit("Delete the group").await?;
    page.expect("No groups").await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn a_branch_with_a_new_message_is_shown_again() -> Result<()> {
    let (browser, broker) = (browser().await?, Broker::with_config("")?);
    let api = Api::at(broker.admin_addr());
    publish(&api, "site/a", 1)?;
    let mut page = open(&browser, broker.admin_addr(), "retained").await?;
    page.click("Delete site/").await?;
    page.expect("1 retained message").await?;
    ctl(broker.admin_addr(), "retained delete site/a", "")?;
    publish(&api, "site/b", 1)?;
    page.click("Delete the branch").await?;
    page.expect("site/b").await?;
    page.submit("Delete the branch").await?;
    page.expect("Deleted 1 retained message").await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn a_ban_of_more_clients_than_shown_is_confirmed_again() -> Result<()> {
    let (browser, broker) = (browser().await?, Broker::with_config("")?);
    let _lamp = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("lamp")).await?;
    let mut page = open(&browser, broker.admin_addr(), "bans").await?;
    page.click("Add ban").await?;
    page.fill("kind", "address").await?;
    page.fill("value", "127.0.0.0/8").await?;
    page.expect("Connected now: 1 client").await?;
    let _door = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("door")).await?;
    page.click("Ban").await?;
    page.expect(GROWN).await?;
    assert_eq!(Api::at(broker.admin_addr()).get("/api/v1/bans")?["total"], 0);
    Ok(())
}
