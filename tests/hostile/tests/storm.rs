//! A whole fleet that reconnects at once. `FLOTILLA_STORM_CLIENTS` sets its size; `cargo xtask
//! storm` uses a large one.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Client, ConnectOptions, number_from_env};
use rustix::process::{Resource, getrlimit};
use tokio::net::TcpSocket;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::support::Scene;

const FLEET: u64 = 2_000;
/// File descriptors reserved for other uses of this process.
const FILES_APART: u64 = 200;
/// Bytes per client that the allocator may keep for later connections.
const LEFT_OF_EACH: u64 = 8 << 10;
const WITHIN: Duration = Duration::from_secs(120);
/// Number of source addresses that the fleet connects from.
const SOURCES: usize = 50;
/// Timeout of a connection attempt.
const KNOCK: Duration = Duration::from_secs(1);
/// Longest time in a storm without any client getting in. Clients must be admitted steadily, not
/// all at the end. A busy machine needs much less.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Size of the fleet, reduced if this process may not open that many files.
fn fleet() -> Result<usize> {
    let wanted = number_from_env("FLOTILLA_STORM_CLIENTS")?.unwrap_or(FLEET);
    harness::raise_files_limit();
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    Ok(files.saturating_sub(FILES_APART).clamp(1, wanted) as usize)
}

/// Connects until the broker accepts. Refused attempts are repeated soon, after different pauses:
/// the kernel alone would double its pause each time.
async fn return_home(address: SocketAddr, number: usize) -> Result<Client> {
    let deadline = Instant::now() + WITHIN;
    loop {
        let arriving = async {
            // Each source address has its own ports. With a single address the kernel would search
            // long for a free port.
            let socket = TcpSocket::new_v4()?;
            socket.bind(SocketAddr::from(([127, 0, 1, (number % SOURCES) as u8 + 1], 0)))?;
            let stream = timeout(KNOCK, socket.connect(address)).await??;
            stream.set_nodelay(true)?;
            let mut client = Client::on(stream);
            let options = ConnectOptions::v5(format!("truck-{number}"));
            client.handshake(options).await?;
            anyhow::Ok(client)
        };
        match arriving.await {
            Ok(client) => return Ok(client),
            Err(error) if Instant::now() > deadline => return Err(error),
            Err(_) => sleep(Duration::from_millis(200 + number as u64 % 800)).await,
        }
    }
}

/// Connects the whole fleet at once. Returns when the last client is connected.
async fn storm(address: SocketAddr, fleet: usize) -> Result<Vec<Client>> {
    let started = Instant::now();
    let mut arriving = JoinSet::new();
    for number in 0..fleet {
        arriving.spawn(return_home(address, number));
    }
    let mut clients = Vec::with_capacity(fleet);
    let (mut by_second, mut last) = (Vec::new(), Instant::now());
    while let Some(arrived) = arriving.join_next().await {
        clients.push(arrived?.context("a client of the fleet was not connected")?);
        ensure!(
            last.elapsed() < SILENCE_MAX,
            "no client was connected for {:?}",
            last.elapsed()
        );
        last = Instant::now();
        let second = started.elapsed().as_secs() as usize;
        by_second.resize(by_second.len().max(second + 1), 0);
        by_second[second] += 1;
    }
    println!(
        "{fleet} clients were connected after {:?}; by second: {by_second:?}",
        started.elapsed()
    );
    Ok(clients)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fleet_reconnects_after_a_restart_while_others_are_served() -> Result<()> {
    let fleet = fleet()?;
    let mut scene = Scene::begin("").await?;
    let clients = storm(scene.broker.mqtt_addr(), fleet).await?;
    println!("{}", scene.seen());
    drop(clients);
    scene.restart().await?;
    let mut clients = storm(scene.broker.mqtt_addr(), fleet).await?;
    scene.serve_on().await?;
    println!("{}", scene.seen());
    ensure!(scene.metric("flotilla_connections")? == (fleet + 1) as f64);
    for client in clients.iter_mut().step_by(100) {
        client.ping().await?;
    }
    drop(clients);
    scene.ends_well_leaving(fleet as u64 * LEFT_OF_EACH).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connect_rate_limit_admits_a_fleet_gradually() -> Result<()> {
    let mut scene = Scene::begin("[limits]\nconnects_per_second_max = 100\n").await?;
    let started = Instant::now();
    let clients = storm(scene.broker.mqtt_addr(), 400).await?;
    // One second's quota may be used at once. Half a second is added because the broker's clock is
    // another one.
    ensure!(
        started.elapsed() > Duration::from_millis(2_500),
        "{:?}",
        started.elapsed()
    );
    ensure!(scene.metric("flotilla_rate_limited_total{kind=\"connects\"}")? > 0.0);
    scene.serve_on().await?;
    drop(clients);
    scene.ends_well().await
}
