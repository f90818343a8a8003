//! A simulated machine: a disk, a clock, and the node that runs on it until it crashes.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use broker::auth::gate::Gates;
use broker::config;
use broker::operator::Operator;
use broker::{Broker, BrokerError};
use cluster::proto::{ForwardMessage, ShareMember};
use cluster::{
    Clock, Cluster, Epoch, Kicked, KickedBy, NodeId, Observer, PeerConfig, RecoverError, ShardId, StartError,
    SurvivingDisk,
};
use futures_util::future::BoxFuture;
use integrations::{Definition, Integrations};
use parking_lot::Mutex;
use simulated_disk::SimulatedDisk;
use storage::{Files, LogOptions, OnFatal, Turn, Writing};
use tokio::sync::Notify;
use tokio::time::Instant;
use turmoil::net::TcpListener;

use crate::Damage;
use crate::authenticator::RulesOnly;
use crate::clock::SimulatedClock;
use crate::digest::Digested;
use crate::firewall::Firewall;
use crate::layout_2;
use crate::load::{
    ORDERS, Pools, Upstream, Warehouse, configure_commands, configure_tenants, configure_wills,
};
use crate::net::SimulatedNet;
use crate::simulation::{MachineSize, Options};
use crate::slow_line;
use crate::uplink::Uplink;

/// Port for MQTT clients.
pub(crate) const MQTT_PORT: u16 = 1883;
const PEER_PORT: u16 = 7883;
const DATA_DIR: &str = "/data";
/// Time that a sync of a normal disk takes.
const SYNC: Duration = Duration::from_micros(300);
/// The budget of a machine without a size. A node without any would measure the real process.
const AMPLE_MEMORY_MIB: u64 = 4096;
const LOOK: Duration = Duration::from_millis(10);
const STALL_LOOK: Duration = Duration::from_millis(500);

pub(crate) fn name(number: usize) -> String {
    format!("node-{number}")
}

/// The configuration that a machine's node reads at its next start.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The machine runs a node, and the load balancer sends clients to it.
    pub is_installed: bool,
    /// The name of the node.
    pub name: String,
    /// The zone of the node; may be empty.
    pub zone: &'static str,
    /// Port for other nodes.
    pub peer_port: u16,
    /// Addresses of the seeds.
    pub seeds: Vec<String>,
    /// Time for which the node serves clients without hearing from a leader.
    pub lease: Duration,
    /// Time after which a silent node is declared down.
    pub down_after: Duration,
    /// Replicas of each shard.
    pub replication_factor: usize,
    /// Clients need a tenant. Those of a `Load` have none.
    pub has_tenants: bool,
}

impl Setup {
    /// A first node without others has no seeds.
    fn first(number: usize, options: &Options) -> Self {
        let founders = options.nodes - options.spare;
        let seeds = (1..=founders).filter(|_| options.spare == 0 || founders > 1);
        Self {
            is_installed: number <= founders,
            name: name(number),
            zone: options.zones.get(number - 1..number).unwrap_or_default(),
            peer_port: PEER_PORT,
            seeds: seeds.map(|seed| format!("{}:{PEER_PORT}", name(seed))).collect(),
            lease: options.lease,
            down_after: options.down_after,
            replication_factor: 3,
            has_tenants: false,
        }
    }
}

/// Work that runs on a machine, with its clock and its network.
pub(crate) type Job = Box<dyn FnOnce(Operator) -> BoxFuture<'static, ()> + Send>;

/// The parts of a node that survive its crashes, and its state as tests see it.
pub(crate) struct Machine {
    pub(crate) number: usize,
    pub(crate) size: Option<MachineSize>,
    options: Options,
    warehouse: Arc<Warehouse>,
    upstream: Arc<Upstream>,
    pools: Arc<Pools>,
    pub(crate) setup: Mutex<Setup>,
    pub(crate) jobs: Mutex<Vec<Job>>,
    disk: Mutex<SimulatedDisk>,
    /// The last copy of the volume.
    copy: Mutex<Option<SimulatedDisk>>,
    pub(crate) clock: Arc<SimulatedClock>,
    pub(crate) firewall: Firewall,
    pub(crate) sent_bytes: Arc<AtomicU64>,
    /// Time that a sync takes.
    pub(crate) sync_us: Arc<AtomicU64>,
    pub(crate) ready: AtomicBool,
    pub(crate) running: AtomicBool,
    pub(crate) cluster: Mutex<Option<Cluster>>,
    /// Node id; 0 before the first start.
    pub(crate) id: AtomicU64,
    /// Asks the node to stop normally.
    pub(crate) stop: Notify,
    /// The node has ended, and asks to be started again.
    pub(crate) restarts: AtomicBool,
    /// A test has damaged the node's files.
    was_damaged: AtomicBool,
    wipes: AtomicU64,
    /// Reason why the node stopped by itself. No fault may cause this.
    pub(crate) failure: Arc<Mutex<Option<String>>>,
}

