//! Limit on the connections of a listener that have not finished CONNECT. At the limit, a new
//! connection replaces the one that has been silent for the longest time, so that silent
//! connections cannot block active clients.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout, timeout_at};
use tracing::debug;

use crate::limits::connection_slots::QuotaScope;
use crate::net::arrivals;
use crate::net::probing::TcpProbes;

/// Silence after which a connection without any data can be replaced. Clients send their first
/// bytes together with the connection or right after it.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_millis(100);
/// Silence after which a connection that has sent data can be replaced. It is longer, because the
/// client may be far away or slow at TLS.
const NEXT_BYTES_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of replies that restart the silence timer: the handshakes of TLS 1.2, WebSocket and AUTH
/// need several. The limit keeps a client from extending its time with pings.
const REPLIES_MAX: u8 = 4;
/// Number of connections closed at once, since more clients are usually waiting.
const CLOSED_PER_BATCH: usize = 16;
/// Interval between two searches for a silent connection while the limit is reached.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// Time for which a CONNECT that waits for the cluster keeps its slot. Until then it slows the
/// listener down. Later it must not, since other shards may be able to take clients.
const CLUSTER_WAIT_MAX: Duration = Duration::from_millis(500);

/// Slowest line to wait for, in bytes per second: a modem with 1,200 baud. Each transferred byte
/// extends a handshake by the time it takes on such a line.
const SLOWEST_LINE: f64 = 100.0;
/// Maximum duration of an extended handshake, as a multiple of its time limit.
const EXTENSION_MAX: u32 = 6;

/// The unfinished connections of one listener.
pub(crate) struct Handshakes {
    free: Arc<Semaphore>,
    next: AtomicU64,
    /// Unfinished connections by number, in the order of their arrival.
    unfinished: Mutex<BTreeMap<u64, Arc<Mutex<HandshakeState>>>>,
}

/// A slot for an unfinished connection. It is released on drop: when CONNECT is complete or the
/// connection is closed.
pub(crate) struct HandshakeSlot {
    handshakes: Arc<Handshakes>,
    number: u64,
    state: Arc<Mutex<HandshakeState>>,
    taken: Instant,
    /// `None`: the CONNECT has waited long for the cluster.
    permit: Option<OwnedSemaphorePermit>,
}

/// State of the handshake on one connection.
struct HandshakeState {
    /// Start of the client's silence: the accept, its first bytes, or the last reply to it. Further
    /// bytes do not restart the timer, so that a client cannot extend its time by sending single
    /// bytes.
    silent_since: Instant,
    has_sent: bool,
    /// Whether data was received since the last reply.
    awaits_reply: bool,
    replies: u8,
    /// Waker of the pending read. `None`: the node is not waiting for the client.
    pending_read: Option<Waker>,
    close_if_silent: bool,
    /// The client has sent all that it has to, so its silence does not count.
    is_complete: bool,
    /// Scope in which the connection is counted, if `limits.connections_per_address_max` is set.
    of: Option<QuotaScope>,
    /// Bytes transferred in both directions.
    bytes: u64,
    /// Whether the slot was released.
    is_released: bool,
    /// Socket options to apply once the handshake is over.
    probing: Option<TcpProbes>,
}

impl Handshakes {
    pub(crate) fn new(max: u32) -> Arc<Self> {
        Arc::new(Self {
            free: Arc::new(Semaphore::new(max as usize)),
            next: AtomicU64::default(),
            unfinished: Mutex::default(),
        })
    }

    /// Takes a slot for an accepted connection. If there is none, silent connections are closed
    /// until one is free.
    pub(crate) async fn take(self: &Arc<Self>) -> HandshakeSlot {
        if let Ok(permit) = Arc::clone(&self.free).try_acquire_owned() {
            return self.place(permit);
        }
        loop {
            close_silent(self.unfinished.lock().values(), CLOSED_PER_BATCH);
            let freed = timeout(RETRY_INTERVAL, Arc::clone(&self.free).acquire_owned());
            if let Ok(Ok(permit)) = freed.await {
                return self.place(permit);
            }
        }
    }

