//! Start of a node: opens its files, assembles its parts and starts its groups and tasks.

use std::sync::{Arc, OnceLock, Weak};

use cluster_proto::{Incarnation, Introduction, NodeId, ShardId, Size};
use cluster_state::MetaState;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use storage::{DataDir, DiskMeter, DiskReserve, Identity, LogOptions, RaftLog, SegmentDir, SharedKv};
use tokio::sync::mpsc;
use transport::{Incoming, PeerService, Peers};

use super::Node;
use super::cluster::Cluster;
use super::peer_service::Service;
use crate::base::{AckLevel, Config, Observer, STATE_CACHE_BYTES, StartError, simulation_env, times};
use crate::duties::damage;
use crate::local::{
    Disk, Lease, Lifecycle, Links, LocalNode, NodeIdentity, RESERVE_BYTES, Volume, first_series, kept_free,
    open_data_dir,
};
use crate::membership::{OtherCluster, other_cluster};
use crate::meta::{Meta, MetaGroup};
use crate::raft::{LongWork, META_GROUP, Proposer, RaftGroup};
use crate::shard::{Arrival, Bodies, RemoteOwners, ShardContext, Shards, Slot};
use crate::time::{Clock, ClockRecord, ClusterClock, record};

/// The opened files of a node.
struct Files {
    data_dir: Arc<DataDir>,
    recorded_peers: Vec<String>,
    identity: Identity,
    reserve: DiskReserve,
    log: RaftLog,
    kv: SharedKv,
    segments: SegmentDir,
    clock_record: Option<ClockRecord>,
    other_cluster: Option<String>,
}

/// For each shard, the queue of proposed entries that this node takes in as its leader.
type Intakes = Vec<(Arc<Slot>, mpsc::Receiver<Arrival>)>;

impl Cluster {
    /// Opens or creates the data directory and starts the node. The node is ready when this returns
    /// if it is its cluster's only member. Otherwise it becomes ready once it has joined the
    /// cluster.
    ///
    /// # Errors
    /// The files cannot be opened or contradict the configuration, or the address for peers cannot
    /// be bound.
    pub fn start(
        config: Config,
        clock: Arc<dyn Clock>,
        observer: Arc<dyn Observer>,
    ) -> BoxFuture<'static, Result<Cluster, StartError>> {
        // Boxed, so that the future is compiled in this crate only, not again in each crate that
        // starts a node.
        Box::pin(Self::open_and_start(config, clock, observer))
    }

    async fn open_and_start(
        config: Config,
        clock: Arc<dyn Clock>,
        observer: Arc<dyn Observer>,
    ) -> Result<Cluster, StartError> {
        let data_dir = open_data_dir(&config.files, &config.data_dir, config.data_dir_wait).await?;
        let config = config.with_shards_of(&data_dir);
        let refusal = damage::repair_if_requested(&data_dir, &config).await?;
        let data_dir = Arc::new(data_dir);
        let (opened, opening) = (data_dir.clone(), config.clone());
        let files = simulation_env::blocking(move || open_files(opened, &opening)).await;
        let started = match files.map_err(|error| StartError::Storage(error.to_string()))? {
            Ok(files) => Self::start_on(files, config.clone(), clock, observer).await,
            Err(error) => Err(error),
        };
        started.map_err(|error| match error {
            StartError::Damaged(damage) => damage::request_repair(&data_dir, &config, damage, refusal),
            error => with_lack_of_disk(error, &config),
        })
    }

    async fn start_on(
        files: Files,
        config: Config,
        clock: Arc<dyn Clock>,
        observer: Arc<dyn Observer>,
    ) -> Result<Cluster, StartError> {
        let incoming = listen(&config).await?;
        let clock = cluster_clock(clock, files.clock_record.as_ref());
        let (node, intakes) = assemble(files, config, clock, observer).await?;
        if let (Some(incoming), Some(peers)) = (incoming, &node.local.links.peers) {
            node.serve_peers(incoming, peers.clone());
        }
        for (slot, received) in intakes {
            let proposing = node.shards.clone().run_intake(slot, received);
            node.local.lifecycle.spawn(proposing);
        }
        let cluster = Cluster(node.clone());
        if let Err(error) = node.begin().await {
            cluster.shutdown().await;
            return Err(caused_by_damage(&node.shards.log, error));
        }
        Ok(cluster)
    }

    /// Transfers leaderships, finishes pending proposals, writes a last checkpoint and closes the
    /// files.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.0.shut_down())
    }
}