impl Machine {
    pub(crate) fn new(
        number: usize,
        options: &Options,
        elapsed_ms: Arc<AtomicU64>,
        warehouse: Arc<Warehouse>,
        upstream: Arc<Upstream>,
        pools: Arc<Pools>,
    ) -> Self {
        let machine = Self {
            number,
            size: options.size_of(number),
            options: options.clone(),
            warehouse,
            upstream,
            pools,
            setup: Mutex::new(Setup::first(number, options)),
            jobs: Mutex::default(),
            disk: Mutex::new(SimulatedDisk::new(0)),
            copy: Mutex::new(None),
            clock: Arc::new(SimulatedClock {
                elapsed_ms,
                ahead_ms: AtomicI64::new(0),
            }),
            firewall: Firewall::default(),
            sent_bytes: Arc::default(),
            sync_us: Arc::new(AtomicU64::new(SYNC.as_micros() as u64)),
            ready: AtomicBool::new(false),
            running: AtomicBool::new(false),
            cluster: Mutex::new(None),
            id: AtomicU64::new(0),
            stop: Notify::new(),
            restarts: AtomicBool::new(false),
            was_damaged: AtomicBool::new(false),
            wipes: AtomicU64::new(0),
            failure: Arc::default(),
        };
        machine.wipe();
        machine
    }

    /// Replaces the disk by an empty one.
    pub(crate) fn wipe(&self) {
        let wipes = self.wipes.fetch_add(1, Ordering::Relaxed);
        let disk = SimulatedDisk::new(self.options.seed ^ (self.number as u64) << 32 ^ wipes << 48);
        disk.set_forgetful(self.options.forgetful_disks);
        if let Some(size) = self.size {
            disk.set_capacity(size.disk_mib << 20);
        }
        *self.disk.lock() = disk;
    }

    pub(crate) fn copy_disk(&self) {
        let copy = self.disk.lock().copy();
        *self.copy.lock() = Some(copy);
    }

    /// Replaces the volume by its last copy.
    pub(crate) fn restore_disk(&self) {
        if let Some(copy) = self.copy.lock().take() {
            *self.disk.lock() = copy;
        }
    }

    /// Cuts the power. The node's tasks must be dropped afterwards.
    pub(crate) fn lose_power(&self) {
        self.disk.lock().crash();
        self.running.store(false, Ordering::Relaxed);
        self.gone();
    }

    fn gone(&self) {
        self.ready.store(false, Ordering::Relaxed);
        *self.cluster.lock() = None;
        self.jobs.lock().clear();
    }

    fn net(&self) -> SimulatedNet {
        SimulatedNet {
            firewall: self.firewall.clone(),
            uplink: Uplink::new(self.options.line_mbit, self.sent_bytes.clone()),
        }
    }

    pub(crate) fn peer_address(&self) -> String {
        format!("{}:{}", name(self.number), self.setup.lock().peer_port)
    }

    /// Does what `flotilla recover` does, while the node is not running.
    pub(crate) fn recover(&self) -> Result<(), RecoverError> {
        let options = LogOptions {
            writing: Writing::at_once(),
            ..LogOptions::default()
        };
        let files = Files::from(&*self.disk.lock());
        SurvivingDisk::open_on(&files, Path::new(DATA_DIR), options)?
            .recover(&[])
            .map(drop)
    }

    /// Stores the bodies as layout 2 did, while the node is not running. Returns their number.
    pub(crate) fn revert_to_layout_2(&self) -> anyhow::Result<usize> {
        let files = Files::from(&*self.disk.lock());
        layout_2::revert(&files, Path::new(DATA_DIR))
    }

    pub(crate) fn damage(&self, damage: Damage) {
        self.was_damaged.store(true, Ordering::Relaxed);
        let disk = self.disk.lock();
        let mut files = disk.files(&Path::new(DATA_DIR).join("log"));
        files.retain(|path| path.extension().is_some_and(|end| end == "raftlog"));
        let newest = files.last().expect("the node has run");
        let bytes = disk.read(newest).expect("the file was just listed");
        let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
        let damaged = match damage {
            Damage::CutLog => disk.cut(newest, used / 2),
            Damage::FlippedBits => (100..used)
                .step_by(37)
                .try_for_each(|offset| disk.damage(newest, offset)),
            Damage::LostBodies => return disk.lose_bodies(),
        };
        damaged.expect("the file was just read");
    }

