//! Listeners: accept sockets, and run the handshakes before MQTT: PROXY protocol, TLS, WebSocket.
//!
//! Each accepted socket gets a task. The task reads any PROXY header, waits for a handshake slot,
//! runs the other handshakes, and processes CONNECT. Then it frees the slot, and a new task serves
//! the client. The slots bound the work on unfinished connections in a reconnect storm.

pub(crate) mod streams;

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use access::Certificate;
use admission::{HANDSHAKE_WAIT, Queue};
use cluster::{Clock, Deadline, RefusalKind};
use config::{ClientCertificate, Listener, Protocol, ProxyProtocol};
use rustls::HandshakeKind;
use socket2::{Domain, Protocol as SocketProtocol, SockRef, Socket, Type};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;
use tokio_rustls::server::TlsStream;
use tokio_tungstenite::tungstenite::Error;
use tracing::{debug, warn};

use crate::cause::Cause;
use crate::connection::{self, Connection};
use crate::limits::capacity::Capacity;
use crate::limits::descriptors::DescriptorLimit;
use crate::limits::refusal::{Limited, Rejected};
use crate::net::ListenerError;
use crate::net::forwarded::ForwardedFor;
use crate::net::handshakes::{HandshakeSlot, HandshakeSocket, Handshakes, was_evicted};
use crate::net::proxy_protocol::{Header, ProxyCheck, Rejection};
use crate::net::tls::ListenerTls;
use crate::net::websocket::{self, Failed};
use crate::net::websocket_frames;
use crate::net::{Origin, Stream, reset, unsent};
use crate::node::Node;
use crate::observe::refusals::Refused;

use crate::net::probing::TcpProbes;

/// Connections that the kernel queues until they are accepted.
const BACKLOG: i32 = 4096;

/// Connections that a listener accepts before the node's other tasks get their turn.
const ACCEPTS_PER_TURN: u64 = 32;

/// A client's stream is boxed, so that connections are compiled once for all transports.
type BoxedStream = Box<dyn Stream + Sync>;

/// A bound listener that does not accept yet.
pub(crate) struct Bound {
    listener: Listener,
    socket: TcpListener,
    pub(crate) tls: Option<Arc<ListenerTls>>,
    pub(crate) address: SocketAddr,
}

/// Reads a listener's certificates and binds its socket. `all` are the listeners of the node.
pub(crate) fn bind(listener: &Listener, all: &[Listener]) -> Result<Bound, ListenerError> {
    let tls = if listener.protocol.is_encrypted() {
        Some(Arc::new(ListenerTls::open(listener)?))
    } else {
        None
    };
    let wrong = |error| ListenerError::Bind {
        listener: listener.name.clone(),
        address: listener.bind,
        error,
    };
    let socket = listen(listener.bind, is_ipv6_only(listener.bind, all)).map_err(wrong)?;
    configure(&socket, listener);
    let address = socket.local_addr().map_err(wrong)?;
    Ok(Bound {
        listener: listener.clone(),
        socket,
        tls,
        address,
    })
}

/// Whether an IPv6 address leaves IPv4 to another listener on its port. Otherwise `[::]` takes
/// both.
fn is_ipv6_only(address: SocketAddr, all: &[Listener]) -> bool {
    let has_ipv4 = |other: &Listener| other.bind.is_ipv4() && other.bind.port() == address.port();
    address.is_ipv6() && address.ip().is_unspecified() && address.port() != 0 && all.iter().any(has_ipv4)
}