    fn place(self: &Arc<Self>, permit: OwnedSemaphorePermit) -> HandshakeSlot {
        let state = Arc::new(Mutex::new(HandshakeState::new()));
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        self.unfinished.lock().insert(number, Arc::clone(&state));
        HandshakeSlot {
            handshakes: Arc::clone(self),
            number,
            state,
            taken: Instant::now(),
            permit: Some(permit),
        }
    }
}

impl HandshakeSlot {
    /// Counts the connection for its client's address. If the address already has `max` unfinished
    /// connections, a silent one is closed. Returns `false` if none is silent.
    pub(crate) fn count_for(&self, of: &QuotaScope, max: u32) -> bool {
        let unfinished = self.handshakes.unfinished.lock();
        let is_of = |state: &&Arc<Mutex<HandshakeState>>| {
            let state = state.lock();
            state.of.as_ref() == Some(of) && !state.close_if_silent
        };
        let has_room = unfinished.values().filter(is_of).count() < max as usize
            || close_silent(unfinished.values().filter(is_of), 1);
        if has_room {
            self.state.lock().of = Some(of.clone());
        }
        has_room
    }

    /// Wraps the connection's socket, to detect when the client is silent.
    pub(crate) fn watch(&self, stream: TcpStream) -> HandshakeSocket {
        HandshakeSocket {
            stream,
            state: Some(Arc::clone(&self.state)),
        }
    }

    /// Bytes transferred in both directions.
    pub(crate) fn bytes(&self) -> u64 {
        self.state.lock().bytes
    }

    /// Runs a handshake with a time limit, which is extended while bytes are transferred over a
    /// slow line. `None`: the time is over.
    pub(crate) async fn with_progress_timeout<T>(
        &self,
        limit: Duration,
        handshake: impl Future<Output = T>,
    ) -> Option<T> {
        let deadline = || {
            let for_bytes = Duration::from_secs_f64(self.bytes() as f64 / SLOWEST_LINE);
            self.taken + (limit + for_bytes).min(limit * EXTENSION_MAX)
        };
        let mut handshake = pin!(handshake);
        let mut until = deadline();
        loop {
            if let Ok(done) = timeout_at(until, &mut handshake).await {
                return Some(done);
            }
            let extended = deadline();
            if extended <= until {
                return None;
            }
            until = extended;
        }
    }

    /// Waits for the cluster's answer to a complete CONNECT. If that takes long, another connection
    /// gets the slot: the admission of the CONNECT's shard bounds those that wait.
    pub(crate) async fn await_cluster<T>(&mut self, mut answer: impl Future<Output = T> + Unpin) -> T {
        self.state.lock().complete();
        if let Ok(answer) = timeout(CLUSTER_WAIT_MAX, &mut answer).await {
            return answer;
        }
        self.handshakes.unfinished.lock().remove(&self.number);
        drop(self.permit.take());
        answer.await
    }

    /// Releases the slot after CONNECT, and sets the socket options for the client.
    pub(crate) fn arrived(self, probing: TcpProbes) {
        self.state.lock().probing = Some(probing);
    }
}

impl Drop for HandshakeSlot {
    fn drop(&mut self) {
        self.handshakes.unfinished.lock().remove(&self.number);
        self.state.lock().is_released = true;
    }
}

impl HandshakeState {
    fn new() -> Self {
        Self {
            silent_since: Instant::now(),
            has_sent: false,
            awaits_reply: false,
            replies: 0,
            pending_read: None,
            close_if_silent: false,
            is_complete: false,
            of: None,
            bytes: 0,
            is_released: false,
            probing: None,
        }
    }

    /// Time that the client has been silent, if that is long enough to replace it.
    fn overdue(&self) -> Option<Duration> {
        let within = if self.has_sent {
            NEXT_BYTES_TIMEOUT
        } else {
            FIRST_BYTES_TIMEOUT
        };
        let silent = self.silent_since.elapsed();
        let is_awaited = self.pending_read.is_some() && !self.is_complete;
        (is_awaited && !self.close_if_silent && silent >= within).then_some(silent)
    }

    fn complete(&mut self) {
        (self.is_complete, self.close_if_silent) = (true, false);
    }

    fn received(&mut self) {
        self.pending_read = None;
        self.close_if_silent = false;
        self.awaits_reply = true;
        if !self.has_sent {
            self.has_sent = true;
            self.silent_since = Instant::now();
        }
    }

