//! Keeps a starting node from being ready until the streams and integrations of its configuration
//! exist. They would miss the messages that it acknowledged before.

use std::time::Duration;

use admin::SharedBroker;
use broker::Broker;
use broker::config::{Config, Stream};
use cluster::proto;
use tokio::time::{Instant, sleep};

use crate::streams::ready_cluster;

/// After this time, it is enough that all streams exist. A change of one that does not succeed must
/// not keep all clients out.
const CHANGES_TIMEOUT: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(10);

/// The names of the streams that a configuration declares.
pub(super) fn names(config: &Config) -> Vec<String> {
    let backlog = |name| format!("{}{name}", proto::Stream::INTEGRATION_PREFIX);
    let streams = config.streams.iter().map(Stream::cluster_name);
    streams.chain(config.integrations.keys().map(backlog)).collect()
}

/// Lets the broker become ready once the cluster has accepted or refused each declaration.
pub(super) async fn confirm(broker: SharedBroker, names: Vec<String>, are_declared: impl Fn() -> bool) {
    let Some(cluster) = ready_cluster(&broker).await else {
        return;
    };
    let begun = Instant::now();
    let all_exist = || names.iter().all(|name| cluster.streams().find(name).is_some());
    while !(are_declared() || begun.elapsed() >= CHANGES_TIMEOUT && all_exist()) {
        sleep(POLL).await;
    }
    broker.with(Broker::confirm_streams);
}
