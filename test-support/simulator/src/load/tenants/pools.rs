//! The greedy tenant logs in without a pause, and its part of a shared target is slow. The modest
//! tenant's logins and alarms must not wait behind that.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use admission::{CONNECT_WAIT, Priority, Queue};
use anyhow::{Context, Result, ensure};
use broker::config::Integration;
use cluster::TenantKey;
use futures_util::future::BoxFuture;
use harness::{ConnectOptions, Message};
use integrations::{Definition, Outcome, Target};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::{World, connect, connect_at_last, wait_until};

/// Separates the tenant from the rest of a user name whose login takes the time of a hash.
pub(crate) const SEPARATOR: &str = "~";
const HASH_TIME: Duration = Duration::from_millis(200);
const GREEDY_DEVICES: usize = 8;
const SLOW_REQUEST: Duration = Duration::from_secs(5);
const ALARMS: usize = 8;
const PAUSE: Duration = Duration::from_millis(500);
const LIMIT: Duration = Duration::from_secs(120);
/// The node at which both tenants log in.
const NODE: usize = 1;

/// The observations of the logins and the target, on all nodes.
#[derive(Default)]
pub(crate) struct Pools(Mutex<Seen>);

#[derive(Default)]
struct Seen {
    greedy_logins: usize,
    /// The number of greedy logins that each login of a modest tenant has waited for.
    waits: Vec<usize>,
    slow_requests: usize,
    /// The topics of the modest tenants' alarms.
    alarms: BTreeSet<String>,
    /// Whether one of them has arrived while a greedy tenant's request was open.
    has_passed: bool,
}

/// One node's thread for password hashes.
pub(crate) struct Hashing {
    thread: Queue<TenantKey>,
    pools: Arc<Pools>,
    /// Fault injection: all logins wait in one line.
    mixes_tenants: bool,
}

struct Webhook(Arc<Pools>);

/// An open request of a greedy tenant. A crash ends it too.
struct SlowRequest<'a>(&'a Pools);

fn is_greedy(name: &str) -> bool {
    name.starts_with("greedy")
}

impl Pools {
    pub(crate) fn definition(self: &Arc<Self>) -> Definition {
        let entry = Integration {
            from: vec!["+/alarms/#".to_owned()],
            partitions: 1,
            ..Integration::default()
        };
        let pools = Arc::clone(self);
        let open = move || Box::new(Webhook(Arc::clone(&pools))) as Box<dyn Target>;
        Definition::with_target("alarms", &entry, Box::new(open))
    }

    pub(crate) fn hashing(self: &Arc<Self>, mixes_tenants: bool) -> Hashing {
        Hashing {
            thread: Queue::new(1, 1000, CONNECT_WAIT),
            pools: Arc::clone(self),
            mixes_tenants,
        }
    }
}

impl Hashing {
    pub(crate) async fn hash(&self, user: &str, tenant: TenantKey) {
        let line = if self.mixes_tenants {
            TenantKey::NONE
        } else {
            tenant
        };
        let before = self.pools.0.lock().greedy_logins;
        let _turn = self.thread.turn(line, Priority::Begun).await;
        sleep(HASH_TIME).await;
        let seen = &mut *self.pools.0.lock();
        if is_greedy(user) {
            seen.greedy_logins += 1;
        } else {
            seen.waits.push(seen.greedy_logins - before);
        }
    }
}

impl Target for Webhook {
    fn batch_max(&self) -> usize {
        50
    }

    fn serves_tenants_apart(&self) -> bool {
        true
    }

    fn send<'a>(&'a self, batch: &'a [Arc<integrations::Message>]) -> BoxFuture<'a, Vec<Outcome>> {
        Box::pin(async move {
            let topics = batch.iter().map(|message| &message.publication.topic);
            if topics.clone().any(|topic| is_greedy(topic)) {
                self.0.0.lock().slow_requests += 1;
                let _request = SlowRequest(&self.0);
                sleep(SLOW_REQUEST).await;
            }
            let mut seen = self.0.0.lock();
            for topic in topics.filter(|topic| !is_greedy(topic)) {
                seen.has_passed |= seen.slow_requests > 0;
                seen.alarms.insert(topic.clone());
            }
            vec![Outcome::Done; batch.len()]
        })
    }
}

impl Drop for SlowRequest<'_> {
    fn drop(&mut self) {
        self.0.0.lock().slow_requests -= 1;
    }
}

fn login(tenant: &str, device: usize) -> ConnectOptions {
    ConnectOptions::v5(format!("sensor {device}")).credentials(&format!("{tenant}{SEPARATOR}sensor"), b"x")
}

/// Starts the greedy tenant's devices. Each logs in and sends an alarm, again and again.
pub(super) fn start_storm(world: &Arc<World>, greedy: &str) -> JoinSet<()> {
    let device = |number| {
        let (world, options) = (world.clone(), login(greedy, number));
        async move {
            loop {
                if let Ok((mut client, _)) = connect(node(&world), options.clone()).await {
                    // The next connection goes on after a fault.
                    let _ = client.publish(Message::new("alarms", "smoke").qos(1)).await;
                }
                sleep(HASH_TIME).await;
            }
        }
    };
    (0..GREEDY_DEVICES).map(device).collect()
}

fn node(world: &World) -> usize {
    let ready = world.nodes().into_iter().find(|node| world.is_ready(*node));
    ready.unwrap_or(NODE)
}

/// Lets the modest tenant log in and send alarms during the storm, and judges their waits.
pub(super) async fn judge(world: &World, modest: &str) -> Result<()> {
    let seen = || world.pools.0.lock();
    let is_slow = || seen().slow_requests > 0;
    wait_until("the greedy tenant's target is slow", LIMIT, is_slow).await?;
    let earlier = seen().waits.len();
    for number in 0..ALARMS {
        let mut client = connect_at_last(node(world), login(modest, number)).await?;
        let answer = client
            .publish(Message::new(&format!("alarms/{number}"), "smoke").qos(1))
            .await?;
        ensure!(
            !answer.is_error(),
            "the modest tenant's alarm is refused: {answer:?}"
        );
        sleep(PAUSE).await;
    }
    let mut waits = seen().waits[earlier..].to_vec();
    waits.sort_unstable();
    let median = *waits.get(waits.len() / 2).context("no login was hashed")?;
    ensure!(
        median <= 2,
        "the modest tenant's logins wait for {waits:?} others"
    );
    let has_all = || {
        seen()
            .alarms
            .iter()
            .filter(|topic| topic.starts_with(modest))
            .count()
            == ALARMS
    };
    wait_until("the modest tenant's alarms have arrived", LIMIT, has_all).await?;
    ensure!(
        seen().has_passed,
        "the modest tenant's alarms wait for the slow target"
    );
    Ok(())
}
