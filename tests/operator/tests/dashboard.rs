//! The dashboard in Chromium, at two widths, light and dark. Every page shows its data, fits the
//! screen and reports no error.

mod access;
mod balancer;
mod conflicts;
mod growth;
mod https;
mod integrations;
#[cfg(feature = "kafka")]
mod kafka;
mod messages;
mod operations;
mod proxy;
mod questions;
mod sign_in;
mod statements;
mod streams;
mod targets;
mod tenants;
mod timers;

use std::net::SocketAddr;

use anyhow::Result;
use harness::{Broker, BrokerOptions, Client, Cluster, ClusterOptions, ConnectOptions, Message};

use crate::support::{Api, Browser, Page};

const WRITE: &str = "write-0123456789abcdef0123456789a";

async fn browser() -> Result<Browser> {
    tokio::task::spawn_blocking(Browser::start).await?
}

/// The link to a node's dashboard, with the token from its file `API_TOKEN` if it has that.
fn link(node: SocketAddr) -> String {
    let token = || {
        let config = Api::at(node).get("/api/v1/config").ok()?;
        let mut settings = config["items"].as_array()?.iter();
        let folder = settings.find(|one| one["key"] == "data_dir")?["value"].as_str()?;
        std::fs::read_to_string(format!("{}/API_TOKEN", folder.trim_matches(['"', '\'']))).ok()
    };
    let fragment = tokio::task::block_in_place(token).map(|token| format!("token={}", token.trim()));
    format!("http://{node}/#{}", fragment.unwrap_or_default())
}

/// Opens a page of a node's dashboard on a wide screen.
async fn open(browser: &Browser, node: SocketAddr, hash: &str) -> Result<Page> {
    let mut page = browser.page(1440, 900, false).await?;
    page.open(&format!("{}/{hash}", link(node))).await?;
    Ok(page)
}

async fn fits(page: &mut Page, name: &str) -> Result<()> {
    let wide = page
        .eval("document.documentElement.scrollWidth - document.documentElement.clientWidth")
        .await?;
    anyhow::ensure!(wide == 0, "{name} is {wide} points too wide");
    Ok(())
}

/// Opens each page on wide and narrow screens, in light and dark, and expects its text.
async fn looks_well(browser: &Browser, node: SocketAddr, pages: &[(&str, &str)]) -> Result<()> {
    let link = link(node);
    for (width, dark) in [(1440, false), (1440, true), (390, false), (390, true)] {
        let mut page = browser.page(width, 900, dark).await?;
        for (hash, text) in pages {
            page.open(&format!("{link}/{hash}")).await?;
            page.expect(text).await?;
            fits(&mut page, hash).await?;
        }
        let theme = page.eval("document.documentElement.dataset.theme").await?;
        assert_eq!(theme, if dark { "dark" } else { "light" });
        assert!(
            page.complaints.is_empty(),
            "{width}, dark: {dark}: {:?}",
            page.complaints
        );
    }
    Ok(())
}

