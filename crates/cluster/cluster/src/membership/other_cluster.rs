//! Prevents two clusters behind one address. For example, node A loses its disk and restarts empty.
//! It could found a new cluster, while its old cluster *misses* it: that one still has a member at
//! A's address or name, and keeps calling it.
//!
//! A node that has no cluster yet joins the caller's. A node that has one is in *conflict*, and
//! serves no clients: a load balancer would mix both clusters.
//!
//! Seeds that are all empty also join a caller that has them as seeds, such as a recovered node.
//! While one seed is silent they wait, since it may belong to another cluster than the caller.

use std::time::Duration;

use cluster_proto::{HelloResponse, Member};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tracing::warn;
use transport::PeerError;

use super::Membership;
use crate::base::simulation_env;
use crate::base::times::CALLER_WAIT;
use crate::local::retry;

const PAUSE: Duration = Duration::from_millis(50);
/// Time for which a silent caller is greeted. Resolving its name takes ten seconds if two name
/// servers are down.
const GREETING_TIMEOUT: Duration = Duration::from_secs(12);
/// The file with the other cluster's address during a conflict. A restarted node asks there before
/// it serves.
pub(crate) const FILE: &str = "OTHER_CLUSTER";

/// Calls from nodes of other clusters.
pub(crate) struct OtherCluster {
    /// The address of the latest caller that was not asked for its members yet.
    caller: Mutex<Option<String>>,
    conflict: Mutex<Option<Conflict>>,
}

#[derive(Clone)]
struct Conflict {
    /// The address of a node of the other cluster.
    address: String,
    /// The explanation for operators.
    reason: String,
}

impl OtherCluster {
    /// Starts with the content of [`FILE`].
    pub(crate) fn new(last_conflict: Option<String>) -> Self {
        Self {
            caller: Mutex::new(last_conflict.filter(|address| !address.is_empty())),
            conflict: Mutex::default(),
        }
    }

    pub(crate) fn note_caller(&self, address: &str) {
        *self.caller.lock() = Some(address.to_owned());
    }

    /// The reason why this node serves no clients, if another cluster has a member in its place.
    pub(crate) fn conflict(&self) -> Option<String> {
        self.conflict
            .lock()
            .as_ref()
            .map(|conflict| conflict.reason.clone())
    }
}

impl Membership {
    /// The member of an answering node's cluster that is in this node's place. Names repeat between
    /// unrelated clusters, so they count only for a node without seeds, which knows no other node.
    fn member_in_my_place<'a>(&self, answer: &'a HelloResponse) -> Option<&'a Member> {
        let config = self.local.peer_config()?;
        let is_my_name =
            |name: &str| config.seeds.is_empty() && !name.is_empty() && name == self.local.config.name;
        let mut members = answer.members.iter();
        members.find(|member| member.address == config.advertise || is_my_name(&member.name))
    }

    /// Whether a node of a cluster names this one as a seed. Seeds may be aliases of the advertised
    /// addresses, so the same list counts, too.
    fn is_seed_of(&self, answer: &HelloResponse) -> bool {
        let Some(other) = &answer.introduction else {
            return false;
        };
        let me = self.introduction();
        let is_named = other.seeds == me.seeds || other.seeds.split(',').any(|seed| seed == me.address);
        other.founded && !other.seeds.is_empty() && is_named
    }

    /// Returns the latest caller's answer if its cluster misses this node, as a member or as a seed.
    pub(crate) async fn ask_caller(&self) -> Option<HelloResponse> {
        let address = self.other_cluster.caller.lock().take()?;
        let greet = || async {
            match self.send_hello(&address).await {
                Err(PeerError::Late) => None,
                answer => Some(answer),
            }
        };
        let answer = retry(GREETING_TIMEOUT, PAUSE, greet).await.ok()?.ok()?;
        let is_missed = self.member_in_my_place(&answer).is_some() || self.is_seed_of(&answer);
        is_missed.then_some(answer)
    }

    /// Waits for a call from a cluster that misses this node, and returns its answer.
    pub(crate) async fn await_caller(&self) -> Option<HelloResponse> {
        self.local.links.peers.as_ref()?;
        let begun = Instant::now();
        while begun.elapsed() < CALLER_WAIT && !self.meta.is_founded() {
            if let Some(answer) = self.ask_caller().await {
                return Some(answer);
            }
            sleep(PAUSE).await;
        }
        None
    }

    /// Begins or ends a conflict with another cluster. It lasts until that cluster has no member in
    /// this node's place, or its node has stopped. Silence does not end it.
    pub(crate) async fn check_other_cluster(&self) {
        let known = self.other_cluster.conflict.lock().clone();
        let caller = || self.other_cluster.caller.lock().take();
        let Some(address) = known.as_ref().map(|known| known.address.clone()).or_else(caller) else {
            return;
        };
        let reason = match self.send_hello(&address).await {
            Ok(answer) => self.conflict_with(&answer),
            Err(error) if error.is_connection_refused() => None,
            Err(_) => return,
        };
        let has_changed = known.is_some() != reason.is_some();
        let text = reason.as_ref().map_or(String::new(), |_| address.clone());
        *self.other_cluster.conflict.lock() = reason.map(|reason| Conflict { address, reason });
        self.check_data();
        if has_changed {
            let identity = self.local.identity.clone();
            let written = simulation_env::blocking(move || identity.write_text(FILE, &text)).await;
            if let Ok(Err(error)) = written {
                warn!(%error, "recording the other cluster failed");
            }
        }
    }

    fn conflict_with(&self, answer: &HelloResponse) -> Option<String> {
        let other = answer.introduction.as_ref()?;
        let member = self.member_in_my_place(answer)?;
        (other.cluster_id != self.local.identity.cluster_id()).then(|| {
            format!(
                "{} at {} belongs to another cluster, whose member {} at {} has this node's address or name. To join \
                 that cluster, start this node with an empty data directory. To keep both, run `flotilla ctl \
                 cluster forget {:016x}` there",
                other.name, other.address, member.name, member.address, member.node
            )
        })
    }
}
