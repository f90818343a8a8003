//! Limits the connections of a listener that have not finished CONNECT.
//!
//! Each such connection holds a slot. Sockets that send nothing could occupy all slots, so a
//! connection that waits for a slot *evicts* (closes) *silent* ones, whose next request is overdue.
//! For example, a port scanner's socket can be evicted after 100 ms, and a client in the middle of
//! a TLS handshake after 10 s.
//!
//! - A connection is evicted only to make room, and only while the node waits for its bytes.
//! - Eviction sets a flag and wakes the reader. The read fails only if the kernel has no data.
//! - A connection that has sent its complete login (CONNECT and any AUTH) is never evicted.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::mem::MaybeUninit;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use access::backoff::Key;
use admission::{HANDSHAKE_WAIT, PATIENCE, Priority, Queue, Turn, TurnedAway};
use cluster::{Deadline, timeout_despite_stall};
use parking_lot::Mutex;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::debug;

use crate::net::probing::TcpProbes;
use crate::net::{Stream, arrivals, reset};

/// Silence after which a connection without any data can be evicted. Clients send their first bytes
/// together with the connection or right after it.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_millis(100);
/// Time after which a connection with an incomplete first request can be evicted.
const NEXT_BYTES_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of replies that restart the silence timer: the handshakes of TLS 1.2, WebSocket and AUTH
/// need several. The limit keeps a client from extending its time with WebSocket pings.
const REPLIES_MAX: u8 = 4;
/// Shortest interval between two searches for silent connections.
const SEARCH_INTERVAL: Duration = Duration::from_millis(20);
/// Accepted sockets that may wait for a slot. Nothing is read from them, so they take little memory.
const WAITING_MAX: usize = 16_384;
/// Time for which a CONNECT that waits for the cluster keeps its slot. That slows the listener to
/// the cluster's pace. The limit keeps one stuck shard from occupying all slots.
const CLUSTER_WAIT_MAX: Duration = Duration::from_millis(500);

/// Slowest line to wait for, in bytes per second: a modem with 1,200 baud. Each transferred byte
/// extends a handshake by the time it takes on such a line.
const SLOWEST_LINE: f64 = 100.0;
/// Maximum duration of an extended handshake, as a multiple of its time limit.
const EXTENSION_MAX: u32 = 6;

/// The unfinished connections of one listener.
pub(crate) struct Handshakes {
    slots: Queue,
    /// Places for connections that wait for a PROXY header, or for their first bytes while no slot
    /// is free. Only afterwards do they queue for a slot.
    lobby: Queue,
    next: AtomicU64,
    unfinished: Mutex<BTreeMap<SlotId, Arc<Mutex<HandshakeState>>>>,
    /// The earliest time of the next search for silent connections.
    next_search: Mutex<Instant>,
    /// The lock that lets only one waiting connection search for silent ones.
    searcher: tokio::sync::Mutex<()>,
}

/// A connection's address, if `limits.connections_per_address_max` is set, and its number.
type SlotId = (Option<Key>, u64);

/// A slot for an unfinished connection. It is released on drop: when CONNECT has succeeded or the
/// connection is closed.
pub(crate) struct HandshakeSlot {
    handshakes: Arc<Handshakes>,
    id: SlotId,
    state: Arc<Mutex<HandshakeState>>,
    /// The permit from `Handshakes::slots`, which `await_cluster` may give back early.
    turn: Option<Turn>,
}

/// State of the handshake on one connection.
struct HandshakeState {
    /// Start of the client's silence: the accept, or the last reply to it. Its bytes do not restart
    /// the timer, so that a client cannot extend its time by sending single ones.
    silent_since: Instant,
    has_sent: bool,
    /// Whether data was received since the last reply.
    awaits_reply: bool,
    replies: u8,
    /// The waker of the pending read. It is set only while the node waits for the client.
    pending_read: Option<Waker>,
    close_if_silent: bool,
    /// The client has sent its complete login, so its silence does not count.
    is_complete: bool,
    /// Bytes transferred in both directions.
    bytes: u64,
    /// Whether the slot was released.
    is_released: bool,
    /// The TCP keepalive options to apply once the handshake is over.
    probing: Option<TcpProbes>,
}

impl Handshakes {
    pub(crate) fn new(max: usize, lobby_max: usize) -> Arc<Self> {
        Arc::new(Self {
            slots: Queue::new(max, WAITING_MAX, HANDSHAKE_WAIT),
            lobby: Queue::new(lobby_max.min(WAITING_MAX), 0, HANDSHAKE_WAIT),
            next: AtomicU64::default(),
            unfinished: Mutex::default(),
            next_search: Mutex::new(Instant::now()),
            searcher: tokio::sync::Mutex::default(),
        })
    }

    /// Waits for a PROXY header, without a slot. Some load balancers send it only with the client's
    /// first bytes. If the lobby is full, it has to come at once. Returns `None` on a timeout.
    pub(crate) async fn await_header<T>(
        &self,
        limit: Duration,
        header: impl Future<Output = T>,
    ) -> Option<T> {
        let place = self.lobby.try_turn(());
        let limit = if place.is_some() {
            limit
        } else {
            FIRST_BYTES_TIMEOUT
        };
        timeout_despite_stall(limit, header).await.ok()
    }

