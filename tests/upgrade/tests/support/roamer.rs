//! A client id that moves from node to node. Only one node at a time may serve it.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::{Client, ConnectOptions, Message};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Time in which a working connection answers.
const ANSWERED_TIMEOUT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(100);

/// Options of each CONNECT.
pub(crate) fn roamer_options() -> ConnectOptions {
    ConnectOptions::v5("roamer").persistent()
}

/// Connects to one node after the other until the run is over. After each CONNACK the previous
/// connection must get no answer, and the session must be present. Returns the number of
/// connections.
pub(crate) async fn roam(nodes: Vec<SocketAddr>, over: watch::Receiver<bool>) -> Result<usize> {
    let mut former: Option<Client> = None;
    let mut times = 0;
    for node in nodes.into_iter().cycle() {
        if *over.borrow() {
            break;
        }
        sleep(PAUSE).await;
        // A node that is being replaced does not answer.
        let Ok(latest) = Client::connect(node, roamer_options()).await else {
            continue;
        };
        ensure!(
            times == 0 || latest.connack().session_present,
            "{node} has no session"
        );
        if let Some(mut former) = former.replace(latest) {
            let message = Message::new("roamer", "still here").qos(1);
            let answer = timeout(ANSWERED_TIMEOUT, former.publish(message)).await;
            let is_served = matches!(answer, Ok(Ok(reason)) if (reason as u8) < 0x80);
            ensure!(
                !is_served,
                "node {node} has accepted the client, and another node still serves it"
            );
        }
        times += 1;
    }
    Ok(times)
}
