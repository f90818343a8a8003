//! The page of tenants.

use anyhow::Result;
use harness::{Broker, Client, ConnectOptions, Message, ctl};

use super::{browser, looks_well, open};

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn a_tenant_is_shown_suspended_resumed_and_deleted() -> Result<()> {
    let (browser, broker) = (
        browser().await?,
        Broker::with_config("[tenants]\nfrom = ['user']\nsessions_max = 50\n")?,
    );
    ctl(broker.admin_addr(), "users add acme.ida", "a long password")?;
    let options = ConnectOptions::v5("meter")
        .persistent()
        .credentials("acme.ida", b"a long password");
    let mut meter = Client::connect(broker.mqtt_addr(), options).await?;
    meter
        .publish(Message::new("power", "230").qos(1).retain())
        .await?;
    looks_well(&browser, broker.admin_addr(), &[("tenants", "1 of 50")]).await?;

    let mut page = open(&browser, broker.admin_addr(), "tenants").await?;
    page.click("acme").await?;
    page.expect("Streams and groups").await?;
    page.screenshot("tenant").await?;
    page.submit("Close").await?;
    page.click("Suspend").await?;
    page.submit("Suspend the tenant").await?;
    page.click("Resume").await?;
    page.submit("Resume the tenant").await?;
    page.click("Delete").await?;
    page.expect("1 retained message").await?;
    page.fill("confirmed", "acme").await?;
    page.screenshot("tenant-deletion").await?;
    page.submit("Delete the tenant").await?;
    page.expect("0 of 50").await?;
    page.expect("Reuse the name").await?;
    assert!(page.complaints.is_empty(), "{:?}", page.complaints);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn try_it_lists_the_resumed_subscriptions_of_a_tenant_by_their_short_names() -> Result<()> {
    let browser = browser().await?;
    let broker = Broker::with_config("[tenants]\nfrom = ['user']\n")?;
    ctl(broker.admin_addr(), "users add acme.ida", "a long password")?;
    let options = ConnectOptions::v5("door")
        .persistent()
        .credentials("acme.ida", b"a long password");
    let mut door = Client::connect(broker.mqtt_addr(), options).await?;
    let filters = ["$share/g/jobs", "$thing/up", "doors/+"];
    for filter in filters {
        door.subscribe(filter, 1).await?;
    }
    door.disconnect().await?;

    let mut page = open(&browser, broker.admin_addr(), "console").await?;
    page.fill("url", &format!("ws://{}/mqtt", broker.ws_addr()))
        .await?;
    page.fill("clientId", "door").await?;
    page.fill("username", "acme.ida").await?;
    page.fill("password", "a long password").await?;
    page.eval("document.querySelector('[name=clean]').checked = false")
        .await?;
    page.click("Connect").await?;
    for filter in filters {
        page.click(&format!("{filter} · QoS 1 ✕")).await?;
    }
    page.wait("document.querySelector('[title=Unsubscribe]') === null")
        .await
}
