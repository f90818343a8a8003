//! The page of integrations, with an HTTP endpoint as the target.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU16;
use std::sync::atomic::Ordering::Relaxed;

use anyhow::{Result, ensure};
use harness::{Broker, BrokerOptions, Client, ConnectOptions, Message};
use tempfile::TempDir;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};

use super::streams::cell_is;
use super::{WRITE, browser, fits, looks_well, open};
use crate::support::Page;

const READ: &str = "read-0123456789abcdef0123456789ab";
const ANSWER: &str = "<b>no `such` field";
const TOPIC: &str = "t/<img src=x>";
const PAYLOAD: &str = "<b>21.5";

/// A node with the integration `hook`, and its endpoint.
struct Hook {
    broker: Broker,
    /// The status with which the endpoint responds.
    status: Arc<AtomicU16>,
    config: PathBuf,
    _folder: TempDir,
}

impl Hook {
    /// `other_sections` are added to the configuration.
    async fn start(status: u16, other_sections: &str) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://{}/x", listener.local_addr()?);
        let status = Arc::new(AtomicU16::new(status));
        let current = Arc::clone(&status);
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                tokio::spawn(respond(socket, current.load(Relaxed)));
            }
        });
        let folder = TempDir::new()?;
        let config = folder.path().join("flotilla.toml");
        let section = format!("[integrations.hook]\nkind = 'http'\nfrom = ['t/#']\nurl = '{url}'\n");
        std::fs::write(&config, section + other_sections)?;
        let broker = Broker::start(BrokerOptions {
            extra_args: vec!["--config".to_owned(), config.display().to_string()],
            ..BrokerOptions::default()
        })?;
        Ok(Self {
            broker,
            status,
            config,
            _folder: folder,
        })
    }

    async fn publish(&self, count: usize) -> Result<()> {
        let mut device = Client::connect(self.broker.mqtt_addr(), ConnectOptions::v5("device")).await?;
        for _ in 0..count {
            device.publish(Message::new(TOPIC, PAYLOAD).qos(1)).await?;
        }
        Ok(())
    }
}

/// Responds once the request begins, and reads on until the node closes the connection.
async fn respond(mut socket: TcpStream, status: u16) -> Result<()> {
    socket.peek(&mut [0]).await?;
    let length = ANSWER.len();
    let response =
        format!("HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{ANSWER}");
    socket.write_all(response.as_bytes()).await?;
    tokio::io::copy(&mut socket, &mut tokio::io::sink()).await?;
    Ok(())
}

pub(super) async fn wait_for_state(page: &mut Page, state: &str) -> Result<()> {
    page.wait(&format!(
        "document.querySelector('.pill')?.textContent === '{state}'"
    ))
    .await
}

pub(super) async fn wait_for_backlog(page: &mut Page, count: usize) -> Result<()> {
    page.wait(&format!(
        "document.querySelector('.tile .value')?.textContent === '{count}'"
    ))
    .await
}

async fn wait_for_dead_letters(page: &mut Page, count: usize) -> Result<()> {
    page.wait(&format!(
        "document.querySelectorAll('[data-label=Answer]').length === {count}"
    ))
    .await
}

