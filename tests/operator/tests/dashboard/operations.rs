//! Daily work in the dashboard: first steps, queues, drain, history and runbooks.

use std::time::Duration;

use anyhow::Result;
use harness::{Broker, BrokerOptions, Client, ConnectOptions, Message};

use super::streams::cell_is;
use super::{WRITE, browser, fits, open};
use crate::support::Api;

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn an_empty_broker_shows_a_command_that_works() -> Result<()> {
    let (browser, broker) = (browser().await?, Broker::start(BrokerOptions::default())?);
    let mut page = open(&browser, broker.admin_addr(), "overview").await?;
    page.expect(&format!(
        "flotilla pub -h 127.0.0.1 -p {}",
        broker.mqtt_addr().port()
    ))
    .await?;
    let command = page
        .eval("document.querySelectorAll('pre')[1].textContent")
        .await?;
    let mut client = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("first")).await?;
    client.subscribe("$share/workers/hello/#", 0).await?;
    let arguments = command.as_str().unwrap_or_default().split(' ').skip(1);
    assert!(
        harness::flotilla(broker.admin_addr())?
            .args(arguments)
            .status()?
            .success()
    );
    client.receive().await?;

    page.click("Clients").await?;
    page.wait("document.querySelector('[data-label=Subscriptions]')?.textContent === '1'")
        .await?;
    page.click("first").await?;
    page.expect("$share/workers/hello/#").await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn queued_messages_have_topic_and_size_and_default_settings_are_hidden() -> Result<()> {
    let (browser, broker) = (browser().await?, Broker::start(BrokerOptions::default())?);
    let mut client = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("archive").persistent()).await?;
    client.subscribe("logs/#", 1).await?;
    client
        .publish(Message::new("logs/boiler", [0; 700]).qos(1))
        .await?;
    let mut page = open(&browser, broker.admin_addr(), "clients/archive").await?;
    page.wait(&cell_is("Topic", "logs/boiler")).await?;
    page.wait(&cell_is("Size", "700 B")).await?;

    page.click("Node").await?;
    page.expect("node.data_dir").await?;
    assert_eq!(
        page.eval("document.body.innerText.includes('queues.messages_max')")
            .await?,
        false
    );
    page.eval("document.querySelector('.toolbar .tabs').lastChild.click()")
        .await?;
    page.expect("queues.messages_max").await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn a_queued_command_is_cancelled_with_its_button() -> Result<()> {
    let browser = browser().await?;
    let broker = Broker::with_config("[mqtt]\nreceipts = ['commands/#']\n")?;
    let options = ConnectOptions::v5("door").persistent();
    let mut door = Client::connect(broker.mqtt_addr(), options.clone()).await?;
    door.subscribe("commands/#", 1).await?;
    door.disconnect().await?;
    let mut page = open(&browser, broker.admin_addr(), "clients/door").await?;
    page.expect("offline").await?;
    for topic in ["commands/open", "commands/close"] {
        harness::ctl(broker.admin_addr(), &format!("publish {topic} now --qos 1"), "")?;
    }
    page.expect("commands/close").await?;
    page.click("Cancel the command to commands/open").await?;
    page.submit("Discard the command").await?;
    page.expect("Cancelled").await?;
    let mut door = Client::connect(broker.mqtt_addr(), options).await?;
    assert_eq!(
        door.receive().await?.publication.topic().as_str(),
        "commands/close"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn a_drain_can_be_undone_and_stays_in_the_history_after_a_crash() -> Result<()> {
    let (browser, mut broker) = (browser().await?, Broker::start(BrokerOptions::alone())?);
    let mut page = open(&browser, broker.admin_addr(), "node").await?;
    page.click("Drain").await?;
    page.expect("No other node is in service").await?;
    page.submit("Drain").await?;
    page.expect("This node is drained").await?;
    let file = broker.data_dir().join("history.jsonl");
    let is_saved = async || std::fs::read_to_string(&file).is_ok_and(|text| text.contains("node_draining"));
    harness::wait_for(is_saved, Duration::from_secs(30)).await?;
    page.click("Return to service").await?;
    page.expect("Back in service").await?;
    Client::connect(broker.mqtt_addr(), ConnectOptions::v5("back")).await?;

    broker.kill9();
    page.expect("The node does not respond").await?;
    broker.restart()?;
    let mut page = open(&browser, broker.admin_addr(), "overview").await?;
    for text in ["is out of service", "resolved after", "restarted"] {
        page.expect(text).await?;
    }
    let runbook = page
        .eval("document.querySelector('.incidents a[href*=Flotilla]').href")
        .await?;
    let mut page = browser.page(390, 844, true).await?;
    page.open(runbook.as_str().unwrap_or_default()).await?;
    page.expect("flotilla ctl undrain").await?;
    fits(&mut page, "a runbook").await?;
    assert!(page.complaints.is_empty(), "{:?}", page.complaints);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn device_that_is_behind_is_found_explained_and_retired() -> Result<()> {
    let (browser, broker) = (browser().await?, Broker::start(BrokerOptions::default())?);
    let mut meter = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("meter").persistent()).await?;
    meter.subscribe("meters/7/#", 1).await?;
    meter.disconnect().await?;
    let mut sender = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("sender")).await?;
    sender
        .publish(Message::new("meters/7/config", "x").qos(1).retain())
        .await?;

    let mut page = open(&browser, broker.admin_addr(), "overview").await?;
    for text in [
        env!("CARGO_PKG_VERSION"),
        " % of ",
        " free of ",
        " left until ",
        "other files ",
    ] {
        page.expect(text).await?;
    }
    page.click("Clients").await?;
    page.expect("Longest queues").await?;
    page.click("meter").await?;
    page.expect("the client sent DISCONNECT").await?;
    page.click("Retire").await?;
    page.fill("retained", "meters/7/#").await?;
    page.submit("Retire").await?;
    page.expect("No session").await?;
    let retained = Api::at(broker.admin_addr()).get("/api/v1/retained")?;
    assert!(retained["items"][0].is_null(), "{retained}");
    assert!(
        page.complaints.iter().all(|complaint| complaint.contains("404")),
        "{:?}",
        page.complaints
    );
    Ok(())
}

#[test]
fn runbooks_need_no_token_but_the_history_does() -> Result<()> {
    let broker = Broker::with_config(format!("[admin]\nwrite_tokens = [\"{WRITE}\"]\n"))?;
    let api = Api::at(broker.admin_addr()).with("Host: mqtt.example");
    for (path, status, text) in [
        (
            "/runbooks/FlotillaNodeDown",
            200,
            "/docs/operations#replace-a-node",
        ),
        ("/runbooks/FlotillaNodeDown.md", 200, "<title>FlotillaNodeDown"),
        ("/docs/operations", 200, "id=\"replace-a-node\""),
        ("/runbooks/", 200, "/runbooks/FlotillaNodeDown"),
        ("/runbooks/Unknown", 404, "/runbooks/FlotillaNodeDown"),
        ("/api/v1/history", 401, "token"),
    ] {
        let answer = api.ask("GET", path, None)?;
        assert!(
            answer.status == status && answer.body.contains(text),
            "{path}: {answer:?}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn retained_numbers_keep_their_digits_and_binary_is_shown_in_hex() -> Result<()> {
    let (browser, broker) = (browser().await?, Broker::start(BrokerOptions::default())?);
    let mut client = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("meter")).await?;
    let reading = Message::new("reading", "[1712345678901234567,1.0]");
    client.publish(reading.qos(1).retain()).await?;
    client
        .publish(Message::new("image", [0xff, 0]).qos(1).retain())
        .await?;
    let mut page = open(&browser, broker.admin_addr(), "retained").await?;
    page.click("reading").await?;
    page.expect("1712345678901234567,\n  1.0").await?;
    page.click("image").await?;
    page.expect("000000  ff 00").await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn the_console_names_an_assigned_id_and_keeps_drawn_entries() -> Result<()> {
    let (browser, broker) = (browser().await?, Broker::start(BrokerOptions::default())?);
    let mut page = open(&browser, broker.admin_addr(), "console").await?;
    page.wait("document.querySelector('[name=url]')?.value.startsWith('ws://')")
        .await?;
    page.fill("clientId", "").await?;
    page.click("Connect").await?;
    page.wait("/Connected as ./.test(document.querySelector('.msg .grow')?.textContent)")
        .await?;
    page.eval("document.querySelector('.msg').id = 'first'").await?;
    page.click("Subscribe").await?;
    page.expect("Subscribed to #").await?;
    page.click("Publish").await?;
    page.expect("1 received").await?;
    page.wait("document.querySelector('.feed').lastChild.id === 'first'")
        .await
}