    fn replied(&mut self) {
        if std::mem::take(&mut self.awaits_reply) && self.replies < REPLIES_MAX {
            self.replies += 1;
            self.silent_since = Instant::now();
        }
    }
}

/// Closes up to `count` silent connections, those without any data first. Returns `false` if there
/// is none.
fn close_silent<'a>(states: impl Iterator<Item = &'a Arc<Mutex<HandshakeState>>>, count: usize) -> bool {
    let overdue = states.filter_map(|one| {
        let state = one.lock();
        Some((state.has_sent, Reverse(state.overdue()?), one))
    });
    let mut overdue: Vec<_> = overdue.collect();
    overdue.sort_unstable_by_key(|(has_sent, silent, _)| (*has_sent, *silent));
    for (_, _, state) in overdue.iter().take(count) {
        let mut state = state.lock();
        state.close_if_silent = true;
        if let Some(waker) = state.pending_read.take() {
            waker.wake();
        }
    }
    !overdue.is_empty()
}

/// Error of a connection that was closed because it was silent while the limit was reached.
#[derive(Debug, thiserror::Error)]
#[error("closed to make room for another connection")]
struct ClosedForRoom;

/// Whether a connection was closed because it was silent while others waited for a slot.
pub(crate) fn was_evicted(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<ClosedForRoom>())
}

/// A client's socket. Once the slot is released, it only passes data through.
pub(crate) struct HandshakeSocket {
    stream: TcpStream,
    state: Option<Arc<Mutex<HandshakeState>>>,
}

impl HandshakeSocket {
    /// The handshake's state; `None` once the slot is released.
    fn state(&mut self) -> Option<Arc<Mutex<HandshakeState>>> {
        let state = self.state.as_ref()?;
        let probing = {
            let state = state.lock();
            if !state.is_released {
                drop(state);
                return self.state.clone();
            }
            state.probing
        };
        self.state = None;
        if let Some(Err(error)) = probing.map(|probing| probing.apply(&self.stream)) {
            debug!(%error, "cannot set the TCP options of a client connection");
        }
        None
    }

    fn replied(&mut self, written: &Poll<io::Result<usize>>) {
        let Some(state) = self.state() else { return };
        let mut state = state.lock();
        state.replied();
        if let Poll::Ready(Ok(length)) = written {
            state.bytes += *length as u64;
        }
    }

    /// Whether the kernel has no data to read. It may have some that the runtime has not reported
    /// yet.
    fn is_silent(&self) -> bool {
        let peeked = SockRef::from(&self.stream).peek(&mut [MaybeUninit::uninit()]);
        peeked.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }

    /// Reads from the kernel without waiting for the runtime to report data.
    #[cold]
    fn read_unreported(&self, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.is_silent() {
            return Poll::Pending;
        }
        let socket = SockRef::from(&self.stream);
        let length = (&*socket).read(buffer.initialize_unfilled())?;
        buffer.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for HandshakeSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let known = buffer.filled().len();
        let mut read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if read.is_pending() && arrivals::is_last_read() {
            read = self.read_unreported(buffer);
        }
        if read.is_ready() {
            arrivals::note();
        }
        let Some(state) = self.state() else { return read };
        let mut state = state.lock();
        if read.is_ready() {
            state.bytes += (buffer.filled().len() - known) as u64;
            state.received();
            return read;
        }
        if state.close_if_silent {
            if self.is_silent() {
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, ClosedForRoom)));
            }
            state.received();
        }
        state.pending_read = Some(context.waker().clone());
        Poll::Pending
    }
}