async fn has_no_markup_or_errors(page: &mut Page) -> Result<()> {
    let elements = page
        .eval("document.querySelectorAll('b, img[src=x]').length")
        .await?;
    ensure!(elements == 0, "text has become markup");
    ensure!(page.complaints.is_empty(), "{:?}", page.complaints);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn a_blocked_integration_is_tried_paused_rewound_and_resumed() -> Result<()> {
    let (browser, hook) = (browser().await?, Hook::start(401, "").await?);
    let mut page = open(&browser, hook.broker.admin_addr(), "integrations").await?;
    wait_for_state(&mut page, "running").await?;
    hook.publish(3).await?;
    wait_for_state(&mut page, "blocked").await?;
    page.wait(&cell_is("Backlog", "3")).await?;
    page.expect(ANSWER).await?;
    has_no_markup_or_errors(&mut page).await?;

    page.click("Streams").await?;
    page.click("$integration/hook").await?;
    page.fill("topic", "t/1").await?;
    page.click("Send").await?;
    page.expect(&format!("Not delivered: 401 Unauthorized: {ANSWER}"))
        .await?;
    has_no_markup_or_errors(&mut page).await?;

    page.click("Pause").await?;
    page.submit("Pause").await?;
    wait_for_state(&mut page, "paused").await?;
    page.click("Rewind").await?;
    page.fill("to", "now").await?;
    page.submit("Rewind").await?;
    wait_for_backlog(&mut page, 0).await?;

    hook.status.store(200, Relaxed);
    page.click("Send").await?;
    page.expect("with the id").await?;
    page.expect("content-type: application/json").await?;
    hook.publish(2).await?;
    wait_for_backlog(&mut page, 2).await?;
    page.click("Resume").await?;
    wait_for_state(&mut page, "running").await?;
    wait_for_backlog(&mut page, 0).await?;
    has_no_markup_or_errors(&mut page).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn dead_letters_show_the_answer_and_are_requeued_or_discarded() -> Result<()> {
    let (browser, hook) = (browser().await?, Hook::start(422, "").await?);
    let node = hook.broker.admin_addr();
    let mut page = open(&browser, node, "integrations").await?;
    wait_for_state(&mut page, "running").await?;
    hook.publish(3).await?;
    page.wait(&cell_is("Dead letters", "3")).await?;
    let pages = [
        ("integrations", ANSWER),
        ("streams?name=%24integration/hook", TOPIC),
    ];
    looks_well(&browser, node, &pages).await?;

    // A new page, because the first one has stopped its updates behind the others.
    let mut page = open(&browser, node, "integrations?name=hook").await?;
    wait_for_dead_letters(&mut page, 3).await?;
    page.wait(&cell_is("Answer", &format!("422 Unprocessable Entity: {ANSWER}")))
        .await?;
    page.click(TOPIC).await?;
    page.expect(PAYLOAD).await?;
    has_no_markup_or_errors(&mut page).await?;
    page.submit("Close").await?;

    page.eval("document.querySelector('.icon.remove').click()")
        .await?;
    page.submit("Discard").await?;
    wait_for_dead_letters(&mut page, 2).await?;
    hook.status.store(200, Relaxed);
    page.click("Requeue all").await?;
    page.submit("Requeue").await?;
    page.expect("Requeued 2 messages").await?;
    wait_for_dead_letters(&mut page, 0).await?;
    has_no_markup_or_errors(&mut page).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn an_unconfigured_integration_keeps_its_backlog_until_it_is_deleted() -> Result<()> {
    let (browser, hook) = (browser().await?, Hook::start(503, "").await?);
    let mut page = open(&browser, hook.broker.admin_addr(), "integrations").await?;
    wait_for_state(&mut page, "running").await?;
    hook.publish(2).await?;
    wait_for_state(&mut page, "retrying").await?;
    std::fs::write(&hook.config, "")?;
    hook.broker.reload()?;
    wait_for_state(&mut page, "unconfigured").await?;
    page.click("hook").await?;
    page.click("Delete").await?;
    page.expect("2 undelivered messages").await?;
    page.submit("Delete").await?;
    page.expect("No integrations").await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn a_read_token_sees_dead_letters_and_no_actions() -> Result<()> {
    let tokens = format!("[admin]\nwrite_tokens = ['{WRITE}']\nread_tokens = ['{READ}']\n");
    let (browser, hook) = (browser().await?, Hook::start(422, &tokens).await?);
    let mut page = browser.page(390, 844, false).await?;
    page.open(&format!("http://{}/#/integrations", hook.broker.admin_addr()))
        .await?;
    page.fill("token", READ).await?;
    page.click("Open the dashboard").await?;
    wait_for_state(&mut page, "running").await?;
    hook.publish(1).await?;
    page.click("hook").await?;
    wait_for_dead_letters(&mut page, 1).await?;
    fits(&mut page, "an integration").await?;
    let buttons = page
        .eval("[...document.querySelectorAll('.act, .icon')].map((button) => button.textContent).join()")
        .await?;
    assert_eq!(buttons, "Show messages");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn a_retried_message_is_named_and_skipped() -> Result<()> {
    let (browser, hook) = (browser().await?, Hook::start(503, "").await?);
    let mut page = open(&browser, hook.broker.admin_addr(), "integrations?name=hook").await?;
    wait_for_state(&mut page, "running").await?;
    hook.publish(1).await?;
    page.expect(&format!("{TOPIC} from device")).await?;
    page.click("Skip message").await?;
    page.submit("Skip").await?;
    wait_for_dead_letters(&mut page, 1).await?;
    wait_for_state(&mut page, "running").await?;
    has_no_markup_or_errors(&mut page).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn the_overview_shows_a_blocked_integration_until_it_delivers_again() -> Result<()> {
    let (browser, hook) = (browser().await?, Hook::start(401, "").await?);
    let mut page = open(&browser, hook.broker.admin_addr(), "integrations").await?;
    page.expect("hook").await?;
    let mut device = Client::connect(hook.broker.mqtt_addr(), ConnectOptions::v5("device")).await?;
    device.publish(Message::new("t/1", "x").qos(1)).await?;
    page.click("Overview").await?;
    page.expect("Integration hook is blocked").await?;
    page.expect("0 queued, 1 in backlogs").await?;
    hook.status.store(200, Relaxed);
    page.expect("0 queued, 0 in backlogs").await?;
    page.expect("Healthy").await
}
