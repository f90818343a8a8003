//! Helpers for tests with a proxy in front of the broker.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::{Mutex, PoisonError};

use anyhow::{Result, ensure};

use crate::{Broker, Client, ConnectOptions, LIMIT, Message, wait_for};

/// A loopback address with a port that was free a moment ago. No port is returned twice: HAProxy
/// would let two frontends share it.
pub fn free_address() -> Result<SocketAddr> {
    static RETURNED: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    loop {
        let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        let mut returned = RETURNED.lock().unwrap_or_else(PoisonError::into_inner);
        if returned.insert(address.port()) {
            return Ok(address);
        }
    }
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
