//! Sends requests to the other nodes, and tracks their addresses and unfinished requests.

use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cluster_proto::{
    AdoptRequest, AdoptResponse, ForwardMessage, HelloRequest, HelloResponse, Introduction, NodeId, Opening,
    Sighting, call_request, call_response,
};
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use tokio::runtime::Handle;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::bodies::Bodies;
use crate::calls::{Calls, client};
use crate::connection::connect;
use crate::dial::PeerLocation;
use crate::error::{PeerError, text_of};
use crate::heartbeats::Heartbeats;
use crate::lane::{ForwardDone, OutgoingLane};
use crate::limits::{
    BULK_DELAY, BULK_RATE_MIN, BULK_TIMEOUT_MAX, CLIENT_CALLS_MAX, FULL_LINE_MEMORY, LANES,
    OPEN_AHEAD_INTERVAL, PIECE_DELAY, ROUND_TRIP_MAX,
};
use crate::line::{Line, Period};
use crate::net::Net;
use crate::window::PeerWindow;

/// The stream of a call. Calls on different streams do not delay each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Channel {
    /// Heartbeats, votes, leases and the meta group's entries. No message of a client takes it.
    Signals,
    /// Small batches of the shards' log entries.
    Entries,
    /// Everything else.
    Data,
    /// Requests that are answered only after other events. They have their own limit, so that they
    /// cannot block requests that are answered immediately.
    Waiting,
}

/// Statistics of the connections to one node.
#[derive(Debug, Clone)]
pub struct PeerStats {
    /// The node id.
    pub node: NodeId,
    /// The node's address.
    pub address: String,
    /// Calls of [`Channel::Signals`].
    pub raft: LinkStats,
    /// Calls of [`Channel::Entries`].
    pub entries: LinkStats,
    /// Calls of [`Channel::Data`].
    pub data: LinkStats,
    /// Calls of [`Peers::call_bulk`].
    pub bulk: LinkStats,
    /// The lanes, by number.
    pub lanes: Vec<LaneStats>,
}

/// Statistics of a stream of calls.
#[derive(Debug, Clone)]
pub struct LinkStats {
    /// Whether the peer has accepted the stream.
    pub connected: bool,
    /// Time from the latest answered call to its answer.
    pub rtt: Option<Duration>,
    /// Calls without an answer.
    pub calls: usize,
    /// Bytes of these calls.
    pub bytes: usize,
}

/// Statistics of a lane.
#[derive(Debug, Clone)]
pub struct LaneStats {
    /// Whether the peer has accepted the stream.
    pub connected: bool,
    /// Unacknowledged messages.
    pub messages: usize,
    /// Bytes of these messages.
    pub bytes: usize,
}

type Introduce = Arc<dyn Fn() -> Introduction + Send + Sync>;
type Nodes = RwLock<hash_maps::HashMap<NodeId, Arc<Node>>>;

/// The other nodes. Clones share the same state. When the last one is dropped, all waiting requests
/// fail with `Gone`.
#[derive(Clone)]
pub struct Peers {
    inner: Arc<PeerTable>,
}

struct PeerTable {
    net: Arc<dyn Net>,
    introduction: Introduce,
    runtime: Handle,
    nodes: Arc<Nodes>,
    heartbeats: Heartbeats,
    line: Arc<Line>,
    bodies: Arc<Bodies>,
}

/// One other node.
pub(crate) struct Node {
    pub(crate) peer: Arc<Peer>,
    signals: Arc<Calls>,
    entries: Arc<Calls>,
    data: Arc<Calls>,
    waiting: Arc<Calls>,
    pub(crate) bulk: Arc<Calls>,
    /// Permits for `call_in_turn`, by channel.
    client_calls: [Semaphore; 4],
    /// Limits the bulk requests to the node.
    window: PeerWindow,
    /// Limits the pieces of bodies that are read from it.
    pub(crate) body_window: PeerWindow,
    round_trip_us: AtomicU64,
    lanes: Vec<Arc<OutgoingLane>>,
    /// Permit to send a snapshot, one at a time.
    snapshots: Arc<Semaphore>,
    /// The start of the last attempt of `has_exited`, and whether it was refused.
    last_probe: tokio::sync::Mutex<Option<(Instant, bool)>>,
}

