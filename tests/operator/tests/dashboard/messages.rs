//! The view of a message, and other things that an operator has to be able to read.

use anyhow::Result;
use harness::{Broker, Client, ConnectOptions, Message, ctl};
use serde_json::json;

use super::streams::cell_is;
use super::{WRITE, browser, open};
use crate::commands::subscriber;
use crate::support::Api;

const READ: &str = "read-0123456789abcdef0123456789ab";

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn one_of_three_commands_on_a_topic_is_told_apart_and_cancelled() -> Result<()> {
    let browser = browser().await?;
    let broker = Broker::with_config("[mqtt]\nreceipts = ['doors/1']\n")?;
    let admin = broker.admin_addr();
    let door = subscriber(broker.mqtt_addr(), ConnectOptions::v5("door"), "doors/#").await?;
    door.disconnect().await?;
    for message in [
        "doors/1 first",
        "doors/1 second",
        "doors/1 third",
        "doors/2 untracked",
    ] {
        ctl(
            admin,
            &format!("publish {message} --qos 1 --user-property by=anna"),
            "",
        )?;
    }
    let mut page = open(&browser, admin, "clients/door").await?;
    page.expect("only if its topic was in mqtt.receipts").await?;
    page.wait("document.querySelectorAll('.icon.remove:enabled').length === 3")
        .await?;
    page.eval("document.querySelectorAll('.icon.remove')[1].click()")
        .await?;
    page.wait("document.querySelector('dialog pre')?.textContent === 'second'")
        .await?;
    page.expect("by=anna").await?;
    page.submit("Discard the command").await?;
    page.expect("3 shown").await?;
    let queue = ctl(admin, "clients queue door", "")?;
    assert!(
        queue.contains("first") && queue.contains("third") && !queue.contains("second"),
        "{queue}"
    );
    assert!(page.complaints.is_empty(), "{:?}", page.complaints);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn control_characters_are_shown_in_hex_and_blanks_are_marked() -> Result<()> {
    let browser = browser().await?;
    let broker = Broker::with_config("[mqtt]\ndelayed_messages = true\n")?;
    let mut meter = Client::connect(broker.mqtt_addr(), ConnectOptions::v5(" my  meter")).await?;
    let frame = Message::new("$delayed/900/frame", [0, 1, 2, 3, 8, 0x10, 0, 0x7f]);
    meter.publish(frame.qos(1)).await?;
    let mut page = open(&browser, broker.admin_addr(), "timers").await?;
    page.wait(&cell_is("Message", "hex 00 01 02 03 08 10 00 7f"))
        .await?;
    page.click("frame").await?;
    page.expect("000000  00 01 02 03 08 10 00 7f").await?;
    page.wait("document.querySelectorAll('dialog .blanks').length === 2")
        .await?;
    page.click("Text").await?;
    page.expect(r"\x00\x01\x02").await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn a_groups_limits_are_whole_numbers_and_the_group_can_be_deleted() -> Result<()> {
    let (browser, broker) = (browser().await?, Broker::with_config("")?);
    let api = Api::at(broker.admin_addr());
    let name = "$share/billing/jobs";
    api.post(
        "/api/v1/streams",
        &json!({"name": name, "keep_for_seconds": 3961, "bytes_max": 3 << 19}),
    )?;
    api.post("/api/v1/publish", &json!({"topic": "jobs", "payload": "x"}))?;
    let mut page = open(&browser, broker.admin_addr(), &format!("streams?name={name}")).await?;
    page.click("Change limits").await?;
    page.fill("in_flight_max", "7").await?;
    let values = "[...new FormData(document.querySelector('dialog form')).values()].slice(0, 6).join(' ')";
    assert_eq!(page.eval(values).await?, "3961 seconds 1536 KiB 20 7");
    page.submit("Save").await?;
    page.expect("at most 7 for each worker").await?;
    page.click("Delete").await?;
    page.expect("1 stored message, 1 of them unfinished").await?;
    page.submit("Delete the group").await?;
    page.expect("No groups").await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn a_read_token_sees_the_history_of_the_rules() -> Result<()> {
    let browser = browser().await?;
    let broker = Broker::with_config(format!(
        "[admin]\nwrite_tokens = ['{WRITE}']\nread_tokens = ['{READ}']\n"
    ))?;
    let admin = broker.admin_addr();
    for rule in ["allow all old/#", "allow all new/#"] {
        let api = Api::at(admin).token(WRITE);
        api.ask("PUT", "/api/v1/rules", Some(&json!({"items": [rule]})))?
            .good()?;
    }
    let mut page = browser.page(1280, 900, false).await?;
    page.open(&format!("http://{admin}/#token={READ}/rules")).await?;
    page.click("History").await?;
    page.expect("old/#").await?;
    assert_eq!(
        page.eval("document.querySelector('dialog').innerText.includes('Go back')")
            .await?,
        false
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn invisible_characters_are_escaped() -> Result<()> {
    let (browser, broker) = (browser().await?, Broker::with_config("")?);
    let message = json!({"topic": "door", "payload": "pay \u{202e}evil"});
    Api::at(broker.admin_addr()).post("/api/v1/retained", &message)?;
    let mut page = open(&browser, broker.admin_addr(), "retained").await?;
    page.expect(r"pay \u{202e}evil").await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn large_json_is_complete_and_only_its_visible_lines_are_laid_out() -> Result<()> {
    let (browser, broker) = (browser().await?, Broker::with_config("")?);
    let mut meter = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("meter")).await?;
    let large = json!(vec![json!({"empty": [], "text": "a\"], b: \\"}); 10_000]);
    let deep = "[".repeat(1000) + &"]".repeat(1000);
    for (topic, payload) in [("large", large.to_string()), ("deep", deep.clone())] {
        meter
            .publish(Message::new(topic, payload).qos(1).retain())
            .await?;
    }
    let mut page = open(&browser, broker.admin_addr(), "retained").await?;
    page.click("large").await?;
    page.expect("\"empty\": [],").await?;
    let shown = page.eval("document.querySelector('pre').textContent").await?;
    assert_eq!(shown, format!("{large:#}"));
    page.wait("document.querySelector('pre').innerText.length < 20_000")
        .await?;
    page.click("deep").await?;
    page.wait(&format!("document.querySelector('pre').textContent === '{deep}'"))
        .await
}
