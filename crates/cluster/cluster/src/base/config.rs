//! Configuration of a node's groups.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cluster_proto::TenantSettings;
use memory::Account;
use storage::{DataDir, Files, LogOptions, OnFatal, Writing};
use transport::Net;

use super::fault_injection::FaultInjection;
use crate::base::{protocol, times};

/// The guarantee that a publisher gets with an acknowledgement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AckLevel {
    /// A quorum has synced the message to disk.
    #[default]
    QuorumSynced,
    /// A quorum has the message in memory. A power failure of a quorum loses it.
    Quorum,
    /// This node has the message in memory.
    Received,
}

/// Settings of one node.
#[derive(Clone)]
pub struct Config {
    /// Directory of the node's identity, Raft log and state; created if it does not exist.
    pub data_dir: PathBuf,
    /// Time that another process has to release the data directory before the start fails.
    pub data_dir_wait: Duration,
    /// Number of shards, fixed when the node founds or joins a cluster.
    pub shards: u16,
    /// Whether `shards` is only a default. If so, the number in the data directory replaces it, and
    /// a node without a cluster takes the number of its seeds.
    pub adopts_shards: bool,
    /// Whether a node without a cluster only founds or joins one that waits for a restore.
    pub awaits_restore: bool,
    /// Memory for message bodies. Older bodies are read from disk when they are fetched.
    pub queue_memory_bytes: u64,
    /// The node's memory accounting. Messages that are being delivered count against
    /// `queue_memory_bytes`, but cached bodies always get at least a quarter of that limit.
    pub memory: Arc<Account>,
    /// Maximum time between two checkpoints of a shard that changes.
    pub checkpoint_interval: Duration,
    /// A shard is checkpointed earlier if its log has grown by this many bytes.
    pub checkpoint_log_bytes: u64,
    /// Time from the start to the first verification of the stored data, and between later ones.
    pub verify_after: (Duration, Duration),
    /// Size of a file of the Raft log.
    pub log_file_bytes: u64,
    /// If the Raft log is larger than this, groups that keep old files in use are checkpointed
    /// until the files can be removed.
    pub log_collect_bytes: u64,
    /// Size of a segment file.
    pub segment_bytes: u64,
    /// The guarantee that a complete proposal has.
    pub ack: AckLevel,
    /// Whether a busy node may delay proposals by a few milliseconds, to commit them together.
    pub has_rounds: bool,
    /// Bytes of proposals that may wait in a shard before it is congested. At sixteen times this,
    /// it refuses proposals with `Busy`.
    pub proposal_queue_bytes: u64,
    /// Time limit for repeating a proposal whose outcome is unknown.
    pub propose_timeout: Duration,
    /// The server's limit on the expiry interval of sessions. Downtimes do not count against it.
    pub session_expiry_max_s: u32,
    /// Time from the start until deleted data is first wiped from the files, and between later
    /// passes.
    pub wipe_after: (Duration, Duration),
    /// Name shown to operators. A node with an empty disk takes the place of the member with the
    /// same name. May be empty.
    pub name: String,
    /// Zone of the node. The replicas of a shard are spread over zones.
    pub zone: String,
    /// Machine of the node. Within zones, the replicas of a shard are spread over machines.
    pub machine: String,
    /// The configured way of assigning clients to tenants.
    /// [`Cluster::tenants`](crate::Cluster::tenants) has the one in use.
    pub tenants: TenantSettings,
    /// Settings of the broker that are compared with those of other nodes.
    pub messages: cluster_proto::MessageSettings,
    /// The file system, real or simulated.
    pub files: Files,
    /// Thread that writes the Raft log, or its replacement in a simulation.
    pub writing: Writing,
    /// Reaction when the log cannot be written any more. By default the process exits.
    pub on_fatal: OnFatal,
    /// Connections to other nodes. Without them, the node stays alone.
    pub peers: Option<PeerConfig>,
    /// Latest version of the protocol between nodes that this node claims to know. Only tests
    /// change it.
    #[doc(hidden)]
    pub protocol: u32,
    /// Safeguards that are disabled. Only tests set any.
    #[doc(hidden)]
    pub faults: FaultInjection,
}

