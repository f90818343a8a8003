//! The worker of the manual stops cleanly while its group has a backlog.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use harness::{Broker, BrokerOptions, Client, ConnectOptions, Daemon, LIMIT, Message, example, wait_for};
use tempfile::TempDir;

const STOPS: usize = 20;
/// More than the worker's window, so that it stops with unread messages.
const READINGS: usize = 150;

#[tokio::test]
#[cfg_attr(missing = "paho", ignore = "needs paho")]
async fn the_worker_of_the_manual_disconnects_at_sigterm() -> Result<()> {
    let broker = Broker::start(BrokerOptions::default())?;
    harness::ctl(broker.admin_addr(), "shares declare $share/ingest/meters/#", "")?;
    let address = format!("\"{}\", {}", broker.mqtt_addr().ip(), broker.mqtt_addr().port());
    let source = example("guides/streams.md", "python")?.replace("\"127.0.0.1\"", &address);
    // Without work to do, the worker would finish the backlog before the signal.
    let working = source.replace("    left -= 1", "    sum(range(20000))\n    left -= 1");
    ensure!(working != source, "the example has changed");
    let files = TempDir::with_prefix("worker-")?;
    let mut meter = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("meter")).await?;
    for stops in 1..=STOPS {
        for _ in 0..READINGS {
            meter.publish(Message::new("meters/1", "20.5").qos(1)).await?;
        }
        let mut python = Command::new(test_tools::tool("paho"));
        python.args(["-u", "-c", &working, "worker", "1000000"]);
        let worker = Daemon::start(&mut python, &files.path().join("log"))?;
        worker.logged("20.5", 1).await?;
        worker.stop().await?;
        let clean = format!("flotilla_connections_closed_total{{reason=\"client_disconnect\"}} {stops}\n");
        let is_counted = async || {
            broker
                .admin_get("/metrics")
                .is_ok_and(|page| page.contains(&clean))
        };
        wait_for(is_counted, LIMIT)
            .await
            .with_context(|| format!("stop {stops} has counted as a crash"))?;
    }
    Ok(())
}

#[tokio::test]
#[cfg_attr(missing = "paho", ignore = "needs paho")]
async fn the_worker_of_the_manual_continues_after_a_restart_of_its_node() -> Result<()> {
    let mut broker = Broker::start(BrokerOptions::alone())?;
    harness::ctl(broker.admin_addr(), "shares declare $share/ingest/meters/#", "")?;
    let address = format!("\"{}\", {}", broker.mqtt_addr().ip(), broker.mqtt_addr().port());
    let source = example("guides/streams.md", "python")?.replace("\"127.0.0.1\"", &address);
    let files = TempDir::with_prefix("worker-")?;
    let mut python = Command::new(test_tools::tool("paho"));
    python.args(["-u", "-c", &source, "worker", "1000000"]);
    let worker = Daemon::start(&mut python, &files.path().join("log"))?;
    for (reading, is_graceful) in [("20.5", true), ("21.5", false), ("22.5", false)] {
        let mut meter = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("meter")).await?;
        meter.publish(Message::new("meters/1", reading).qos(1)).await?;
        meter.disconnect().await?;
        worker.logged(reading, 1).await?;
        if is_graceful {
            broker.stop()?;
        }
        broker.restart()?;
    }
    broker.kill9();
    worker.stop().await
}