    pub(crate) fn leave_free(&self, left_bytes: Option<u64>) {
        self.disk.lock().leave_free(left_bytes);
    }

    pub(crate) fn slow_disk(&self, sync: Option<Duration>) {
        let sync = sync.unwrap_or(SYNC);
        self.sync_us.store(sync.as_micros() as u64, Ordering::Relaxed);
    }

    /// A repair must not hide a fault by which the node has damaged its own files.
    fn restart_for_repair(&self) -> turmoil::Result {
        if !self.was_damaged.load(Ordering::Relaxed) {
            return Err(format!("{} has damaged its own files", name(self.number)).into());
        }
        self.restarts.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Runs the node from its start to its end.
    pub(crate) async fn run(self: Arc<Self>) -> turmoil::Result {
        if !self.setup.lock().is_installed {
            return Ok(());
        }
        self.running.store(true, Ordering::Relaxed);
        let started = self.start().await;
        if let Err(BrokerError::Cluster(StartError::Repairable(_))) = started {
            return self.restart_for_repair();
        }
        let broker = started.map_err(|error| format!("{} did not start: {error}", name(self.number)))?;
        *self.cluster.lock() = Some(broker.cluster());
        self.id.store(broker.node_id().0, Ordering::Relaxed);
        let listener = TcpListener::bind((IpAddr::V4(Ipv4Addr::UNSPECIFIED), MQTT_PORT)).await?;
        let slow_listener = TcpListener::bind((IpAddr::V4(Ipv4Addr::UNSPECIFIED), slow_line::PORT)).await?;
        let integrations = Integrations::new(broker.operator());
        integrations.configure(self.definitions());
        let mut restart = pin!(broker.cluster().restart_requested());
        loop {
            self.ready.store(broker.is_ready(), Ordering::Relaxed);
            for job in std::mem::take(&mut *self.jobs.lock()) {
                tokio::spawn(job(broker.operator()));
            }
            tokio::select! {
                biased;
                accepted = listener.accept() => {
                    let (stream, peer) = accepted?;
                    broker.serve_stream(Digested::new(stream)?, peer, "simulated");
                }
                accepted = slow_listener.accept() => {
                    let (stream, peer) = accepted?;
                    broker.serve_stream(slow_line::before(Digested::new(stream)?), peer, "simulated");
                }
                () = tokio::time::sleep(LOOK) => {}
                () = &mut restart => {
                    self.gone();
                    integrations.shutdown().await;
                    broker.shutdown().await;
                    return self.restart_for_repair();
                }
                () = self.stop.notified() => {
                    self.gone();
                    integrations.shutdown().await;
                    broker.shutdown().await;
                    self.running.store(false, Ordering::Relaxed);
                    return Ok(());
                }
            }
        }
    }

    fn definitions(&self) -> Vec<Definition> {
        let mut definitions = Vec::new();
        if self.options.features.export {
            definitions.extend(self.warehouse.definitions());
        }
        if self.options.features.sources {
            definitions.extend(self.upstream.definitions());
        }
        if self.options.features.tenants {
            definitions.push(self.pools.definition());
        }
        definitions
    }

    async fn start(&self) -> Result<Broker, BrokerError> {
        let mut config = config::Config::default();
        config.listeners.clear();
        config.node.name = self.setup.lock().name.clone();
        config.node.data_dir = PathBuf::from(DATA_DIR);
        config.storage.shards = self.options.shards.into();
        config.durability.ack = self.options.ack;
        let memory_mib = self.size.map_or(AMPLE_MEMORY_MIB, |size| size.memory_mib);
        config.overload.memory_max = config::ByteSize::from_mib(memory_mib);
        config.mqtt.shared_prefer_connected = self.options.prefers_connected;
        if self.options.has_fault_codes {
            config.mqtt.fault_codes_for = vec!["*".to_owned()];
        }
        if let Some(messages) = self.options.in_flight_min {
            config.limits.in_flight_min = messages;
        }
        if let Some(seconds) = self.options.session_expiry_max_s {
            config.limits.session_expiry_max = Some(broker::config::TimeSpan::from_secs(seconds));
        }
        config.mqtt.presence_events = self.options.features.export;
        config.mqtt.delayed_messages |= self.options.features.keys;
        if self.options.features.commands {
            configure_commands(&mut config.mqtt);
        }
        if self.options.features.owners {
            crate::load::configure_owners(&mut config);
        }
        if self.options.features.sources {
            config.mqtt.receipts.push(ORDERS.to_owned());
        }
        if self.options.features.wills {
            configure_wills(&mut config.mqtt);
        }
        let queues = self.options.queues;
        config.queues.messages_max = queues.messages_max;
        config.queues.disk_bytes_max = config::ByteSize::from_bytes(queues.disk_bytes_max.unwrap_or(0));
        if queues.drops_new {
            config.queues.when_full = Some(config::WhenFull::DropNew);
        }
        if self.setup.lock().has_tenants {
            config.tenants.from = vec![config::TenantSource::Claim];
        }
        if self.options.features.tenants {
            configure_tenants(&mut config, &self.options);
        }
        let clock = self.clock.clone();
        let gate = Gates::open(&config, clock.clone())
            .map_err(|problems| BrokerError::Access(format!("{problems:?}")))?;
        let authenticator = Arc::new(RulesOnly(gate, self.pools.hashing(self.options.mixes_logins)));
        let open = |config, clock: Arc<dyn Clock>, observer: Arc<dyn Observer>| {
            let observer: Arc<dyn Observer> = match self.options.deaf {
                true => Arc::new(Deaf(observer)),
                false => observer,
            };
            Cluster::start(self.cluster_config(config), clock, observer)
        };
        Broker::start_on(config, authenticator, clock, Box::new(open)).await
    }

    fn cluster_config(&self, config: cluster::Config) -> cluster::Config {
        let own = self.peer_address();
        let setup = self.setup.lock().clone();
        let failure = self.failure.clone();
        let sync_us = self.sync_us.clone();
        cluster::Config {
            files: Files::from(&*self.disk.lock()),
            writing: Writing::Turns(Arc::new(move |turn: Turn| {
                let (sync_us, begun) = (sync_us.clone(), Instant::now());
                let left = move || {
                    Duration::from_micros(sync_us.load(Ordering::Relaxed)).checked_sub(begun.elapsed())
                };
                tokio::spawn(async move {
                    // A hanging sync ends when the disk recovers.
                    while let Some(left) = left().filter(|left| !left.is_zero()) {
                        tokio::time::sleep(left.min(STALL_LOOK)).await;
                    }
                    turn.write();
                });
            })),
            on_fatal: OnFatal::call(move |reason| {
                failure.lock().get_or_insert_with(|| reason.to_owned());
            }),
            peers: Some(PeerConfig {
                expect: setup.seeds.len(),

                seeds: setup.seeds,
                lease: setup.lease,
                down_after: setup.down_after,
                replication_factor: setup.replication_factor,
                replace_after: self.options.replace_after,
                ..PeerConfig::new(Arc::new(self.net()), &own)
            }),
            faults: self.options.faults,
            zone: setup.zone.to_owned(),
            // Small, so that segments fill up and are compacted.
            segment_bytes: 4 << 10,
            checkpoint_interval: self.options.checkpoint_interval,
            wipe_after: (self.options.wipe_interval, self.options.wipe_interval),
            verify_after: (self.options.verify_interval, self.options.verify_interval),
            ..config
        }
    }
}

/// Fault injection: keeps the node from hearing that a session has another owner.
struct Deaf(Arc<dyn Observer>);

impl Observer for Deaf {
    fn outbox_ready(&self, shard: ShardId) {
        self.0.outbox_ready(shard);
    }
    fn share_member(&self, filter: &str, member: &ShareMember, added: bool) {
        self.0.share_member(filter, member, added);
    }
    fn owner_lost(&self, _: &str, _: Epoch) {}
    fn session_ended(&self, client: &str, reason: cluster::EndReason) {
        self.0.session_ended(client, reason);
    }
    fn dropped(&self, reason: cluster::DropReason, receiver: &cluster::DropReceiver, count: u64) {
        self.0.dropped(reason, receiver, count);
    }
    fn forwarded(&self, from: NodeId, messages: Vec<ForwardMessage>) {
        self.0.forwarded(from, messages);
    }
    fn kick(&self, _: &str, _: Epoch, _: KickedBy) -> Option<Kicked> {
        None
    }
    fn fenced(&self) {
        self.0.fenced();
    }

    fn resumed(&self) {
        self.0.resumed();
    }
}
