//! Start of a node: opens its files, assembles its parts and starts its groups and tasks.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use cluster_proto::{Introduction, QueuesGrew, call_request};
use cluster_state::MetaState;
use futures_util::future::BoxFuture;
use storage::{DataDir, DiskReserve, Identity, LogOptions, RaftLog, SharedKv};
use tokio::sync::mpsc;
use transport::{Channel, Incoming, PeerService, Peers};

use crate::announcer::Announcer;
use crate::barrier::RouteBarrier;
use crate::bodies::Bodies;
use crate::clock_record::{self, ClockRecord};
use crate::data_dir::{open_data_dir, storage_failed};
use crate::disk::Disk;
use crate::group::Group;
use crate::groups::{Groups, META_GROUP};
use crate::health::Health;
use crate::identity::{NodeIdentity, first_life};
use crate::lifecycle::Lifecycle;
use crate::links::Links;
use crate::membership::Membership;
use crate::meta::Meta;
use crate::node::Inner;
use crate::other_cluster::{self, OtherCluster};
use crate::peer_service::Service;
use crate::proposer::Proposer;
use crate::remote_queues::RemoteQueues;
use crate::shard::{FarOwners, ShardContext};
use crate::slot::{self, Foreign, ShardTarget, Slot};
use crate::volume::Volume;
use crate::{
    AckLevel, Clock, Cluster, ClusterClock, Config, Observer, ShardId, StartError, checkpointer, damage,
    duties, protocol, settings, simulation_env,
};

/// Page cache of the state store. The store holds checkpoints, which are read at start and for
/// message bodies that are not in memory.
pub(crate) const STATE_CACHE_BYTES: u64 = 64 << 20;
/// Time limit for telling another node that queues of its sessions grew.
const NOTICE_WITHIN: Duration = Duration::from_secs(1);

/// The opened files of a node.
struct Files {
    data_dir: Arc<DataDir>,
    recorded_peers: Vec<String>,
    identity: Identity,
    reserve: DiskReserve,
    log: RaftLog,
    kv: SharedKv,
    clock_record: Option<ClockRecord>,
    other_cluster: Option<String>,
}

