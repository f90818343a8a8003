//! Publishers and subscribers behind a simulated load balancer that record every promise.

mod backlog;
mod commands;
mod expiry;
mod export;
mod flood;
mod gateway;
mod group;
mod limits;
mod mistake;
mod once;
mod order;
mod owners;
mod patterns;
mod picky;
mod rollout;
mod slow_devices;
mod sources;
mod streams;
mod tenants;
mod twins;
mod visits;
mod wills;
mod workers;

use std::sync::Arc;

use anyhow::{Context, Result};
use futures_util::future::OptionFuture;
use promises::{Clients, Run, Stream};
use tokio::sync::watch;

use crate::World;
use crate::dial::{dial_any, look, nowhere};
use backlog::Backlog;
use commands::Commands;
pub(crate) use commands::configure_commands;
use expiry::Expiry;
use export::Export;
pub(crate) use export::Warehouse;
pub use flood::Flood;
use gateway::Gateway;
use group::GroupLoad;
use limits::Limits;
pub use limits::QueueLimits;
use mistake::Mistake;
use once::Once;
use order::Order;
use owners::Owners;
pub(crate) use owners::{PUMP_USERS, configure_owners};
use patterns::Patterns;
pub use patterns::{patterns_are_found, subscribe_to_many};
use picky::Picky;
use rollout::Rollout;
use slow_devices::SlowDevices;
use sources::Sources;
pub(crate) use sources::{ORDERS, Upstream};
use streams::Streams;
use tenants::Tenants;
pub(crate) use tenants::configure_tenants;
pub(crate) use tenants::pools::{Hashing, Pools, SEPARATOR};
use twins::Twins;
use visits::Visits;
pub(crate) use visits::{STEP_TIMEOUT, visit_all};
use wills::Wills;
pub(crate) use wills::configure_wills;
use workers::Workers;

const RETAINED: [&str; 2] = ["state/0", "state/1"];

/// The features that a load uses besides persistent sessions and retained messages.
#[derive(Clone, Copy, Debug, Default)]
pub struct Features {
    /// Workers that come and go share messages with QoS 1 and 2.
    pub workers: bool,
    /// Devices with a will lose their connections. Some wills have a grace.
    pub wills: bool,
    /// Messages wait for absent sessions until the end.
    pub backlog: bool,
    /// New clients connect, subscribe and get a message from another node.
    pub visits: bool,
    /// Connections take a client id over from each other.
    pub twins: bool,
    /// Sessions, messages and wills have time limits.
    pub expiry: bool,
    /// Devices get retained messages page by page, across connections.
    pub rollout: bool,
    /// The workers of a durable group hang, crash, and return under other names.
    pub group: bool,
    /// A member has a small window and packet size, and refuses jobs.
    pub picky: bool,
    /// A declared stream and a declared group collect messages for readers that come late.
    pub streams: bool,
    /// Groups without workers exceed their own limit and the disk budget.
    pub limits: bool,
    /// Integrations republish messages, and export them to a target with outages. Presence events
    /// are on.
    pub export: bool,
    /// A consumer with offsets and a bridge bring retained messages in, and some are cancelled.
    pub sources: bool,
    /// A device mixes QoS 0 with QoS 1 and wills, for a slow subscriber.
    pub order: bool,
    /// Wrong access rules deny a device its subscription until the end.
    pub mistake: bool,
    /// A stored claim gains and loses a value, while its user keeps using the topics.
    pub owners: bool,
    /// Route patterns are found, so that the routes of the other features become keyed.
    pub patterns: bool,
    /// Commands have receipts and are cancelled, and timers are set, replaced and cancelled.
    pub commands: bool,
    /// A back end repeats commands that have idempotency keys.
    pub keys: bool,
    /// Long queues wait for a device on a slow line, and for one with little memory.
    pub slow_devices: bool,
    /// A gateway sends bursts of retained and plain messages, a few of them large.
    pub gateway: bool,
    /// Absent devices are sent more files than the smallest disk holds.
    pub flood: bool,
    /// A greedy tenant lives beside a modest one, and a third one is deleted.
    pub tenants: bool,
}

