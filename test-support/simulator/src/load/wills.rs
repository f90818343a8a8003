//! Devices that lose their connections. The will of each accepted connection is published exactly
//! once, and that of any other attempt at most once.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::{ConnectOptions, Message};
use mqtt_codec::ProtocolVersion::V5;
use promises::oracle::{Broken, Promise};
use promises::{Run, Subscriber, payload_of};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::balanced_run;
use crate::{World, connect, wait_until};

const SETTLED_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause between two devices, and the time for which each stays.
const PAUSE: Duration = Duration::from_millis(200);
const STAY: Duration = Duration::from_millis(700);

pub(super) struct Wills {
    run: Run,
    devices: JoinSet<()>,
    _watcher: (JoinSet<()>, watch::Sender<bool>),
}

impl Wills {
    pub(super) async fn start(world: &Arc<World>, name: u64) -> Result<Self> {
        let (run, stop) = balanced_run(world);
        let topic = format!("wills/{name}");
        // Wills of different devices have no order.
        let filters = [(topic.clone(), 2, Promise::OnceInGroup)];
        let mut subscriber = Subscriber::new(run.clone(), V5, &format!("watcher {name}"), &filters, false);
        subscriber.subscribe().await?;
        let (mut watcher, mut devices) = (JoinSet::new(), JoinSet::new());
        watcher.spawn(subscriber.run(run.over.clone()));
        devices.spawn(come_and_go(world.clone(), run.clone(), topic));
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
    for number in 0.. {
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
