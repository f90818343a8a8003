//! Paho with the nodes of a cluster, also while they are killed one by one.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use harness::{Cluster, ClusterOptions};
use test_tools::tool;

use crate::support::ListenerKind;
use crate::support::programs::script;
use crate::support::scripts::{STORIES_LIMIT, run_stories};

/// Messages of each publisher that must be acknowledged between two kills.
const PROGRESS: u64 = 300;

/// Runs the Paho scenarios on a cluster. Successive connections use different nodes.
pub(crate) fn paho_over_nodes(version: &str) -> Result<()> {
    let cluster = Cluster::start(ClusterOptions::default())?;
    let nodes = cluster.all();
    let addresses: Vec<_> = nodes
        .iter()
        .map(|node| cluster.mqtt_addr(*node).to_string())
        .collect();
    let mut command = Command::new(tool("paho"));
    command.arg("-u").arg(script("paho_stories.py"));
    command.args([version, ListenerKind::Tcp.name(), &addresses.join(","), ""]);
    let logs = || nodes.iter().map(|node| cluster.log(*node)).collect::<Vec<_>>();
    run_stories(&mut command, || logs().join("\n"))
}

/// Publishes and subscribes with Paho while each node in turn is killed and restarted.
pub(crate) fn paho_while_nodes_die(version: &str) -> Result<()> {
    let mut cluster = Cluster::start(ClusterOptions::default())?;
    let addresses: Vec<_> = cluster
        .all()
        .iter()
        .map(|node| cluster.mqtt_addr(*node).to_string())
        .collect();
    let mut command = Command::new(tool("paho"));
    command.arg("-u").arg(script("paho_cluster.py"));
    command.args([version, &addresses.join(",")]);
    let mut paho = PahoScript::start(&mut command)?;
    let killed = (|| -> Result<()> {
        for node in cluster.all() {
            paho.progress(PROGRESS)?;
            cluster.kill9(node);
            paho.progress(PROGRESS)?;
            cluster.restart(node)?;
        }
        paho.progress(PROGRESS)
    })();
    let ended = killed.and_then(|()| paho.end());
    let logs = || cluster.all().into_iter().map(|node| cluster.log(node));
    ended.with_context(|| logs().collect::<Vec<_>>().join("\n"))
}

/// A script that prints the number of acknowledged messages, and ends when its input does.
struct PahoScript {
    child: Child,
    output: Arc<Mutex<String>>,
    reader: JoinHandle<()>,
}

impl PahoScript {
    fn start(command: &mut Command) -> Result<Self> {
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::inherit())
            .spawn()
            .context("the script did not start")?;
        let stdout = child.stdout.take().context("its output is a pipe")?;
        let output: Arc<Mutex<String>> = Arc::default();
        let collected = Arc::clone(&output);
        let reader = std::thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                let mut collected = collected.lock().unwrap_or_else(PoisonError::into_inner);
                collected.push_str(&line);
                collected.push('\n');
            }
        });
        Ok(Self {
            child,
            output,
            reader,
        })
    }

    fn output(&self) -> String {
        self.output.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Number of messages acknowledged to each publisher.
    fn acknowledged(&self) -> u64 {
        let output = self.output();
        let mut lines = output.lines().rev();
        let last = lines.find_map(|line| line.strip_prefix("acknowledged ")?.parse().ok());
        last.unwrap_or(0)
    }

    /// Waits until `more` further messages of each publisher are acknowledged.
    fn progress(&mut self, more: u64) -> Result<()> {
        let wanted = self.acknowledged() + more;
        let deadline = Instant::now() + STORIES_LIMIT;
        while self.acknowledged() < wanted {
            ensure!(
                self.child.try_wait()?.is_none(),
                "the script ended:\n{}",
                self.output()
            );
            ensure!(
                Instant::now() < deadline,
                "fewer than {wanted} messages were acknowledged:\n{}",
                self.output()
            );
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    /// Ends the script's input and expects it to succeed.
    fn end(mut self) -> Result<()> {
        drop(self.child.stdin.take());
        let deadline = Instant::now() + 2 * STORIES_LIMIT;
        let status = loop {
            match self.child.try_wait()? {
                Some(status) => break status,
                None if Instant::now() > deadline => bail!("the script does not end:\n{}", self.output()),
                None => std::thread::sleep(Duration::from_millis(20)),
            }
        };
        // The last lines may not have been read yet.
        while !self.reader.is_finished() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(20));
        }
        let output = self.output();
        ensure!(
            status.success() && output.contains("all stories passed"),
            "{status}:\n{output}"
        );
        println!("{}", output.lines().rev().nth(1).unwrap_or_default());
        Ok(())
    }
}

impl Drop for PahoScript {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}
