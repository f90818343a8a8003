//! Repair of a damaged log or state store. All groups share both, so the node sets them aside and
//! joins as a new node, as after the loss of its disk.
//!
//! The node does so only at a start, and only after a peer has confirmed that every group has a
//! majority of ready voters without it. So no last copy is given up, and nodes are repaired one at
//! a time. A running node that finds damage gets the same confirmation first, and then asks to be
//! restarted.

mod verify;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{HelloRequest, Introduction};
use futures_util::future::join_all;
use metrics::{describe_gauge, gauge};
use storage::{DataDir, StorageError};
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{error, warn};
use transport::Peers;

use super::Duties;
use crate::base::{Config, StartError, StatusLog, fault, protocol, simulation_env};
use crate::local::LocalNode;
use crate::shard::Shards;
use crate::time::{Ticks, next_tick};

/// The file with the description of damage that the next start is to repair.
const REPAIR_FILE: &str = "REPAIR";
/// The file with the addresses of the other members, one on each line. The meta group has them
/// too, but may be unreadable.
const PEERS_FILE: &str = "PEERS";
/// Time for which a start waits for the confirmation. Then it tries the damaged files again: the
/// cluster may need their votes.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for one peer's answer. The peer first asks the leaders of all groups.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
const PAUSE: Duration = Duration::from_secs(1);
/// Time in which the node gives up its leaderships, and an earlier repair of another node begins.
const RESTART_DELAY: Duration = Duration::from_secs(2);

/// The addresses that the other members had when this node last ran.
pub(crate) fn recorded_peers(data_dir: &DataDir) -> Result<Vec<String>, StorageError> {
    let text = data_dir.read_text(PEERS_FILE)?.unwrap_or_default();
    Ok(text.lines().map(str::to_owned).collect())
}

/// The nodes to ask for the confirmation. The set is empty for a node without a cluster.
fn addresses(data_dir: &DataDir, config: &Config) -> Result<BTreeSet<String>, StorageError> {
    fault!(config.faults, ignores_damage => return Ok(BTreeSet::new()));
    let Some(peers) = &config.peers else {
        return Ok(BTreeSet::new());
    };
    let all = recorded_peers(data_dir)?
        .into_iter()
        .chain(peers.seeds.iter().cloned());
    Ok(all.filter(|address| *address != peers.advertise).collect())
}

/// Turns the error of a start into a request for a repair, if the node has peers. After a `refusal`
/// in this start, the node ends with an error, and only its next start asks again.
pub(crate) fn request_repair(
    data_dir: &DataDir,
    config: &Config,
    damage: String,
    refusal: Option<String>,
) -> StartError {
    let requested = addresses(data_dir, config).and_then(|addresses| {
        if addresses.is_empty() {
            return Ok(StartError::Damaged(damage));
        }
        data_dir.write_text(REPAIR_FILE, &damage)?;
        Ok(match refusal {
            None => StartError::Repairable(damage),
            Some(refusal) => StartError::Damaged(format!(
                "{damage}. The next start asks again for a repair from other nodes, which is not possible now: {refusal}"
            )),
        })
    });
    requested.unwrap_or_else(StartError::from)
}

/// Sets the files aside if the last run has asked for that and a peer confirms it. Otherwise
/// returns the reason against it. Nothing else runs yet, so the file operations need no thread of
/// their own.
pub(crate) async fn repair_if_requested(
    data_dir: &DataDir,
    config: &Config,
) -> Result<Option<String>, StorageError> {
    let Some(damage) = data_dir.read_text(REPAIR_FILE)?.filter(|text| !text.is_empty()) else {
        return Ok(None);
    };
    damage_gauge("found").set(1.0);
    let refusal = refusal_at_start(data_dir, config).await?;
    // If the node crashes before it has set the files aside, its next run finds the damage again.
    data_dir.write_text(REPAIR_FILE, "")?;
    if let Some(reason) = refusal {
        warn!(
            reason,
            "the damage cannot be repaired yet: trying the damaged files again"
        );
        return Ok(Some(reason));
    }
    data_dir.set_aside(&damage)?;
    warn!(
        target: "audit",
        event = "damage set aside",
        damage,
        "the damaged files were moved to the directory `damaged`: this node joins as a new one, and copies its data from the others"
    );
    Ok(None)
}

/// Asks the peers until one confirms the repair. Otherwise returns the last reason against it.
async fn refusal_at_start(data_dir: &DataDir, config: &Config) -> Result<Option<String>, StorageError> {
    let (Some(identity), Some(peer_config)) = (data_dir.identity()?, &config.peers) else {
        return Ok(Some("the node has no cluster".to_owned()));
    };
    let me = Introduction {
        protocol_min: protocol::OLDEST,
        protocol_max: protocol::LATEST,
        cluster_id: identity.cluster_id.unwrap_or_default(),
        node: identity.node_id,
        incarnation: identity.incarnation,
        name: config.name.clone(),
        address: peer_config.advertise.clone(),
        ..Introduction::default()
    };
    let peers = Peers::new(peer_config.net.clone(), Arc::new(Introduction::default));
    let addresses = addresses(data_dir, config)?;
    let begun = Instant::now();
    loop {
        let confirmed = confirm(&peers, &addresses, &me).await;
        fault!(config.faults, repairs_unasked => return Ok(None));
        if confirmed.is_ok() || begun.elapsed() > CONFIRM_TIMEOUT {
            return Ok(confirmed.err());
        }
        sleep(PAUSE).await;
    }
}

