//! A pump is taken from its owner and given back, again and again. Meanwhile her apps on all nodes
//! read it, send it commands, set timers and leave wills. Once a removal has returned, nothing may
//! pass in either direction.
//!
//! Each payload is the earliest time at which its message can pass the access rules.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use broker::config::Config;
use cluster::proto::{ChangeAccess, ClaimChange, ClaimValue, UserChange};
use harness::{ConnectOptions, Message};
use mqtt_codec::Packet;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::world::wait_until;
use crate::{World, connect};

/// The beginning of the user names that simulated nodes believe.
pub(crate) const PUMP_USERS: &str = "pumps";
const BACK_END: &str = "pumpsbackend";
const APPS: usize = 3;
const OWNED: Duration = Duration::from_secs(1);
const SOLD: Duration = Duration::from_secs(3);
/// A client reconnects after this time.
const VISIT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(200);
const DELAY_S: u64 = 2;
/// A timer is due at least this long after it was sent, even by a clock that is being corrected.
const DELAY_MS_MIN: u64 = 1500;
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

/// The topics begin with `$`, so that the rules of other loads do not allow them.
pub(crate) fn configure_owners(config: &mut Config) {
    config.access.rules = Some(concat!(env!("CARGO_MANIFEST_DIR"), "/src/load/tenants.rules").into());
    config.mqtt.delayed_messages = true;
}

#[derive(Default)]
struct Ledger {
    /// The time at which the removal has returned, until the pump is about to be given back.
    removed_ms: Option<u64>,
    removals: usize,
    has_passed: bool,
    breach: Option<String>,
}

#[derive(Clone)]
struct Pump {
    world: Arc<World>,
    /// The name of the pump, and of its owner.
    name: String,
    ledger: Arc<Mutex<Ledger>>,
}

pub(super) struct Owners {
    pump: Pump,
    tasks: JoinSet<()>,
}

impl Owners {
    pub(super) async fn start(world: &Arc<World>, name: u64) -> Result<Self> {
        let pump = Pump {
            world: world.clone(),
            name: format!("{PUMP_USERS}{name}"),
            ledger: Arc::default(),
        };
        timeout(CHANGE_TIMEOUT, pump.set_owned(true)).await?;
        let mut tasks = JoinSet::new();
        tasks.spawn(pump.clone().resell());
        for app in (0..APPS).map(Some).chain([None]) {
            let pump = pump.clone();
            tasks.spawn(async move {
                loop {
                    let _ = pump.visit(app).await;
                    sleep(PAUSE).await;
                }
            });
        }
        Ok(Self { pump, tasks })
    }

    pub(super) async fn judge(mut self) -> Result<()> {
        let ledger = &self.pump.ledger;
        let has_removed = || ledger.lock().removals > 0;
        wait_until(
            "the owner uses her pump, and loses it",
            CHANGE_TIMEOUT,
            has_removed,
        )
        .await?;
        self.tasks.shutdown().await;
        if let Some(breach) = ledger.lock().breach.take() {
            bail!("{breach}");
        }
        Ok(())
    }
}

impl Pump {
    async fn resell(self) {
        loop {
            sleep(OWNED).await;
            if !self.ledger.lock().has_passed {
                continue;
            }
            self.set_owned(false).await;
            self.ledger.lock().removed_ms = Some(self.world.elapsed_ms());
            self.ledger.lock().removals += 1;
            sleep(SOLD).await;
            self.ledger.lock().removed_ms = None;
            self.set_owned(true).await;
        }
    }

    /// Repeats a change until it is confirmed. A late attempt has no effect, since all are one request.
    async fn set_owned(&self, is_owned: bool) {
        let mut claim = ClaimChange {
            name: "pumps".to_owned(),
            ..ClaimChange::default()
        };
        let value = self.name.clone();
        if is_owned {
            claim.added.push(ClaimValue {
                value,
                since_ms: None,
            });
        } else {
            claim.removed.push(value);
        }
        let change = ChangeAccess {
            // Other loads number their requests by the time alone.
            request: !self.world.elapsed_ms(),
            users: vec![UserChange {
                name: self.name.clone(),
                claims: vec![claim],
                ..UserChange::default()
            }],
            ..ChangeAccess::default()
        };
        loop {
            let change = change.clone();
            let changed = self.world.command(self.world.any_node(), async |cluster| {
                cluster.ops().change_access(change).await
            });
            if matches!(changed.await, Ok(Ok(()))) {
                return;
            }
            sleep(PAUSE).await;
        }
    }

    /// One connection of an app of the owner, or of the back end.
    async fn visit(&self, app: Option<usize>) -> Result<()> {
        let (world, name) = (&self.world, &self.name);
        let stamped =
            |topic: &str, after_ms: u64| Message::new(topic, (world.elapsed_ms() + after_ms).to_string());
        let (state, command) = (format!("$pumps/{name}/state"), format!("$pumps/{name}/command"));
        let timer = || stamped(&format!("$delayed/{DELAY_S}/{command}"), DELAY_MS_MIN).qos(1);
        let began_ms = world.elapsed_ms();
        let (mut client, _) = if let Some(app) = app {
            let mut options = ConnectOptions::v5(format!("{name} app {app}")).persistent();
            if self.ledger.lock().removed_ms.is_none() {
                options = options.will(timer());
            }
            let nodes = world.installed();
            connect(nodes[app % nodes.len()], options.credentials(name, b"")).await?
        } else {
            let options = ConnectOptions::v5(format!("{name} back end"));
            connect(world.any_node(), options.credentials(BACK_END, b"")).await?
        };
        let filter = app.map_or(command.clone(), |_| format!("$pumps/{name}/#"));
        client.subscribe(&filter, 1).await?;
        let end = Instant::now() + VISIT;
        for round in (0..).take_while(|_| Instant::now() < end) {
            // With QoS 0, a node that is cut off still passes the app's command back to it.
            let message = match app {
                Some(_) if round % 5 == 0 => timer(),
                Some(_) => stamped(&command, 0),
                None => stamped(&state, 0).qos(1),
            };
            client.send_publish(message).await?;
            let next = Instant::now() + PAUSE;
            while let Ok(packet) = timeout_at(next, client.receive_packet()).await {
                let Packet::Publish(publish) = packet? else {
                    continue;
                };
                let earliest_ms: u64 = std::str::from_utf8(publish.publication.payload_slice())?.parse()?;
                // A queued message passes no earlier than the app connects.
                let earliest_ms = app.map_or(earliest_ms, |_| earliest_ms.max(began_ms));
                self.note(publish.publication.topic().as_str(), earliest_ms);
                client.acknowledge(&publish).await?;
            }
        }
        Ok(())
    }

    fn note(&self, topic: &str, earliest_ms: u64) {
        let mut ledger = self.ledger.lock();
        ledger.has_passed = true;
        if let Some(removed_ms) = ledger.removed_ms.filter(|removed_ms| *removed_ms < earliest_ms) {
            ledger.breach.get_or_insert(format!(
                "{topic} has passed after the removal: at {earliest_ms} ms or later, and not before {removed_ms} ms"
            ));
        }
    }
}
