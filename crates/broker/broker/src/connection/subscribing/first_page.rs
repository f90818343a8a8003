//! The steps of a SUBSCRIBE between the router and the SUBACK: announcing it to all nodes, and the
//! first page of its retained messages.

use std::time::Duration;

use bytestring::ByteString;
use cluster::{ProposeError, RetainedRoom, Unannounced};
use tracing::debug;

use crate::connection::delivering::retained_page::{self, Cursor, Part};
use crate::connection::handle::SessionHandle;

/// Attempts to store the first retained messages while the session's shard is busy, and the pause
/// between them.
const STORE_ATTEMPTS: usize = 100;
const STORE_PAUSE: Duration = Duration::from_millis(100);

/// The first page of retained messages, and the indexes of the filters whose retained messages
/// cannot be read. An error means that some node may not know the subscriptions.
pub(super) type AnnounceResult = Result<(Vec<Part>, Vec<(usize, ProposeError)>), ProposeError>;

/// Waits until every node routes by the subscriptions, then reads retained messages, so that no
/// message is missed.
pub(super) async fn announce(
    handle: SessionHandle,
    filters: Vec<ByteString>,
    unannounced: Option<Unannounced>,
    cursors: Vec<(usize, Cursor)>,
    room: RetainedRoom,
) -> AnnounceResult {
    let cluster = &handle.node.cluster;
    if unannounced.is_some() || !cluster.is_alone() {
        let filters: Vec<&str> = filters.iter().map(|filter| &**filter).collect();
        // Boxed, because this future is moved and its waits take kilobytes.
        let announced = Box::pin(cluster.routes().announced(&filters, unannounced)).await;
        if !cluster.is_alone() {
            handle.node.metrics.announced(announced.is_ok());
        }
        announced?;
    }
    let reads: Vec<_> = cursors.iter().map(|(_, cursor)| cursor.read.clone()).collect();
    let barrier = handle.shards().retained_barrier(&reads).await;
    let mut parts = Vec::new();
    let mut unreadable = Vec::new();
    for (place, cursor) in cursors {
        match barrier.check(&cursor.read) {
            Ok(()) => parts.push(Part::empty(cursor)),
            Err(error) => unreadable.push((place, error)),
        }
    }
    if let Err(error) = retained_page::read(&handle, &barrier, &mut parts, room).await {
        debug!(%error, "the first retained messages of a subscription are read after its SUBACK");
    }
    Ok((parts, unreadable))
}

/// Stores the first page for a persistent session.
pub(super) async fn store_first(handle: &SessionHandle, parts: &mut [Part]) -> Result<(), ProposeError> {
    for _ in 0..STORE_ATTEMPTS {
        match retained_page::store(handle, parts, true).await {
            Err(ProposeError::Busy) => tokio::time::sleep(STORE_PAUSE).await,
            stored => return stored,
        }
    }
    Err(ProposeError::Busy)
}
