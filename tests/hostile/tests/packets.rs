//! Floods of the smallest packets.

use std::time::Duration;

use anyhow::{Result, ensure};
use harness::{ConnectOptions, encoded, wait_for};
use mqtt_codec::{Packet, ProtocolVersion};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::{self, CLOSED_TIMEOUT, Scene};

const CONNACK_OF_3: [u8; 4] = [0x20, 2, 0, 0];

/// Connects with MQTT 3.1.1, a clean session and no keep alive.
async fn connected(scene: &Scene, client_id: &str) -> Result<TcpStream> {
    let mut stream = TcpStream::connect(scene.broker.mqtt_addr()).await?;
    stream
        .write_all(&ConnectOptions::v311(client_id).encode())
        .await?;
    let mut connack = [0; 4];
    stream.read_exact(&mut connack).await?;
    ensure!(connack == CONNACK_OF_3, "{connack:?}");
    Ok(stream)
}

/// The standard permits a flood of PINGREQ, so the connection stays open. Every one is answered,
/// and other clients are not delayed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_of_pings_is_answered_without_delaying_others() -> Result<()> {
    const PINGS: usize = 1_000_000;
    let mut scene = Scene::begin("").await?;
    let mut tasks = Vec::new();
    for number in 0..3 {
        let stream = connected(&scene, &format!("flood-{number}")).await?;
        tasks.push(tokio::spawn(async move {
            let (mut reading, mut writing) = stream.into_split();
            let pings = encoded(&Packet::PingReq, ProtocolVersion::V3_1_1)?.repeat(10_000);
            let flood = tokio::spawn(async move {
                for _ in 0..PINGS / 10_000 {
                    writing.write_all(&pings).await?;
                }
                std::io::Result::Ok(writing)
            });
            let mut answers = vec![0; 2 * PINGS];
            reading.read_exact(&mut answers).await?;
            ensure!(answers.chunks(2).all(|answer| answer == [0xd0, 0]));
            flood.await??;
            anyhow::Ok(())
        }));
    }
    scene.serve_on().await?;
    for task in tasks {
        tokio::time::timeout(Duration::from_secs(60), task).await???;
    }
    scene.ends_well().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_broker_stops_reading_from_a_client_that_reads_no_answers() -> Result<()> {
    let mut scene = Scene::begin("").await?;
    let mut deaf = connected(&scene, "deaf").await?;
    let pings = encoded(&Packet::PingReq, ProtocolVersion::V3_1_1)?.repeat(32 * 1024);
    // This is more than fits into the buffers of both sides and of the broker.
    let mut sent = 0_usize;
    let flood = async {
        while sent < 64 << 20 {
            deaf.write_all(&pings).await?;
            sent += pings.len();
        }
        std::io::Result::Ok(())
    };
    let stopped = tokio::time::timeout(Duration::from_secs(8), flood).await;
    let stalled = stopped.is_err();
    scene.serve_on().await?;
    ensure!(stalled, "the broker read {sent} bytes");
    let received = scene.metric("flotilla_packets_received_total")?;
    scene.serve_on().await?;
    // Only the bystander's packets count here.
    let more = scene.metric("flotilla_packets_received_total")? - received;
    ensure!(more < 1_000.0, "{more}");
    drop(deaf);
    let alone = async || {
        scene
            .metric("flotilla_connections")
            .is_ok_and(|connections| connections == 1.0)
    };
    wait_for(alone, CLOSED_TIMEOUT).await?;
    scene.ends_well().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nonsense_after_connect_ends_the_connection() -> Result<()> {
    let scene = Scene::begin("").await?;
    let cases: [&[u8]; 5] = [
        &[0x00, 0x00],
        &[0xc1, 0x00],
        &[0x30, 0xff, 0xff, 0xff, 0xff, 0xff],
        &[0x82, 0x03, 0x00, 0x00, 0x00],
        &[0x40, 0x01, 0x00],
    ];
    let mut streams = Vec::new();
    for round in 0..20 {
        for (number, case) in cases.iter().enumerate() {
            let mut stream = connected(&scene, &format!("nonsense-{round}-{number}")).await?;
            stream.write_all(case).await?;
            streams.push(stream);
        }
    }
    support::all_closed(&mut streams, CLOSED_TIMEOUT).await?;
    let counted = scene.metric("flotilla_connections_closed_total{reason=\"protocol_error\"}")?;
    ensure!(counted == 100.0, "{counted}");
    scene.ends_well().await
}

/// Clients begin packets of the maximum size and never finish them. They take turns, and the node
/// closes those that stall in theirs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_packets_that_are_never_finished_do_not_fill_the_memory() -> Result<()> {
    const CLIENTS: usize = 60;
    const SENT: usize = 12 << 20;
    let at_rest = Scene::begin("").await?.resident()?;
    let budget = at_rest + (200 << 20);
    let mut scene = Scene::begin(&format!("[overload]\nmemory_max = \"{budget}B\"\n")).await?;
    let mut cameras = Vec::new();
    for number in 0..CLIENTS {
        cameras.push(connected(&scene, &format!("camera-{number}")).await?);
    }
    let mut senders = tokio::task::JoinSet::new();
    for mut stream in cameras {
        senders.spawn(async move {
            // Start of a 15 MiB PUBLISH to the topic `t`.
            stream
                .write_all(&[0x30, 0x80, 0x80, 0xc0, 0x07, 0, 1, b't'])
                .await?;
            let part = vec![b'p'; 64 * 1024];
            for _ in 0..SENT / part.len() {
                stream.write_all(&part).await?;
            }
            std::io::Result::Ok(stream)
        });
    }
    // All clients have been sending for a whole turn when the first one is closed. The later turns
    // repeat that with fewer clients, and would take minutes.
    let closed = || scene.metric("flotilla_rate_limited_total{kind=\"overload\"}");
    harness::wait_for(
        async || closed().is_ok_and(|closed| closed > 0.0),
        3 * CLOSED_TIMEOUT,
    )
    .await?;
    let peak = scene.resident_peak()?;
    ensure!(
        peak < budget,
        "the node used {} of {} MiB",
        peak >> 20,
        budget >> 20
    );
    scene.serve_on().await?;
    senders.shutdown().await;
    scene.ends_well().await
}
