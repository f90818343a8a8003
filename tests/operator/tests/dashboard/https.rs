//! The dashboard on an admin listener with HTTPS.

use anyhow::Result;
use harness::{Broker, BrokerOptions, Certificate};

use super::browser;

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn pages_changes_and_the_console_work_with_https() -> Result<()> {
    let (browser, files) = (browser().await?, tempfile::tempdir()?);
    let Certificate { chain_path, key_path } = Certificate::create(files.path())?;
    let broker = Broker::start(BrokerOptions {
        config: Some(format!("[admin]\ncert = {chain_path:?}\nkey = {key_path:?}\n")),
        tls: true,
        ..BrokerOptions::default()
    })?;
    let mut page = browser.page(1440, 900, false).await?;
    page.open(&format!("https://{}/#/node", broker.admin_addr()))
        .await?;
    page.expect("admin listener").await?;
    // A change carries the header `Origin`, which has to pass as the node's own.
    let reload = "fetch('/api/v1/config/reload', { method: 'POST' }).then((answer) => (window.reloaded = answer.ok)); 0";
    page.eval(reload).await?;
    page.wait("window.reloaded === true").await?;

    page.open(&format!("https://{}/#/console", broker.admin_addr()))
        .await?;
    page.wait("[...document.querySelectorAll('input')].some((input) => input.value.startsWith('wss://'))")
        .await?;
    let submit = "document.querySelectorAll('form')[0].requestSubmit()";
    let suggested = page
        .eval("document.querySelector('input[name=url]').value")
        .await?;
    page.fill("url", &format!("ws://0.0.0.0:{}/mqtt", broker.ws_addr().port()))
        .await?;
    page.eval(submit).await?;
    page.expect("Browsers block ws:").await?;
    page.fill("url", suggested.as_str().unwrap_or_default()).await?;
    page.eval(submit).await?;
    page.expect("Connected as").await?;
    assert!(page.complaints.is_empty(), "{:?}", page.complaints);
    Ok(())
}
