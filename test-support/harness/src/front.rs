//! Helpers for tests with a proxy in front of the broker.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;

use anyhow::{Result, bail, ensure};

use crate::{Broker, Client, ConnectOptions, LIMIT, Message, wait_for};

/// Below the ports that the kernel chooses by itself.
const PORTS: Range<u16> = 24_000..28_000;

/// A loopback address for a server that cannot choose its own port. No other test gets it until
/// this process ends, also while the server is stopped.
pub fn free_address() -> Result<SocketAddr> {
    let first = std::process::id() as usize % PORTS.len();
    for port in PORTS.cycle().skip(first).take(PORTS.len()) {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        // The UDP port of the same number is the lock between the processes of tests.
        if let Ok(lock) = UdpSocket::bind(address)
            && TcpListener::bind(address).is_ok()
        {
            std::mem::forget(lock);
            return Ok(address);
        }
    }
    bail!("no port in {PORTS:?} is free")
}

/// Waits until clients can connect through a proxy. Then checks that the broker's log has a client
/// under its own address, not under the proxy's.
pub async fn known_behind(front: SocketAddr, broker: &Broker) -> Result<()> {
    let connected = async || Client::connect(front, ConnectOptions::v5("behind")).await.is_ok();
    wait_for(connected, 2 * LIMIT).await?;
    let stream = tokio::net::TcpStream::connect(front).await?;
    let own = stream.local_addr()?;
    let mut client = Client::on(stream);
    client.handshake(ConnectOptions::v5("known")).await?;
    client.subscribe("t", 1).await?;
    client.publish(Message::new("t", "x").qos(1)).await?;
    client.receive().await?;
    let line = format!("client_id=\"known\" address={own}");
    ensure!(broker.log().contains(&line), "{own}: {}", broker.log());
    Ok(())
}