/// Entries that other nodes send for the shards led here.
type ForeignEntries = Vec<(Arc<Slot>, mpsc::Receiver<Foreign>)>;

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
        let repaired = damage::repair_if_requested(&data_dir, &config).await;
        let refusal = repaired.map_err(storage_failed)?;
        let data_dir = Arc::new(data_dir);
        let (opened, opening) = (data_dir.clone(), config.clone());
        let files = simulation_env::blocking(move || open_files(opened, &opening)).await;
        let started = match files.map_err(|error| StartError::Storage(error.to_string()))? {
            Ok(files) => Self::start_on(files, config.clone(), clock, observer).await,
            Err(error) => Err(error),
        };
        started.map_err(|error| match error {
            StartError::Damaged(damage) => damage::request_repair(&data_dir, &config, damage, refusal),
            error => error,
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
        let (inner, foreign) = assemble(files, config, clock, observer).await?;
        if let Some(incoming) = incoming {
            inner.serve_peers(incoming);
        }
        for (slot, received) in foreign {
            let stop = inner.lifecycle.stop.clone();
            let proposing = slot::run_foreign(slot, inner.clock.clone(), received, stop);
            inner.lifecycle.spawn(proposing);
        }
        let cluster = Cluster(inner.clone());
        if let Err(error) = inner.begin().await {
            cluster.shutdown().await;
            return Err(caused_by_damage(&inner.groups.log, error));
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
    let reserve = DiskReserve::new(&config.files, data_dir.path());
    reserve.release().map_err(storage_failed)?;
    let identity = data_dir.start_identity(config.shards).map_err(storage_failed)?;
    if identity.shards != config.shards {
        return Err(StartError::ShardsDiffer {
            found: identity.shards,
            configured: config.shards,
        });
    }
    let for_disk = LogOptions::for_disk(reserve.space().map_err(storage_failed)?.total_bytes);
    let options = LogOptions {
        file_bytes: for_disk.file_bytes.min(config.log_file_bytes),
        collect_bytes: for_disk.collect_bytes.min(config.log_collect_bytes),
        reserve: Some(reserve.clone()),
        sync: config.ack == AckLevel::QuorumSynced,
        writing: config.writing.clone(),
        on_fatal: config.on_fatal.clone(),
        ..for_disk
    };
    let log =
        RaftLog::open_on(&config.files, &data_dir.path().join("log"), options).map_err(storage_failed)?;
    let kv = config
        .files
        .open_kv(&data_dir.path().join("state"), STATE_CACHE_BYTES);
    let kv = kv.map_err(storage_failed)?;
    storage::finish_removals(&log, kv.as_ref()).map_err(storage_failed)?;
    let clock_record = data_dir.read_text(clock_record::FILE).map_err(storage_failed)?;
    Ok(Files {
        other_cluster: data_dir.read_text(other_cluster::FILE).map_err(storage_failed)?,
        recorded_peers: damage::recorded_peers(&data_dir).map_err(storage_failed)?,
        clock_record: clock_record.as_deref().and_then(ClockRecord::parse),
        data_dir,
        identity,
        reserve,
        log,
        kv,
    })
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
) -> Result<(Arc<Inner>, ForeignEntries), StartError> {
    let late = Arc::new(LateNode::default());
    let introducing = late.clone();
    let peers = config.peers.as_ref().map(|peers| {
        let introduce = Arc::new(move || introducing.introduction());
        Peers::new(peers.net.clone(), introduce)
    });
    let Identity {
        node_id, incarnation, ..
    } = files.identity;
    let shard_context = ShardContext {
        node_id,
        born: incarnation,
        bodies: Arc::new(Bodies::new(
            config.queue_memory_bytes,
            config.queue_memory_elsewhere.clone(),
        )),
        observer: observer.clone(),
        routes_generation: Arc::default(),
        kv: files.kv,
        far: late.clone(),
        runtime: tokio::runtime::Handle::current(),
        faults: config.faults,
    };
    let meta_log = files.log.group(META_GROUP).map_err(storage_failed)?;
    let volume = Arc::new(Volume::open(node_id, meta_log.clone()).map_err(storage_failed)?);
    let meta = open_meta(&shard_context, config.protocol)?;
    let meta = Group::start(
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
    let (slots, foreign) = make_slots(&config, node_id, first_life(incarnation));
    let inner = Arc::new(Inner {
        node_id,
        groups: Groups::new(meta, slots, files.log, shard_context).await?,
        identity: Arc::new(NodeIdentity::new(files.identity, files.data_dir)),
        membership: Membership::default(),
        health: Health::new(node_id),
        links: Links::new(node_id, peers),
        recorded_peers: files.recorded_peers,
        volume,
        other_cluster: OtherCluster::new(files.other_cluster),
        clock,
        announcer: Announcer::new(node_id),
        barrier: RouteBarrier::default(),
        remote_queues: RemoteQueues::default(),
        disk: Disk::new(files.reserve),
        observer,
        lifecycle: Lifecycle::default(),
        settings: settings::own(&config),
        config,
    });
    late.set(&inner);
    Ok((inner, foreign))
}

fn open_meta(context: &ShardContext, protocol: u32) -> Result<Arc<Meta>, StartError> {
    let machine = Meta::open(
        context.kv.clone(),
        META_GROUP,
        context.node_id,
        context.observer.clone(),
        context.routes_generation.clone(),
    );
    let machine = Arc::new(machine.map_err(storage_failed)?);
    protocol::check(machine.read(MetaState::protocol), protocol)?;
    Ok(machine)
}

fn make_slots(config: &Config, node_id: u64, life: u64) -> (Vec<Arc<Slot>>, ForeignEntries) {
    let mut foreign = Vec::new();
    let slots = (0..config.shards).map(|id| {
        let bytes_max = config.proposal_queue_bytes as usize;
        let proposer = Proposer::new(node_id, life, bytes_max, config.propose_timeout, config.faults);
        let (slot, received) = Slot::new(id, proposer, config.faults);
        let slot = Arc::new(slot);
        foreign.push((slot.clone(), received));
        slot
    });
    (slots.collect(), foreign)
}

impl Inner {
    fn serve_peers(self: &Arc<Self>, incoming: Box<dyn Incoming>) {
        let service: Arc<dyn PeerService> = Arc::new(Service(Arc::downgrade(self)));
        let (received, stop) = (self.links.received.clone(), self.lifecycle.stop.clone());
        let serving = transport::serve(incoming, service, received, stop);
        self.lifecycle.spawn(async move {
            if let Err(error) = serving.await {
                tracing::error!(%error, "the listener for cluster peers failed: restart this node");
            }
        });
    }

    /// Starts the groups and the background tasks.
    async fn begin(self: &Arc<Self>) -> Result<(), StartError> {
        let groups = &self.groups;
        let has_seeds = self
            .peer_config()
            .is_some_and(|peers| !peers.seeds.is_empty() || !self.recorded_peers.is_empty());
        if !groups.is_founded() && !has_seeds {
            self.form_without_seeds().await?;
        }
        if groups.is_founded() {
            self.check_other_cluster().await;
        }
        groups.meta.lead_if_alone().await?;
        let is_alone = groups.meta.is_only_replica().await?;
        self.spawn_proposers();
        if is_alone {
            self.begin_alone().await?;
        } else {
            for slot in groups.slots.iter().filter(|slot| groups.is_placed_here(slot.id)) {
                if self.erased_log(slot.id)?.is_none() {
                    self.start_replica(slot).await?;
                }
            }
        }
        self.spawn_tasks(has_seeds);
        Ok(())
    }

    fn spawn_proposers(&self) {
        for slot in self.groups.slots.iter() {
            let target = ShardTarget {
                slot: slot.clone(),
                clock: self.clock.clone(),
                node: self.node_id,
                peers: self.links.peers.clone(),
                reserve: self.disk.reserve.clone(),
            };
            let proposing = slot.proposer.clone().run(Arc::new(target));
            self.lifecycle.spawn_proposer(proposing);
        }
    }

    fn spawn_tasks(self: &Arc<Self>, has_seeds: bool) {
        let tasks = &self.lifecycle;
        if has_seeds {
            tasks.spawn(self.clone().run_formation());
        }
        if !self.is_alone() {
            self.announcer.announce_all();
        }
        if self.links.peers.is_some() {
            self.refresh_members();
            tasks.spawn(self.clone().run_greetings());
            tasks.spawn(self.clone().run_hand_over());
        }
        tasks.spawn(self.clone().run_lease());
        tasks.spawn(self.clone().run_fence());
        tasks.spawn(self.clone().run_watch());
        tasks.spawn(clock_record::run(
            self.clock.clone(),
            self.identity.clone(),
            tasks.stop.clone(),
        ));
        tasks.spawn(self.clone().run_measure());
        tasks.spawn(self.clone().run_disk());
        tasks.spawn(self.clone().run_damage());
        tasks.spawn(self.clone().run_announcer());
        tasks.spawn(self.clone().run_removals());
        tasks.spawn(self.clone().run_remote_queues());
        tasks.spawn(duties::meta::run(self.clone()));
        tasks.spawn(duties::shard::run(self.clone()));
        tasks.spawn(checkpointer::run_checkpoints(self.clone()));
    }

    /// Removes the routes of dead nodes from the table.
    async fn run_removals(self: Arc<Self>) {
        let machine = self.groups.meta.machine.clone();
        let stop = &self.lifecycle.stop;
        let _ = stop.run_until_cancelled(machine.run_removals()).await;
    }
}

/// The node, for parts that are made before it.
#[derive(Default)]
struct LateNode(OnceLock<Weak<Inner>>);

impl LateNode {
    fn set(&self, inner: &Arc<Inner>) {
        // `assemble` is the only caller, and calls it once.
        let _ = self.0.set(Arc::downgrade(inner));
    }

    fn get(&self) -> Option<Arc<Inner>> {
        self.0.get()?.upgrade()
    }

    fn introduction(&self) -> Introduction {
        self.get().map(|inner| inner.introduction()).unwrap_or_default()
    }
}

impl FarOwners for LateNode {
    fn leads(&self, shard: ShardId) -> bool {
        let inner = self.get();
        inner.is_some_and(|inner| {
            let slot = inner.groups.slot(shard);
            slot.is_some_and(|slot| slot.led_here().is_some())
        })
    }

    fn queues_grew(&self, shard: ShardId, sessions: Vec<(u64, Arc<str>)>) {
        let Some(inner) = self.get() else { return };
        let Some(peers) = &inner.links.peers else { return };
        let placed = inner.groups.read_meta(|state| state.replicas(shard).to_vec());
        let mut by_node: BTreeMap<u64, Vec<String>> = BTreeMap::new();
        for (node, client) in sessions {
            if !placed.contains(&node) {
                by_node.entry(node).or_default().push(client.to_string());
            }
        }
        for (node, clients) in by_node {
            let grew = call_request::Body::QueuesGrew(QueuesGrew {
                shard: u32::from(shard),
                clients,
            });
            let call = peers.call(node, Channel::Data, grew, NOTICE_WITHIN);
            // A lost notice is harmless: `run_remote_queues` polls every session.
            tokio::spawn(async move { drop(call.await) });
        }
    }

    fn is_alone(&self) -> bool {
        self.get().is_none_or(|inner| inner.is_alone())
    }
}
