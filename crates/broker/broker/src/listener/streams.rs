//! Clients whose streams were accepted elsewhere, such as in a simulation or a benchmark.
//!
//! As with sockets, a stream from `listen` holds one of a limited number of handshake slots until
//! its CONNECT is processed. `crowd.in_turns` throttles connecting clients, so a busy node runs its
//! other tasks first.

use std::net::SocketAddr;
use std::sync::Arc;

use config::Protocol;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;

use super::{BACKLOG, BoxedStream, give_way, take_slot};
use crate::connection;
use crate::limits::capacity::Capacity;
use crate::net::Origin;
use crate::net::handshakes::{HandshakeSlot, Handshakes};
use crate::node::Node;

/// Starts to admit streams by the rules of the named listener. Returns the sender for new streams.
pub(crate) fn listen<S>(node: Arc<Node>, name: Arc<str>) -> mpsc::Sender<(S, SocketAddr)>
where
    S: AsyncRead + AsyncWrite + Send + Sync + 'static,
{
    let (sender, mut backlog) = mpsc::channel::<(S, SocketAddr)>(BACKLOG as usize);
    let capacity = Capacity::of_this_machine(&node.config);
    let handshakes = Handshakes::new(capacity.handshakes, capacity.lobby);
    tokio::spawn(async move {
        for count in 1_u64.. {
            give_way(&node, count).await;
            let Some(Some((stream, peer))) = node.stopping.run_until_cancelled(backlog.recv()).await else {
                return;
            };
            let origin = origin(&node, peer, Arc::clone(&name));
            let admitting = admit(
                Arc::clone(&node),
                Arc::clone(&handshakes),
                Box::new(Box::pin(stream)),
                origin,
            );
            tokio::spawn(node.crowd.in_turns(admitting));
        }
    });
    sender
}

/// Serves one stream, without waiting for a slot.
pub(crate) fn spawn(node: &Arc<Node>, stream: BoxedStream, peer: SocketAddr, name: &str) {
    let origin = origin(node, peer, name.into());
    tokio::spawn(node.crowd.in_turns(serve(Arc::clone(node), stream, origin, None)));
}

/// Describes a stream's origin. If no listener has this name, anonymous clients are refused.
fn origin(node: &Node, peer: SocketAddr, name: Arc<str>) -> Origin {
    let listeners = &node.config.listeners;
    let listener = listeners.iter().find(|listener| listener.name == *name);
    let protocol = listener.map_or(Protocol::Tcp, |listener| listener.protocol);
    let permits_anonymous = listener.is_some_and(|listener| listener.permits_anonymous(&node.config.auth));
    Origin::new(peer, name, protocol, permits_anonymous)
}

async fn admit(node: Arc<Node>, handshakes: Arc<Handshakes>, stream: BoxedStream, origin: Origin) {
    if let Some(slot) = take_slot(&node, &handshakes, &origin).await {
        serve(node, stream, origin, Some(slot)).await;
    }
}

async fn serve(node: Arc<Node>, stream: BoxedStream, origin: Origin, mut slot: Option<HandshakeSlot>) {
    let within = node.live().limits.connect_timeout.get();
    if let Some(accepted) = Box::pin(connection::accept(&node, stream, origin, within, slot.as_mut())).await {
        // A new task, because `in_turns` throttles this one.
        tokio::spawn(connection::serve(accepted));
    }
}
