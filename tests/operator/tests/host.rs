//! The node as a process on its host: its memory pages, and its lines in systemd's journal.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use harness::{Broker, BrokerOptions, LIMIT, Process, program, wait_for};

#[test]
fn a_node_takes_no_transparent_huge_pages() -> Result<()> {
    let broker = Broker::start(BrokerOptions::alone())?;
    let pid = broker.pid().context("a running node")?;
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    ensure!(status.contains("THP_enabled:\t0"), "{status}");
    Ok(())
}

/// The log of a node with this configuration, up to a line with `last`. `JOURNAL_STREAM` names
/// either its standard error or another file.
async fn log_of(config: &str, is_journal: bool, last: &str) -> Result<String> {
    let files = tempfile::tempdir()?;
    std::fs::write(files.path().join("flotilla.toml"), config)?;
    let path = files.path().join("log");
    let log = File::create(&path)?;
    let stream = if is_journal {
        log.metadata()?
    } else {
        files.path().metadata()?
    };
    let child = Command::new(program()?)
        .args(["start", "--config", "flotilla.toml", "--admin", "127.0.0.1:0"])
        .env("JOURNAL_STREAM", format!("{}:{}", stream.dev(), stream.ino()))
        .current_dir(&files)
        .stderr(log)
        .spawn()?;
    let _node = Process::guarded(child, files.path())?;
    let read = || std::fs::read_to_string(&path).unwrap_or_default();
    let logged = wait_for(async || read().contains(last), 3 * LIMIT).await;
    logged.with_context(read)?;
    Ok(read())
}

#[tokio::test]
async fn lines_have_their_priority_only_in_the_journal() -> Result<()> {
    for format in ["text", "json"] {
        // This limit causes a warning.
        let rest = "[limits]\nwill_delay_max = '0s'\n[[listeners]]\nbind = '127.0.0.1:0'";
        let config = format!("[log]\nformat = '{format}'\n{rest}\n");
        let log = log_of(&config, true, "WARN").await?;
        for (level, priority) in [("INFO", "<6>"), ("WARN", "<4>")] {
            let line = log.lines().find(|line| line.contains(level));
            ensure!(line.is_some_and(|line| line.starts_with(priority)), "{log}");
        }
        let log = log_of(&config, false, "WARN").await?;
        ensure!(!log.lines().any(|line| line.starts_with('<')), "{log}");
    }
    Ok(())
}

#[tokio::test]
async fn each_line_of_a_fatal_error_is_an_error_in_the_journal() -> Result<()> {
    let log = log_of("unknown = 1\n[node]\nmissing = 2\n", true, "missing").await?;
    ensure!(log.lines().count() > 1, "{log}");
    ensure!(log.lines().all(|line| line.starts_with("<3>")), "{log}");
    Ok(())
}
