//! Two operators at once, each with a browser: neither undoes a change of the other unawares.

use anyhow::Result;
use harness::{Broker, Client, ConnectOptions, Message, ctl};
use serde_json::json;

use super::{browser, open};
use crate::support::Api;

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn a_conflict_of_rules_shows_the_other_change_and_keeps_it() -> Result<()> {
    let (browsers, broker) = ([browser().await?, browser().await?], Broker::with_config("")?);
    let (admin, api) = (broker.admin_addr(), Api::at(broker.admin_addr()));
    ctl(admin, "rules add 'allow all house/#'", "")?;
    let mut anna = open(&browsers[0], admin, "rules").await?;
    let mut bob = open(&browsers[1], admin, "rules").await?;
    anna.click("Edit line 1").await?;
    anna.fill("line", "allow all garden/#").await?;
    bob.click("Add rule").await?;
    bob.fill("effect", "deny").await?;
    bob.fill("topic", "safe").await?;
    bob.submit("Add rule").await?;
    bob.expect("safe").await?;
    bob.click("Import").await?;
    bob.choose_file("rules.csv", b"rule\ndeny all #\n").await?;
    bob.expect("No rule that allows anything is left").await?;

    anna.click("Save").await?;
    anna.expect("+ deny all safe").await?;
    anna.submit("Save").await?;
    bob.tick("consent").await?;
    bob.click("Import").await?;
    bob.expect("+ allow all garden/#").await?;
    bob.submit("Cancel").await?;
    assert_eq!(
        api.get("/api/v1/rules")?["items"],
        json!(["deny all safe", "allow all garden/#"])
    );

    ctl(admin, "rules disable", "")?;
    anna.expect("No rules in the cluster").await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn an_outdated_dialog_revives_replaces_and_deletes_nothing() -> Result<()> {
    let (browsers, broker) = ([browser().await?, browser().await?], Broker::with_config("")?);
    let (admin, api) = (broker.admin_addr(), Api::at(broker.admin_addr()));
    api.post("/api/v1/bans", &json!({"kind": "client", "value": "phone"}))?;
    let mut anna = open(&browsers[0], admin, "bans").await?;
    let mut bob = open(&browsers[1], admin, "bans").await?;
    anna.click("Edit the ban of phone").await?;
    bob.click("Lift the ban of phone").await?;
    bob.submit("Lift ban").await?;
    anna.fill("reason", "stolen").await?;
    anna.click("Save").await?;
    anna.expect("it was deleted meanwhile").await?;
    assert_eq!(api.get("/api/v1/bans")?["total"], 0);

    ctl(admin, "streams declare log orders/#", "")?;
    let mut page = open(&browsers[0], admin, "streams").await?;
    page.click("Declare a stream").await?;
    page.fill("name", "log").await?;
    page.fill("topics", "other/#").await?;
    page.click("Declare").await?;
    page.expect("+ Filter: orders/#").await?;
    assert_eq!(
        api.get("/api/v1/streams")?["streams"][0]["filters"],
        json!(["orders/#"])
    );

    api.post("/api/v1/retained", &json!({"topic": "door", "payload": "old"}))?;
    let mut page = open(&browsers[0], admin, "retained").await?;
    page.click("door").await?;
    page.click("Delete").await?;
    api.post("/api/v1/retained", &json!({"topic": "door", "payload": "new"}))?;
    page.click("Delete").await?;
    page.expect("+ Payload: new").await?;
    page.submit("Delete").await?;
    page.expect("No retained messages").await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn a_list_with_several_pages_stays_current() -> Result<()> {
    let (browser, broker) = (browser().await?, Broker::with_config("")?);
    let api = Api::at(broker.admin_addr());
    let ban = |number| json!({"kind": "client", "value": format!("phone-{number}")});
    api.post("/api/v1/import/bans", &(10..70).map(ban).collect())?;
    let mut page = open(&browser, broker.admin_addr(), "bans").await?;
    page.click("Show more").await?;
    page.expect("phone-69").await?;
    api.post("/api/v1/bans", &ban(99))?;
    page.expect("phone-99").await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn harmful_changes_give_their_numbers_first() -> Result<()> {
    let (browser, broker) = (browser().await?, Broker::with_config("")?);
    let admin = broker.admin_addr();
    ctl(admin, "shares declare $share/g/jobs", "")?;
    ctl(admin, "rules add 'allow all jobs'", "")?;
    ctl(admin, "rules add 'allow all house/#'", "")?;
    let mut client = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("lamp")).await?;
    client.subscribe("house/lamp", 1).await?;
    for _ in 0..10 {
        client
            .publish(Message::new("jobs", "x".repeat(10_000)).qos(1))
            .await?;
    }
    let mut page = open(&browser, admin, "rules").await?;
    page.click("History").await?;
    page.click("Go back").await?;
    page.expect("1 subscription would be forbidden").await?;
    page.expect("Nothing was saved yet").await?;

    let mut page = open(&browser, admin, "streams?name=%24share/g/jobs").await?;
    page.click("Change limits").await?;
    page.fill("bytes_max", "0.05").await?;
    page.click("Save").await?;
    page.expect("deletes about 5 of 10 messages").await?;
    assert_eq!(
        Api::at(admin).get("/api/v1/streams")?["streams"][0]["bytes_max"],
        0
    );
    Ok(())
}
