//! Declares the `[[streams]]` of the configuration in the cluster: once the node is ready, and after
//! each reload. It is never repeated in between, so nodes with different files do not fight.

use std::time::Duration;

use admin::SharedBroker;
use broker::Broker;
use broker::config::{Problem, Stream, StreamKey};
use cluster::proto::DeclareStream;
use cluster::{Cluster, STREAMS_MAX, StreamError};
use metrics::{Gauge, describe_gauge, gauge};
use tokio::sync::watch;
use tracing::{error, info, warn};

const READY_POLL: Duration = Duration::from_millis(50);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Handle of the task that declares streams. The task ends with this value.
pub(crate) struct Declarer(watch::Sender<Vec<Stream>>);

impl Declarer {
    /// Starts to declare these streams in the background.
    pub(crate) fn start(streams: Vec<Stream>, broker: SharedBroker) -> Self {
        let (sender, receiver) = watch::channel(streams);
        tokio::spawn(run(receiver, broker));
        Self(sender)
    }

    /// Declares these streams, in place of those that are still waiting.
    pub(crate) fn declare(&self, streams: Vec<Stream>) {
        self.0.send_replace(streams);
    }
}

/// Applies the cluster's limits to the blocks. A key that has a problem already gets no second one.
pub(crate) fn check(streams: &[Stream], problems: &mut Vec<Problem>) {
    if streams.len() > STREAMS_MAX {
        let message = format!("{} streams and groups are more than {STREAMS_MAX}", streams.len());
        problems.push(Problem::new("streams", message));
    }
    let has_problem = |problems: &[Problem], path: &str| problems.iter().any(|problem| problem.path == path);
    for (index, stream) in streams.iter().enumerate() {
        if has_problem(problems, &format!("streams[{index}].name")) {
            continue;
        }
        for (key, message) in cluster::declaration_problems(&stream.cluster_name(), &declaration(stream)) {
            let path = format!("streams[{index}].{key}");
            if !has_problem(problems, &path) {
                problems.push(Problem::new(path, message));
            }
        }
    }
}

fn declaration(stream: &Stream) -> DeclareStream {
    DeclareStream {
        filters: stream.filters.clone(),
        partitions: stream.partitions,
        is_keyed_by_topic: stream.key.map(|key| key == StreamKey::Topic),
        keep_for_ms: u64::try_from(stream.keep_for.get().as_millis()).unwrap_or(u64::MAX),
        bytes_max: stream.bytes_max.get(),
        deliveries_max: stream.deliveries_max.unwrap_or(0),
        raises_qos_0: stream.raise_qos_0,
        ..DeclareStream::default()
    }
}

async fn run(mut configured: watch::Receiver<Vec<Stream>>, broker: SharedBroker) {
    describe_gauge!(
        "flotilla_config_streams_undeclared",
        "Streams and groups of the configuration that are not declared yet, or that the cluster has refused"
    );
    let undeclared = gauge!("flotilla_config_streams_undeclared");
    loop {
        let streams = configured.borrow_and_update().clone();
        undeclared.set(streams.len() as f64);
        let declaring = async {
            declare_all(&streams, &broker, &undeclared).await;
            std::future::pending().await
        };
        let changed = tokio::select! {
            changed = configured.changed() => changed,
            never = declaring => never,
        };
        if changed.is_err() {
            return;
        }
    }
}

/// Declares one stream after the other. One that is refused does not hold up the others.
/// `None`: the node has stopped.
async fn declare_all(streams: &[Stream], broker: &SharedBroker, undeclared: &Gauge) -> Option<()> {
    let mut declared = 0;
    for stream in streams {
        if declare_when_possible(stream, broker).await? {
            declared += 1;
            undeclared.decrement(1.0);
        }
    }
    if !streams.is_empty() {
        let refused = streams.len() - declared;
        info!(declared, refused, "streams of the configuration declared");
    }
    Some(())
}

/// Retries while the cluster is unavailable. False: the cluster has refused it. `None`: the node has
/// stopped.
async fn declare_when_possible(stream: &Stream, broker: &SharedBroker) -> Option<bool> {
    let name = stream.cluster_name();
    let mut has_warned = false;
    loop {
        let cluster = ready_cluster(broker).await?;
        match cluster.streams().declare(&name, declaration(stream)).await {
            Ok(_) => return Some(true),
            // `NotFound`: it was deleted at the same moment.
            Err(error @ (StreamError::Unavailable(_) | StreamError::NotFound)) => {
                if !std::mem::replace(&mut has_warned, true) {
                    warn!(stream = ?name, %error, "cannot declare a stream of the configuration yet: retrying");
                }
            }
            Err(error) => {
                error!(
                    stream = ?stream.name,
                    %error,
                    "cannot declare a stream of the configuration: correct its [[streams]] block"
                );
                return Some(false);
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Waits until the node is ready. `None`: it has stopped.
async fn ready_cluster(broker: &SharedBroker) -> Option<Cluster> {
    loop {
        let cluster = broker.with(Broker::cluster)?;
        if cluster.is_ready() {
            return Some(cluster);
        }
        tokio::time::sleep(READY_POLL).await;
    }
}