    /// Gives a connection time for its first bytes, if no slot is free. A device that is slow to
    /// begin would otherwise get a slot only to be evicted by the next one.
    pub(crate) async fn await_first_bytes(&self, stream: &TcpStream) {
        let is_full = self.slots.try_turn(()).is_none();
        if is_full && let Some(_place) = self.lobby.try_turn(()) {
            // If the socket has failed, the first read will notice.
            let _ = timeout(HANDSHAKE_WAIT, stream.peek(&mut [0])).await;
        }
    }

    /// Waits for a slot for an accepted connection. Silent connections are closed meanwhile.
    pub(crate) async fn take(self: &Arc<Self>) -> Result<HandshakeSlot, TurnedAway> {
        let state = Arc::new(Mutex::new(HandshakeState::new()));
        let searching = async {
            let _searcher = self.searcher.lock().await;
            loop {
                self.make_room(self.slots.waiting());
                sleep(SEARCH_INTERVAL).await;
            }
        };
        let turn = tokio::select! {
            biased;
            turn = self.slots.turn((), Priority::New) => turn?,
            never = searching => never,
        };
        let id = (None, self.next.fetch_add(1, Ordering::Relaxed));
        self.unfinished.lock().insert(id.clone(), Arc::clone(&state));
        Ok(HandshakeSlot {
            handshakes: Arc::clone(self),
            id,
            state,
            turn: Some(turn),
        })
    }

    /// Closes up to `count` silent connections, unless that has just been done.
    pub(crate) fn make_room(&self, count: usize) {
        let mut next_search = self.next_search.lock();
        if Instant::now() >= *next_search {
            close_silent(self.unfinished.lock().values(), count);
            *next_search = Instant::now() + SEARCH_INTERVAL;
        }
    }
}

impl HandshakeSlot {
    /// Counts the connection for its client's address. If the address already has `max` unfinished
    /// connections, a silent one is closed. Returns `false` if none is silent.
    pub(crate) fn count_for(&mut self, address: IpAddr, max: u32) -> bool {
        let id = |number| (Some(Key::address(address)), number);
        let mut unfinished = self.handshakes.unfinished.lock();
        let of_address = unfinished.range(id(0)..=id(u64::MAX)).map(|(_, state)| state);
        let open = of_address.filter(|state| !state.lock().close_if_silent);
        let has_room = open.clone().count() < max as usize || close_silent(open, 1);
        if has_room {
            unfinished.remove(&self.id);
            self.id = id(self.id.1);
            unfinished.insert(self.id.clone(), Arc::clone(&self.state));
        }
        has_room
    }

    /// Wraps the connection's socket, to detect when the client is silent.
    pub(crate) fn watch(&self, stream: TcpStream) -> HandshakeSocket {
        HandshakeSocket {
            stream,
            state: Some(Arc::clone(&self.state)),
            resets: false,
        }
    }

    /// Bytes transferred in both directions.
    pub(crate) fn bytes(&self) -> u64 {
        self.state.lock().bytes
    }

    /// Runs a handshake with a time limit, which is extended while bytes are transferred over a
    /// slow network link. Returns `None` on a timeout.
    pub(crate) async fn with_progress_timeout<T>(
        &self,
        limit: Duration,
        handshake: impl Future<Output = T>,
    ) -> Option<T> {
        let began = Instant::now();
        let deadline = || {
            let for_bytes = Duration::from_secs_f64(self.bytes() as f64 / SLOWEST_LINE);
            began + (limit + for_bytes).min(limit * EXTENSION_MAX)
        };
        let mut handshake = pin!(handshake);
        let mut unextended = Deadline::despite_stall(began, limit);
        if let Ok(done) = unextended.run(&mut handshake).await {
            return Some(done);
        }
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

    /// Records that the client has sent its complete login. It is not evicted from here on.
    pub(crate) fn complete(&self) {
        self.state.lock().complete();
    }

    /// Waits for the cluster's answer to a complete CONNECT. If that takes long, another connection
    /// gets the slot. Each shard has its own limit on waiting CONNECTs.
    pub(crate) async fn await_cluster<T>(&mut self, mut answer: impl Future<Output = T> + Unpin) -> T {
        if let Ok(answer) = timeout(CLUSTER_WAIT_MAX, &mut answer).await {
            return answer;
        }
        self.handshakes.unfinished.lock().remove(&self.id);
        self.turn = None;
        answer.await
    }

    /// Releases the slot after CONNECT, and sets the socket options for the client.
    pub(crate) fn arrived(self, probing: TcpProbes) {
        self.state.lock().probing = Some(probing);
    }
}

impl Drop for HandshakeSlot {
    fn drop(&mut self) {
        self.handshakes.unfinished.lock().remove(&self.id);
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
            bytes: 0,
            is_released: false,
            probing: None,
        }
    }