/// Opens a socket whose backlog takes a burst of thousands of connections.
pub fn listen(address: SocketAddr, is_ipv6_only: bool) -> std::io::Result<TcpListener> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::STREAM,
        Some(SocketProtocol::TCP),
    )?;
    if is_ipv6_only {
        socket.set_only_v6(true)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// The parts of a running listener that its unfinished connections share.
struct ListenerState {
    node: Arc<Node>,
    listener: Listener,
    tls: Option<Arc<ListenerTls>>,
    proxy: ProxyCheck,
    handshakes: Arc<Handshakes>,
    /// The limit on TLS handshakes that use the CPU at the same time.
    tls_turns: Queue,
}

/// Accepts connections until the node stops. They wait for their handshakes here and not in the
/// kernel, whose queue would keep them until their clients have given up.
pub(crate) async fn run(node: Arc<Node>, bound: Bound) {
    let capacity = Capacity::of_this_machine(&node.config);
    let shared = Arc::new(ListenerState {
        node: Arc::clone(&node),
        listener: bound.listener,
        tls: bound.tls,
        proxy: ProxyCheck::new(),
        handshakes: Handshakes::new(capacity.handshakes, capacity.lobby),
        tls_turns: Queue::new(capacity.tls_turns, capacity.handshakes, HANDSHAKE_WAIT),
    });
    let listener = &shared.listener;
    let name: Arc<str> = listener.name.as_str().into();
    let mut descriptors = DescriptorLimit::default();
    for count in 1_u64.. {
        let accepting = async {
            // With TLS, `tls_turns` lets the other tasks go first.
            if shared.tls.is_none() {
                give_way(&node, count).await;
            }
            pace(&node).await;
            bound.socket.accept().await
        };
        let accepted = tokio::select! {
            accepted = accepting => accepted,
            () = node.stopping.cancelled() => return,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // Usually the process is out of file descriptors: keep serving the others.
                warn!(listener = %name, %error, "could not accept a connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        node.quotas.accepts.lock().charge(1, node.steady_ms() * 1000);
        let permits_anonymous = listener.permits_anonymous(&node.config.auth);
        let origin = Origin {
            port: bound.address.port(),
            ..Origin::new(peer, Arc::clone(&name), listener.protocol, permits_anonymous)
        };
        if !descriptors.leaves_reserve(&stream) {
            refuse_without_descriptor(&node, &origin);
            shared.handshakes.make_room(usize::MAX);
            continue;
        }
        let admitting = admit(Arc::clone(&shared), stream, origin);
        tokio::spawn(shared.node.crowd.in_turns(admitting));
    }
}

/// Waits for a slot, and runs the handshakes of a connection.
async fn admit(shared: Arc<ListenerState>, mut stream: TcpStream, mut origin: Origin) {
    let ListenerState { node, listener, .. } = &*shared;
    let mut awaits_address = listener.trusts_forwarded_for(origin.peer.ip());
    let mut is_reencrypted = listener.client_certificate == ClientCertificate::Proxy;
    if listener.proxy_protocol != ProxyProtocol::Off {
        let Some(header) = Box::pin(read_proxy_header(&shared, &mut stream, &origin)).await else {
            return;
        };
        let name = header.certificate_name();
        origin.certificate = name.map(|name| Arc::new(Certificate::from_proxy(name)));
        origin.peer = header.source.unwrap_or(origin.peer);
        // The proxy may not read HTTP, so `X-Forwarded-For` may come from the client.
        awaits_address &= header.source.is_none();
        is_reencrypted |= header.tls.is_some();
    }
    shared.handshakes.await_first_bytes(&stream).await;
    let Some(slot) = take_slot(node, &shared.handshakes, &origin).await else {
        return;
    };
    let mut socket = AcceptedSocket {
        node,
        listener,
        shared: &shared,
        awaits_address,
        is_reencrypted,
        origin,
        slot,
    };
    if let Some(accepted) = socket.run(stream).await {
        let probing = TcpProbes::of_client(listener, accepted.keep_alive_s());
        socket.slot.arrived(probing);
        // A new task, because this one is large and the connection may be idle for years.
        tokio::spawn(connection::serve(accepted));
    }
}

/// Reads the PROXY protocol header. Returns `None` if the connection has ended or is refused.
async fn read_proxy_header(
    shared: &ListenerState,
    stream: &mut TcpStream,
    origin: &Origin,
) -> Option<Header> {
    let ListenerState { node, listener, .. } = shared;
    let limit = node.live().limits.connect_timeout.get();
    let reading = shared.proxy.read_proxy_header(listener, stream, origin.peer);
    let rejection = match shared.handshakes.await_header(limit, reading).await {
        Some(Ok(header)) => return header,
        Some(Err(rejection)) => rejection,
        None => Rejection::Late,
    };
    node.metrics.proxy_rejected(rejection);
    shared.proxy.report(&listener.name, origin.peer, rejection);
    let advice = "connect through the proxy, or check proxy_protocol and proxy_trusted";
    let cause = Cause::new(RefusalKind::Proxy, rejection.to_string(), advice);
    node.audit.refusals.note(Refused::connect(origin, cause));
    None
}

/// Waits for a slot. Without one, the connection is counted as refused.
async fn take_slot(node: &Node, handshakes: &Arc<Handshakes>, origin: &Origin) -> Option<HandshakeSlot> {
    let slot = handshakes.take().await.ok();
    if slot.is_none() {
        node.metrics.rejected(Rejected::Handshakes);
        let cause = Cause::rejected(
            Rejected::Handshakes,
            "too many connections wait for their handshake",
        );
        node.audit.refusals.note(Refused::connect(origin, cause));
    }
    slot
}

/// Lets a saturated node run its other tasks after every few connections.
async fn give_way(node: &Node, accepted: u64) {
    if accepted.is_multiple_of(ACCEPTS_PER_TURN) {
        node.crowd.give_way().await;
    }
}

/// Counts a connection that is closed at once, because it took a reserved file descriptor.
fn refuse_without_descriptor(node: &Node, origin: &Origin) {
    node.metrics.rejected(Rejected::Connections);
    let cause = Cause::new(
        RefusalKind::Limit,
        "this node has no file descriptors left for clients",
        "raise its limit of open files (LimitNOFILE, ulimit -n), or add nodes",
    );
    node.audit.refusals.note(Refused::connect(origin, cause));
}

/// Waits while connections come faster than `limits.connects_per_second_max`.
async fn pace(node: &Node) {
    let wait_ms = || {
        let allowed_at_ms = node.quotas.accepts.lock().allowed_at_ms();
        allowed_at_ms.saturating_sub(node.steady_ms())
    };
    let mut wait = wait_ms();
    if wait > 0 {
        node.metrics.limited(Limited::Connects);
    }
    while wait > 0 {
        tokio::time::sleep(Duration::from_millis(wait)).await;
        wait = wait_ms();
    }
}

/// Sets the socket options that accepted connections inherit.
fn configure(socket: &TcpListener, listener: &Listener) {
    sockets::limit_unsent(socket, unsent::LIMIT_MIN);
    reset::set(socket, reset::applies_to(listener));
    let probing = TcpProbes::of_listener(listener).apply(socket);
    if let Err(error) = SockRef::from(socket).set_tcp_nodelay(true).and(probing) {
        debug!(%error, "socket options were refused");
    }
}

struct AcceptedSocket<'a> {
    node: &'a Arc<Node>,
    listener: &'a Listener,
    shared: &'a ListenerState,
    /// The peer is a trusted proxy that may name the client in the WebSocket request.
    awaits_address: bool,
    /// A proxy has terminated the client's connection, so the TLS handshake is the proxy's own.
    is_reencrypted: bool,
    origin: Origin,
    slot: HandshakeSlot,
}

impl AcceptedSocket<'_> {
    /// Runs the handshakes and processes CONNECT. Returns the connection if it is accepted.
    async fn run(&mut self, stream: TcpStream) -> Option<Box<Connection<BoxedStream>>> {
        let limit = self.node.live().limits.connect_timeout.get();
        let mut deadline = Deadline::despite_stall(Instant::now(), limit);
        if !self.awaits_address && !self.count_for_address() {
            return None;
        }
        let mut stream = self.slot.watch(stream);
        stream.resets = reset::applies_to(self.listener);
        let stream = self.open(stream, limit, &mut deadline).await?;
        self.adopt_certificate();
        let within = deadline.left();
        let origin = self.origin.clone();
        let accepting = connection::accept(self.node, stream, origin, within, Some(&mut self.slot));
        Box::pin(accepting).await
    }

    /// Runs the handshakes of TLS and WebSocket. After TLS, the deadline begins anew.
    async fn open(
        &mut self,
        stream: HandshakeSocket,
        limit: Duration,
        deadline: &mut Deadline,
    ) -> Option<BoxedStream> {
        // Handshakes are boxed to keep the task of a plain connection small.
        match (self.listener.protocol, self.shared.tls.clone()) {
            (Protocol::Tcp, _) => Some(Box::new(stream) as BoxedStream),
            (Protocol::Ws, _) => Box::pin(self.open_websocket(stream, deadline)).await,
            (Protocol::Tls, Some(tls)) => {
                let stream = Box::pin(self.accept_tls(tls, stream, limit)).await?;
                *deadline = Deadline::despite_stall(Instant::now(), limit);
                Some(stream as BoxedStream)
            }
            (Protocol::Wss, Some(tls)) => {
                let stream = Box::pin(self.accept_tls(tls, stream, limit)).await?;
                *deadline = Deadline::despite_stall(Instant::now(), limit);
                Box::pin(self.open_websocket(stream, deadline)).await
            }
            (Protocol::Tls | Protocol::Wss, None) => {
                unreachable!("bind read the certificate of every encrypted listener")
            }
        }
    }

    fn record_refusal(&self, cause: Cause) {
        let refusals = &self.node.audit.refusals;
        refusals.note(Refused::connect(&self.origin, cause));
    }

    /// Applies the limit per address to unfinished connections, and returns false if it is
    /// exceeded. Established connections are counted separately, since a new one may take one of
    /// them over.
    fn count_for_address(&mut self) -> bool {
        let max = self.node.live().limits.connections_per_address_max;
        let has_room = max == 0 || self.slot.count_for(self.origin.peer.ip(), max);
        if !has_room {
            self.node.metrics.rejected(Rejected::ConnectionsPerAddress);
            debug!(address = %self.origin.peer, "too many unfinished connections of this address");
            let reason = "too many unfinished connections from this address";
            self.record_refusal(Cause::rejected(Rejected::ConnectionsPerAddress, reason));
        }
        has_room
    }

    async fn accept_tls(
        &mut self,
        tls: Arc<ListenerTls>,
        stream: HandshakeSocket,
        limit: Duration,
    ) -> Option<Box<TlsStream<HandshakeSocket>>> {
        let metrics = &self.node.metrics;
        let began = Instant::now();
        let cluster = &self.node.cluster;
        let mut refused = None;
        let handshake = tls.accept(
            stream,
            &self.shared.tls_turns,
            Arc::clone(cluster.ticket_keys()),
            cluster.clock().now_ms(),
            &mut refused,
        );
        let handshake = panics::contained_future(Box::pin(handshake));
        let cause = match self.slot.with_progress_timeout(limit, handshake).await {
            Some(Ok((stream, presented))) => {
                self.origin.presented = presented.map(Arc::new);
                if stream.get_ref().1.handshake_kind() == Some(HandshakeKind::Resumed) {
                    metrics.tls_resumed.increment(1);
                }
                metrics.tls_done.increment(1);
                metrics.tls_duration.record(began.elapsed());
                return Some(Box::new(stream));
            }
            Some(Err(error)) if was_evicted(&error) => {
                metrics.tls_late.increment(1);
                metrics.rejected(Rejected::Handshakes);
                Cause::rejected(
                    Rejected::Handshakes,
                    "silent during the TLS handshake while others waited",
                )
            }
            Some(Err(error)) if error.kind() == std::io::ErrorKind::ResourceBusy => {
                metrics.rejected(Rejected::Handshakes);
                let advice = "if it lasts, add cores or nodes, or use a certificate with an ECDSA key";
                Cause::new(
                    RefusalKind::Limit,
                    "too many TLS handshakes wait for the CPU",
                    advice,
                )
            }
            Some(Err(error)) => {
                metrics.tls_failed.increment(1);
                metrics.rejected(Rejected::Tls);
                debug!(address = %self.origin.peer, %error, "TLS handshake failed");
                Cause::tls(&error)
            }
            None => {
                metrics.tls_late.increment(1);
                metrics.rejected(Rejected::Timeout);
                Cause::rejected(Rejected::Timeout, "the TLS handshake took too long")
            }
        };
        // The connection ends here, so the unverified names serve only the record.
        self.origin.certificate = refused;
        // Health checks close the connection without sending a byte.
        if self.slot.bytes() > 0 {
            self.record_refusal(cause);
        }
        None
    }

    /// Takes the certificate of the TLS handshake as the client's, unless it is that of a proxy.
    fn adopt_certificate(&mut self) {
        let origin = &mut self.origin;
        if !self.is_reencrypted {
            origin.certificate = origin
                .presented
                .as_ref()
                .and_then(|own| own.names())
                .map(Arc::new);
        }
        // The proxy has met the listener's demand for a certificate, but the client has not.
        if self.is_reencrypted && origin.certificate.is_none() && self.listener.demands_certificates() {
            origin.permits_anonymous = false;
        }
    }

    /// Applies a WebSocket request's `X-Forwarded-For`. Returns true if the connection may
    /// continue.
    fn apply_forwarded(&mut self, forwarded: &ForwardedFor) -> bool {
        if self.awaits_address {
            self.origin.peer = forwarded.client(self.origin.peer, self.listener);
            self.is_reencrypted = true;
        }
        // The certificate may belong to the client, or to a proxy that is not trusted.
        let is_ambiguous = !self.is_reencrypted
            && self.origin.presented.is_some()
            && self.listener.logs_in_by_certificate(&self.node.config.auth);
        if is_ambiguous {
            self.node.metrics.rejected(Rejected::WebSocket);
            self.record_refusal(Cause::new(
                RefusalKind::Proxy,
                "the request has X-Forwarded-For, so its certificate may be that of a proxy",
                "set proxy_trusted to the address of the proxy, or set client_certificate = \"proxy\"",
            ));
        }
        !is_ambiguous
    }

    async fn open_websocket<S: Stream + Sync>(
        &mut self,
        stream: S,
        deadline: &mut Deadline,
    ) -> Option<BoxedStream> {
        let stream: BoxedStream = Box::new(self.upgrade(stream, deadline).await?);
        if self.awaits_address && !self.count_for_address() {
            return None;
        }
        Some(stream)
    }

    async fn upgrade<S: Stream>(
        &mut self,
        stream: S,
        deadline: &mut Deadline,
    ) -> Option<websocket_frames::ByteStream<S>> {
        let mut forwarded = None;
        let upgrade = websocket::accept(
            stream,
            self.listener,
            self.origin.permits_anonymous,
            &mut forwarded,
        );
        let upgraded = deadline
            .run(pin!(panics::contained_future(Box::pin(upgrade))))
            .await;
        if forwarded.is_some_and(|forwarded| !self.apply_forwarded(&forwarded)) {
            return None;
        }
        let (why, cause) = match upgraded {
            Ok(Ok(stream)) => return Some(stream),
            Ok(Err(Failed::Handshake(Error::Io(error)))) if was_evicted(&error) => {
                (Rejected::Handshakes, Cause::unreadable(&error))
            }
            Ok(Err(failed)) => {
                let cause = Cause::websocket(failed);
                let reason = cause.as_ref().map(|cause| &*cause.reason);
                debug!(address = %self.origin.peer, reason, "WebSocket handshake failed");
                (Rejected::WebSocket, cause)
            }
            Err(_) => {
                let cause = Cause::rejected(Rejected::Timeout, "the WebSocket handshake took too long");
                (Rejected::Timeout, Some(cause))
            }
        };
        self.node.metrics.rejected(why);
        if let Some(cause) = cause {
            self.record_refusal(cause);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn accepted_sockets_have_the_options_of_their_listener() {
        let listener = Listener {
            bind: "127.0.0.1:0".parse().unwrap(),
            ..Listener::default()
        };
        let bound = bind(&listener, &[]).unwrap();
        let _client = TcpStream::connect(bound.address).await.unwrap();
        let (stream, _) = bound.socket.accept().await.unwrap();
        let options = SockRef::from(&stream);
        assert!(options.tcp_nodelay().unwrap() && !options.keepalive().unwrap());
        #[cfg(target_os = "linux")]
        assert_eq!(
            options.tcp_user_timeout().unwrap(),
            Some(Duration::from_secs(100))
        );
    }
}
