//! Formation: a node without a cluster joins the cluster that one of its seeds belongs to, or all
//! seeds together found one. A cluster is founded exactly once.
//!
//! The node with the smallest address founds the cluster. It does so only if every seed has
//! answered, none has a log, and each has recorded that it belongs to the new cluster. A founder
//! that loses its disk afterwards finds nodes with a log and joins them, or finds that the cluster
//! was never founded. Before a founding, the seeds wait for calls from an existing cluster that
//! still lists them as members (`other_cluster`).
//!
//! A node without a configured number of shards takes that of its seeds. All its parts are built
//! for one number, so it records the new one and restarts.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_proto::{AdoptRequest, HelloResponse, Introduction, Member, NodeId};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::Membership;
use super::outdated::runs_outdated;
use super::voters::founding_voters;
use crate::base::times::CALLER_WAIT;
use crate::base::{Config, PeerConfig, StartError, StatusLog, protocol, simulation_env};
use crate::local::KnowsLeader;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(200);
/// Time for an orchestrator to publish the addresses of nodes that start together. An earlier
/// look-up gets an incomplete answer, which CoreDNS caches for 30 seconds.
pub(super) const DNS_DELAY: Duration = Duration::from_secs(3);

/// Result of asking all seeds.
enum SeedAnswers {
    /// The answer of a node that belongs to a cluster.
    Join(Box<HelloResponse>),
    /// A cluster can be founded by these nodes: all seeds and this node. None has a cluster.
    Found(BTreeMap<NodeId, Introduction>),
    /// A seed has this other number of shards, which this node takes over.
    Shards(u16),
    /// The reason to ask again later.
    Wait(String),
}

impl Membership {
    pub(crate) fn introduction(&self) -> Introduction {
        let peers = self.local.peer_config();
        let mut seeds = peers.map(|peers| peers.seeds.clone()).unwrap_or_default();
        seeds.sort();
        let founded = self.meta.is_founded();
        Introduction {
            protocol_min: self.oldest_protocol(),
            protocol_max: self.local.config.protocol,
            cluster_id: self.local.identity.cluster_id(),
            node: self.local.id.0,
            incarnation: self.local.identity.incarnation().0,
            name: self.local.config.name.clone(),
            address: peers.map(|peers| peers.advertise.clone()).unwrap_or_default(),
            seeds: seeds.join(","),
            founded,
            shards: u32::from(self.local.config.shards),
            marks: self.local.volume.marks(),
            awaits_restore: if founded {
                self.meta.awaits_restore()
            } else {
                self.local.config.awaits_restore
            },
        }
    }

    /// This node's entry in the list of members.
    pub(crate) fn own_member(&self) -> Member {
        Member {
            node: self.local.id.0,
            incarnation: self.local.identity.incarnation().0,
            name: self.local.config.name.clone(),
            address: self
                .local
                .peer_config()
                .map(|peers| peers.advertise.clone())
                .unwrap_or_default(),
            down: false,
            leaving: false,
            zone: self.local.config.zone.clone(),
            settings: None,
        }
    }

    /// Founds a cluster of this node alone, unless a cluster that misses it calls first.
    pub(crate) async fn form_without_seeds(&self) -> Result<(), StartError> {
        if let Some(answer) = self.await_caller().await {
            return self.join_cluster_of(&answer).map_err(StartError::Storage);
        }
        if self.meta.is_founded() {
            return Ok(());
        }
        self.local.identity.found_cluster(&random_cluster_id())?;
        let address = self.own_member().address;
        let group = &self.meta.group;
        group.initialize(BTreeMap::from([(self.local.id, address)])).await
    }

    /// Looks for a cluster until this node can join one, or has founded one.
    pub(crate) async fn run_formation(&self) {
        let begun = Instant::now();
        if self.local.peer_config().is_some_and(PeerConfig::has_dns_seed) {
            let stop = &self.local.lifecycle.stop;
            stop.run_until_cancelled(sleep(DNS_DELAY)).await;
        }
        let mut status_log = StatusLog::default();
        while !self.meta.is_founded() && !self.local.lifecycle.is_stopping() {
            let formed = match self.ask_seeds().await {
                SeedAnswers::Join(answer) => self.join_cluster_of(&answer),
                SeedAnswers::Found(everybody) if everybody.len() > 1 && begun.elapsed() < CALLER_WAIT => {
                    Err("an existing cluster may still call this node".to_owned())
                }
                SeedAnswers::Found(everybody) => self.found_unless_missed(everybody).await,
                SeedAnswers::Shards(shards) => self.restart_with(shards),
                SeedAnswers::Wait(reason) => Err(reason),
            };
            let Err(reason) = formed else { return };
            if status_log.should_log(&reason) {
                info!(reason, "waiting to join or found a cluster");
            }
            sleep(PAUSE).await;
        }
    }

