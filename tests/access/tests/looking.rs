//! Audit lines about operators who read payloads or publish.

use anyhow::{Result, ensure};
use harness::{Broker, BrokerOptions, Daemon, ctl, is_audited};

#[tokio::test]
async fn watches_and_backups_are_audited_once_and_without_payloads() -> Result<()> {
    let broker = Broker::start(BrokerOptions::alone())?;
    let admin = broker.admin_addr();
    ctl(admin, "publish doors/7 secret-word --retain", "")?;
    broker
        .wait_audited("operator change", &["/api/v1/publish", "doors/7"])
        .await?;
    for _ in 0..3 {
        ensure!(ctl(admin, "backup", "")?.contains("doors/7"));
    }
    let folder = tempfile::tempdir()?;
    let mut watch = harness::flotilla(admin)?;
    let _watch = Daemon::start(
        watch.args(["ctl", "watch", "doors/#"]),
        &folder.path().join("log"),
    )?;
    broker
        .wait_audited("payloads read", &["/api/v1/watch", "doors/#"])
        .await?;
    let log = broker.log();
    let backups = log
        .lines()
        .filter(|line| is_audited(line, "payloads read", &["/api/v1/sessions"]));
    ensure!(backups.count() == 1 && !log.contains("secret-word"), "{log}");
    Ok(())
}

#[tokio::test]
async fn a_program_that_reads_topic_by_topic_does_not_flood_the_log() -> Result<()> {
    let broker = Broker::start(BrokerOptions::alone())?;
    for number in 0..300 {
        broker.admin_get(&format!("/api/v1/retained?filter=meters/{number}"))?;
    }
    // Other routes have limits of their own.
    broker.admin_get("/api/v1/sessions")?;
    broker
        .wait_audited("payloads read", &["/api/v1/sessions"])
        .await?;
    ctl(broker.admin_addr(), "publish doors/7 open", "")?;
    broker.wait_audited("operator change", &["doors/7"]).await?;
    let lines = broker.log().matches("payloads read").count();
    ensure!((50..100).contains(&lines), "{lines} lines");
    Ok(())
}

#[tokio::test]
async fn a_back_end_that_publishes_does_not_flood_the_log() -> Result<()> {
    let broker = Broker::start(BrokerOptions::alone())?;
    for number in 0..120 {
        ctl(broker.admin_addr(), &format!("publish doors/{number} open"), "")?;
    }
    ctl(broker.admin_addr(), "bans add --client last", "")?;
    broker.wait_audited("operator change", &["/api/v1/bans"]).await?;
    let lines = broker.log().matches("/api/v1/publish").count();
    ensure!((50..100).contains(&lines), "{lines} lines");
    Ok(())
}
