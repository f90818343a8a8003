//! Limits for connections to the admin listener: a maximum number, and an idle timeout.
//!
//! Health checks use the same listener, and a node that does not respond to them is restarted. So a
//! new connection is never refused: if there are too many, it replaces the one that has been idle
//! for the longest time, of the tenant that has the most.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::Router;
use axum::extract::ConnectInfo;
use broker::{Crowd, DescriptorLimit};
use fair_queue::FairQueue;
use futures_util::future::{BoxFuture, MaybeDone, maybe_done};
use hyper::Request;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, Sleep};
use tokio_rustls::TlsAcceptor;

use crate::tls;

/// Requests that may wait for receipts or a reply. They look idle, so a full listener would close
/// them.
pub(crate) const WAITING_MAX: usize = 4096;
/// Connections that fit into the descriptors which clients leave to the node.
const RESERVED_CONNECTIONS: usize = 256;
/// Maximum number of connections. A further one replaces the most idle one.
const CONNECTIONS_MAX: usize = WAITING_MAX + RESERVED_CONNECTIONS;
/// The longest head of a request: a topic of 64 KiB in the path, and headers. It bounds the memory
/// that a caller without a token takes.
const HEAD_BYTES_MAX: usize = 80 << 10;
/// Idle connections are closed after this time. Longer than Prometheus' default scrape interval.
const IDLE_LIMIT: Duration = Duration::from_secs(120);
/// Delay before the next attempt after a failed accept, for example because of too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A byte stream, with or without TLS.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// The other end of a connection.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    pub(crate) address: SocketAddr,
    pub(crate) opening: Arc<Opening>,
}

/// The state of a connection, learned from the bytes that it reads and writes.
#[derive(Debug, Default)]
pub(crate) struct Opening {
    /// The listener has a certificate, and the connection has made no TLS handshake.
    pub(crate) lacks_tls: AtomicBool,
    /// The connection began with a PROXY protocol header. The address in it is not trusted.
    pub(crate) is_proxied: AtomicBool,
    /// The `TenantKey` of its last request. 0: not known yet, or the cluster has no tenants.
    pub(crate) tenant: AtomicU32,
    /// Time of the last transfer, in milliseconds since the start of the listener.
    active_ms: AtomicU64,
}

/// Reads the bytes before the first request. Load balancers that send a PROXY protocol header to
/// the MQTT listeners may send one with their health checks, too.
async fn open(
    mut socket: TcpStream,
    tls: Option<TlsAcceptor>,
    opening: Arc<Opening>,
) -> io::Result<Box<dyn Stream>> {
    let is_proxied = broker::proxy_protocol::skip_header(&mut socket).await?;
    opening.is_proxied.store(is_proxied, Ordering::Relaxed);
    match tls {
        Some(acceptor) => tls::accept(acceptor, socket, &opening.lacks_tls).await,
        None => Ok(Box::new(socket)),
    }
}

/// A TCP listener that applies these limits.
pub(crate) struct LimitedListener {
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
    started: Instant,
    slots: Vec<Slot>,
    descriptors: DescriptorLimit,
}

/// The slot of an accepted connection.
struct Slot {
    opening: Arc<Opening>,
    /// Dropping it closes the connection.
    keep_open: oneshot::Sender<()>,
}

impl LimitedListener {
    pub(crate) fn new(listener: TcpListener, tls: Option<TlsAcceptor>) -> Self {
        Self {
            listener,
            tls,
            started: Instant::now(),
            slots: Vec::new(),
            descriptors: DescriptorLimit::default(),
        }
    }

    /// Closes connections if there is no slot for a further one.
    fn make_room(&mut self, stream: &TcpStream) {
        self.slots.retain(|slot| !slot.keep_open.is_closed());
        let count = self.slots.len();
        if count < RESERVED_CONNECTIONS || count < CONNECTIONS_MAX && self.descriptors.leaves_reserve(stream)
        {
            return;
        }
        let mut lines = FairQueue::default();
        for (index, slot) in self.slots.iter().enumerate() {
            let idleness = Reverse((slot.opening.active_ms.load(Ordering::Relaxed), index));
            lines.insert(slot.opening.tenant.load(Ordering::Relaxed), idleness, index);
        }
        // Several make room at once, so that a flood does not pay for this search with each connection.
        let closed = std::iter::from_fn(|| lines.drop_from_longest()).take(count / RESERVED_CONNECTIONS);
        for index in BTreeSet::from_iter(closed).into_iter().rev() {
            self.slots.swap_remove(index);
        }
    }