    /// The number of shards that this node takes from a seed. Before the founding, only the default
    /// gives way, so that two nodes do not swap their numbers for ever.
    fn shards_to_adopt(&self, seed: &Introduction) -> Option<u16> {
        let config = &self.local.config;
        let is_free = config.adopts_shards && !self.local.identity.has_cluster();
        let gives_way = is_free && (seed.founded || config.shards == Config::DEFAULT_SHARDS);
        let shards = u16::try_from(seed.shards).ok()?;
        (gives_way && shards > 0 && shards != config.shards).then_some(shards)
    }

    fn restart_with(&self, shards: u16) -> Result<(), String> {
        let changed = self.local.identity.data_dir.change_shards(shards);
        changed.map_err(|error| error.to_string())?;
        info!(shards, "restarting with the number of shards of the seeds");
        self.local.lifecycle.restart.cancel();
        Ok(())
    }

    /// Adopts the cluster of the node that has answered. The renewals of the lease then join it.
    fn join_cluster_of(&self, answer: &HelloResponse) -> Result<(), String> {
        let other = answer.introduction.clone().unwrap_or_default();
        if other.shards != u32::from(self.local.config.shards) {
            return Err(format!(
                "the cluster of {} has {} shards, this node {}: set storage.shards = {1}, and start with an empty data directory",
                other.address, other.shards, self.local.config.shards
            ));
        }
        if self.local.config.awaits_restore && !self.local.identity.has_cluster() && !other.awaits_restore {
            return Err(format!(
                "the cluster of {} does not wait for a restore, but this node does: correct cluster.seeds, or \
                 remove cluster.await_restore to join that cluster",
                other.address
            ));
        }
        let adopted = self.local.identity.adopt_cluster(&other.cluster_id);
        adopted.map_err(|error| error.to_string())?;
        self.record_hello_response(answer);
        let leader = NodeId::known(answer.meta_leader).unwrap_or(other.node_id());
        self.meta.learn_leader(Some(leader));
        info!(cluster_id = other.cluster_id, "found a cluster: joining it");
        Ok(())
    }

    /// Founds the cluster, unless one that misses this node has called. Several seeds have waited
    /// for calls already; a single one waits here.
    async fn found_unless_missed(&self, everybody: BTreeMap<NodeId, Introduction>) -> Result<(), String> {
        let caller = match everybody.len() {
            1 => self.await_caller().await,
            _ => self.ask_caller().await,
        };
        match caller {
            Some(answer) => {
                let other = answer.introduction.as_ref();
                match other.and_then(|other| self.shards_to_adopt(other)) {
                    Some(shards) => self.restart_with(shards),
                    None => self.join_cluster_of(&answer),
                }
            }
            None if self.meta.is_founded() => Ok(()),
            None => self.found_with(everybody).await,
        }
    }

    async fn ask_seeds(&self) -> SeedAnswers {
        let Some(config) = self.local.peer_config() else {
            return SeedAnswers::Wait("no cluster peers are configured".to_owned());
        };
        let asking = config
            .seeds
            .iter()
            .chain(&self.recorded_peers)
            .map(async |seed| (seed, self.send_hello(seed).await));
        let me = self.introduction();
        let mut everybody = BTreeMap::from([(me.node_id(), me.clone())]);
        let mut silent = Vec::new();
        for (seed, answer) in futures_util::future::join_all(asking).await {
            let answer = answer.unwrap_or_default();
            let Some(other) = answer.introduction.clone() else {
                silent.push(seed.as_str());
                continue;
            };
            self.outdated.note(&other);
            if other.protocol_max < protocol::OLDEST {
                return SeedAnswers::Wait(runs_outdated(seed));
            }
            if let Some(shards) = self.shards_to_adopt(&other) {
                return SeedAnswers::Shards(shards);
            }
            if other.founded && !other.cluster_id.is_empty() {
                return SeedAnswers::Join(Box::new(answer));
            }
            if !self.recorded_peers.is_empty() {
                continue;
            }
            self.local.links.record_own_address(&other);
            if let Some(reason) = disagreement(seed, &other, &me) {
                return SeedAnswers::Wait(reason);
            }
            everybody.insert(other.node_id(), other);
        }
        if !self.recorded_peers.is_empty() {
            return SeedAnswers::Wait("no other member of this node's cluster answers".to_owned());
        }
        if !silent.is_empty() {
            return SeedAnswers::Wait(format!("no answer from {}", silent.join(", ")));
        }
        if everybody.len() < config.expect {
            return SeedAnswers::Wait(format!(
                "{} of {} expected nodes are running",
                everybody.len(),
                config.expect
            ));
        }
        SeedAnswers::Found(everybody)
    }