fn open_files(data_dir: Arc<DataDir>, config: &Config) -> Result<Files, StartError> {
    let reserve = DiskReserve::new(data_dir.meter().clone());
    reserve.release()?;
    let disk = data_dir.meter().measure()?;
    if disk.free_bytes < kept_free(disk) {
        RaftLog::remove_spare_files(&config.files, &data_dir.path().join("log"))?;
    }
    if data_dir.renew_if_released(config.shards)? {
        tracing::info!("the node of this data directory has left its cluster: starting as a new node");
    }
    let identity = data_dir.start_identity(config.shards)?;
    if identity.shards != config.shards {
        return Err(StartError::ShardsDiffer {
            found: identity.shards,
            configured: config.shards,
        });
    }
    let for_disk = LogOptions::for_disk(disk.total_bytes);
    let options = LogOptions {
        file_bytes: for_disk.file_bytes.min(config.log_file_bytes),
        collect_bytes: for_disk.collect_bytes.min(config.log_collect_bytes),
        reserve: Some(reserve.clone()),
        sync: config.ack == AckLevel::QuorumSynced,
        writing: config.writing.clone(),
        on_fatal: config.on_fatal.clone(),
        ..for_disk
    };
    let log = RaftLog::open_on(&config.files, &data_dir.path().join("log"), options)?;
    let kv = config
        .files
        .open_kv(&data_dir.path().join("state"), STATE_CACHE_BYTES)?;
    let segments = SegmentDir::open(data_dir.clone(), config.segment_bytes)?;
    storage::finish_removals(&log, kv.as_ref(), &segments)?;
    let clock_record = data_dir.read_text(record::FILE)?;
    Ok(Files {
        other_cluster: data_dir.read_text(other_cluster::FILE)?,
        recorded_peers: damage::recorded_peers(&data_dir)?,
        clock_record: clock_record.as_deref().and_then(ClockRecord::parse),
        data_dir,
        identity,
        reserve,
        log,
        kv,
        segments,
    })
}

/// Adds the space that the node lacks to an error of its files, if the disk is full.
fn with_lack_of_disk(error: StartError, config: &Config) -> StartError {
    if !matches!(error, StartError::Storage(_) | StartError::Group { .. }) {
        return error;
    }
    match DiskMeter::new(&config.files, &config.data_dir).space() {
        Ok(disk) if disk.free_bytes < kept_free(disk).min(RESERVE_BYTES) => {
            let lacking = Size::new(kept_free(disk) + RESERVE_BYTES - disk.free_bytes, 0);
            StartError::Storage(format!("{error}. This node lacks {lacking}"))
        }
        _ => error,
    }
}

/// The damage behind a group's failure, if there is any. openraft passes on only its text.
fn caused_by_damage(log: &RaftLog, error: StartError) -> StartError {
    log.damage()
        .map_or(error, |damage| StartError::Damaged(damage.to_owned()))
}

/// Binds the address for peers, if the node has peers.
async fn listen(config: &Config) -> Result<Option<Box<dyn Incoming>>, StartError> {
    let Some(peers) = &config.peers else {
        return Ok(None);
    };
    let listening = peers.net.listen(&peers.listen).await;
    let incoming = listening.map_err(|error| StartError::Listen {
        address: peers.listen.clone(),
        reason: error.to_string(),
    })?;
    Ok(Some(incoming))
}

/// The cluster's clock, resumed from the record of the node's last run.
fn cluster_clock(clock: Arc<dyn Clock>, record: Option<&ClockRecord>) -> Arc<ClusterClock> {
    let cluster_clock = clock.clone().of_cluster();
    let cluster_clock = cluster_clock.unwrap_or_else(|| Arc::new(ClusterClock::new(clock)));
    if let Some(record) = record {
        cluster_clock.resume(record);
    }
    cluster_clock
}

/// Makes the parts of the node. Only its meta group runs yet.
async fn assemble(
    files: Files,
    config: Config,
    clock: Arc<ClusterClock>,
    observer: Arc<dyn Observer>,
) -> Result<(Arc<Node>, Intakes), StartError> {
    let late = Arc::new(LateNode::default());
    let introducing = late.clone();
    let peers = config.peers.as_ref().map(|peers| {
        let introduce = Arc::new(move || introducing.introduction());
        Peers::new(peers.net.clone(), introduce)
    });
    let node_id = NodeId(files.identity.node_id);
    let incarnation = Incarnation(files.identity.incarnation);
    let shard_context = ShardContext {
        node_id,
        first_incarnation: incarnation,
        bodies: Arc::new(Bodies::new(config.queue_memory_bytes, config.memory.clone())),
        observer: observer.clone(),
        route_changes: Arc::default(),
        has_filters: (0..config.shards).map(|_| false.into()).collect(),
        kv: files.kv,
        segments: files.segments,
        remote_owners: late.clone(),
        long_work: LongWork::new(),
        runtime: tokio::runtime::Handle::current(),
        faults: config.faults,
    };
    let meta_log = files.log.group(META_GROUP)?;
    let volume = Volume::open(node_id, meta_log.clone())?;
    let meta = open_meta(&shard_context, config.protocol)?;
    let meta = RaftGroup::start(
        META_GROUP,
        meta_log,
        meta,
        peers.clone(),
        volume.clone(),
        config.faults,
    )
    .await
    .map_err(|error| caused_by_damage(&files.log, error))?;
    files.log.force_sync(true);
    let (slots, intakes) = make_slots(&config, node_id, first_series(incarnation));
    let local = Arc::new(LocalNode {
        id: node_id,
        identity: Arc::new(NodeIdentity::new(files.identity, files.data_dir)),
        clock,
        lease: Lease::default(),
        links: Links::new(node_id, peers),
        volume,
        disk: Disk::new(files.reserve),
        observer,
        lifecycle: Lifecycle::default(),
        config,
    });
    let meta = Arc::new(MetaGroup::new(&local, meta).await?);
    let shards = Arc::new(Shards::new(&local, &meta, slots, files.log, shard_context));
    let other_cluster = OtherCluster::new(files.other_cluster);
    let node = Arc::new(Node::new(
        local,
        meta,
        shards,
        other_cluster,
        files.recorded_peers,
    ));
    late.set(&node);
    Ok((node, intakes))
}

