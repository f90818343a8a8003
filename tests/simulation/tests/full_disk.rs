//! A single node with a full simulated disk. `full_disk` in `tests/cluster` tests the same on a
//! small file system, with restarts.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Result, ensure};
use broker::Broker;
use broker::auth::Anonymous;
use broker::config::Config;
use cluster::{Clock, Cluster, Observer, SystemClock};
use harness::{Client, ConnectOptions, LIMIT, Message, wait_for};
use mqtt_codec::ReasonCode;
use simulated_disk::SimulatedDisk;
use storage::Files;

/// Buffer between a client and the node in bytes.
const PIPE_BYTES: usize = 64 << 10;

async fn start(disk: &SimulatedDisk) -> Result<Broker> {
    let mut config = Config::default();
    config.listeners.clear();
    config.node.data_dir = PathBuf::from("/data");
    config.storage.shards = Some(2);
    let files = Files::from(disk);
    let open = move |config, clock: Arc<dyn Clock>, observer: Arc<dyn Observer>| {
        Cluster::start(cluster::Config { files, ..config }, clock, observer)
    };
    let clock = Arc::new(SystemClock::default());
    Ok(Broker::start_on(config, Arc::new(Anonymous), clock, Box::new(open)).await?)
}

async fn connect(broker: &Broker, options: ConnectOptions) -> Result<Client> {
    let (stream, accepted) = tokio::io::duplex(PIPE_BYTES);
    broker.serve_stream(accepted, SocketAddr::from(([127, 0, 0, 1], 1)), "simulated");
    let mut client = Client::on(stream).as_user("simulated");
    client.handshake(options).await?;
    Ok(client)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_node_stores_nothing_while_its_disk_is_full() -> Result<()> {
    let disk = SimulatedDisk::new(1);
    let broker = start(&disk).await?;
    let session = || ConnectOptions::v5("reader").persistent();
    let mut reader = connect(&broker, session()).await?;
    reader.subscribe("kept", 1).await?;
    reader.subscribe("live", 0).await?;
    let mut publisher = connect(&broker, ConnectOptions::v5("publisher")).await?;
    let mut old = connect(&broker, ConnectOptions::v311("old")).await?;
    let kept = |payload: &str, qos| Message::new("kept", payload).qos(qos);

    disk.set_full(true);
    wait_for(async || broker.cluster().room().verdict().is_exhausted, LIMIT).await?;
    for message in [
        kept("refused", 1),
        kept("refused", 2),
        kept("refused", 1).retain(),
    ] {
        ensure!(publisher.publish(message).await? == ReasonCode::QuotaExceeded);
    }
    old.send_publish(kept("refused", 1)).await?;
    ensure!(
        old.receive_packet().await.is_err(),
        "a message that was not stored got an answer in MQTT 3.1.1"
    );
    publisher.publish(Message::new("live", "now")).await?;
    ensure!(reader.receive().await?.publication.payload() == "now");

    disk.set_full(false);
    let stores = async || {
        publisher
            .publish(kept("stored", 1))
            .await
            .is_ok_and(|code| code == ReasonCode::Success)
    };
    wait_for(stores, LIMIT).await?;
    disk.crash();
    drop((reader, publisher, broker));
    let broker = start(&disk).await?;
    let mut reader = connect(&broker, session()).await?;
    ensure!(reader.receive().await?.publication.payload() == "stored");
    Ok(())
}