impl AsyncWrite for HandshakeSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.replied(&written);
        written
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.replied(&written);
        written
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// The client's and the node's end of a connection.
    async fn pair(listener: &TcpListener, place: &HandshakeSlot) -> (TcpStream, HandshakeSocket) {
        let dialling = TcpStream::connect(listener.local_addr().unwrap());
        let (dialled, accepted) = tokio::join!(dialling, listener.accept());
        (dialled.unwrap(), place.watch(accepted.unwrap().0))
    }

    /// Reads from the client until the stream ends, like a connection, and then releases the slot.
    fn serve(
        place: HandshakeSlot,
        mut stream: HandshakeSocket,
    ) -> tokio::task::JoinHandle<io::Result<Vec<u8>>> {
        tokio::spawn(async move {
            let mut data = Vec::new();
            let read = stream.read_to_end(&mut data).await;
            drop(place);
            read.map(|_| data)
        })
    }

    #[tokio::test]
    async fn connect_that_waits_for_the_cluster_passes_its_slot_on_and_stays_open() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let handshakes = Handshakes::new(1);
        let mut place = handshakes.take().await;
        let (mut client, mut stream) = pair(&listener, &place).await;
        let begun = Instant::now();
        let waiting = tokio::spawn(async move { place.await_cluster(pin!(stream.read_u8())).await });
        let _second = timeout(Duration::from_secs(10), handshakes.take()).await.unwrap();
        assert!(begun.elapsed() >= CLUSTER_WAIT_MAX);
        client.write_u8(7).await.unwrap();
        assert_eq!(waiting.await.unwrap().unwrap(), 7);
    }

    #[tokio::test]
    async fn connections_without_data_are_closed_first() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let handshakes = Handshakes::new(3);
        let (mut clients, mut served) = (Vec::new(), Vec::new());
        for sends in [&b"incomplete"[..], b"", b""] {
            let place = handshakes.take().await;
            let (mut client, stream) = pair(&listener, &place).await;
            client.write_all(sends).await.unwrap();
            clients.push(client);
            served.push(serve(place, stream));
        }
        tokio::time::sleep(2 * FIRST_BYTES_TIMEOUT).await;
        let _fourth = handshakes.take().await;
        for silent in served.drain(1..) {
            assert!(was_evicted(&silent.await.unwrap().unwrap_err()));
        }
        drop(clients);
        assert_eq!(served.remove(0).await.unwrap().unwrap(), b"incomplete");
        assert_eq!(handshakes.unfinished.lock().len(), 1);
    }

    #[tokio::test]
    async fn slow_trickle_of_bytes_does_not_keep_a_slot() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let handshakes = Handshakes::new(1);
        let place = handshakes.take().await;
        let (mut client, stream) = pair(&listener, &place).await;
        let served = serve(place, stream);
        tokio::spawn(async move {
            while client.write_all(b"x").await.is_ok() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        });
        let _next = timeout(10 * NEXT_BYTES_TIMEOUT, handshakes.take()).await.unwrap();
        assert!(was_evicted(&served.await.unwrap().unwrap_err()));
    }

    #[test]
    fn replies_restart_the_timer_a_limited_number_of_times() {
        let mut state = HandshakeState::new();
        state.received();
        for answer in 0..=REPLIES_MAX {
            let before = state.silent_since;
            std::thread::sleep(Duration::from_millis(2));
            state.received();
            assert_eq!(
                state.silent_since, before,
                "further bytes do not restart the timer"
            );
            state.replied();
            assert_eq!(state.silent_since > before, answer < REPLIES_MAX, "{answer}");
            let now = state.silent_since;
            state.replied();
            assert_eq!(
                state.silent_since, now,
                "nothing was received since the last reply"
            );
        }
    }

    #[tokio::test]
    async fn connection_the_node_does_not_read_from_keeps_its_slot() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let handshakes = Handshakes::new(1);
        let place = handshakes.take().await;
        // Nothing reads from the connection, as while a password is being verified.
        let (_client, _stream) = pair(&listener, &place).await;
        assert!(timeout(5 * FIRST_BYTES_TIMEOUT, handshakes.take()).await.is_err());
        drop(place);
        handshakes.take().await;
    }

    #[tokio::test]
    async fn limit_per_address_replaces_silent_connections_of_the_address() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let handshakes = Handshakes::new(10);
        let of = |last: u8| QuotaScope::address([10, 0, 0, last].into());
        let silent = handshakes.take().await;
        let (_client, stream) = pair(&listener, &silent).await;
        assert!(silent.count_for(&of(1), 1));
        let served = serve(silent, stream);
        let next = handshakes.take().await;
        assert!(
            !next.count_for(&of(1), 1),
            "the other connection is too new to be closed"
        );
        assert!(next.count_for(&of(2), 1), "another address");
        tokio::time::sleep(2 * FIRST_BYTES_TIMEOUT).await;
        let third = handshakes.take().await;
        assert!(third.count_for(&of(1), 1));
        assert!(was_evicted(&served.await.unwrap().unwrap_err()));
    }
}
