//! A slow line below TCP. It needs only a TUN device, since many kernels lack netem.
//!
//! A client connects to the line's address. Its packets come back as if a distant host had sent them to
//! 127.0.0.1, and the answers take the same way.

use std::collections::VecDeque;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use parking_lot::Mutex;
use tun_tap::{Iface, Mode};

use super::nat::{self, Nat};
use crate::programs::run_line;

const PACKET_BYTES_MAX: usize = 1500;

/// The properties of a line, which are equal in both directions.
#[derive(Clone, Copy)]
pub(super) struct Shape {
    pub(super) kbit: u32,
    pub(super) round_trip_ms: u64,
    /// A packet is lost if it finds more bytes waiting.
    pub(super) buffer_bytes: usize,
}

impl Shape {
    fn time_for(self, bytes: usize) -> Duration {
        Duration::from_millis(8 * bytes as u64) / self.kbit
    }
}

/// Starts the namespace's loopback device, and leaves the addresses outside 127.0.0.0/16 to lines.
pub(super) fn prepare_loopback() -> Result<()> {
    run_line("ip link set lo up")?;
    run_line("ip address add 127.0.0.1/16 dev lo")?;
    run_line("ip address delete 127.0.0.1/8 dev lo")
}

/// A line. Its threads end with the process.
pub(super) struct Line {
    pub(super) address: Ipv4Addr,
    nat: Arc<Mutex<Nat>>,
}

impl Line {
    pub(super) fn open(number: u8, shape: Shape, server_port: u16) -> Result<Self> {
        let name = format!("line{number}");
        let address = Ipv4Addr::new(127, 1, number, 1);
        let device = Arc::new(Iface::without_packet_info(&name, Mode::Tun).context("opening /dev/net/tun")?);
        std::fs::write(format!("/proc/sys/net/ipv4/conf/{name}/route_localnet"), "1")?;
        run_line(&format!("ip link set {name} up"))?;
        run_line(&format!(
            "ip route add {address} dev {name} src 127.0.0.1 congctl cubic"
        ))?;
        let nat = Arc::new(Mutex::new(Nat::new(server_port)));
        let line = Self {
            address,
            nat: Arc::clone(&nat),
        };
        let [upload, download] = [(); 2].map(|()| {
            let (sender, packets) = sync_channel(1024);
            let device = Arc::clone(&device);
            thread::spawn(move || carry(shape, &packets, &device));
            sender
        });
        thread::spawn(move || -> Result<()> {
            loop {
                let mut packet = vec![0; PACKET_BYTES_MAX];
                let length = device.recv(&mut packet)?;
                packet.truncate(length);
                match nat.lock().translate(&mut packet) {
                    Some(nat::Direction::Up) => upload.send(packet)?,
                    Some(nat::Direction::Down) => download.send(packet)?,
                    None => {}
                }
            }
        });
        Ok(line)
    }

    /// Breaks all connections. The server notices nothing, and a client only when it sends.
    pub(super) fn interrupt(&self) {
        self.nat.lock().forget();
    }
}

/// Delays or drops the packets of one direction.
fn carry(shape: Shape, packets: &Receiver<Vec<u8>>, device: &Iface) -> io::Result<()> {
    let mut under_way: VecDeque<(Instant, Vec<u8>)> = VecDeque::new();
    let mut busy_until = Instant::now();
    loop {
        let wait = under_way
            .front()
            .map_or(Duration::MAX, |(due, _)| *due - Instant::now());
        match packets.recv_timeout(wait) {
            Ok(_) if busy_until - Instant::now() > shape.time_for(shape.buffer_bytes) => {}
            Ok(packet) => {
                busy_until = busy_until.max(Instant::now()) + shape.time_for(packet.len());
                under_way.push_back((
                    busy_until + Duration::from_millis(shape.round_trip_ms / 2),
                    packet,
                ));
            }
            Err(RecvTimeoutError::Timeout) => {
                if let Some((_, packet)) = under_way.pop_front() {
                    device.send(&packet)?;
                }
            }
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        }
    }
}