    /// Time that the client has been silent, if that is long enough to evict it.
    fn overdue(&self) -> Option<Duration> {
        let within = if self.replies > 0 {
            PATIENCE
        } else if self.has_sent {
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
        self.has_sent = true;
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
    /// Whether a close before the first write sends a TCP [reset], which some clients need to
    /// retry.
    pub(crate) resets: bool,
}

impl Stream for HandshakeSocket {
    fn tcp(&self) -> Option<&TcpStream> {
        Some(&self.stream)
    }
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
        if std::mem::take(&mut self.resets) {
            reset::set(&self.stream, false);
        }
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
        self.peek() == Err(io::ErrorKind::WouldBlock)
    }

    /// Whether the client has closed the connection, and all its data has been read.
    pub(crate) fn is_closed(&self) -> bool {
        !matches!(self.peek(), Ok(1..) | Err(io::ErrorKind::WouldBlock))
    }

    fn peek(&self) -> Result<usize, io::ErrorKind> {
        let peeked = SockRef::from(&self.stream).peek(&mut [MaybeUninit::uninit()]);
        peeked.map_err(|error| error.kind())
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
        // A closing connection reads for the last time, and must not miss a DISCONNECT.
        if read.is_pending() && arrivals::is_last_read() {
            read = self.read_unreported(buffer);
        }
        if read.is_ready() {
            // Even a part of a TLS record counts for the keep alive.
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
        let handshakes = Handshakes::new(1, 0);
        let mut place = handshakes.take().await.unwrap();
        let (mut client, mut stream) = pair(&listener, &place).await;
        let begun = Instant::now();
        place.complete();
        let waiting = tokio::spawn(async move { place.await_cluster(pin!(stream.read_u8())).await });
        let _second = timeout(Duration::from_secs(10), handshakes.take()).await.unwrap();
        assert!(begun.elapsed() >= CLUSTER_WAIT_MAX);
        client.write_u8(7).await.unwrap();
        assert_eq!(waiting.await.unwrap().unwrap(), 7);
    }

    #[tokio::test]
    async fn connections_without_data_are_closed_first() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let handshakes = Handshakes::new(3, 0);
        let (mut clients, mut served) = (Vec::new(), Vec::new());
        for sends in [&b"incomplete"[..], b"", b""] {
            let place = handshakes.take().await.unwrap();
            let (mut client, stream) = pair(&listener, &place).await;
            client.write_all(sends).await.unwrap();
            clients.push(client);
            served.push(serve(place, stream));
        }
        tokio::time::sleep(2 * FIRST_BYTES_TIMEOUT).await;
        let _fourth = handshakes.take().await.unwrap();
        let _fifth = handshakes.take().await.unwrap();
        for silent in served.drain(1..) {
            assert!(was_evicted(&silent.await.unwrap().unwrap_err()));
        }
        drop(clients);
        assert_eq!(served.remove(0).await.unwrap().unwrap(), b"incomplete");
        assert_eq!(handshakes.unfinished.lock().len(), 2);
    }

    #[tokio::test]
    async fn slow_trickle_of_bytes_does_not_keep_a_slot() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let handshakes = Handshakes::new(1, 0);
        let place = handshakes.take().await.unwrap();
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

    #[tokio::test(start_paused = true)]
    async fn an_answered_handshake_has_time_to_compute() {
        let mut state = HandshakeState::new();
        state.received();
        state.replied();
        state.pending_read = Some(Waker::noop().clone());
        sleep(PATIENCE - NEXT_BYTES_TIMEOUT).await;
        assert_eq!(state.overdue(), None);
        sleep(NEXT_BYTES_TIMEOUT).await;
        assert!(state.overdue().is_some());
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
        let handshakes = Handshakes::new(1, 0);
        let place = handshakes.take().await.unwrap();
        // Nothing reads from the connection, as while a password is being verified.
        let (_client, _stream) = pair(&listener, &place).await;
        assert!(timeout(5 * FIRST_BYTES_TIMEOUT, handshakes.take()).await.is_err());
        drop(place);
        handshakes.take().await.unwrap();
    }

    #[tokio::test]
    async fn limit_per_address_replaces_silent_connections_of_the_address() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let handshakes = Handshakes::new(10, 0);
        let of = |last: u8| IpAddr::from([10, 0, 0, last]);
        let mut silent = handshakes.take().await.unwrap();
        let (_client, stream) = pair(&listener, &silent).await;
        assert!(silent.count_for(of(1), 1));
        let served = serve(silent, stream);
        let mut next = handshakes.take().await.unwrap();
        assert!(
            !next.count_for(of(1), 1),
            "the other connection is too new to be closed"
        );
        assert!(next.count_for(of(2), 1), "another address");
        tokio::time::sleep(2 * FIRST_BYTES_TIMEOUT).await;
        let mut third = handshakes.take().await.unwrap();
        assert!(third.count_for(of(1), 1));
        assert!(was_evicted(&served.await.unwrap().unwrap_err()));
    }
}
