//! Calls to one peer over one stream: sent in the order in which they were made, answered in any
//! order.

use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use cluster_proto::{Barrier, CallRequest, CallResponse, call_request, call_response};
use futures_util::Stream;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use tonic::Streaming;
use tonic::transport::Channel;

use crate::bodies::Body;
use crate::connection::BackOff;
use crate::cuts::cut;
use crate::error::{PeerError, text_of, unreachable};
use crate::generated::peer_client::PeerClient;
use crate::limits::{
    BODY_BYTES_MIN, CALL_BYTES_MAX, CALLS_MAX, ESSENTIAL_CALLS_MAX, FRAME_BYTES_MAX, FULL_LINE_WAIT_MAX,
    MESSAGE_BYTES_MAX,
};
use crate::peers::{LinkStats, Peer};

type CallResult = Result<call_response::Body, PeerError>;

/// One stream of calls, opened on demand.
#[derive(Default)]
pub(crate) struct Calls {
    /// The calls are small, and useless if late. They make no allowance for a full line.
    carries_signals: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Requests that are not sent yet, ordered by id.
    queue: VecDeque<CallRequest>,
    /// Calls without an answer, sent or not.
    waiting: BTreeMap<u64, Waiting>,
    bytes: usize,
    /// The id of the latest call. The opening has id 0.
    last_id: u64,
    /// Number of the current stream. Older streams must not send any more.
    stream: u64,
    opened: bool,
    running: bool,
    gone: bool,
    back_off: BackOff,
    /// Set after a failed attempt to connect: until this time, calls fail immediately with this
    /// error.
    failing: Option<(Instant, PeerError)>,
    rtt: Option<Duration>,
    waker: Option<Waker>,
}

struct Waiting {
    answer: oneshot::Sender<CallResult>,
    bytes: usize,
    since: Instant,
    sent: bool,
    /// The bodies that were cut out of the request, for the peer to read.
    _bodies: Vec<Arc<Body>>,
}

impl Calls {
    pub(crate) fn for_signals() -> Self {
        Self {
            carries_signals: true,
            ..Self::default()
        }
    }

