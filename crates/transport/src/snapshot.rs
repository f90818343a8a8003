//! Sends and receives whole snapshots of a group's state, as protocols before 4 do. Later ones send
//! chunks in calls.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use cluster_proto::{SnapshotAnswer, SnapshotHeader, SnapshotPart, failed};
use futures_util::{Stream, StreamExt};
use tokio::sync::Semaphore;
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use tonic::{Status, Streaming};

use crate::calls::client;
use crate::error::{PeerError, error_of, failed, status_of};
use crate::limits::{OPENING_TIMEOUT, SNAPSHOT_BYTES_MAX, SNAPSHOT_PART_BYTES, SNAPSHOT_PART_TIMEOUT};
use crate::net::Proof;
use crate::peers::Peer;
use crate::server::PeerService;

/// Sends a snapshot over a connection of its own.
pub(crate) async fn send(
    peer: &Peer,
    header: SnapshotHeader,
    data: Bytes,
) -> Result<SnapshotAnswer, PeerError> {
    if data.len() > SNAPSHOT_BYTES_MAX {
        return Err(PeerError::TooLarge(data.len()));
    }
    let (channel, _) = peer.dial().await?;
    let mut client = client(channel);
    let header = SnapshotHeader {
        opening: Some(peer.opening()),
        data_bytes: Some(data.len() as u64),
        ..header
    };
    let sent = client
        .install_snapshot(futures_util::stream::iter(parts(header, data)))
        .await;
    sent.map(tonic::Response::into_inner)
        .map_err(|status| error_of(&status))
}

/// The header is sent first, without data, so that a refusal is cheap.
fn parts(header: SnapshotHeader, mut data: Bytes) -> impl Iterator<Item = SnapshotPart> {
    let first = SnapshotPart {
        header: Some(header),
        data: Bytes::new(),
    };
    let rest = std::iter::from_fn(move || {
        let length = data.len().min(SNAPSHOT_PART_BYTES);
        (length > 0).then(|| SnapshotPart {
            header: None,
            data: data.split_to(length),
        })
    });
    std::iter::once(first).chain(rest)
}

/// Receives a snapshot, and passes it to the service.
pub(crate) async fn receive(
    mut parts: Streaming<SnapshotPart>,
    proof: &Proof,
    service: &Arc<dyn PeerService>,
    permits: &Semaphore,
) -> Result<SnapshotAnswer, Status> {
    let first = timeout(OPENING_TIMEOUT, parts.message()).await.map_err(late)??;
    let header = first.and_then(|first| first.header);
    let header = header.ok_or_else(|| Status::invalid_argument("the first part has no header"))?;
    let opening = header.opening.as_ref();
    let opening = opening.ok_or_else(|| Status::invalid_argument("the header has no opening"))?;
    let admitted = service.admit(opening, proof);
    admitted.map_err(|failed| status_of(&failed))?;
    let _permit = timeout(SNAPSHOT_PART_TIMEOUT, permits.acquire())
        .await
        .map_err(|_| {
            status_of(&failed(
                failed::Reason::Busy,
                "the node is receiving other snapshots",
            ))
        })?;
    let data = join(parts, header.data_bytes).await?;
    let installed = service.snapshot(header, data).await;
    installed.map_err(|failed| status_of(&failed))
}

/// Joins the data of all parts. The length tells whether they are complete, because tonic reports a
/// cancelled request as a finished one. Nodes of earlier versions send no length.
async fn join(
    mut parts: impl Stream<Item = Result<SnapshotPart, Status>> + Unpin,
    length: Option<u64>,
) -> Result<Bytes, Status> {
    let mut data = BytesMut::new();
    while let Some(part) = timeout(SNAPSHOT_PART_TIMEOUT, parts.next()).await.map_err(late)? {
        let part = part?.data;
        if data.len() + part.len() > SNAPSHOT_BYTES_MAX {
            return Err(Status::out_of_range("the snapshot exceeds the size limit"));
        }
        data.extend_from_slice(&part);
    }
    match length {
        Some(length) if length != data.len() as u64 => {
            Err(Status::aborted("the sender cancelled the snapshot"))
        }
        _ => Ok(data.freeze()),
    }
}

fn late(_: Elapsed) -> Status {
    Status::deadline_exceeded("timed out waiting for a part of the snapshot")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_sent_as_header_and_parts() {
        let data = Bytes::from(vec![1; 2 * SNAPSHOT_PART_BYTES + 5]);
        let parts: Vec<SnapshotPart> = parts(SnapshotHeader::default(), data).collect();
        let lengths: Vec<usize> = parts.iter().map(|part| part.data.len()).collect();
        assert_eq!(lengths, [0, SNAPSHOT_PART_BYTES, SNAPSHOT_PART_BYTES, 5]);
        assert!(parts[0].header.is_some() && parts[1].header.is_none());
    }

    #[tokio::test]
    async fn a_cancelled_snapshot_is_not_installed() {
        let data = Bytes::from(vec![1; 2 * SNAPSHOT_PART_BYTES]);
        let length = Some(data.len() as u64);
        let sent = |count| {
            futures_util::stream::iter(parts(SnapshotHeader::default(), data.clone()).take(count).map(Ok))
        };
        for count in 0..3 {
            assert!(join(sent(count), length).await.is_err(), "{count} parts");
        }
        assert_eq!(join(sent(3), length).await.unwrap(), data);
    }
}
