//! Greetings between the nodes of a cluster. A node without a lease greets its seeds and the
//! members, so that the nodes find each other even if all have new addresses.
//!
//! A greeting is a `Hello` request to an address. Its answer names the node there, and the members
//! that it knows. Addresses are taken only from answers of this node's own cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster_proto::{HelloRequest, HelloResponse, Introduction};
use futures_util::future::{join_all, select_all};
use tokio::time::{sleep, sleep_until};
use tracing::warn;
use transport::PeerError;

use super::Membership;
use super::formation::DNS_DELAY;
use crate::base::{StatusLog, simulation_env};
use crate::time::next_tick;

const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(500);
/// Greetings in one pass. Each opens a connection, and all nodes greet while the meta group has no
/// leader. An answer has the addresses of all members, so a few suffice.
const GREETINGS_MAX: usize = 16;

impl Membership {
    /// Greets the other nodes while this node has no lease, and watches for other clusters.
    pub(crate) async fn run_greetings(&self) {
        let mut status_log = StatusLog::default();
        loop {
            if self.meta.is_founded() && !self.is_retired() {
                self.check_other_cluster().await;
                self.check_data();
                self.log_blocker(&mut status_log);
            }
            // A joining node has no log yet. Its seed may have named the leader, but not its address.
            let knows_cluster = self.meta.is_founded() || self.meta.leader().is_some();
            if knows_cluster && !self.is_retired() && !self.local.lease.is_held() {
                self.greet_some().await;
            }
            sleep_until(next_tick(PAUSE)).await;
        }
    }

    /// Greets the seeds while this node is the only member, until one answers from its cluster. After
    /// a recovery, empty seeds know nothing of this node and would found a second cluster.
    pub(crate) async fn invite_seeds(&self) {
        let Some(config) = self.local.peer_config() else {
            return;
        };
        if config.seeds.is_empty() || config.seeds.contains(&config.advertise) {
            return;
        }
        if config.has_dns_seed() {
            sleep(DNS_DELAY).await;
        }
        // Each seed has its own loop, so that a silent one does not delay the others.
        select_all(config.seeds.iter().map(|seed| Box::pin(self.invite(seed)))).await;
    }

    async fn invite(&self, seed: &str) {
        let mut status_log = StatusLog::default();
        loop {
            let is_only_member = self
                .meta
                .read(|state| state.members().map(|member| member.node).eq([self.local.id.0]));
            if !is_only_member && self.local.lease.has_ever_joined() {
                return;
            }
            if is_only_member
                && let Ok(answer) = self.send_hello(seed).await
                && let Some(other) = answer.introduction
                && other.founded
            {
                if other.cluster_id == self.local.identity.cluster_id() {
                    return;
                }
                if status_log.should_log(&other.cluster_id) {
                    warn!(
                        seed,
                        "a seed belongs to another cluster: correct cluster.seeds, or stop all nodes of the \
                         unwanted cluster and start them with empty data directories"
                    );
                }
            }
            sleep_until(next_tick(PAUSE)).await;
        }
    }

    /// Logs why this node is kept from serving.
    fn log_blocker(&self, status_log: &mut StatusLog) {
        if let Some(blocker) = self
            .blocker()
            .filter(|blocker| status_log.should_log(blocker.reason()))
        {
            warn!(reason = blocker.reason(), "this node serves no clients");
        }
    }

    async fn greet_some(&self) {
        let Some(config) = self.local.peer_config() else {
            return;
        };
        let mut addresses: BTreeSet<String> = self.local.links.addresses().into_iter().collect();
        addresses.extend(config.seeds.iter().cloned());
        addresses.remove(&config.advertise);
        let greet = async |address: &String| {
            if let Ok(answer) = self.send_hello(address).await {
                self.record_hello_response(&answer);
            }
        };
        join_all(choose(addresses).iter().map(greet)).await;
    }

    /// Asks which node is at an address, and which members it knows.
    pub(crate) async fn send_hello(&self, address: &str) -> Result<HelloResponse, PeerError> {
        let peers = self.local.links.peers.as_ref().ok_or(PeerError::Gone)?;
        let request = HelloRequest {
            introduction: Some(self.introduction()),
            ..HelloRequest::default()
        };
        peers.hello(address, request, HELLO_TIMEOUT).await
    }

    /// Takes in the addresses from an answer, if it comes from this node's cluster.
    pub(crate) fn record_hello_response(&self, answer: &HelloResponse) {
        let Some(other) = answer.introduction.as_ref().filter(|other| self.is_peer(other)) else {
            return;
        };
        for member in &answer.members {
            self.local.links.record_reported_address(member);
        }
        self.record_introduction(other);
    }

    /// Whether an introduction is that of another node of this cluster.
    pub(crate) fn is_peer(&self, other: &Introduction) -> bool {
        let is_same_cluster =
            !other.cluster_id.is_empty() && other.cluster_id == self.local.identity.cluster_id();
        is_same_cluster && other.node_id() != self.local.id && !self.meta.is_retired(other.node_id())
    }

    /// Takes in what a peer says about itself: its version, its address, and the volumes' marks.
    pub(crate) fn record_introduction(&self, other: &Introduction) {
        self.outdated.note(other);
        self.local.links.record_own_address(other);
        self.compare_volumes(other.node_id(), &other.marks);
    }
}

/// The addresses to greet in one pass: all, or a random choice of them in a large cluster.
fn choose(addresses: BTreeSet<String>) -> Vec<String> {
    let mut chosen = Vec::from_iter(addresses);
    while chosen.len() > GREETINGS_MAX {
        chosen.swap_remove(simulation_env::place(chosen.len()));
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_cluster_is_greeted_in_bounded_passes_that_reach_every_node() {
        let addresses = |count: usize| BTreeSet::from_iter((0..count).map(|node| format!("node-{node}:1")));
        assert_eq!(choose(addresses(8)).len(), 8);
        assert_eq!(choose(addresses(100)).len(), GREETINGS_MAX);
        let greeted: BTreeSet<String> = (0..300).flat_map(|_| choose(addresses(100))).collect();
        assert_eq!(greeted, addresses(100));
    }
}