    /// Enqueues a call immediately. The returned future only waits for the answer.
    pub(crate) fn call(
        self: &Arc<Self>,
        peer: &Arc<Peer>,
        body: call_request::Body,
        within: Duration,
    ) -> impl Future<Output = CallResult> + Send + 'static + use<> {
        let now = Instant::now();
        let entered = self.enter(peer, body, now);
        let peer = Arc::clone(peer);
        async move {
            let (removal, mut answered) = entered?;
            let mut deadline = now + within;
            let last_deadline = deadline + FULL_LINE_WAIT_MAX;
            let answer = loop {
                let answer = timeout_at(deadline, &mut answered).await;
                if answer.is_ok() || removal.calls.carries_signals || deadline >= last_deadline {
                    break answer;
                }
                // The peer can only begin its work once the data has arrived.
                match peer.excused.end_after(within) {
                    Some(end) => deadline = end,
                    None => break answer,
                }
            };
            drop(removal);
            match answer {
                Ok(Ok(answer)) => answer,
                Ok(Err(_)) => Err(PeerError::Gone),
                Err(_) => Err(PeerError::Late),
            }
        }
    }

    fn enter(
        self: &Arc<Self>,
        peer: &Arc<Peer>,
        body: call_request::Body,
        now: Instant,
    ) -> Result<(RemoveOnDrop, oneshot::Receiver<CallResult>), PeerError> {
        let calls_max = calls_max(&body);
        let mut request = CallRequest {
            id: 0,
            body: Some(body),
            cuts: Vec::new(),
        };
        let bytes = request.encoded_len();
        if bytes > MESSAGE_BYTES_MAX {
            return Err(PeerError::TooLarge(bytes));
        }
        let mut bodies = Vec::new();
        if bytes >= BODY_BYTES_MIN
            && let Some(body) = &mut request.body
        {
            // A refused call is repeated soon, and must not search its bodies each time.
            self.state.lock().check_limits(calls_max, bytes, now)?;
            (request.cuts, bodies) = cut(body, &peer.bodies);
        }
        let (answer, answered) = oneshot::channel();
        let mut state = self.state.lock();
        state.check_limits(calls_max, bytes, now)?;
        state.last_id += 1;
        let id = state.last_id;
        request.id = id;
        state.queue.push_back(request);
        state.bytes += bytes;
        state.waiting.insert(
            id,
            Waiting {
                answer,
                bytes,
                since: now,
                sent: false,
                _bodies: bodies,
            },
        );
        let waker = state.waker.take();
        let start = !std::mem::replace(&mut state.running, true);
        drop(state);
        if start {
            peer.runtime.spawn(Arc::clone(self).run(Arc::clone(peer)));
        } else if let Some(waker) = waker {
            waker.wake();
        }
        let removal = RemoveOnDrop {
            calls: Arc::clone(self),
            id,
        };
        Ok((removal, answered))
    }

    /// Tries once to open the stream, unless it is open or being opened.
    pub(crate) fn open_ahead(self: &Arc<Self>, peer: &Arc<Peer>) {
        let mut state = self.state.lock();
        if !state.gone && !std::mem::replace(&mut state.running, true) {
            drop(state);
            peer.runtime.spawn(Arc::clone(self).run(Arc::clone(peer)));
        }
    }

    pub(crate) fn stats(&self) -> LinkStats {
        let state = self.state.lock();
        LinkStats {
            connected: state.opened,
            rtt: state.rtt,
            calls: state.waiting.len(),
            bytes: state.bytes,
        }
    }

    /// Fails all waiting calls with `Gone`, and accepts no new ones.
    pub(crate) fn close(&self) {
        self.state.lock().gone = true;
        self.fail(&PeerError::Gone, false);
    }

    /// Runs one connection until it ends. The next call opens a new one.
    async fn run(self: Arc<Self>, peer: Arc<Peer>) {
        let begun = Instant::now();
        let mut stalls = peer.stalled_since.subscribe();
        let ended = tokio::select! {
            biased;
            () = peer.gone.cancelled() => return self.fail(&PeerError::Gone, false),
            ended = self.session(&peer) => ended,
            _ = stalls.wait_for(|since| *since > Some(begun)) => {
                Ended::Lost("closed, because messages cannot be delivered to the peer".to_owned())
            }
        };
        match ended {
            Ended::Unopened(error) => {
                // Log only the first of several failed attempts.
                if self.state.lock().failing.is_none() {
                    tracing::info!(node = %peer.id, name = peer.name(), %error, "cannot reach peer");
                }
                self.fail(&error, true);
            }
            Ended::Lost(reason) => {
                tracing::info!(node = %peer.id, name = peer.name(), reason, "connection to peer lost");
                self.fail(&PeerError::Lost(reason), false);
            }
        }
    }

    async fn session(self: &Arc<Self>, peer: &Peer) -> Ended {
        // Dropping the channel would end the stream.
        let (_channel, mut responses) = match peer
            .open_stream(self.carries_signals, |channel| self.open(channel, peer))
            .await
        {
            Ok(opened) => opened,
            Err(error) => return Ended::Unopened(error),
        };
        loop {
            match responses.message().await {
                Ok(Some(response)) => self.answer(peer, response),
                Ok(None) => return Ended::Lost("the peer ended the stream".to_owned()),
                Err(status) => return Ended::Lost(text_of(&status)),
            }
        }
    }

    async fn open(
        self: &Arc<Self>,
        channel: Channel,
        peer: &Peer,
    ) -> Result<Streaming<CallResponse>, PeerError> {
        let opening = CallRequest {
            id: 0,
            body: Some(call_request::Body::Opening(peer.opening())),
            cuts: Vec::new(),
        };
        let outgoing = Outgoing {
            calls: Arc::clone(self),
            stream: self.state.lock().stream,
            opening: Some(opening),
        };
        let mut client = client(channel);
        let responses = client.calls(outgoing).await;
        let mut responses = responses
            .map_err(|status| unreachable(text_of(&status)))?
            .into_inner();
        let first = responses
            .message()
            .await
            .map_err(|status| unreachable(text_of(&status)))?;
        match first.and_then(|first| first.body) {
            Some(call_response::Body::Done(_)) => {}
            Some(call_response::Body::Failed(failed)) => return Err(PeerError::Failed(failed)),
            _ => return Err(unreachable("the peer sent no valid answer to the opening")),
        }
        let mut state = self.state.lock();
        state.opened = true;
        state.back_off.reset();
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        Ok(responses)
    }

    fn answer(&self, peer: &Peer, response: CallResponse) {
        let mut state = self.state.lock();
        // There is no entry if the caller has given up.
        let Some(waiting) = state.remove(response.id) else {
            return;
        };
        state.rtt = Some(waiting.since.elapsed());
        drop(state);
        let answer = match response.body {
            Some(call_response::Body::Failed(failed)) => Err(PeerError::Failed(failed)),
            Some(body) if response.cuts.is_empty() => Ok(body),
            Some(body) => {
                let Some(node) = peer.node() else { return };
                // A task does this, because other calls may wait for the same body.
                peer.runtime.spawn(async move {
                    let answer = node.complete(body, response.cuts).await;
                    // The request has had its effect, whatever the error says.
                    let _ = waiting
                        .answer
                        .send(answer.map_err(|error| PeerError::Lost(error.to_string())));
                });
                return;
            }
            None => Err(PeerError::Lost(
                "this version does not support the answer".to_owned(),
            )),
        };
        // The caller may have just given up.
        let _ = waiting.answer.send(answer);
    }

    /// Ends the stream and fails all waiting calls. Calls that were not sent fail as `Unreachable`,
    /// because they certainly had no effect. `attempt`: the connection was never opened.
    fn fail(&self, error: &PeerError, attempt: bool) {
        let waiting = {
            let mut state = self.state.lock();
            state.stream += 1;
            state.opened = false;
            state.running = false;
            state.waker = None;
            state.queue.clear();
            state.bytes = 0;
            state.failing = attempt.then(|| (Instant::now() + state.back_off.failed(), error.clone()));
            std::mem::take(&mut state.waiting)
        };
        for waiting in waiting.into_values() {
            let error = match error {
                PeerError::Lost(reason) if !waiting.sent => PeerError::Unreachable(reason.clone()),
                error => error.clone(),
            };
            // The caller may have just given up.
            let _ = waiting.answer.send(Err(error));
        }
    }

    /// Removes a call whose caller no longer waits. If it is not sent yet, it never will be.
    fn give_up(&self, id: u64) {
        let mut state = self.state.lock();
        let Some(waiting) = state.remove(id) else { return };
        if !waiting.sent
            && let Ok(place) = state.queue.binary_search_by_key(&id, |request| request.id)
        {
            state.queue.remove(place);
        }
    }
}

