//! The large bodies that this node has recently sent or received.
//!
//! A body keeps its id from node to node. So a follower that has read it from the publisher's node
//! does not read it again from each leader.

use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use cluster_proto::Cut;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep};

use crate::error::PeerError;

/// Room for two of the largest packets. Further bodies stay in their calls.
const BYTES_MAX: usize = 34 << 20;
/// A body stays for this long after its last use, so that the receiver of an answer can read it.
const KEPT_MIN: Duration = Duration::from_secs(2);
/// It stays for this long if no other needs its room.
const KEPT_MAX: Duration = Duration::from_secs(10);

pub(crate) struct Bodies {
    runtime: Handle,
    /// Fault injection: every body travels in its call.
    is_disabled: AtomicBool,
    hasher: hash_maps::fast::RandomState,
    /// The bodies with the times of their last use, the oldest first. There are at most 544.
    kept: Mutex<VecDeque<(Arc<Body>, Instant)>>,
}

/// A body, which stays in the store while anybody else holds it.
pub(crate) struct Body {
    pub(crate) id: u64,
    length: usize,
    /// The body's hash and bytes. Empty while it is being read from a peer.
    content: OnceCell<(u64, Bytes)>,
}

impl Bodies {
    pub(crate) fn new(runtime: Handle) -> Self {
        Self {
            runtime,
            is_disabled: AtomicBool::new(false),
            hasher: hash_maps::fast::RandomState::default(),
            kept: Mutex::default(),
        }
    }

    pub(crate) fn disable(&self) {
        self.is_disabled.store(true, Ordering::Relaxed);
    }

    /// Keeps these bytes for peers to read. `None`: they have to travel in their call.
    pub(crate) fn offer(self: &Arc<Self>, bytes: &[u8]) -> Option<Arc<Body>> {
        if self.is_disabled.load(Ordering::Relaxed) {
            return None;
        }
        let hash = self.hasher.hash_one(bytes);
        let has_hash = |body: &Body| body.content.get().is_some_and(|(known, _)| *known == hash);
        // A copy, because the original may hold a larger buffer or a reservation of memory.
        let body = self.find_or_add(has_hash, bytes.len(), || Body {
            id: rand::random(),
            length: bytes.len(),
            content: (hash, Bytes::copy_from_slice(bytes)).into(),
        })?;
        let (_, known) = body.content.get()?;
        (known == bytes).then_some(body)
    }

    /// The body of a cut. Of all callers that lack it, one at a time tries its `read`.
    pub(crate) async fn get(
        self: &Arc<Self>,
        cut: Cut,
        read: impl Future<Output = Result<Bytes, PeerError>>,
    ) -> Result<Bytes, PeerError> {
        let length = cut.length as usize;
        let is_it = |body: &Body| body.id == cut.body && body.length == length;
        let empty = || Body {
            id: cut.body,
            length,
            content: OnceCell::new(),
        };
        let Some(body) = self.find_or_add(is_it, length, empty) else {
            return read.await;
        };
        let hashed = async { read.await.map(|bytes| (self.hasher.hash_one(&bytes[..]), bytes)) };
        let (_, bytes) = body.content.get_or_try_init(|| hashed).await?;
        touch(&mut self.kept.lock(), is_it);
        Ok(bytes.clone())
    }

    /// The bytes of a body, for a peer that reads it.
    pub(crate) fn content(&self, id: u64) -> Option<Bytes> {
        let body = touch(&mut self.kept.lock(), |body| body.id == id)?;
        body.content.get().map(|(_, bytes)| bytes.clone())
    }

    /// `None`: there is no room for a new body of this length.
    fn find_or_add(
        self: &Arc<Self>,
        is_it: impl Fn(&Body) -> bool,
        length: usize,
        make: impl FnOnce() -> Body,
    ) -> Option<Arc<Body>> {
        let mut kept = self.kept.lock();
        if let Some(known) = touch(&mut kept, is_it) {
            return Some(known);
        }
        let was_empty = kept.is_empty();
        let now = Instant::now();
        let mut needed = length + kept.iter().map(|(body, _)| body.length).sum::<usize>();
        kept.retain(|(body, used)| {
            let stays = needed <= BYTES_MAX || is_held(body) || now < *used + KEPT_MIN;
            if !stays {
                needed -= body.length;
            }
            stays
        });
        if needed > BYTES_MAX {
            return None;
        }
        let body = Arc::new(make());
        kept.push_back((Arc::clone(&body), now));
        if was_empty {
            self.runtime.spawn(forget_unused(Arc::downgrade(self)));
        }
        Some(body)
    }
}

fn is_held(body: &Arc<Body>) -> bool {
    Arc::strong_count(body) > 1
}

/// Finds a body, and records its use.
fn touch(kept: &mut VecDeque<(Arc<Body>, Instant)>, is_it: impl Fn(&Body) -> bool) -> Option<Arc<Body>> {
    let place = kept.iter().rposition(|(body, _)| is_it(body))?;
    let (body, _) = kept.remove(place)?;
    kept.push_back((Arc::clone(&body), Instant::now()));
    Some(body)
}

/// Runs until the store is empty.
async fn forget_unused(store: Weak<Bodies>) {
    loop {
        sleep(KEPT_MIN).await;
        let Some(store) = store.upgrade() else { return };
        let mut kept = store.kept.lock();
        kept.retain(|(body, used)| is_held(body) || used.elapsed() < KEPT_MAX);
        if kept.is_empty() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_store_is_bounded_and_keeps_only_bodies_in_use() {
        let store = Arc::new(Bodies::new(Handle::current()));
        let offer = |byte| store.offer(&vec![byte; BYTES_MAX / 2]);
        let held = offer(1).unwrap();
        let second = offer(2).unwrap().id;
        assert!(offer(3).is_none());
        sleep(KEPT_MIN).await;
        let third = offer(3).unwrap().id;
        assert!(store.content(second).is_none());
        sleep(2 * KEPT_MAX).await;
        assert!(store.content(third).is_none() && store.content(held.id).is_some());
    }
}