    /// Founds the cluster, if this node has the smallest address.
    async fn found_with(&self, everybody: BTreeMap<NodeId, Introduction>) -> Result<(), String> {
        let founder = everybody.values().map(|one| (&one.address, one.node)).min();
        if founder.map(|(_, node)| node) != Some(self.local.id.0) {
            return Err("waiting for the node with the smallest address to found the cluster".to_owned());
        }
        let peers = self.local.links.peers.as_ref();
        let peers = peers.ok_or("no cluster peers are configured")?;
        let cluster_id = match self.local.identity.cluster_id() {
            known if known.is_empty() => random_cluster_id(),
            known => known,
        };
        self.local
            .identity
            .adopt_cluster(&cluster_id)
            .map_err(|error| error.to_string())?;
        let request = AdoptRequest {
            cluster_id: cluster_id.clone(),
            shards: u32::from(self.local.config.shards),
            members: vec![self.own_member()],
        };
        for other in everybody
            .values()
            .filter(|other| other.node_id() != self.local.id)
        {
            let answer = peers
                .adopt(&other.address, request.clone(), REQUEST_TIMEOUT)
                .await;
            match answer {
                Ok(answer) if answer.accepted => {}
                Ok(answer) => return Err(format!("{} refused: {}", other.address, answer.reason)),
                Err(error) => return Err(format!("{}: {error}", other.address)),
            }
        }
        let voters = founding_voters(
            everybody.len(),
            self.local.peer_config().map_or(5, |peers| peers.meta_voters_max),
        );
        // The founder is always a voter.
        let others = everybody
            .values()
            .filter(|other| other.node_id() != self.local.id);
        let voters: BTreeMap<NodeId, String> = std::iter::once((self.local.id, self.own_member().address))
            .chain(others.map(|other| (other.node_id(), other.address.clone())))
            .take(voters)
            .collect();
        info!(cluster_id, voters = voters.len(), "founding a cluster");
        let group = &self.meta.group;
        group.initialize(voters).await.map_err(|error| error.to_string())
    }

    /// Answers a founding node: joins its new cluster, unless this node already has a log.
    pub(crate) fn check_adoption(&self, request: &AdoptRequest) -> Result<(), String> {
        if self.meta.is_founded() {
            return Err("this node already belongs to a cluster".to_owned());
        }
        if request.shards != u32::from(self.local.config.shards) {
            return Err("this node is configured for another number of shards".to_owned());
        }
        if self
            .local
            .peer_config()
            .is_none_or(|peers| peers.seeds.is_empty())
        {
            return Err("this node has no seeds, so it founds a cluster of its own".to_owned());
        }
        let identity = &self.local.identity;
        identity.adopt_cluster(&request.cluster_id).map_err(|error| {
            warn!(%error, "writing the cluster's id failed");
            error.to_string()
        })
    }
}

/// The setting that keeps this node from founding a cluster with a seed, if there is one.
fn disagreement(seed: &str, other: &Introduction, me: &Introduction) -> Option<String> {
    if other.seeds != me.seeds {
        return Some(format!(
            "{seed} was configured with other seeds ({}) than this node ({}): configure the same cluster.seeds on all nodes",
            other.seeds, me.seeds
        ));
    }
    if other.shards != me.shards {
        return Some(format!(
            "{seed} is configured for {} shards, this node for {}: configure the same number on all nodes",
            other.shards, me.shards
        ));
    }
    (other.awaits_restore != me.awaits_restore).then(|| {
        format!("only one of {seed} and this node waits for a restore: start all nodes with --await-restore, or none")
    })
}

/// A random id for a new cluster.
fn random_cluster_id() -> String {
    format!(
        "{:016x}{:016x}",
        simulation_env::number(),
        simulation_env::number()
    )
}
