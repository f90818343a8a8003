//! The dashboard says only what is true, and its searches and its MQTT client have no dead ends.

use anyhow::Result;
use harness::{Broker, BrokerOptions, Client, Cluster, ClusterOptions, ConnectOptions, ctl};

use super::{WRITE, browser, open};
use crate::support::Api;

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn a_colleague_sees_a_drain_and_the_death_of_that_node_as_one_incident() -> Result<()> {
    let (first, second) = (browser().await?, browser().await?);
    let mut cluster = tokio::task::spawn_blocking(|| Cluster::start(ClusterOptions::default())).await??;
    let name = cluster.name(0).to_owned();
    let mut watcher = open(&first, cluster.admin_addr(2), "overview").await?;
    let mut drainer = open(&second, cluster.admin_addr(0), "node").await?;
    drainer.click("Drain").await?;
    drainer.submit("Drain").await?;
    let incidents = "document.querySelector('.incidents')?.innerText";
    watcher
        .wait(&format!("{incidents}.includes('{name} is out of service')"))
        .await?;
    watcher
        .wait("[...document.querySelectorAll('.pill')].some((pill) => pill.textContent === 'drained')")
        .await?;

    cluster.kill9(0);
    let is_one =
        format!("/{name} is down\\s+Since .*, ongoing. Earlier: .*is out of service/.test({incidents})");
    watcher.wait(&is_one).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn a_mistyped_and_a_demoted_token_are_named() -> Result<()> {
    let (writers, readers) = (tempfile::NamedTempFile::new()?, tempfile::NamedTempFile::new()?);
    let other = "other-0123456789abcdef0123456789a";
    std::fs::write(&writers, WRITE)?;
    std::fs::write(&readers, other)?;
    let broker = Broker::with_config(format!(
        "[admin]\nwrite_token_file = {:?}\nread_token_file = {:?}\n",
        writers.path(),
        readers.path()
    ))?;
    let browser = browser().await?;
    let mut page = browser.page(1440, 900, false).await?;
    page.open(&format!("http://{}/#/bans", broker.admin_addr()))
        .await?;
    page.fill("token", &format!("“{WRITE}”")).await?;
    page.click("Open the dashboard").await?;
    page.expect("such as a curly quote").await?;
    page.fill("token", WRITE).await?;
    page.click("Open the dashboard").await?;
    page.expect("full access").await?;
    page.expect("Add ban").await?;

    std::fs::write(&writers, other)?;
    std::fs::write(&readers, WRITE)?;
    broker.reload()?;
    page.expect("read-only access").await?;
    page.expect("No bans").await?;
    page.wait("!document.body.innerText.includes('Add ban')").await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn a_double_click_acts_once() -> Result<()> {
    let (browser, broker) = (browser().await?, Broker::start(BrokerOptions::default())?);
    let mut page = open(&browser, broker.admin_addr(), "bans").await?;
    page.expect("No bans").await?;
    let actions = "import('./dashboard/widgets.js').then(({ button, iconButton }) => {
        let count = 0;
        for (const one of [button('a', () => count++), iconButton('requeue', 'b', () => count++)])
            for (const detail of [1, 2]) one.dispatchEvent(new MouseEvent('click', { detail }));
        return count;
    })";
    assert_eq!(page.eval(actions).await?, 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn try_it_explains_a_wrong_address_and_lists_resumed_subscriptions() -> Result<()> {
    let browser = browser().await?;
    let broker = Broker::start(BrokerOptions::default())?;
    let other = Broker::start(BrokerOptions::default())?;
    let mut device = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("door").persistent()).await?;
    device.subscribe("doors/+", 1).await?;
    device.disconnect().await?;
    let mut page = open(&browser, broker.admin_addr(), "console").await?;
    page.fill("clientId", "door").await?;
    page.eval("document.querySelector('[name=clean]').checked = false")
        .await?;
    for (url, text) in [
        (
            format!("mqtt://{}", broker.mqtt_addr()),
            "needs a WebSocket listener",
        ),
        (format!("ws://{}/mqtt", other.ws_addr()), "open its dashboard"),
        (
            format!("ws://localhost:{}/mqtt", broker.ws_addr().port()),
            "doors/+ · QoS 1",
        ),
    ] {
        page.fill("url", &url).await?;
        page.click("Connect").await?;
        page.expect(text).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn searches_find_what_a_page_has_printed() -> Result<()> {
    let browser = browser().await?;
    let broker = Broker::with_config("[mqtt]\ndelayed_messages = true\n")?;
    let admin = broker.admin_addr();
    let _meter = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("Meter-7")).await?;
    ctl(admin, "publish $delayed/900/alarms/door x", "")?;
    let client = Api::at(admin).get("/api/v1/clients/Meter-7")?;
    let address = client["connection"]["address"].as_str().unwrap_or("missing");
    for (search, found) in [
        ("clients?filter=mETER".to_owned(), "Meter-7"),
        (format!("clients?address={address}"), "Meter-7"),
        ("timers?filter=alarms".to_owned(), "alarms/door"),
    ] {
        open(&browser, admin, &search).await?.expect(found).await?;
    }
    Ok(())
}
