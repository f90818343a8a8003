//! The gRPC server for other nodes, and the service that handles their requests.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;

use cluster_proto::{
    AdoptRequest, AdoptResponse, Failed, ForwardMessage, HelloRequest, HelloResponse, Introduction, NodeId,
    Opening, Sighting, call_request,
};
use futures_util::Stream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::transport::Server;

use crate::answers::Reply;
use crate::endpoint::Endpoint;
use crate::generated::peer_server::PeerServer;
use crate::guard::Guarded;
use crate::limits::{
    ACCEPT_PAUSE, CONNECTION_WINDOW, CONNECTIONS_MAX, FRAME_BYTES_MAX, FULL_LINE_WAIT_MAX, HANDSHAKE_TIMEOUT,
    HEADERS_BYTES_MAX, KEEPALIVE_INTERVAL, STOP_TIMEOUT, STREAM_WINDOW, STREAMS_MAX,
};
use crate::metered::Metered;
use crate::net::{BoxFuture, Caller, Incoming, Proof};
use crate::peers::Peers;
use crate::received::Received;

/// Handles requests of other nodes.
pub trait PeerService: Send + Sync + 'static {
    /// Identifies this node. Callers are not authenticated beyond their TLS certificate.
    fn hello(&self, request: HelloRequest, proof: Proof) -> BoxFuture<'_, HelloResponse>;

    /// Decides whether this node joins a cluster that is about to be founded. Callers are not
    /// authenticated beyond their TLS certificate.
    fn adopt(&self, request: AdoptRequest, proof: Proof) -> BoxFuture<'_, AdoptResponse>;

    /// Decides whether to accept a stream, from its opening and the caller's certificate.
    ///
    /// # Errors
    /// The reason for the refusal.
    fn check_peer(&self, opening: &Opening, proof: &Proof) -> Result<(), Failed>;

    /// An accepted node connected from this address (`ip:port`), and has seen these others.
    fn seen(&self, node: NodeId, from: &str, others: &[Sighting]) {
        let _ = (node, from, others);
    }

    /// Handles a call, in the order of its stream. It must not block. The answer may be sent later,
    /// from any task.
    fn call(&self, from: &Introduction, body: call_request::Body, reply: Reply);

    /// Handles messages of a lane, each once and in order. They are acknowledged when this returns.
    /// It must not block.
    fn forward(&self, from: &Introduction, messages: Vec<ForwardMessage>);
}

/// Serves peers until `stop`. Then all streams end, and connections that remain after a short time
/// are closed. The large bodies of requests are read through `peers`.
///
/// # Errors
/// The server failed.
pub fn serve(
    incoming: Box<dyn Incoming>,
    service: Arc<dyn PeerService>,
    received: Arc<Received>,
    peers: Peers,
    stop: CancellationToken,
) -> BoxFuture<'static, io::Result<()>> {
    let endpoint = Endpoint {
        service,
        received,
        peers,
        stop,
    };
    // Boxing the future compiles the server once, in this crate, instead of in each crate that
    // calls it.
    Box::pin(serve_until(incoming, endpoint))
}

async fn serve_until(incoming: Box<dyn Incoming>, endpoint: Endpoint) -> io::Result<()> {
    let (peers, stop) = (endpoint.peers.clone(), endpoint.stop.clone());
    // Close all connections even if this future is dropped.
    let cut = CancellationToken::new();
    let _cut_at_last = cut.clone().drop_guard();
    let peer = PeerServer::new(endpoint)
        .max_decoding_message_size(FRAME_BYTES_MAX)
        .max_encoding_message_size(FRAME_BYTES_MAX);
    let serving = server()
        .add_service(peer)
        .serve_with_incoming_shutdown(connections(incoming, peers, cut), stop.clone().cancelled_owned());
    tokio::pin!(serving);
    tokio::select! {
        biased;
        served = &mut serving => return served.map_err(io::Error::other),
        () = stop.cancelled() => {}
    }
    match timeout(STOP_TIMEOUT, serving).await {
        Ok(served) => served.map_err(io::Error::other),
        Err(_) => Ok(()),
    }
}

fn server() -> Server {
    Server::builder()
        .max_concurrent_streams(STREAMS_MAX)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .http2_max_header_list_size(HEADERS_BYTES_MAX)
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(FULL_LINE_WAIT_MAX))
}

/// Accepted connections, as a stream for tonic. At the limit, accepting waits until a connection
/// ends.
fn connections(
    incoming: Box<dyn Incoming>,
    peers: Peers,
    cut: CancellationToken,
) -> impl Stream<Item = Result<Guarded<OwnedSemaphorePermit>, Infallible>> {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    futures_util::stream::unfold(
        (incoming, permits, peers, cut),
        |(mut incoming, permits, peers, cut)| async move {
            let permit = Arc::clone(&permits).acquire_owned().await.ok()?;
            let (io, caller) = loop {
                match incoming.accept().await {
                    Ok((io, from, proof)) => {
                        tracing::debug!(from, "peer connected");
                        break (io, Caller { from, proof });
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot accept peer connection");
                        tokio::time::sleep(ACCEPT_PAUSE).await;
                    }
                }
            };
            let io = Metered::wrap(io, peers.line(), false);
            let guarded = Guarded::new(io, &cut, permit).with_caller(caller);
            let guarded = guarded.with_preface_within(HANDSHAKE_TIMEOUT);
            Some((Ok(guarded), (incoming, permits, peers, cut)))
        },
    )
}