/// The data of a node that its streams share.
pub(crate) struct Peer {
    pub(crate) id: NodeId,
    pub(crate) net: Arc<dyn Net>,
    pub(crate) runtime: Handle,
    pub(crate) line: Arc<Line>,
    pub(crate) bodies: Arc<Bodies>,
    /// The time in which late answers are put down to a full line.
    pub(crate) excused: Period,
    /// Cancelled to end all streams to the node.
    pub(crate) gone: CancellationToken,
    introduction: Introduce,
    /// All nodes, for the sightings in an opening. `PeerTable` breaks the cycle when it is dropped.
    nodes: Arc<Nodes>,
    pub(crate) location: Mutex<PeerLocation>,
    /// Notified when the peer gets a new address, or connects from a new IP address.
    pub(crate) moved: Notify,
    /// Start of the last period in which a lane could not be opened. Older streams of calls
    /// reconnect. Otherwise the peer would pass the health checks while publishers wait for it.
    pub(crate) stalled_since: watch::Sender<Option<Instant>>,
}

impl Peers {
    /// Starts without any nodes. `introduction` describes this node, and is called whenever a
    /// stream opens.
    ///
    /// # Panics
    /// When called outside of a tokio runtime, which runs the streams.
    pub fn new(net: Arc<dyn Net>, introduction: Introduce) -> Self {
        Self {
            inner: Arc::new(PeerTable {
                net,
                introduction,
                runtime: Handle::current(),
                nodes: Arc::default(),
                heartbeats: Heartbeats::default(),
                line: Arc::default(),
                bodies: Arc::new(Bodies::new(Handle::current())),
            }),
        }
    }

    /// Sets a node's address. Existing connections stay open; attempts to connect start again.
    pub fn set_address(&self, node: NodeId, address: &str) {
        let mut nodes = self.inner.nodes.write();
        match nodes.get(&node) {
            Some(known) => {
                if known.peer.location.lock().set_address(address) {
                    known.peer.moved.notify_waiters();
                }
            }
            None => {
                let new = self.inner.new_node(node, PeerLocation::new(address));
                nodes.insert(node, new);
            }
        }
    }

    /// Sets the name that the log uses for a node.
    pub fn set_name(&self, node: NodeId, name: &str) {
        if let Some(known) = self.node(node) {
            name.clone_into(&mut known.peer.location.lock().name);
        }
    }

    /// Records that a node connected from `ip:port`. It is tried there if its address does not lead
    /// to it.
    pub fn saw(&self, node: NodeId, from: &str) {
        let Some(known) = self.node(node) else { return };
        if known.peer.location.lock().saw(from) {
            known.peer.moved.notify_waiters();
        }
    }

    /// Records where another node has seen its peers. Two nodes that have both just moved find each
    /// other this way, while DNS knows neither.
    pub fn heard_of(&self, sightings: &[Sighting]) {
        for sighting in sightings {
            if let Some(known) = self.node(NodeId(sighting.node))
                && known.peer.location.lock().heard_of(&sighting.from)
            {
                known.peer.moved.notify_waiters();
            }
        }
    }

    /// Ends all requests to a node like `forget`, but keeps its address.
    pub fn give_up(&self, node: NodeId) {
        let mut nodes = self.inner.nodes.write();
        let Some(known) = nodes.get_mut(&node) else { return };
        let location = known.peer.location.lock().clone();
        let ended = std::mem::replace(known, self.inner.new_node(node, location));
        drop(nodes);
        ended.close();
    }

    /// Removes a node. All waiting requests to it fail with `Gone`.
    pub fn forget(&self, node: NodeId) {
        let known = self.inner.nodes.write().remove(&node);
        if let Some(known) = known {
            known.close();
        }
    }

