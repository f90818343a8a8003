//! Sending side of a lane: published messages to one peer are numbered, kept until they are
//! acknowledged, and sent again after a reconnect.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use cluster_proto::{ForwardMessage, ForwardRequest, ForwardResponse, LaneOpening, forward_request};
use futures_util::Stream;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Request, Streaming};

use crate::connection::BackOff;
use crate::error::{PeerError, text_of, unreachable};
use crate::frame::{EncodedMessages, LaneCodec, LaneRequest, split};
use crate::limits::{
    FRAME_BYTES_MAX, JOIN_BYTES_MAX, JOIN_MESSAGES_MAX, LANE_BATCHES_UNCONGESTED, LANE_BYTES_MAX,
    LANE_BYTES_REFUSED, LANE_MESSAGES_MAX, STALL_TIMEOUT,
};
use crate::peers::{LaneStats, Peer};

/// Called once, when the peer has acknowledged a whole batch, or when that can no longer happen. It
/// must not block.
pub type ForwardDone = Box<dyn FnOnce(Result<(), PeerError>) + Send>;

pub(crate) struct OutgoingLane {
    number: u32,
    /// Random number that identifies this numbering. Each `OutgoingLane` has its own, because a
    /// node that was removed and added again gets a new lane.
    series: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Unacknowledged messages in order, starting with `first_sequence`.
    pieces: VecDeque<EncodedMessages>,
    first_sequence: u64,
    next_sequence: u64,
    /// Number of pieces that the current stream has sent.
    sent: usize,
    /// The next sequence number that the current stream sends.
    send_next: u64,
    /// The first sequence number that no stream has sent.
    sent_until: u64,
    bytes: usize,
    messages: usize,
    /// Callbacks of unacknowledged batches, with the last sequence number of each.
    batches: VecDeque<(u64, ForwardDone)>,
    /// Number of the current stream. Older streams must not send any more.
    stream: u64,
    opened: bool,
    running: bool,
    gone: bool,
    waker: Option<Waker>,
}

impl OutgoingLane {
    pub(crate) fn new(number: u32) -> Arc<Self> {
        Arc::new(Self {
            number,
            series: rand::random(),
            state: Mutex::new(State {
                first_sequence: 1,
                next_sequence: 1,
                send_next: 1,
                sent_until: 1,
                ..State::default()
            }),
        })
    }

    pub(crate) fn forward(
        self: &Arc<Self>,
        peer: &Arc<Peer>,
        messages: Vec<ForwardMessage>,
        done: ForwardDone,
    ) -> Result<(), Vec<ForwardMessage>> {
        if self.state.lock().is_full() {
            done(Err(PeerError::Busy));
            return Err(messages);
        }
        // Encode before taking the lock. This is possible because messages do not contain their
        // numbers.
        let pieces = match split(&messages) {
            Ok(pieces) => pieces,
            Err(length) => {
                done(Err(PeerError::TooLarge(length)));
                return Ok(());
            }
        };
        let mut state = self.state.lock();
        if state.gone {
            drop(state);
            done(Err(PeerError::Gone));
            return Ok(());
        }
        if pieces.is_empty() && state.pieces.is_empty() {
            drop(state);
            done(Ok(()));
            return Ok(());
        }
        state.push(pieces, done);
        let waker = state.waker.take();
        let start = !std::mem::replace(&mut state.running, true);
        drop(state);
        if start {
            peer.runtime.spawn(Arc::clone(self).run(Arc::clone(peer)));
        } else if let Some(waker) = waker {
            waker.wake();
        }
        Ok(())
    }

    /// Tries once to open the stream, unless it is open or being opened.
    pub(crate) fn open_ahead(self: &Arc<Self>, peer: &Arc<Peer>) {
        let mut state = self.state.lock();
        if !state.gone && !std::mem::replace(&mut state.running, true) {
            drop(state);
            peer.runtime.spawn(Arc::clone(self).run(Arc::clone(peer)));
        }
    }

    pub(crate) fn is_congested(&self) -> bool {
        let state = self.state.lock();
        let has_many = state.pieces.len() > LANE_BATCHES_UNCONGESTED;
        (state.bytes > LANE_BYTES_MAX && has_many) || state.messages > LANE_MESSAGES_MAX
    }

