//! The pages of a producer and a consumer of Kafka. `kcat` runs librdkafka's mock cluster for them.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use harness::{Daemon, free_address};

use super::integrations::wait_for_state;
use super::streams::cell_is;
use super::targets::{node, publish, try_one_message};
use super::{browser, looks_well, open};

const BEFORE_ADDRESS: &str = "ignored and replaced with ";

/// Starts the cluster, and returns its address. The log has the records of the topic `readings`.
async fn start_kafka(folder: &Path) -> Result<(Daemon, String)> {
    let mut kcat = Command::new(test_tools::tool("kcat"));
    // The mock replaces this address with its own.
    kcat.args(["-b", &free_address()?.to_string()]);
    kcat.args(["-X", "test.mock.num.brokers=1"]);
    kcat.args(["-C", "-u", "-t", "readings", "-f", "record %s\n"]);
    let kafka = Daemon::start(&mut kcat, &folder.join("kcat.log"))?;
    kafka.logged(BEFORE_ADDRESS, 1).await?;
    let log = kafka.log();
    let found = log.lines().find_map(|line| line.split_once(BEFORE_ADDRESS));
    let server = found.context("kcat has printed no address")?.1.to_owned();
    Ok((kafka, server))
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(
    any(missing = "chromium", missing = "kcat"),
    ignore = "needs chromium and kcat"
)]
async fn a_producer_shows_the_record_that_it_sends() -> Result<()> {
    let (browser, folder) = (browser().await?, tempfile::tempdir()?);
    let (kafka, server) = start_kafka(folder.path()).await?;
    let broker = node(format!(
        "[integrations.out]\nkind = 'kafka'\nservers = ['{server}']\nfrom = ['t/#']\ntopic = 'readings'\n"
    ))?;
    let mut page = open(&browser, broker.admin_addr(), "integrations?name=out").await?;
    wait_for_state(&mut page, "running").await?;
    publish(&broker, "t/1", "21").await?;
    page.expect("1 in total").await?;
    try_one_message(&mut page).await?;
    page.expect("topic: readings").await?;
    kafka.logged("record 21", 1).await?;
    kafka.logged("record 22", 1).await?;
    page.screenshot("integration-kafka-producer").await?;
    looks_well(
        &browser,
        broker.admin_addr(),
        &[("integrations?name=out", server.as_str())],
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(
    any(missing = "chromium", missing = "kcat"),
    ignore = "needs chromium and kcat"
)]
async fn a_consumer_shows_its_records_and_only_actions_that_work() -> Result<()> {
    let (browser, folder) = (browser().await?, tempfile::tempdir()?);
    let (_kafka, server) = start_kafka(folder.path()).await?;
    let records = folder.path().join("records");
    std::fs::write(&records, "door:open\nwithout a key\n")?;
    let mut kcat = Command::new(test_tools::tool("kcat"));
    kcat.args(["-P", "-K", ":", "-t", "commands", "-b", &server]);
    kcat.args(["-X", "message.timeout.ms=30000", "-l"]).arg(records);
    ensure!(kcat.status()?.success(), "kcat could not produce");
    let broker = node(format!(
        "[integrations.commands]\nkind = 'kafka'\nservers = ['{server}']\nconsume = ['commands']\n\
         topic = 'devices/${{key}}'\n"
    ))?;
    let mut page = open(&browser, broker.admin_addr(), "integrations?name=commands").await?;
    page.expect("1 published, 1 skipped").await?;
    page.expect("Waiting in Kafka").await?;
    page.expect("the message has no value for ${key}").await?;
    let misleads = "/Rewind|Try one message|unfinished messages/.test(document.body.innerText)";
    assert_eq!(page.eval(misleads).await?, false);
    page.screenshot("integration-kafka-consumer").await?;

    page.click("Pause").await?;
    page.submit("Pause").await?;
    wait_for_state(&mut page, "paused").await?;
    page.click("All integrations").await?;
    page.wait(&cell_is("Backlog", "not known")).await?;
    looks_well(
        &browser,
        broker.admin_addr(),
        &[("integrations?name=commands", "Requeue all")],
    )
    .await
}