    /// Asks which node is at an address.
    ///
    /// # Errors
    /// There was no answer in time.
    pub fn hello<'a>(
        &'a self,
        address: &'a str,
        request: HelloRequest,
        within: Duration,
    ) -> BoxFuture<'a, Result<HelloResponse, PeerError>> {
        Box::pin(with_deadline(within, async move {
            let mut client = client(connect(&*self.inner.net, address).await?);
            client.hello(request).await.map_err(lost)
        }))
    }

    /// Asks the node at an address to join a cluster that is being founded.
    ///
    /// # Errors
    /// There was no answer in time.
    pub fn adopt<'a>(
        &'a self,
        address: &'a str,
        request: AdoptRequest,
        within: Duration,
    ) -> BoxFuture<'a, Result<AdoptResponse, PeerError>> {
        Box::pin(with_deadline(within, async move {
            let mut client = client(connect(&*self.inner.net, address).await?);
            client.adopt(request).await.map_err(lost)
        }))
    }

    /// Calls a node. The call is enqueued before this returns, so the calls of a channel are sent
    /// in the order in which they were made. The returned future waits for the answer. Dropping it
    /// cancels the call if it is not sent yet. The deadline is `within` plus two round trips.
    pub fn call(
        &self,
        node: NodeId,
        channel: Channel,
        body: call_request::Body,
        within: Duration,
    ) -> impl Future<Output = Result<call_response::Body, PeerError>> + Send + 'static + use<> {
        let waiting = self.node(node).map(|node| {
            let calls = match channel {
                Channel::Signals => &node.signals,
                Channel::Entries => &node.entries,
                Channel::Data => &node.data,
                Channel::Waiting => &node.waiting,
            };
            calls.call(&node.peer, body, within + 2 * node.round_trip())
        });
        async move {
            match waiting {
                Some(waiting) => waiting.await,
                None => Err(PeerError::Gone),
            }
        }
    }

    /// Like `call`, for a request that every client may cause at once. While many are open, it
    /// first waits for up to `within`, so that other calls find room on the stream.
    ///
    /// # Errors
    /// As for [`Self::call`].
    pub async fn call_in_turn(
        &self,
        node: NodeId,
        channel: Channel,
        body: call_request::Body,
        within: Duration,
    ) -> Result<call_response::Body, PeerError> {
        let known = self.node(node).ok_or(PeerError::Gone)?;
        let turn = timeout(within, known.client_calls[channel as usize].acquire()).await;
        let _turn = turn.map_err(|_| PeerError::Busy)?;
        if known.peer.gone.is_cancelled() {
            return Err(PeerError::Busy);
        }
        self.call(node, channel, body, within).await
    }

    /// Whether a node's host refuses a connection that is opened from now on. The error of a call may
    /// be that of an earlier attempt, and so predate a restart. Waiting callers share one attempt.
    pub async fn has_exited(&self, node: NodeId) -> bool {
        let asked = Instant::now();
        let Some(node) = self.node(node) else { return false };
        let mut last_probe = node.last_probe.lock().await;
        if let Some((begun, is_refused)) = *last_probe
            && begun > asked
        {
            return is_refused;
        }
        let begun = Instant::now();
        let is_refused = matches!(node.peer.dial(true).await, Err(PeerError::NotRunning(_)));
        *last_probe = Some((begun, is_refused));
        is_refused
    }

    /// Records the round trip of the link to a node, which extends the deadlines of calls.
    pub fn set_round_trip(&self, node: NodeId, round_trip: Duration) {
        if let Some(node) = self.node(node) {
            let micros = round_trip.min(ROUND_TRIP_MAX).as_micros() as u64;
            node.round_trip_us.store(micros, Ordering::Relaxed);
        }
    }

    /// Records that a node answers, while its line or this node's is full. For a moment, calls to
    /// it wait beyond their deadlines. Repeating them would only add to the load.
    pub fn excuse(&self, node: NodeId) {
        if let Some(node) = self.node(node) {
            node.peer.excused.extend(FULL_LINE_MEMORY);
        }
    }

    /// Whether [`Self::excuse`] is in force for a node.
    pub fn is_excused(&self, node: NodeId) -> bool {
        self.was_excused(node, Duration::ZERO)
    }

    /// Whether a peer has been excused within this time.
    pub fn was_excused(&self, node: NodeId, within: Duration) -> bool {
        self.node(node)
            .is_some_and(|node| node.peer.excused.end_after(within).is_some())
    }

    /// This node's line to its peers.
    pub fn line(&self) -> &Arc<Line> {
        &self.inner.line
    }

    /// Fault injection: large bodies stay in their calls from now on.
    #[doc(hidden)]
    pub fn repeat_bodies(&self) {
        self.inner.bodies.disable();
    }

    pub(crate) fn bodies(&self) -> &Arc<Bodies> {
        &self.inner.bodies
    }

    /// The size of a bulk request that the link to a node carries in a fraction of a second.
    pub fn bulk_bytes(&self, node: NodeId) -> usize {
        self.node(node).map_or(0, |node| node.window.limit() / 4)
    }

    /// Calls a node with a request of about `bytes`, on a connection for bulk data. The call waits
    /// while much is in flight, so calls may overtake each other. The deadline begins when it is
    /// sent, and allows for the data ahead of it.
    ///
    /// # Errors
    /// As for [`Self::call`].
    pub async fn call_bulk(
        &self,
        node: NodeId,
        body: call_request::Body,
        bytes: usize,
        within: Duration,
    ) -> Result<call_response::Body, PeerError> {
        let node = self.node(node).ok_or(PeerError::Gone)?;
        let room = node.window.enter(bytes).await;
        let transfer = Duration::from_secs_f64(room.queued as f64 / BULK_RATE_MIN).min(BULK_TIMEOUT_MAX);
        let begun = Instant::now();
        let round_trip = node.round_trip();
        let within = within + 2 * round_trip + transfer;
        let answer = node.bulk.call(&node.peer, body, within).await;
        if matches!(answer, Ok(_) | Err(PeerError::Late | PeerError::Lost(_))) {
            let stored_in_ms = match &answer {
                Ok(call_response::Body::AppendEntries(answer)) => answer.stored_in_ms,
                _ => 0,
            };
            let took = begun.elapsed().saturating_sub(round_trip);
            room.finish(took, Duration::from_millis(stored_in_ms.into()));
        }
        answer
    }

    /// Waits until no other snapshot is being sent to a node, so that only one is in memory.
    ///
    /// # Errors
    /// The node is gone.
    pub async fn snapshot_turn(&self, node: NodeId) -> Result<OwnedSemaphorePermit, PeerError> {
        let snapshots = self.node(node).ok_or(PeerError::Gone)?.snapshots.clone();
        snapshots.acquire_owned().await.map_err(|_| PeerError::Gone)
    }

    /// Sends messages in a lane (a number below [`LANES`]), after all earlier messages of that
    /// lane. `done` is called when the peer has acknowledged the last one, possibly before this
    /// returns. Without messages, it waits for the earlier ones.
    ///
    /// # Errors
    /// The lane is full. The messages are returned, and `done` has been called with `Busy`.
    ///
    /// # Panics
    /// The lane does not exist.
    pub fn forward(
        &self,
        node: NodeId,
        lane: u32,
        messages: Vec<ForwardMessage>,
        done: ForwardDone,
    ) -> Result<(), Vec<ForwardMessage>> {
        let Some(node) = self.node(node) else {
            done(Err(PeerError::Gone));
            return Ok(());
        };
        node.lanes[lane as usize].forward(&node.peer, messages, done)
    }

    /// Whether a lane has a large backlog. It still accepts messages, up to a higher limit.
    ///
    /// # Panics
    /// The lane does not exist.
    pub fn is_congested(&self, node: NodeId, lane: u32) -> bool {
        self.node(node)
            .is_some_and(|node| node.lanes[lane as usize].is_congested())
    }

    /// Statistics of all nodes, ordered by node id.
    pub fn stats(&self) -> Vec<PeerStats> {
        let nodes: Vec<Arc<Node>> = self.inner.nodes.read().values().cloned().collect();
        let mut stats: Vec<PeerStats> = nodes.iter().map(|node| node.stats()).collect();
        stats.sort_by_key(|stats| stats.node);
        stats
    }

    /// The ids of all nodes, in ascending order.
    pub fn nodes(&self) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = self.inner.nodes.read().keys().copied().collect();
        nodes.sort_unstable();
        nodes
    }

    pub(crate) fn heartbeats(&self) -> &Heartbeats {
        &self.inner.heartbeats
    }

    pub(crate) fn node(&self, node: NodeId) -> Option<Arc<Node>> {
        self.inner.nodes.read().get(&node).cloned()
    }
}