impl State {
    fn remove(&mut self, id: u64) -> Option<Waiting> {
        let waiting = self.waiting.remove(&id)?;
        self.bytes -= waiting.bytes;
        debug_assert!(
            !self.waiting.is_empty() || self.bytes == 0,
            "only open calls take bytes"
        );
        Some(waiting)
    }

    fn check_limits(&mut self, calls_max: usize, bytes: usize, now: Instant) -> Result<(), PeerError> {
        if self.gone {
            return Err(PeerError::Gone);
        }
        if self.waiting.len() >= calls_max || self.bytes + bytes > CALL_BYTES_MAX {
            return Err(PeerError::Busy);
        }
        match &self.failing {
            Some((until, error)) if now < *until => Err(error.clone()),
            _ => Ok(()),
        }
    }
}

/// The number of open calls at which a request is refused. A health probe is an empty barrier.
fn calls_max(body: &call_request::Body) -> usize {
    match body {
        call_request::Body::Propose(_) => ESSENTIAL_CALLS_MAX,
        call_request::Body::Barrier(barrier) if *barrier == Barrier::default() => ESSENTIAL_CALLS_MAX,
        _ => CALLS_MAX,
    }
}

/// How a connection ended.
enum Ended {
    /// The peer did not accept the stream.
    Unopened(PeerError),
    /// An accepted stream was lost, for this reason.
    Lost(String),
}

/// Removes a call from the waiting ones when its future is dropped.
struct RemoveOnDrop {
    calls: Arc<Calls>,
    id: u64,
}

impl Drop for RemoveOnDrop {
    fn drop(&mut self) {
        self.calls.give_up(self.id);
    }
}

/// The requests of one stream.
struct Outgoing {
    calls: Arc<Calls>,
    stream: u64,
    opening: Option<CallRequest>,
}

impl Stream for Outgoing {
    type Item = CallRequest;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<CallRequest>> {
        if let Some(opening) = self.opening.take() {
            return Poll::Ready(Some(opening));
        }
        let mut state = self.calls.state.lock();
        if state.stream != self.stream {
            return Poll::Ready(None);
        }
        if state.opened
            && let Some(request) = state.queue.pop_front()
        {
            if let Some(waiting) = state.waiting.get_mut(&request.id) {
                waiting.sent = true;
            }
            return Poll::Ready(Some(request));
        }
        state.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

/// The generated client with this crate's size limits.
pub(crate) fn client(channel: Channel) -> PeerClient<Channel> {
    PeerClient::new(channel)
        .max_decoding_message_size(FRAME_BYTES_MAX)
        .max_encoding_message_size(FRAME_BYTES_MAX)
}
