//! Workers behind a shared subscription. Each QoS 2 message reaches exactly one of them, although
//! they disconnect and leave messages to each other. QoS 1 messages lie between them, and reach at
//! least one.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mqtt_codec::ProtocolVersion::V5;
use promises::oracle::Promise;
use promises::{Publisher, Run, Subscriber};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::balanced_run;
use crate::{World, wait_until};

const SETTLED_TIMEOUT: Duration = Duration::from_secs(60);
/// Time in which a second copy would arrive.
const MOMENT: Duration = Duration::from_secs(1);
/// The workers' names, and whether they disconnect now and then.
const WORKERS: [(&str, bool); 3] = [
    ("worker", false),
    ("sleepy worker", true),
    ("sleepier worker", true),
];

pub(super) struct Workers {
    run: Run,
    stop_publishers: watch::Sender<bool>,
    publishers: JoinSet<()>,
    _workers: (JoinSet<()>, watch::Sender<bool>),
}

impl Workers {
    pub(super) async fn start(world: &Arc<World>, name: u64) -> Result<Self> {
        let (run, stop_publishers) = balanced_run(world);
        let (stop_workers, stop) = watch::channel(false);
        let (mut workers, mut publishers) = (JoinSet::new(), JoinSet::new());
        let filters = [(format!("$share/workers/jobs/{name}/+"), 2, Promise::OnceInGroup)];
        for (worker, sleepy) in WORKERS {
            let mut worker = Subscriber::new(run.clone(), V5, &format!("{worker} {name}"), &filters, sleepy);
            worker.subscribe().await?;
            workers.spawn(worker.run(stop.clone()));
        }
        for (qos, promise) in [(1, Promise::AtLeastOnceInGroup), (2, Promise::OnceInGroup)] {
            let topic = format!("jobs/{name}/{qos}");
            run.history().subscribed("workers", &topic, promise);
            publishers.spawn(Publisher::new(run.clone(), V5, &topic, qos).run());
        }
        Ok(Self {
            run,
            stop_publishers,
            publishers,
            _workers: (workers, stop_workers),
        })
    }

    pub(super) async fn judge(self) -> Result<()> {
        self.stop_publishers.send_replace(true);
        let published = timeout(SETTLED_TIMEOUT, self.publishers.join_all()).await;
        published.context("some jobs were never acknowledged")?;
        let arrived = wait_until("all jobs arrive", SETTLED_TIMEOUT, || {
            self.run.history().missing() == 0
        })
        .await;
        sleep(MOMENT).await;
        let broken = self.run.history().judge();
        ensure!(
            broken.is_empty(),
            "{} broken promises to workers, first {}",
            broken.len(),
            broken[0]
        );
        arrived
    }
}