impl Features {
    /// All features that fit any cluster.
    pub const ALL: Self = Self {
        workers: true,
        wills: true,
        backlog: true,
        visits: true,
        twins: true,
        expiry: true,
        rollout: true,
        group: true,
        picky: true,
        streams: true,
        limits: true,
        export: true,
        sources: true,
        order: true,
        mistake: true,
        patterns: true,
        commands: true,
        keys: true,
        slow_devices: true,
        gateway: true,
        // It needs access rules.
        owners: false,
        // It needs small machines.
        flood: false,
        // It needs access rules, and changes the limits of all groups.
        tenants: false,
    };
}

/// A running load. `judge` ends it.
pub struct Load {
    world: Arc<World>,
    clients: Clients,
    workers: Option<Workers>,
    wills: Option<Wills>,
    backlog: Option<Backlog>,
    visits: Option<Visits>,
    twins: Option<Twins>,
    expiry: Option<Expiry>,
    rollout: Option<Rollout>,
    group: Option<GroupLoad>,
    picky: Option<Picky>,
    streams: Option<Streams>,
    limits: Option<Limits>,
    export: Option<Export>,
    sources: Option<Sources>,
    order: Option<Order>,
    mistake: Option<Mistake>,
    owners: Option<Owners>,
    patterns: Option<Patterns>,
    commands: Option<Commands>,
    once: Option<Once>,
    slow_devices: Option<SlowDevices>,
    gateway: Option<Gateway>,
    flood: Option<Flood>,
    tenants: Option<Tenants>,
}

/// A run behind the load balancer, and the sender that ends it.
fn balanced_run(world: &Arc<World>) -> (Run, watch::Sender<bool>) {
    let (stop, over) = watch::channel(false);
    let (_, address) = watch::channel(nowhere());
    let run = Run {
        dial: dial_any(world),
        pause: world.options.pause,
        ..Run::new(address, over)
    };
    (run, stop)
}

/// Starts a feature if it is chosen.
async fn start_if<T>(is_chosen: bool, start: impl Future<Output = Result<T>>) -> Result<Option<T>> {
    match is_chosen {
        true => start.await.map(Some),
        false => Ok(None),
    }
}

impl Load {
    /// Starts subscribers to all streams, one publisher for each stream, and a publisher of
    /// retained messages.
    pub async fn start(world: &Arc<World>, streams: &[Stream]) -> Result<Self> {
        let (run, stop) = balanced_run(world);
        let clients = Clients::start(|_| run.clone(), stop, streams, &RETAINED).await?;
        // The sessions of an earlier load may still exist.
        let (features, name) = (world.options.features, world.elapsed_ms());
        Ok(Self {
            world: world.clone(),
            clients,
            expiry: start_if(features.expiry, Expiry::start(world, name))
                .await
                .context("starting the time limits")?,
            workers: start_if(features.workers, Workers::start(world, name))
                .await
                .context("starting the workers")?,
            wills: start_if(features.wills, Wills::start(world, name))
                .await
                .context("starting the devices")?,
            backlog: start_if(features.backlog, Backlog::fill(world, name))
                .await
                .context("filling the backlog")?,
            rollout: start_if(features.rollout, Rollout::start(world, name))
                .await
                .context("starting the rollout")?,
            group: start_if(features.group, GroupLoad::start(world, name))
                .await
                .context("starting the group")?,
            picky: start_if(features.picky, Picky::start(world, name))
                .await
                .context("starting the picky member")?,
            streams: start_if(features.streams, Streams::start(world, name))
                .await
                .context("starting the streams")?,
            limits: start_if(features.limits, Limits::start(world, name))
                .await
                .context("declaring the limited groups")?,
            export: start_if(features.export, Export::start(world, name))
                .await
                .context("starting the export")?,
            sources: start_if(features.sources, Sources::start(world, name))
                .await
                .context("starting the sources")?,
            order: start_if(features.order, Order::start(world, name))
                .await
                .context("starting the slow subscriber")?,
            mistake: start_if(features.mistake, Mistake::start(world, name))
                .await
                .context("setting the wrong rules")?,
            owners: start_if(features.owners, Owners::start(world, name))
                .await
                .context("giving the pump to its owner")?,
            patterns: start_if(features.patterns, Patterns::start(world, name))
                .await
                .context("subscribing the gateway")?,
            commands: start_if(features.commands, Commands::start(world, name))
                .await
                .context("starting the commands")?,
            once: start_if(features.keys, Once::start(world, name))
                .await
                .context("starting the commands with keys")?,
            slow_devices: start_if(features.slow_devices, SlowDevices::start(world, name))
                .await
                .context("filling the queues of slow devices")?,
            gateway: start_if(features.gateway, Gateway::start(world, name))
                .await
                .context("subscribing the back ends")?,
            flood: start_if(features.flood, Flood::start(world, name))
                .await
                .context("subscribing the displays")?,
            tenants: start_if(features.tenants, Tenants::start(world, name))
                .await
                .context("starting the tenants")?,
            visits: features.visits.then(|| Visits::start(world)),
            twins: features.twins.then(|| Twins::start(world, name)),
        })
    }