    fn track(&mut self, stream: TcpStream) -> Connection {
        self.make_room(&stream);
        let opening = Arc::new(Opening {
            lacks_tls: AtomicBool::new(self.tls.is_some()),
            active_ms: AtomicU64::new(self.started.elapsed().as_millis() as u64),
            ..Opening::default()
        });
        let (keep_open, replaced) = oneshot::channel();
        self.slots.push(Slot {
            opening: Arc::clone(&opening),
            keep_open,
        });
        Connection {
            stream: maybe_done(Box::pin(open(stream, self.tls.clone(), Arc::clone(&opening)))),
            opening,
            idle: Box::pin(tokio::time::sleep(IDLE_LIMIT)),
            started: self.started,
            replaced,
            is_closed: false,
        }
    }

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        loop {
            match self.listener.accept().await {
                Ok((stream, peer)) => return (self.track(stream), peer),
                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
            }
        }
    }

    /// Serves requests until `stopping` is true, and lets those in progress finish.
    pub(crate) async fn serve(mut self, router: Router, mut stopping: watch::Receiver<bool>) {
        let mut connections = JoinSet::new();
        let stop = stopping.clone();
        // Thousands of requests at once must not keep the node's lease waiting.
        let crowd = Crowd::new();
        loop {
            tokio::select! {
                (connection, address) = self.accept() => {
                    let served = connection.serve(address, router.clone(), stop.clone());
                    connections.spawn(crowd.in_turns(served));
                }
                Some(_) = connections.join_next() => {}
                _ = stopping.changed() => break,
            }
        }
        drop(self.listener);
        while connections.join_next().await.is_some() {}
    }
}

pub(crate) struct Connection {
    /// `open` runs with the first read, so that the limits apply to the TLS handshake, too.
    stream: MaybeDone<BoxFuture<'static, io::Result<Box<dyn Stream>>>>,
    opening: Arc<Opening>,
    idle: Pin<Box<Sleep>>,
    started: Instant,
    replaced: oneshot::Receiver<()>,
    is_closed: bool,
}

impl Connection {
    /// Speaks only HTTP/1: with HTTP/2, one connection could start and cancel many requests at once.
    async fn serve(self, address: SocketAddr, router: Router, mut stopping: watch::Receiver<bool>) {
        let opening = Arc::clone(&self.opening);
        let caller = ConnectInfo(Caller { address, opening });
        let router = TowerToHyperService::new(router);
        let service = service_fn(move |mut request: Request<_>| {
            request.extensions_mut().insert(caller.clone());
            router.call(request)
        });
        let served = http1::Builder::new()
            .max_buf_size(HEAD_BYTES_MAX)
            .serve_connection(TokioIo::new(self), service);
        let mut served = pin!(served);
        tokio::select! {
            _ = &mut served => return,
            _ = stopping.changed() => served.as_mut().graceful_shutdown(),
        }
        // An error concerns only this caller.
        drop(served.await);
    }

    fn mark_active(&mut self) {
        self.idle.as_mut().reset(Instant::now() + IDLE_LIMIT);
        let now_ms = self.started.elapsed().as_millis() as u64;
        self.opening.active_ms.store(now_ms, Ordering::Relaxed);
    }

    /// Runs an operation on the stream, after the handshake.
    fn poll_stream<T>(
        &mut self,
        context: &mut Context<'_>,
        operation: impl FnOnce(Pin<&mut dyn Stream>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let _ = Pin::new(&mut self.stream).poll(context);
        let polled = match &mut self.stream {
            MaybeDone::Done(Ok(stream)) => operation(Pin::new(&mut **stream), context),
            MaybeDone::Done(Err(error)) => Poll::Ready(Err(error.kind().into())),
            _ => Poll::Pending,
        };
        if polled.is_pending() {
            self.poll_closed(context)
        } else {
            polled
        }
    }

    /// Called while no data can be transferred. Fails if the connection has been idle for too long,
    /// or was replaced by another one.
    fn poll_closed<T>(&mut self, context: &mut Context<'_>) -> Poll<io::Result<T>> {
        self.is_closed = self.is_closed
            || self.idle.as_mut().poll(context).is_ready()
            || Pin::new(&mut self.replaced).poll(context).is_ready();
        if self.is_closed {
            Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
        } else {
            Poll::Pending
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_stream(context, |stream, context| stream.poll_read(context, buffer)))?;
        self.mark_active();
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(self.poll_stream(context, |stream, context| stream.poll_write(context, bytes)));
        // Sending counts as activity, too: the readers of event streams send nothing.
        self.mark_active();
        Poll::Ready(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_stream(context, |stream, context| stream.poll_flush(context))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_stream(context, |stream, context| stream.poll_shutdown(context))
    }
}