/// Waits for an answer until the caller's deadline.
async fn with_deadline<T>(
    within: Duration,
    answer: impl Future<Output = Result<tonic::Response<T>, PeerError>>,
) -> Result<T, PeerError> {
    let answer = timeout(within, answer).await.unwrap_or(Err(PeerError::Late));
    answer.map(tonic::Response::into_inner)
}

fn lost(status: tonic::Status) -> PeerError {
    PeerError::Lost(text_of(&status))
}

impl PeerTable {
    fn new_node(&self, id: NodeId, location: PeerLocation) -> Arc<Node> {
        let node = Arc::new(Node::new(Peer {
            id,
            net: Arc::clone(&self.net),
            runtime: self.runtime.clone(),
            line: Arc::clone(&self.line),
            bodies: Arc::clone(&self.bodies),
            excused: Period::default(),
            gone: CancellationToken::new(),
            introduction: Arc::clone(&self.introduction),
            nodes: Arc::clone(&self.nodes),
            location: Mutex::new(location),
            moved: Notify::new(),
            stalled_since: watch::Sender::new(None),
        }));
        if self.net.has_certificates() {
            self.runtime.spawn(keep_streams_open(Arc::downgrade(&node)));
        }
        node
    }
}

/// Opens all streams to a reachable node before they are needed. When a certificate expires, open
/// connections go on working, but new ones are refused.
async fn keep_streams_open(node: Weak<Node>) {
    loop {
        tokio::time::sleep(OPEN_AHEAD_INTERVAL).await;
        let Some(node) = node.upgrade() else { return };
        let calls = node.streams();
        if calls.iter().any(|calls| calls.stats().connected) {
            calls.iter().for_each(|calls| calls.open_ahead(&node.peer));
            node.lanes.iter().for_each(|lane| lane.open_ahead(&node.peer));
        }
    }
}