    /// The time from which on all visits between these nodes were served within a second.
    pub(crate) fn prompt_since_ms(&self, nodes: &[usize]) -> Option<u64> {
        self.visits.as_ref().map(|visits| visits.prompt_since_ms(nodes))
    }

    /// Checks that the sources go on, although a node is sick.
    pub(crate) async fn check_sources(&self) -> Result<()> {
        match &self.sources {
            Some(sources) => sources.check_progress().await,
            None => Ok(()),
        }
    }

    /// Ends the load and checks every promise.
    pub async fn judge(self) -> Result<()> {
        let run = self.clients.run().clone();
        let (acknowledged, _) = run.history().totals();
        self.world
            .note(format_args!("the load ends with {acknowledged} acknowledged"));
        let look_at_retained = async |run: &Run| -> Result<()> {
            for topic in RETAINED {
                for node in self.world.installed() {
                    let found = look(node, topic).await?;
                    run.history().found_retained(topic, found);
                }
            }
            Ok(())
        };
        self.visits.map(Visits::judge).transpose()?;
        self.twins.map(Twins::judge).transpose()?;
        tokio::try_join!(
            biased;
            async { OptionFuture::from(self.commands.map(Commands::judge)).await.transpose() },
            async { OptionFuture::from(self.expiry.map(Expiry::judge)).await.transpose() },
            self.clients.judge(look_at_retained),
            async { OptionFuture::from(self.workers.map(Workers::judge)).await.transpose() },
            async { OptionFuture::from(self.wills.map(Wills::judge)).await.transpose() },
            async { OptionFuture::from(self.backlog.map(Backlog::judge)).await.transpose() },
            async { OptionFuture::from(self.rollout.map(Rollout::judge)).await.transpose() },
            async { OptionFuture::from(self.group.map(GroupLoad::judge)).await.transpose() },
            async { OptionFuture::from(self.picky.map(Picky::judge)).await.transpose() },
            async { OptionFuture::from(self.streams.map(Streams::judge)).await.transpose() },
            async { OptionFuture::from(self.limits.map(Limits::judge)).await.transpose() },
            async { OptionFuture::from(self.export.map(Export::judge)).await.transpose() },
            async { OptionFuture::from(self.sources.map(Sources::judge)).await.transpose() },
            async { OptionFuture::from(self.order.map(Order::judge)).await.transpose() },
            async { OptionFuture::from(self.mistake.map(Mistake::judge)).await.transpose() },
            async { OptionFuture::from(self.owners.map(Owners::judge)).await.transpose() },
            async { OptionFuture::from(self.patterns.map(Patterns::judge)).await.transpose() },
            async { OptionFuture::from(self.once.map(Once::judge)).await.transpose() },
            async { OptionFuture::from(self.slow_devices.map(SlowDevices::judge)).await.transpose() },
            async { OptionFuture::from(self.gateway.map(Gateway::judge)).await.transpose() },
            async { OptionFuture::from(self.flood.map(Flood::judge)).await.transpose() },
            async { OptionFuture::from(self.tenants.map(Tenants::judge)).await.transpose() },
        )?;
        let (acknowledged, received) = run.history().totals();
        self.world
            .note(format_args!("{acknowledged} acknowledged, {received} delivered"));
        Ok(())
    }
}
