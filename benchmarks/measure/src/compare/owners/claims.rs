//! Measures the removal of a claim's value, and the cost of a check, for a short and a long list.

use std::pin::pin;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use harness::{Client, Cluster, ConnectOptions, Message};
use serde_json::json;
use tokio::time::timeout;

use super::NODES;
use crate::bench::Bench;
use crate::compare::Compared;
use crate::compare::api::Api;
use crate::compare::cases::Cost;
use crate::compare::rounds::{Figures, Rounds, percentile_ms};
use crate::nodes::Nodes;
use crate::page::{shown, table};

const RULES: [&str; 2] = ["allow all pumps/${claim.pumps}/#", "allow all # user=backend"];
const PASSWORD: &str = "a-long-password";
const REMOVALS_PER_ROUND: usize = 100;
/// Pause between two messages while a removal is under way.
const INTERVAL: Duration = Duration::from_millis(1);
/// Messages that are published as soon as a removal has returned.
const LATE_MESSAGES: usize = 10;
/// Clean sessions, so that no write to disk hides the cost of a check.
const LOAD: &str = "pairs --pairs 9 --topics 100 --qos 1 --window 16 --warm-up 1 --prefix pumps";
const HEADING: &str = "values | removals | p50 ms | p99 ms | received: published before | published after \
                       | CPU µs of a message | ÷ that with 3";

/// A stored user, and the results so far.
#[derive(Default)]
struct Owner {
    name: &'static str,
    values: usize,
    removals: Vec<Duration>,
    /// Received messages that were published while a removal was under way.
    early: usize,
    /// Received messages that were published after a removal had returned.
    late: usize,
    loads: Rounds,
}

/// Measures both users in each round.
pub(super) async fn measure(mut nodes: Nodes, bench: &Bench, rounds: u64) -> Result<Compared> {
    let mut owners = [("anna", 3), ("inge", 10_000)].map(|(name, values)| Owner {
        name,
        values,
        ..Owner::default()
    });
    store_access(&Api::of(&nodes.cluster, 0)?, &owners).await?;
    for round in 1..=rounds {
        for owner in &mut owners {
            owner.remove_often(&nodes.cluster, round as usize % NODES).await?;
            // The last value, which a linear search would find last.
            let pump = owner.pump(owner.values - 1);
            let load = format!(
                "{LOAD} --run {pump} --username {} --password {PASSWORD}",
                owner.name
            );
            let figures = Figures::of(&nodes.load(bench, &load)?, Cost::Whole);
            let result = owner.loads.add(Ok(figures));
            println!("round {round}/{rounds}: {} values: {result}", owner.values);
        }
    }
    Ok(Compared {
        tables: table(HEADING, owners.iter().map(|owner| owner.row(&owners[0]))),
        has_own_failure: owners.iter().any(|owner| owner.late > 0),
    })
}

async fn store_access(api: &Api, owners: &[Owner]) -> Result<()> {
    let back_end = json!({"name": "backend", "password": PASSWORD});
    api.send("POST", "users", &back_end).await?;
    for owner in owners {
        let pumps = Vec::from_iter((0..owner.values).map(|number| owner.pump(number)));
        let user = json!({"name": owner.name, "password": PASSWORD, "claims": {"pumps": pumps}});
        api.send("POST", "users", &user).await?;
    }
    api.send("PUT", "rules", &json!({"items": RULES})).await?;
    Ok(())
}

async fn log_in(cluster: &Cluster, node: usize, user: &str) -> Result<Client> {
    let options = ConnectOptions::v5(user).credentials(user, PASSWORD.as_bytes());
    Client::connect(cluster.mqtt_addr(node), options).await
}

impl Owner {
    fn pump(&self, number: usize) -> String {
        format!("{}-{number:04}", self.name)
    }

    fn topic(&self, number: usize) -> String {
        format!("pumps/{}/state", self.pump(number))
    }

    /// Removes pump 0 and adds it again, many times. The user and the publisher are at this node, so
    /// that messages take the shortest way. The requests go to another one.
    async fn remove_often(&mut self, cluster: &Cluster, node: usize) -> Result<()> {
        let api = Api::of(cluster, (node + 1) % NODES)?;
        let mut back_end = log_in(cluster, node, "backend").await?;
        let mut app = log_in(cluster, node, self.name).await?;
        for number in [0, 1] {
            app.subscribe(&self.topic(number), 0).await?;
        }
        let path = format!("users/{}", self.name);
        let addition = json!({"add_claims": {"pumps": [self.pump(0)]}});
        let early_before = self.early;
        for _ in 0..REMOVALS_PER_ROUND {
            let took = self.remove_under_load(&api, &path, &mut back_end).await?;
            self.removals.push(took);
            self.count_received(&mut app).await?;
            api.send("PUT", &path, &addition).await?;
        }
        ensure!(self.early > early_before, "no message has reached {}", self.name);
        back_end.disconnect().await?;
        app.disconnect().await
    }

    /// Publishes to pump 0 during and after its removal, and then to pump 1. Returns the time of the
    /// removal.
    async fn remove_under_load(&self, api: &Api, path: &str, back_end: &mut Client) -> Result<Duration> {
        let topic = self.topic(0);
        let change = json!({"remove_claims": {"pumps": [self.pump(0)]}});
        let mut removal = pin!(api.send("PUT", path, &change));
        let began = Instant::now();
        loop {
            back_end.send_publish(Message::new(&topic, "early")).await?;
            if let Ok(answer) = timeout(INTERVAL, &mut removal).await {
                answer?;
                break;
            }
        }
        let took = began.elapsed();
        for _ in 0..LATE_MESSAGES {
            back_end.send_publish(Message::new(&topic, "late")).await?;
        }
        back_end.send_publish(Message::new(&self.topic(1), "end")).await?;
        Ok(took)
    }

    /// Counts the messages before that of pump 1, which was published last.
    async fn count_received(&mut self, app: &mut Client) -> Result<()> {
        loop {
            match app.expect_publish().await?.publication.payload_slice() {
                b"early" => self.early += 1,
                b"late" => self.late += 1,
                _ => return Ok(()),
            }
        }
    }

    fn row(&self, first: &Self) -> String {
        let cells = [
            self.values.to_string(),
            self.removals.len().to_string(),
            shown(percentile_ms(&self.removals, 50), 1),
            shown(percentile_ms(&self.removals, 99), 1),
            self.early.to_string(),
            self.late.to_string(),
            shown(self.loads.median(|run| run.cpu_us), 2),
            self.loads.ratio(&first.loads, |run| run.cpu_us).shown(),
        ];
        cells.join(" | ")
    }
}