    pub(crate) fn stats(&self) -> LaneStats {
        let state = self.state.lock();
        LaneStats {
            connected: state.opened,
            messages: state.messages,
            bytes: state.bytes,
        }
    }

    /// Fails all waiting batches with `Gone`, and accepts no new ones.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.gone = true;
        state.end_stream();
        state.pieces.clear();
        state.bytes = 0;
        state.messages = 0;
        let batches = std::mem::take(&mut state.batches);
        drop(state);
        for (_, done) in batches {
            done(Err(PeerError::Gone));
        }
    }

    /// Reconnects while there are unacknowledged messages. After that, the last stream stays open
    /// until its connection is lost.
    async fn run(self: Arc<Self>, peer: Arc<Peer>) {
        let mut back_off = BackOff::default();
        let mut reported = false;
        let mut unopened_since = None;
        loop {
            let before = self.state.lock().first_sequence;
            let error = tokio::select! {
                biased;
                () = peer.gone.cancelled() => return,
                error = self.session(&peer) => error,
            };
            let (progress, was_open) = {
                let mut state = self.state.lock();
                let was_open = state.opened;
                state.end_stream();
                if state.pieces.is_empty() || state.gone {
                    state.running = false;
                    return;
                }
                (state.first_sequence > before, was_open)
            };
            if progress {
                back_off.reset();
                reported = false;
            }
            if !std::mem::replace(&mut reported, true) {
                tracing::info!(node = %peer.id, name = peer.name(), lane = self.number, %error,
                    "cannot deliver messages to peer, retrying");
            }
            // A stream that opens and then breaks, as on a slow link, is no reason to disturb
            // calls.
            unopened_since = (!was_open).then(|| unopened_since.unwrap_or_else(Instant::now));
            if let Some(since) = unopened_since.filter(|since| since.elapsed() >= STALL_TIMEOUT) {
                peer.stalled_since
                    .send_modify(|known| *known = (*known).max(Some(since)));
            }
            tokio::select! {
                biased;
                () = peer.gone.cancelled() => return,
                () = tokio::time::sleep(back_off.failed()) => {}
            }
        }
    }

    /// Runs one connection until it ends. Returns the reason.
    async fn session(self: &Arc<Self>, peer: &Peer) -> PeerError {
        // Dropping the channel would end the stream.
        let (_channel, mut responses) =
            match peer.open_stream(false, |channel| self.open(channel, peer)).await {
                Ok(opened) => opened,
                Err(error) => return error,
            };
        loop {
            match responses.message().await {
                Ok(Some(response)) if self.acknowledge(response.next_sequence) => {}
                Ok(Some(_)) => {
                    return PeerError::Lost("the peer acknowledged messages that were not sent".to_owned());
                }
                Ok(None) => return PeerError::Lost("the peer ended the stream".to_owned()),
                Err(status) => return PeerError::Lost(text_of(&status)),
            }
        }
    }

    async fn open(
        self: &Arc<Self>,
        channel: Channel,
        peer: &Peer,
    ) -> Result<Streaming<ForwardResponse>, PeerError> {
        let mut grpc = Grpc::new(channel)
            .max_decoding_message_size(FRAME_BYTES_MAX)
            .max_encoding_message_size(FRAME_BYTES_MAX);
        grpc.ready()
            .await
            .map_err(|error| unreachable(error.to_string()))?;
        let (stream, first_sequence) = {
            let state = self.state.lock();
            (state.stream, state.first_sequence)
        };
        let opening = ForwardRequest {
            body: Some(forward_request::Body::Opening(LaneOpening {
                opening: Some(peer.opening()),
                lane: self.number,
                series: self.series,
                first_sequence,
            })),
        };
        let outgoing = Outgoing {
            lane: Arc::clone(self),
            stream,
            opening: Some(Box::new(opening)),
        };
        let path = PathAndQuery::from_static("/flotilla.v1.Peer/Forward");
        let responses = grpc.streaming(Request::new(outgoing), path, LaneCodec).await;
        let mut responses = responses
            .map_err(|status| unreachable(text_of(&status)))?
            .into_inner();
        let first = responses
            .message()
            .await
            .map_err(|status| unreachable(text_of(&status)))?;
        let first = first.ok_or_else(|| unreachable("the peer ended the stream"))?;
        if let Some(failed) = first.refused {
            return Err(PeerError::Failed(failed));
        }
        if !self.acknowledge(first.next_sequence) {
            return Err(unreachable("the peer acknowledged messages that were not sent"));
        }
        let mut state = self.state.lock();
        state.opened = true;
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        Ok(responses)
    }

    /// Handles an acknowledgement of all messages below `next`. Returns false if it is invalid.
    fn acknowledge(&self, next: u64) -> bool {
        let mut finished = Vec::new();
        {
            let mut state = self.state.lock();
            if next < state.first_sequence || next > state.sent_until {
                return state.gone;
            }
            state.drop_below(next);
            while state.batches.front().is_some_and(|(last, _)| *last < next) {
                finished.extend(state.batches.pop_front());
            }
        }
        for (_, done) in finished {
            done(Ok(()));
        }
        true
    }
}

