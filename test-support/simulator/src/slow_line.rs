//! A slow line from a node to a client.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, copy, duplex, split};

use crate::digest::Digested;

/// The port on which nodes serve clients through such a line.
pub(crate) const PORT: u16 = 1884;
/// The line carries one piece at a time, which makes 40 kbit/s.
const PIECE_BYTES: usize = 500;
const PIECE_TIME: Duration = Duration::from_millis(100);

/// Puts a line before an accepted connection, and returns the node's end of it.
pub(crate) fn before(client: Digested) -> DuplexStream {
    let (node, line) = duplex(PIECE_BYTES);
    let (mut from_node, mut to_node) = split(line);
    let (mut from_client, mut to_client) = split(client);
    let upload = async move { copy(&mut from_client, &mut to_node).await };
    let download = async move {
        let mut piece = [0; PIECE_BYTES];
        while let Ok(length @ 1..) = from_node.read(&mut piece).await
            && to_client.write_all(&piece[..length]).await.is_ok()
        {
            tokio::time::sleep(PIECE_TIME).await;
        }
    };
    tokio::spawn(async move {
        tokio::select! {
            biased;
            _ = upload => {}
            () = download => {}
        }
    });
    node
}
