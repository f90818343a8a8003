//! The line with limited bandwidth on which a node sends to all its peers.
//!
//! The connections share one queue, as in a router. Each may have a few packets in it, as TCP would
//! allow. Beyond that, its writes wait.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, duplex, split};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use transport::Io;

const PACKET_BYTES: usize = 8 << 10;
const QUEUED_PACKETS_MAX: usize = 6;
const SOCKET_BYTES: usize = 64 << 10;
/// Timers cannot wait for less.
const TICK: Duration = Duration::from_millis(1);

#[derive(Clone)]
pub(crate) struct Uplink {
    /// `None`: there is no limit, and nothing is counted.
    mbit: Option<u64>,
    busy_until: Arc<Mutex<Option<Instant>>>,
    sent_bytes: Arc<AtomicU64>,
}

impl Uplink {
    pub(crate) fn new(mbit: Option<u64>, sent_bytes: Arc<AtomicU64>) -> Self {
        Self {
            mbit,
            busy_until: Arc::default(),
            sent_bytes,
        }
    }

    /// Returns the node's end of a connection that sends through this line.
    pub(crate) fn carry(&self, peer: impl Io + 'static) -> Box<dyn Io> {
        let Some(mbit) = self.mbit else {
            return Box::new(peer);
        };
        let (node, line) = duplex(SOCKET_BYTES);
        let (mut from_node, mut to_node) = split(line);
        let (mut from_peer, mut to_peer) = split(peer);
        let (queue, mut queued) = mpsc::channel(QUEUED_PACKETS_MAX);
        let uplink = self.clone();
        tokio::spawn(async move {
            let mut packet = vec![0; PACKET_BYTES];
            while let Ok(place) = queue.reserve().await
                && let Ok(length @ 1..) = from_node.read(&mut packet).await
            {
                place.send((uplink.enqueue(length as u64, mbit), packet[..length].to_vec()));
            }
        });
        let send = async move {
            while let Some((due, packet)) = queued.recv().await {
                if due > Instant::now() + TICK {
                    sleep_until(due).await;
                }
                to_peer.write_all(&packet).await?;
            }
            std::io::Result::Ok(())
        };
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = send => {}
                _ = copy(&mut from_peer, &mut to_node) => {}
            }
            to_node.shutdown().await
        });
        Box::new(node)
    }

    /// Returns the time at which a packet has passed.
    fn enqueue(&self, bytes: u64, mbit: u64) -> Instant {
        self.sent_bytes.fetch_add(bytes, Ordering::Relaxed);
        let now = Instant::now();
        let mut busy_until = self.busy_until.lock();
        let begins = busy_until.map_or(now, |until| until.max(now));
        *busy_until.insert(begins + Duration::from_nanos(bytes * 8000 / mbit))
    }
}
