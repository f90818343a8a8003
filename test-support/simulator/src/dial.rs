//! Connections of clients to simulated nodes, with the MQTT client of the other tests.

use std::cell::Cell;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Client, ConnectOptions};
use mqtt_codec::{ConnAck, ReasonCode};
use promises::Dial;
use tokio::time::{Instant, sleep, timeout};
use turmoil::net::TcpStream;

use crate::World;
use crate::machine::{MQTT_PORT, name};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time in which a node serves clients again after a partition. It must reconnect, renew its lease
/// and catch up.
const SERVES_TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(100);

thread_local! {
    /// Whether the simulation on this thread has the feature `tenants`.
    pub(crate) static HAS_TENANTS: Cell<bool> = const { Cell::new(false) };
}

/// Opens a connection to a node and sends nothing.
pub async fn open(node: usize) -> Result<Client> {
    open_port(node, MQTT_PORT).await
}

pub(crate) async fn open_port(node: usize, port: u16) -> Result<Client> {
    let connecting = TcpStream::connect((name(node), port));
    let stream = timeout(CONNECT_TIMEOUT, connecting)
        .await
        .context("connecting timed out")?;
    // A stream without a listener counts as one that requires authentication, so the client names a
    // user.
    let client = Client::on(stream?).as_user("simulated");
    Ok(if HAS_TENANTS.get() {
        client.without_slashes()
    } else {
        client
    })
}

/// Connects to a node; an error unless it accepts.
pub async fn connect(node: usize, options: ConnectOptions) -> Result<(Client, ConnAck)> {
    let mut client = open(node).await?;
    let connack = client.handshake(options).await?;
    ensure!(
        connack.reason_code == ReasonCode::Success,
        "refused: {:?}",
        connack.reason_code
    );
    Ok((client, connack))
}

/// Like `connect`, repeated while the node refuses or does not answer, as it does until it has its
/// lease back.
pub async fn connect_at_last(node: usize, options: ConnectOptions) -> Result<Client> {
    at_last(async || connect(node, options.clone()).await.map(|(client, _)| client)).await
}

/// The retained message that a new subscriber gets from a node, once the node accepts clients.
pub async fn look(node: usize, topic: &str) -> Result<Option<u64>> {
    at_last(async || promises::look_on(open(node).await?, topic).await).await
}

/// Repeats an attempt until the node serves it. A missing answer is an error at once.
pub(crate) async fn at_last<T>(attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    let begun = Instant::now();
    loop {
        let error = match attempt().await {
            Ok(done) => return Ok(done),
            Err(error) => error,
        };
        let text = format!("{error:#}");
        ensure!(!text.contains("no packet came"), text);
        ensure!(
            begun.elapsed() < SERVES_TIMEOUT,
            "the node did not accept a client for {SERVES_TIMEOUT:?}: {text}"
        );
        sleep(PAUSE).await;
    }
}

/// Connects each client to a random node, like a simple load balancer.
pub fn dial_any(world: &Arc<World>) -> Dial {
    let world = world.clone();
    Arc::new(move |_| Box::pin(open(world.any_node())))
}

/// Placeholder address: the simulated network connects clients by node number.
pub(crate) fn nowhere() -> SocketAddr {
    SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0))
}