impl Drop for PeerTable {
    fn drop(&mut self) {
        let nodes = std::mem::take(&mut *self.nodes.write());
        for node in nodes.into_values() {
            node.close();
        }
    }
}

impl Node {
    fn new(peer: Peer) -> Self {
        Self {
            peer: Arc::new(peer),
            signals: Arc::new(Calls::for_signals()),
            entries: Arc::default(),
            data: Arc::default(),
            waiting: Arc::default(),
            bulk: Arc::default(),
            client_calls: [const { Semaphore::const_new(CLIENT_CALLS_MAX) }; 4],
            window: PeerWindow::new(BULK_DELAY),
            body_window: PeerWindow::new(PIECE_DELAY),
            round_trip_us: AtomicU64::new(0),
            lanes: (0..LANES).map(OutgoingLane::new).collect(),
            snapshots: Arc::new(Semaphore::new(1)),
            last_probe: tokio::sync::Mutex::default(),
        }
    }

    fn streams(&self) -> [&Arc<Calls>; 5] {
        [
            &self.signals,
            &self.entries,
            &self.data,
            &self.waiting,
            &self.bulk,
        ]
    }

    pub(crate) fn round_trip(&self) -> Duration {
        Duration::from_micros(self.round_trip_us.load(Ordering::Relaxed))
    }

    fn close(&self) {
        self.peer.gone.cancel();
        for calls in self.streams() {
            calls.close();
        }
        for lane in &self.lanes {
            lane.close();
        }
    }

    fn stats(&self) -> PeerStats {
        PeerStats {
            node: self.peer.id,
            address: self.peer.address(),
            raft: self.signals.stats(),
            entries: self.entries.stats(),
            data: self.data.stats(),
            bulk: self.bulk.stats(),
            lanes: self.lanes.iter().map(|lane| lane.stats()).collect(),
        }
    }
}

impl Peer {
    pub(crate) fn node(&self) -> Option<Arc<Node>> {
        self.nodes.read().get(&self.id).cloned()
    }

    pub(crate) fn name(&self) -> String {
        self.location.lock().name.clone()
    }

    pub(crate) fn address(&self) -> String {
        self.location.lock().address().to_owned()
    }

    pub(crate) fn opening(&self) -> Opening {
        let mut sightings = Vec::new();
        for (id, other) in self.nodes.read().iter() {
            if *id != self.id
                && let Some(from) = other.peer.location.lock().sighting()
            {
                let from = from.to_string();
                sightings.push(Sighting { node: id.0, from });
            }
        }
        sightings.sort_unstable_by_key(|sighting| sighting.node);
        Opening {
            from: Some((self.introduction)()),
            to: self.id.0,
            sightings,
        }
    }
}
