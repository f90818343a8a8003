//! People reach the dashboard through oauth2-proxy, with the configuration from the manual.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use harness::{Broker, Client, ConnectOptions, Daemon, LIMIT, Message, example, free_address, wait_for};
use serde_json::json;

use super::{browser, looks_well, open};
use crate::support::Api;
use crate::support::provider::Provider;

/// Starts oauth2-proxy. `https_origin` is that of the HTTPS server in front of it, if there is one.
pub(super) async fn start_proxy(
    folder: &Path,
    provider: &Provider,
    node: SocketAddr,
    https_origin: Option<&str>,
) -> Result<(Daemon, SocketAddr)> {
    let front = free_address()?;
    let own_origin = format!("http://{front}");
    let config = example("operation/sign-in.md", "ini")?
        .replace("https://id.example.org", &provider.issuer.url())
        .replace("https://mqtt.example.org", https_origin.unwrap_or(&own_origin))
        .replace("127.0.0.1:4180", &front.to_string())
        .replace("127.0.0.1:9100", &node.to_string());
    std::fs::write(folder.join("oauth2-proxy.cfg"), config)?;
    let mut command = Command::new(test_tools::tool("oauth2-proxy"));
    command.current_dir(folder).arg("--config=oauth2-proxy.cfg");
    if https_origin.is_none() {
        command.arg("--cookie-secure=false");
    }
    command.env("OAUTH2_PROXY_CLIENT_SECRET", "secret");
    command.env("OAUTH2_PROXY_COOKIE_SECRET", "0123456789abcdef");
    let proxy = Daemon::start(&mut command, &folder.join("proxy.log"))?;
    let listens = wait_for(async || std::net::TcpStream::connect(front).is_ok(), LIMIT);
    listens.await.with_context(|| proxy.log())?;
    Ok((proxy, front))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(
    any(missing = "chromium", missing = "oauth2-proxy"),
    ignore = "needs chromium and oauth2-proxy"
)]
async fn a_customer_signs_in_and_manages_only_her_tenant() -> Result<()> {
    let (browser, provider, folder) = (browser().await?, Provider::start().await?, tempfile::tempdir()?);
    let config = format!(
        "[tenants]\nfrom = ['user']\nstored_bytes_max = '1MiB'\n{}",
        provider.config()
    );
    let broker = Broker::with_config(config)?;
    let staff = json!({"email": "ops@example.org", "groups": ["platform"]});
    let api = Api::at(broker.admin_addr()).token(&provider.issuer.sign(&staff, 600));
    let mut meters = Vec::new();
    for tenant in ["acme", "globex"] {
        let user = format!("{tenant}.meter");
        api.post(
            "/api/v1/users",
            &json!({"name": user, "password": "a long password"}),
        )?;
        let options = ConnectOptions::v5("meter")
            .persistent()
            .credentials(&user, b"a long password");
        let mut meter = Client::connect(broker.mqtt_addr(), options).await?;
        meter.subscribe("$queue/jobs", 1).await?;
        meter
            .publish(Message::new("power", "230").qos(1).retain())
            .await?;
        meters.push(meter);
    }
    *provider.issuer.person.lock().unwrap() =
        json!({"email": "ida@acme.example", "groups": ["customers"], "tenant": "acme"});
    let (_proxy, front) = start_proxy(folder.path(), &provider, broker.admin_addr(), None).await?;

    let mut page = open(&browser, front, "").await?;
    page.expect("ida@acme.example").await?;
    let pages = [
        ("clients", "acme/meter"),
        ("clients/acme%2Fmeter", "MQTT 5.0"),
        ("routes", "acme/jobs"),
        ("refusals", "No refusals"),
        ("streams", "acme/jobs"),
        ("streams?name=$queue/acme/jobs", "acme/meter"),
        ("retained", "acme/power"),
        ("timers", "No timers"),
        ("tenants", "of 1"),
        ("users", "acme.meter"),
    ];
    for (hash, text) in pages {
        page.open(&format!("http://{front}/#/{hash}")).await?;
        page.expect(text).await?;
        assert_eq!(
            page.eval("document.body.innerText.includes('globex')").await?,
            false,
            "{hash}"
        );
    }
    looks_well(&browser, front, &pages).await?;
    assert!(page.complaints.is_empty(), "{:?}", page.complaints);
    assert_eq!(
        page.eval("fetch('metrics').then((answer) => answer.status)")
            .await?,
        403
    );
    page.bring_to_front().await?;
    page.open(&format!("http://{front}/#/clients/acme%2Fmeter"))
        .await?;
    page.expect("MQTT 5.0").await?;
    page.screenshot("tenant-signed-in").await?;
    page.click("Disconnect").await?;
    page.submit("Disconnect").await?;
    broker
        .wait_audited("operator change", &["ida@acme.example", "disconnect"])
        .await
}
