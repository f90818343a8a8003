//! The dashboard and its MQTT client behind nginx with HTTPS, configured as in the manual.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use harness::{Broker, BrokerOptions, Certificate, Daemon, LIMIT, example, free_address, wait_for};
use serde_json::json;

use super::sign_in::start_proxy;
use super::{WRITE, browser};
use crate::support::provider::Provider;
use crate::support::{Api, Page};

const PASSWORD: &str = "a long password";
const CLOSED_LISTENER: &str =
    "[[listeners]]\nname = 'ws'\nprotocol = 'ws'\nbind = '127.0.0.1:0'\nallow_anonymous = false\n";

/// A node with this section `[admin]`, and the user `anna`.
fn node(admin: &str, token: &str) -> Result<Broker> {
    let broker = Broker::start(BrokerOptions {
        config: Some(format!("{CLOSED_LISTENER}{admin}")),
        ..BrokerOptions::alone()
    })?;
    let api = Api::at(broker.admin_addr()).token(token);
    api.post("/api/v1/users", &json!({"name": "anna", "password": PASSWORD}))?;
    Ok(broker)
}

/// The example of the manual with these addresses.
fn locations(admin: SocketAddr, websocket: SocketAddr) -> Result<String> {
    Ok(example("operation/dashboard.md", "nginx")?
        .replace("127.0.0.1:9100", &admin.to_string())
        .replace("127.0.0.1:8083", &websocket.to_string()))
}

async fn start_nginx(folder: &Path, front: SocketAddr, locations: &str) -> Result<Daemon> {
    let Certificate { chain_path, key_path } = Certificate::create(folder)?;
    let buffers = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let buffers = buffers.map(|name| format!("{name}_temp_path {name};")).concat();
    let config = format!(
        "daemon off; master_process off; pid pid; error_log stderr; events {{}}\n\
         http {{ access_log off; {buffers} server {{ listen {front} ssl;\n\
         ssl_certificate {chain_path:?}; ssl_certificate_key {key_path:?};\n{locations} }} }}"
    );
    std::fs::write(folder.join("nginx.conf"), config)?;
    let mut command = Command::new(test_tools::tool("nginx"));
    command.args(["-c", "nginx.conf", "-p"]).arg(folder);
    let nginx = Daemon::start(&mut command, &folder.join("nginx.log"))?;
    let listens = wait_for(async || std::net::TcpStream::connect(front).is_ok(), LIMIT);
    listens.await.with_context(|| nginx.log())?;
    Ok(nginx)
}

/// The group `platform`, and so many ids that even the compressed cookie exceeds nginx's default buffers.
fn many_groups() -> Vec<String> {
    let id = |number: u8| URL_SAFE_NO_PAD.encode(digest(&SHA256, &[number]));
    (0..150).map(id).chain(["platform".to_owned()]).collect()
}

/// Connects the page's own client to the suggested address. Then traces and disconnects it.
async fn try_trace_and_disconnect(page: &mut Page) -> Result<()> {
    page.click("Try it").await?;
    page.wait("document.querySelector('[name=url]')?.value.startsWith('wss://')")
        .await?;
    page.fill("clientId", "hall/meter").await?;
    page.fill("username", "anna").await?;
    page.fill("password", PASSWORD).await?;
    page.click("Connect").await?;
    page.expect("Connected as").await?;
    page.click("Subscribe").await?;
    page.expect("Subscribed to #").await?;
    page.click("Publish").await?;
    page.expect("1 received").await?;

    page.click("Clients").await?;
    page.click("hall/meter").await?;
    page.click("Trace for a minute").await?;
    page.expect("connected to").await?;
    page.click("Disconnect").await?;
    page.submit("Disconnect").await?;
    page.expect("sent DISCONNECT").await?;
    ensure!(page.complaints.is_empty(), "{:?}", page.complaints);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(
    any(missing = "chromium", missing = "nginx"),
    ignore = "needs chromium and nginx"
)]
async fn the_dashboard_and_its_client_work_below_a_path_of_an_https_proxy() -> Result<()> {
    let (browser, folder, front) = (browser().await?, tempfile::tempdir()?, free_address()?);
    let mut broker = node(&format!("[admin]\nwrite_tokens = ['{WRITE}']\n"), WRITE)?;
    let locations = locations(broker.admin_addr(), broker.ws_addr())?;
    let _nginx = start_nginx(folder.path(), front, &locations).await?;
    let mut page = browser.page(1440, 900, false).await?;
    page.open(&format!("https://dashboard.test:{}/flotilla/", front.port()))
        .await?;
    page.fill("token", WRITE).await?;
    page.click("Open the dashboard").await?;
    page.expect("Nothing to report").await?;
    // The request without a token was refused.
    page.complaints
        .retain(|complaint| !complaint.contains("status of 401"));
    try_trace_and_disconnect(&mut page).await?;

    page.click("Overview").await?;
    broker.kill9();
    page.expect("The node does not respond: the proxy answers with status 502.")
        .await?;
    page.screenshot("proxy-without-node").await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(
    any(missing = "chromium", missing = "nginx", missing = "oauth2-proxy"),
    ignore = "needs chromium, nginx and oauth2-proxy"
)]
async fn an_operator_signs_in_through_an_https_proxy_and_again_when_that_has_ended() -> Result<()> {
    let (browser, folder, front) = (browser().await?, tempfile::tempdir()?, free_address()?);
    let provider = Provider::start().await?;
    let person = json!({"email": "ida@example.org", "groups": many_groups()});
    let broker = node(&provider.config(), &provider.issuer.sign(&person, 600))?;
    *provider.issuer.person.lock().unwrap() = person;
    let origin = format!("https://dashboard.test:{}", front.port());
    let (_proxy, sign_in) = start_proxy(folder.path(), &provider, broker.admin_addr(), Some(&origin)).await?;
    let locations = locations(sign_in, broker.ws_addr())?.replace("/flotilla", "");
    let server = example("operation/sign-in.md", "nginx")? + &locations;
    let _nginx = start_nginx(folder.path(), front, &server).await?;
    let mut page = browser.page(1440, 900, false).await?;
    page.open(&format!("{origin}/")).await?;
    page.expect("ida@example.org").await?;
    try_trace_and_disconnect(&mut page).await?;
    broker
        .wait_audited("operator change", &["ida@example.org", "disconnect"])
        .await?;

    page.eval("fetch('oauth2/sign_out', { redirect: 'manual' }).then(() => 0)")
        .await?;
    page.expect("Your sign-in has ended").await?;
    page.eval("setTimeout(() => location.reload())").await?;
    page.expect("ida@example.org").await?;
    assert_eq!(page.eval("location.hash").await?, "#/clients/hall%2Fmeter");
    Ok(())
}