impl State {
    fn assert_invariants(&self) {
        debug_assert!(self.first_sequence <= self.send_next, "acknowledged <= sent");
        debug_assert!(self.sent_until <= self.next_sequence, "sent <= numbered");
        debug_assert!(
            self.gone || self.first_sequence + self.messages as u64 == self.next_sequence,
            "each unacknowledged number has a message"
        );
        debug_assert!(self.messages > 0 || self.bytes == 0, "an empty lane has no bytes");
    }

    fn is_full(&self) -> bool {
        self.bytes >= LANE_BYTES_REFUSED || self.messages >= 2 * LANE_MESSAGES_MAX
    }

    fn push(&mut self, pieces: Vec<EncodedMessages>, done: ForwardDone) {
        for piece in pieces {
            self.bytes += piece.bytes.len();
            self.messages += piece.messages;
            self.next_sequence += piece.messages as u64;
            self.pieces.push_back(piece);
        }
        self.batches.push_back((self.next_sequence - 1, done));
    }

    /// Removes acknowledged pieces. Receivers accept whole frames, so acknowledgements end at a
    /// piece. If one does not, the whole piece is sent again, and the receiver skips the messages
    /// that it has.
    fn drop_below(&mut self, next: u64) {
        while let Some(piece) = self.pieces.front() {
            let after = self.first_sequence + piece.messages as u64;
            if after > next {
                break;
            }
            self.bytes -= piece.bytes.len();
            self.messages -= piece.messages;
            self.first_sequence = after;
            self.sent = self.sent.saturating_sub(1);
            self.pieces.pop_front();
        }
        self.send_next = self.send_next.max(self.first_sequence);
        self.assert_invariants();
    }

    /// The next frame, made of unsent pieces.
    fn next_frame(&mut self) -> Option<LaneRequest> {
        let waiting = self.pieces.range(self.sent..);
        let mut pieces = Vec::new();
        let mut bytes = 0;
        let mut messages = 0;
        for piece in waiting {
            bytes += piece.bytes.len();
            messages += piece.messages;
            if !pieces.is_empty() && (bytes > JOIN_BYTES_MAX || messages > JOIN_MESSAGES_MAX) {
                messages -= piece.messages;
                break;
            }
            pieces.push(piece.clone());
        }
        if pieces.is_empty() {
            return None;
        }
        let first_sequence = self.send_next;
        self.sent += pieces.len();
        self.send_next += messages as u64;
        self.sent_until = self.sent_until.max(self.send_next);
        self.assert_invariants();
        Some(LaneRequest::Batch {
            first_sequence,
            pieces,
        })
    }

    fn end_stream(&mut self) {
        self.stream += 1;
        self.sent = 0;
        self.send_next = self.first_sequence;
        self.opened = false;
        self.waker = None;
    }
}

/// The requests of one stream.
struct Outgoing {
    lane: Arc<OutgoingLane>,
    stream: u64,
    opening: Option<Box<ForwardRequest>>,
}

impl Stream for Outgoing {
    type Item = LaneRequest;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<LaneRequest>> {
        if let Some(opening) = self.opening.take() {
            return Poll::Ready(Some(LaneRequest::Opening(opening)));
        }
        let mut state = self.lane.state.lock();
        if state.stream != self.stream {
            return Poll::Ready(None);
        }
        if state.opened
            && let Some(frame) = state.next_frame()
        {
            return Poll::Ready(Some(frame));
        }
        state.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}