/// Connections to other nodes, and the time limits of membership.
#[derive(Clone)]
pub struct PeerConfig {
    /// The network: TCP, TLS, or a simulated one.
    pub net: Arc<dyn Net>,
    /// Address on which this node listens for its peers.
    pub listen: String,
    /// Address at which peers reach this node, as `host:port`.
    pub advertise: String,
    /// Nodes to contact at the first start, as `host:port`. May include this node. Without seeds,
    /// the node founds a cluster alone.
    pub seeds: Vec<String>,
    /// Number of nodes that found the cluster together. The nodes wait until this many are there.
    pub expect: usize,
    /// Number of replicas of a shard, if there are enough nodes.
    pub replication_factor: usize,
    /// Maximum number of voters in the meta group. Odd.
    pub meta_voters_max: usize,
    /// How long a node may serve clients without an answer from a meta group leader with a quorum.
    pub lease: Duration,
    /// A member that is silent for this long is declared down. At least a second longer than the
    /// lease.
    pub down_after: Duration,
    /// The replicas of a node that is down for this long move to other nodes.
    pub replace_after: Duration,
}

impl PeerConfig {
    /// Whether a seed stands for all addresses of a name, as under an orchestrator.
    pub(crate) fn has_dns_seed(&self) -> bool {
        self.seeds.iter().any(|seed| seed.starts_with("dns:"))
    }

    /// Default settings of a node with one address for listening and for its peers.
    pub fn new(net: Arc<dyn Net>, address: &str) -> Self {
        Self {
            net,
            listen: address.to_owned(),
            advertise: address.to_owned(),
            seeds: Vec::new(),
            expect: 0,
            replication_factor: 3,
            meta_voters_max: 5,
            lease: times::DEFAULT_LEASE,
            down_after: times::DEFAULT_DOWN_AFTER,
            replace_after: Duration::from_secs(600),
        }
    }
}

impl Config {
    /// Number of shards of a cluster that is founded without a configured one.
    pub const DEFAULT_SHARDS: u16 = 16;

    /// Takes the number of shards from the data directory, unless it is configured. An unreadable
    /// identity is reported when the files are opened.
    pub(crate) fn with_shards_of(mut self, data_dir: &DataDir) -> Self {
        if self.adopts_shards
            && let Ok(Some(identity)) = data_dir.identity()
        {
            self.shards = identity.shards;
        }
        self
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            data_dir: PathBuf::from("data"),
            // The usual termination grace period of a container.
            data_dir_wait: Duration::from_secs(30),
            shards: Self::DEFAULT_SHARDS,
            adopts_shards: false,
            awaits_restore: false,
            queue_memory_bytes: 256 << 20,
            memory: Arc::default(),
            checkpoint_interval: Duration::from_secs(10),
            checkpoint_log_bytes: 64 << 20,
            verify_after: (Duration::from_secs(60), Duration::from_secs(6 * 3600)),
            log_file_bytes: LogOptions::default().file_bytes,
            log_collect_bytes: LogOptions::default().collect_bytes,
            segment_bytes: 32 << 20,
            ack: AckLevel::QuorumSynced,
            has_rounds: true,
            proposal_queue_bytes: 8 << 20,
            propose_timeout: Duration::from_secs(10),
            session_expiry_max_s: u32::MAX,
            wipe_after: (Duration::from_hours(1), Duration::from_hours(48)),
            name: String::new(),
            zone: String::new(),
            machine: String::new(),
            tenants: TenantSettings::default(),
            messages: Default::default(),
            files: Files::default(),
            writing: Writing::Thread,
            on_fatal: OnFatal::default(),
            peers: None,
            protocol: protocol::LATEST,
            faults: FaultInjection::default(),
        }
    }
}

/// Page cache of the state store. The store holds checkpoints, which are read at start and for
/// snapshots.
pub(crate) const STATE_CACHE_BYTES: u64 = 64 << 20;
