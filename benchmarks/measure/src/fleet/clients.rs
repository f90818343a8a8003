//! The clients beside the devices: workers, bystanders, the sender of broadcasts and the reader of
//! statuses. Each blocks a thread on a real socket.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::Ordering::SeqCst;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use mqtt_codec::{Packet, Publication};

use super::Scene;
use super::checks::{Incident, STALL, Status};
use super::packets;

const PATIENCE: Duration = Duration::from_secs(10);
/// Pause between two pings or attempts, and the longest wait of one read.
const INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct BlockingClient {
    socket: TcpStream,
    input: Bytes,
    /// Packets that are written before the next read.
    output: Vec<u8>,
    is_session_present: bool,
}

impl BlockingClient {
    pub(super) fn connect(address: SocketAddr, client_id: &str, is_persistent: bool) -> Result<Self> {
        let socket = TcpStream::connect_timeout(&address, PATIENCE)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(INTERVAL))?;
        socket.set_write_timeout(Some(STALL))?;
        let mut client = Self {
            socket,
            input: Bytes::new(),
            output: packets::connect(client_id, is_persistent),
            is_session_present: false,
        };
        match client.next_within(PATIENCE)? {
            Some(Packet::ConnAck(ack)) if !ack.reason_code.is_error() => {
                client.is_session_present = ack.session_present
            }
            other => bail!("the answer to CONNECT is {other:?}"),
        }
        Ok(client)
    }

    /// The next packet, if one arrives in time. Messages are acknowledged, and refusals are errors.
    fn next_within(&mut self, limit: Duration) -> Result<Option<Packet>> {
        let begun = Instant::now();
        let packet = loop {
            if let Some(packet) = packets::decoder().decode(&mut self.input)? {
                break packet;
            }
            if begun.elapsed() >= limit {
                return Ok(None);
            }
            self.write_and_read()?;
        };
        match &packet {
            Packet::Publish(publish) => {
                let packet_id = publish.packet_id.context("a message has QoS 0")?;
                self.output.extend(packets::puback(packet_id.get()));
            }
            Packet::SubAck(ack) => ensure!(!ack.reason_codes[0].is_error(), "{ack:?}"),
            Packet::PubAck(ack) => ensure!(!ack.reason_code.is_error(), "{ack:?}"),
            Packet::Disconnect(disconnect) => bail!("disconnected: {:?}", disconnect.reason_code),
            _ => {}
        }
        Ok(Some(packet))
    }

    fn write_and_read(&mut self) -> Result<()> {
        self.socket.write_all(&self.output)?;
        self.output.clear();
        let mut buffer = [0; 32 << 10];
        match self.socket.read(&mut buffer) {
            Ok(0) => bail!("the node closed the connection"),
            Ok(length) => self.input = [&self.input, &buffer[..length]].concat().into(),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Publishes the broadcast with this number, and waits for its acknowledgement.
    pub(super) fn broadcast(mut self, number: u8) -> Result<()> {
        self.output = packets::publish(1, 0, packets::BROADCAST_TOPIC, &[number; 80]);
        let answer = self.next_within(STALL)?;
        ensure!(
            matches!(answer, Some(Packet::PubAck(_))),
            "the answer to PUBLISH is {answer:?}"
        );
        Ok(())
    }
}

/// Reads the retained statuses, until all are known or no more arrive.
pub(super) fn read_statuses(scene: &Scene) -> Result<Vec<Status>> {
    let mut client = BlockingClient::connect(scene.nodes[scene.ready_node(0)?].mqtt, "reader", false)?;
    client.output = packets::subscribe(1, &["status/#"]);
    let mut statuses = vec![Status::Missing; scene.size];
    let mut missing = scene.size;
    while missing > 0
        && let Some(packet) = client.next_within(STALL)?
    {
        if let Packet::Publish(publish) = packet {
            let status = &mut statuses[sender_of(scene, &publish.publication)?];
            missing -= usize::from(*status == Status::Missing);
            *status = match publish.publication.payload_slice() {
                b"online" => Status::Online,
                _ => Status::Offline,
            };
            *scene.awaited.lock() = ("statuses to read", missing);
        }
    }
    Ok(statuses)
}

fn sender_of(scene: &Scene, message: &Publication) -> Result<usize> {
    let topic = message.topic().as_str();
    let device = packets::device_of(topic).filter(|device| *device < scene.size);
    device.with_context(|| format!("no device publishes to {topic}"))
}

/// Runs a member of the group that receives the reports.
pub(super) fn run_worker(scene: &Scene, number: usize) {
    let name = format!("worker-{number}");
    let mut is_subscribed = false;
    for turn in number..usize::MAX {
        sleep(INTERVAL);
        let Ok(ready) = scene.ready_node(turn) else {
            continue;
        };
        let node = &scene.nodes[ready];
        let pid = node.healthy_pid.load(SeqCst);
        if let Ok(client) = BlockingClient::connect(node.mqtt, &name, true)
            && let Err(error) = work(scene, client, &mut is_subscribed)
            && scene.ensure_running().is_ok()
        {
            println!("{name} reconnects: {error}");
            if pid != 0 && node.healthy_pid.load(SeqCst) == pid {
                scene
                    .devices
                    .lock()
                    .incidents
                    .count(Incident::WorkerClosed(ready));
            }
        }
    }
}

fn work(scene: &Scene, mut client: BlockingClient, is_subscribed: &mut bool) -> Result<()> {
    if *is_subscribed && !client.is_session_present {
        scene.devices.lock().incidents.count(Incident::SessionLost);
        *is_subscribed = false;
    }
    if !*is_subscribed {
        client.output = packets::subscribe(1, &["$share/workers/reports/#"]);
    }
    loop {
        match client.next_within(STALL)? {
            Some(Packet::SubAck(_)) => {
                *is_subscribed = true;
                scene.subscribed_workers.fetch_add(1, SeqCst);
            }
            Some(Packet::Publish(publish)) => {
                let device = sender_of(scene, &publish.publication)?;
                let report = publish
                    .publication
                    .payload_slice()
                    .first()
                    .context("a report is empty")?;
                scene.received_reports.lock()[device] |= 1_u64.unbounded_shl(u32::from(*report));
            }
            _ => {}
        }
    }
}

/// Pings a node, from each of its starts until the run stops it.
pub(super) fn run_bystander(scene: &Scene, number: usize) {
    let node = &scene.nodes[number];
    loop {
        sleep(INTERVAL);
        let pid = node.healthy_pid.load(SeqCst);
        let is_healthy = || node.healthy_pid.load(SeqCst) == pid;
        if pid == 0 {
            continue;
        }
        let Ok(mut client) = BlockingClient::connect(node.mqtt, &format!("bystander-{pid}"), false) else {
            continue;
        };
        node.has_bystander.store(true, SeqCst);
        let record = |waited: Duration| {
            if is_healthy() {
                node.slowest_ping_ms.fetch_max(waited.as_millis() as u64, SeqCst);
            }
        };
        while ping(&mut client, record).is_ok() {
            sleep(INTERVAL);
        }
        node.has_bystander.store(false, SeqCst);
        if is_healthy() {
            scene
                .devices
                .lock()
                .incidents
                .count(Incident::BystanderClosed(number));
        }
    }
}

/// Records the wait while it lasts, so that an answer that never comes counts too.
fn ping(client: &mut BlockingClient, record: impl Fn(Duration)) -> Result<()> {
    client.socket.write_all(&packets::PINGREQ)?;
    let sent = Instant::now();
    while client.next_within(INTERVAL)?.is_none() {
        record(sent.elapsed());
        ensure!(sent.elapsed() < STALL, "no PINGRESP");
    }
    record(sent.elapsed());
    Ok(())
}