/// Asks whether the cluster can do without this node's files. The error is a reason against it.
async fn confirm(peers: &Peers, addresses: &BTreeSet<String>, me: &Introduction) -> Result<(), String> {
    let request = HelloRequest {
        introduction: Some(me.clone()),
        asks_to_refill: true,
        resize: None,
    };
    let ask = async |address: &String| {
        peers
            .hello(address, request.clone(), REQUEST_TIMEOUT)
            .await
            .ok()?
            .refill_refusal
    };
    let refusals = join_all(addresses.iter().map(ask)).await.into_iter().flatten();
    // A peer confirms with the empty text, which sorts before every reason.
    match refusals.min() {
        Some(refusal) if refusal.is_empty() => Ok(()),
        Some(refusal) => Err(refusal),
        None => Err("no other node answers".to_owned()),
    }
}

impl Duties<'_> {
    /// Looks for damage, and asks for a restart when it can be repaired.
    pub(crate) async fn run_repair(&self) {
        tokio::join!(self.keep_records(), self.verify_regularly(), self.await_repair());
    }

    /// Keeps the gauges and the file of the peers up to date.
    async fn keep_records(&self) {
        let found = damage_gauge("found");
        let set_aside = damage_gauge("set_aside");
        let mut recorded = self.membership.recorded_peers.clone();
        // Files are set aside only before the node starts.
        let mut may_have_set_aside = true;
        let mut checks = Ticks::new(PAUSE);
        loop {
            checks.tick().await;
            found.set(f64::from(u8::from(self.shards.log.damage().is_some())));
            let peers = self.local.links.addresses();
            let should_save_peers = self.local.lease.keeps_clients() && peers != recorded;
            if !should_save_peers && !may_have_set_aside {
                continue;
            }
            let data_dir = self.local.identity.data_dir.clone();
            let text = peers.join("\n");
            let is_short = self.local.disk.is_short();
            let kept = simulation_env::blocking(move || {
                if is_short && data_dir.has_set_aside() {
                    warn!("the disk is nearly full: removing the damaged files that were set aside");
                    data_dir.remove_set_aside()?;
                }
                if should_save_peers {
                    data_dir.write_text(PEERS_FILE, &text)?;
                }
                Ok::<_, StorageError>(data_dir.has_set_aside())
            });
            // After a failure, the next pass tries again. The disk's own check reports it.
            if let Ok(Ok(has_set_aside)) = kept.await {
                set_aside.set(f64::from(u8::from(has_set_aside)));
                recorded = if should_save_peers { peers } else { recorded };
                may_have_set_aside = has_set_aside;
            }
        }
    }

    async fn await_repair(&self) {
        let damage = loop {
            match self.shards.log.damage() {
                Some(damage) => break damage.to_owned(),
                None => sleep_until(next_tick(PAUSE)).await,
            }
        };
        error!(damage, "this node's files are damaged");
        sleep(RESTART_DELAY).await;
        let mut status_log = StatusLog::default();
        while let Err(reason) = self.may_restart().await {
            if status_log.should_log(&reason) {
                warn!(
                    reason,
                    "the damage cannot be repaired yet: this node goes on with the data that it can read"
                );
            }
            sleep(PAUSE).await;
        }
        let data_dir = self.local.identity.data_dir.clone();
        match simulation_env::blocking(move || data_dir.write_text(REPAIR_FILE, &damage)).await {
            Ok(Err(error)) => self.shards.log.fail(&error.to_string()),
            _ => self.local.lifecycle.restart.cancel(),
        }
    }

    async fn may_restart(&self) -> Result<(), String> {
        let is_repairable = may_repair(self.local, self.shards);
        let (Some(peers), true) = (&self.local.links.peers, is_repairable) else {
            return Err("no other node has its data: save what can be read, and restore a backup".to_owned());
        };
        fault!(self.local.config.faults, repairs_unasked => return Ok(()));
        if self.shards.failure().is_some() {
            return Ok(());
        }
        let addresses = self.local.links.addresses().into_iter().collect();
        confirm(peers, &addresses, &self.membership.introduction()).await
    }
}

/// Whether damage was found that other nodes may repair.
pub(crate) fn may_repair(local: &LocalNode, shards: &Shards) -> bool {
    fault!(local.config.faults, ignores_damage => return false);
    shards.log.damage().is_some() && !local.is_alone()
}

fn damage_gauge(state: &'static str) -> metrics::Gauge {
    describe_gauge!(
        "flotilla_storage_damage",
        "1 while the node runs on damaged files (found), or has replaced them and still keeps them (set_aside)"
    );
    gauge!("flotilla_storage_damage", "state" => state)
}
