//! Devices that lose their connections. The will of each accepted connection is published exactly
//! once, and that of any other attempt at most once.
//!
//! A will with a grace is never published if its device returns in time. To the oracle, such a
//! will was never sent.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use broker::config::{Mqtt, TimeSpan};
use harness::{ConnectOptions, Message};
use mqtt_codec::ProtocolVersion::{V3_1_1, V5};
use promises::oracle::{Broken, Promise};
use promises::{Run, Subscriber, payload_of};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::balanced_run;
use crate::{World, connect, wait_until};

const SETTLED_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause between two devices, and the time for which each stays.
const PAUSE: Duration = Duration::from_millis(200);
const STAY: Duration = Duration::from_millis(700);
const GRACE_S: u64 = 6;
/// A device that is back this soon after its first CONNECT has returned within the grace. The rest
/// is the tolerance of the cluster's clock.
const IN_TIME: Duration = Duration::from_secs(GRACE_S - 2);

/// Turns on the grace that this load needs.
pub(crate) fn configure_wills(mqtt: &mut Mqtt) {
    mqtt.will_grace = TimeSpan::from_secs(GRACE_S);
    mqtt.will_grace_topics = vec!["graced/#".to_owned()];
}

pub(super) struct Wills {
    run: Run,
    devices: JoinSet<()>,
    _watcher: (JoinSet<()>, watch::Sender<bool>),
}

impl Wills {
    pub(super) async fn start(world: &Arc<World>, name: u64) -> Result<Self> {
        let (run, stop) = balanced_run(world);
        let topic = format!("wills/{name}");
        let graced = format!("graced/{name}");
        // Wills of different devices have no order.
        let filters = [&topic, &graced].map(|topic| (topic.clone(), 2, Promise::OnceInGroup));
        let mut subscriber = Subscriber::new(run.clone(), V5, &format!("watcher {name}"), &filters, false);
        subscriber.subscribe().await?;
        let (mut watcher, mut devices) = (JoinSet::new(), JoinSet::new());
        watcher.spawn(subscriber.run(run.over.clone()));
        devices.spawn(come_and_go(world.clone(), run.clone(), topic));
        devices.spawn(come_and_return(world.clone(), run.clone(), graced));
        Ok(Self {
            run,
            devices,
            _watcher: (watcher, stop),
        })
    }

    pub(super) async fn judge(mut self) -> Result<()> {
        self.devices.shutdown().await;
        let arrived = wait_until("all wills arrive", SETTLED_TIMEOUT, || {
            self.run.history().missing() == 0
        })
        .await;
        let broken: Vec<Broken> = self.run.history().judge();
        ensure!(
            broken.is_empty(),
            "{} broken promises about wills, first {}",
            broken.len(),
            broken[0]
        );
        arrived
    }
}

async fn come_and_go(world: Arc<World>, run: Run, topic: String) {
    let mut devices = JoinSet::new();
    for number in 0..u64::MAX {
        let (node, run, topic) = (world.any_node(), run.clone(), topic.clone());
        devices.spawn(async move {
            let will = Message::new(&topic, payload_of(number)).qos(2);
            run.history().sending(&topic, number);
            let options = ConnectOptions::v5(format!("{topic}/{number}")).will(will);
            if let Ok(_connected) = connect(node, options).await {
                run.history().acknowledged(&topic, number);
                sleep(STAY).await;
            }
        });
        while devices.try_join_next().is_some() {}
        sleep(PAUSE).await;
    }
}

async fn come_and_return(world: Arc<World>, run: Run, topic: String) {
    let mut devices = JoinSet::new();
    for number in 0..u64::MAX {
        let device = GracedDevice {
            world: world.clone(),
            run: run.clone(),
            topic: topic.clone(),
            number,
            has_returned: false,
        };
        devices.spawn(device.live());
        while devices.try_join_next().is_some() {}
        sleep(3 * PAUSE).await;
    }
}

/// A device that connects twice, and then stays away. Its wills are the messages `2 * number` and
/// `2 * number + 1`.
struct GracedDevice {
    world: Arc<World>,
    run: Run,
    topic: String,
    number: u64,
    has_returned: bool,
}

impl GracedDevice {
    async fn live(mut self) {
        let last_will = 2 * self.number + 1;
        self.run.history().sending(&self.topic, last_will);
        if let Ok(Ok(_connected)) = timeout(IN_TIME, self.connect_twice()).await {
            self.has_returned = true;
            self.run.history().acknowledged(&self.topic, last_will);
            sleep(STAY).await;
        }
    }

    async fn connect_twice(&self) -> Result<harness::Client> {
        let (first, _) = connect(self.world.any_node(), self.options(0)).await?;
        sleep(STAY).await;
        // Some devices take their own connection over.
        if !self.number.is_multiple_of(3) {
            drop(first);
            sleep(STAY).await;
        }
        let (second, _) = connect(self.world.any_node(), self.options(1)).await?;
        Ok(second)
    }

    fn options(&self, connection: u64) -> ConnectOptions {
        let client = format!("{}/{}", self.topic, self.number);
        let options = match self.number % 4 {
            0 => ConnectOptions::new(V3_1_1, client),
            1 => ConnectOptions::v5(client),
            // One session expires during the grace, and one after it.
            2 => ConnectOptions::v5(client).resume().session_expiry(1),
            _ => ConnectOptions::v5(client).resume().session_expiry(10),
        };
        options.will(Message::new(&self.topic, payload_of(2 * self.number + connection)).qos(2))
    }
}

/// A device that has failed, was late or was stopped may be reported by its first will.
impl Drop for GracedDevice {
    fn drop(&mut self) {
        if !self.has_returned {
            self.run.history().sending(&self.topic, 2 * self.number);
        }
    }
}