fn open_meta(context: &ShardContext, protocol: u32) -> Result<Arc<Meta>, StartError> {
    let machine = Meta::open(
        context.kv.clone(),
        META_GROUP,
        context.node_id,
        context.observer.clone(),
        context.route_changes.clone(),
    )?;
    let used = machine.read(MetaState::protocol);
    if used > protocol {
        return Err(StartError::TooOld {
            used,
            known: protocol,
        });
    }
    Ok(Arc::new(machine))
}

fn make_slots(config: &Config, node_id: NodeId, series: u64) -> (Vec<Arc<Slot>>, Intakes) {
    let mut intakes = Vec::new();
    let slots = (0..config.shards).map(|id| {
        let proposer = Proposer::new(node_id, series, config);
        let (slot, received) = Slot::new(ShardId(id), proposer, config.faults);
        let slot = Arc::new(slot);
        intakes.push((slot.clone(), received));
        slot
    });
    (slots.collect(), intakes)
}

impl Node {
    fn serve_peers(self: &Arc<Self>, incoming: Box<dyn Incoming>, peers: Peers) {
        let service: Arc<dyn PeerService> = Arc::new(Service::new(Arc::downgrade(self)));
        let (received, stop) = (
            self.local.links.received.clone(),
            self.local.lifecycle.stop.clone(),
        );
        let serving = transport::serve(incoming, service, received, peers, stop);
        self.local.lifecycle.spawn(async move {
            if let Err(error) = serving.await {
                tracing::error!(%error, "the listener for cluster peers failed: restart this node");
            }
        });
    }

    /// Starts the replicas that are placed here, as many at a time as there are worker threads.
    async fn open_replicas(&self) -> Result<(), StartError> {
        let mut opening = Vec::new();
        for slot in &self.shards.slots {
            if self.meta.is_placed_here(slot.id) && self.shards.erased_log(slot.id)?.is_none() {
                opening.push(self.shards.start_replica(slot));
            }
        }
        let threads = self.shards.context.runtime.metrics().num_workers();
        // All of them finish, so that a shutdown after an error finds no file in use.
        let opened: Vec<_> = stream::iter(opening).buffered(threads).collect().await;
        opened.into_iter().try_for_each(|replica| replica.map(drop))
    }

    /// Starts the groups and the background tasks.
    async fn begin(self: &Arc<Self>) -> Result<(), StartError> {
        let has_seeds = self
            .local
            .peer_config()
            .is_some_and(|peers| !peers.seeds.is_empty() || !self.membership.recorded_peers.is_empty());
        if !self.meta.is_founded() && !has_seeds {
            self.membership.form_without_seeds().await?;
        }
        if self.meta.is_founded() {
            self.membership.check_other_cluster().await;
        }
        self.meta.group.lead_if_alone().await?;
        let is_alone = self.meta.group.is_only_replica().await?;
        if is_alone && self.meta.started_as_only_voter && self.local.links.peers.is_some() {
            // The disk may be a copy from before the cluster grew. Only a peer's call can show that.
            let until = tokio::time::Instant::now() + times::CALLER_WAIT;
            _ = tokio::time::timeout_at(until, self.membership.invite_seeds()).await;
            tokio::time::sleep_until(until).await;
        }
        self.spawn_proposers();
        if is_alone {
            self.start_single_node().await?;
        } else {
            self.open_replicas().await?;
        }
        self.spawn_tasks(has_seeds);
        Ok(())
    }
}

/// A reference to the node that is set later, for parts that are built before the node exists.
#[derive(Default)]
struct LateNode(OnceLock<Weak<Node>>);

impl LateNode {
    fn set(&self, node: &Arc<Node>) {
        // `assemble` is the only caller, and calls it once.
        let _ = self.0.set(Arc::downgrade(node));
    }

    fn get(&self) -> Option<Arc<Node>> {
        self.0.get()?.upgrade()
    }

    fn introduction(&self) -> Introduction {
        self.get()
            .map(|node| node.membership.introduction())
            .unwrap_or_default()
    }
}

impl RemoteOwners for LateNode {
    fn leads(&self, shard: ShardId) -> bool {
        let node = self.get();
        node.is_some_and(|node| {
            let slot = node.shards.slot(shard);
            slot.is_some_and(|slot| slot.led_here().is_some())
        })
    }

    fn queues_grew(&self, shard: ShardId, sessions: Vec<(NodeId, Arc<str>)>) {
        if let Some(node) = self.get() {
            node.shards.notify_owners(shard, sessions);
        }
    }

    fn is_alone(&self) -> bool {
        self.get().is_none_or(|node| node.local.is_alone())
    }
}