/// Connects a client with subscriptions and a retained message.
async fn truck(node: SocketAddr) -> Result<Client> {
    let mut client = Client::connect(node, ConnectOptions::v5("truck-7").persistent()).await?;
    client.subscribe("fleet/#", 1).await?;
    client.subscribe("$share/workers/jobs", 1).await?;
    let position = Message::new("fleet/7/position", "{\"lat\": 52.5}");
    client.publish(position.qos(1).retain()).await?;
    Ok(client)
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn every_page_shows_its_data_at_any_width() -> Result<()> {
    let browser = browser().await?;
    let broker = Broker::start(BrokerOptions::default())?;
    let _client = truck(broker.mqtt_addr()).await?;
    let pages = [
        ("overview", "Nothing to report"),
        ("clients", "truck-7"),
        ("clients/truck-7", "MQTT 5.0"),
        ("routes", "fleet/#"),
        ("retained?filter=fleet/7", "fleet/7/position"),
        ("timers", "No timers"),
        ("top", "fleet/7/position"),
        ("settings", "No differences"),
        ("console", "Nothing yet"),
        ("node", "Only what was set"),
        ("routes/table", "$share/workers/jobs"),
        ("streams", "No streams"),
        ("integrations", "No integrations"),
        ("refusals", "No refusals"),
        ("tenants", "No tenants"),
        ("users", "No users in the cluster"),
        ("groups", "No groups"),
        ("rules", "No rules in the cluster"),
        ("bans", "No bans"),
    ];
    looks_well(&browser, broker.admin_addr(), &pages).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn the_dashboard_of_any_node_shows_the_whole_cluster() -> Result<()> {
    let browser = browser().await?;
    let cluster = tokio::task::spawn_blocking(|| Cluster::start(ClusterOptions::default())).await??;
    let _client = truck(cluster.mqtt_addr(0)).await?;
    let asked = cluster.admin_addr(2);
    // The replicas of the asked node may lag a little.
    let path = "/api/v1/clients/truck-7";
    let known = async || {
        Api::at(asked)
            .get(path)
            .is_ok_and(|shown| shown["session"]["connected"] == true)
    };
    harness::wait_for(known, std::time::Duration::from_secs(20)).await?;
    let (first, last) = (cluster.name(0), cluster.name(2));
    let pages = [
        ("overview", "3 of 3 nodes up"),
        ("overview", first),
        ("overview", "Healthy"),
        ("clients", first),
        ("clients?address=192.0.2.1", "No session matches"),
        ("clients?address=127.0.0.1", "truck-7"),
        // The client is connected to another node, which supplies its details.
        ("clients/truck-7", "MQTT 5.0"),
        ("routes", "$share/workers/jobs"),
        ("retained?filter=fleet/7", "fleet/7/position"),
        ("node", last),
    ];
    looks_well(&browser, asked, &pages).await?;

    let mut page = open(&browser, asked, "overview").await?;
    page.click(first).await?;
    page.wait(&format!(
        "document.querySelector('h1')?.textContent === '{first}'"
    ))
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn a_wait_goes_on_in_the_next_document() -> Result<()> {
    let browser = browser().await?;
    let broker = Broker::start(BrokerOptions::default())?;
    let mut page = browser.page(1440, 900, false).await?;
    let leave = format!(
        "new Promise(() => location.assign('http://{}/'))",
        broker.admin_addr()
    );
    page.wait(&format!("location.protocol === 'http:' || {leave}"))
        .await?;
    page.expect("Nothing to report").await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn the_page_of_a_client_shows_its_live_trace() -> Result<()> {
    let browser = browser().await?;
    let broker = Broker::start(BrokerOptions::default())?;
    let mut client = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("truck-7")).await?;
    let mut page = browser.page(390, 844, false).await?;
    page.open(&format!("http://{}/#/clients/truck-7", broker.admin_addr()))
        .await?;
    page.click("Trace for a minute").await?;
    page.expect("connected to").await?;
    client
        .publish(Message::new("fleet/7", "not to be seen").qos(1))
        .await?;
    page.expect("received PUBLISH").await?;
    page.expect("sent PUBACK").await?;
    let text = page.eval("document.body.innerText").await?;
    let text = text.as_str().unwrap_or_default();
    assert!(
        text.contains("fleet/7") && !text.contains("not to be seen"),
        "{text}"
    );
    page.click("Stop").await?;
    page.expect("The trace has ended").await?;
    page.tick("payloads").await?;
    page.click("Trace for a minute").await?;
    page.wait("!document.body.innerText.includes('sent PUBACK')")
        .await?;
    client.publish(Message::new("fleet/7", "<b>seen").qos(1)).await?;
    page.expect("<b>seen").await?;
    page.expect("2 messages, ").await?;
    fits(&mut page, "a trace").await?;
    assert!(page.complaints.is_empty(), "{:?}", page.complaints);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn the_mqtt_console_works_with_every_qos() -> Result<()> {
    let browser = browser().await?;
    let broker = Broker::start(BrokerOptions::default())?;
    let mut page = browser.page(1440, 900, false).await?;
    page.open(&format!("http://{}/#/console", broker.admin_addr()))
        .await?;
    page.wait("[...document.querySelectorAll('input')].some((input) => input.value.startsWith('ws://'))")
        .await?;
    page.eval("document.querySelectorAll('form')[0].requestSubmit()")
        .await?;
    page.expect("Connected as").await?;
    page.eval("document.querySelectorAll('form')[1].querySelector('select').value = '2'; document.querySelectorAll('form')[1].requestSubmit()").await?;
    page.expect("Subscribed to # with QoS 2").await?;
    for qos in 0..3 {
        let publish = format!(
            "const form = document.querySelectorAll('form')[2]; form.querySelector('select').value = '{qos}'; form.requestSubmit()"
        );
        page.eval(&format!("{{ {publish} }}")).await?;
        page.expect(&format!("{} received", qos + 1)).await?;
    }
    // All handshakes are complete: nothing is in flight.
    let api = Api::at(broker.admin_addr());
    let name = page.eval("document.querySelectorAll('input')[1].value").await?;
    let path = format!("/api/v1/clients/{}", name.as_str().unwrap_or_default());
    let settled = async || {
        api.get(&path)
            .is_ok_and(|shown| shown["connection"]["in_flight"] == 0)
    };
    harness::wait_for(settled, std::time::Duration::from_secs(20)).await?;
    assert!(page.complaints.is_empty(), "{:?}", page.complaints);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn the_dashboard_asks_for_a_token_and_keeps_it_in_the_tab_only() -> Result<()> {
    let browser = browser().await?;
    let config = format!("[admin]\nwrite_tokens = [\"{WRITE}\"]\n");
    let broker = Broker::with_config(config)?;
    let mut page = browser.page(390, 844, false).await?;
    page.open(&format!("http://{}/", broker.admin_addr())).await?;
    page.expect("requires an API token").await?;
    let enter = |token: &str| {
        format!(
            "document.querySelector('input').value = {token:?}; document.querySelector('form').requestSubmit()"
        )
    };
    page.eval(&enter("no-such-token-0123456789abcdef012")).await?;
    page.expect("Unknown token").await?;
    page.eval(&enter(WRITE)).await?;
    page.expect("Nothing to report").await?;
    assert_eq!(
        page.eval("sessionStorage.getItem('flotilla.token')").await?,
        WRITE
    );
    assert_eq!(
        page.eval("JSON.stringify(localStorage) + document.cookie")
            .await?,
        "{}"
    );
    Ok(())
}

/// A client id is shown as text and never becomes markup.
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn a_client_id_is_never_interpreted_as_markup() -> Result<()> {
    let browser = browser().await?;
    let broker = Broker::start(BrokerOptions::default())?;
    let name = "<img src=x onerror=alert(1)>";
    let _client = Client::connect(broker.mqtt_addr(), ConnectOptions::v5(name)).await?;
    let mut page = browser.page(1440, 900, false).await?;
    page.open(&format!("http://{}/#/clients", broker.admin_addr()))
        .await?;
    page.expect(name).await?;
    assert_eq!(
        page.eval("document.querySelectorAll('img[src=x]').length")
            .await?,
        0
    );
    assert!(page.complaints.is_empty(), "{:?}", page.complaints);
    Ok(())
}
