//! Receiving side of the lanes: tracks the position of each lane, so that every message is accepted
//! once and in order, even across reconnects.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use cluster_proto::{
    Failed, ForwardBatch, ForwardRequest, ForwardResponse, Introduction, LaneOpening, NodeId,
};
use cluster_proto::{failed, forward_request};
use futures_util::Stream;
use parking_lot::Mutex;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::{Status, Streaming};

use crate::limits::{LANES, RECEIVED_MAX};
use crate::server::PeerService;

/// Positions of all lanes that this process receives. It must outlive connections and restarts of
/// the server.
#[derive(Default)]
pub struct Received {
    lanes: Mutex<HashMap<(NodeId, u32), SharedPosition>>,
}

type SharedPosition = Arc<Mutex<Position>>;

/// The position of one lane. It stays locked while messages are handled, so that only the latest
/// stream does that.
#[derive(Default)]
pub(crate) struct Position {
    series: u64,
    next: u64,
    /// Number of the lane's current stream. Older streams must not pass on messages any more.
    stream: u64,
    open: bool,
}

impl Received {
    /// Creates an empty set of positions.
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Removes the lanes of a node that will not return. Its streams pass on no more messages.
    pub fn forget(&self, node: NodeId) {
        let mut forgotten = Vec::new();
        self.lanes.lock().retain(|(sender, _), lane| {
            if *sender == node {
                forgotten.push(Arc::clone(lane));
            }
            *sender != node
        });
        for lane in forgotten {
            lane.lock().stream += 1;
        }
    }

    /// Opens a new stream of a lane.
    fn open(&self, node: NodeId, opening: &LaneOpening) -> Result<LaneStream, Failed> {
        if opening.lane >= LANES || opening.first_sequence == 0 {
            return Err(Failed::new(failed::Reason::Refused, "invalid lane"));
        }
        let lane = {
            let mut lanes = self.lanes.lock();
            if lanes.len() >= RECEIVED_MAX {
                lanes.retain(|_, position| position.try_lock().is_none_or(|position| position.open));
            }
            if lanes.len() >= RECEIVED_MAX {
                return Err(Failed::new(failed::Reason::Busy, "too many open lanes"));
            }
            Arc::clone(lanes.entry((node, opening.lane)).or_default())
        };
        let mut position = lane.lock();
        if position.series != opening.series {
            position.series = opening.series;
            position.next = opening.first_sequence;
        }
        // The sender no longer has earlier messages, so they were acknowledged.
        position.next = position.next.max(opening.first_sequence);
        position.stream += 1;
        position.open = true;
        let stream = position.stream;
        let next = position.next;
        drop(position);
        Ok(LaneStream { lane, stream, next })
    }
}

/// The current stream of a lane. It loses this role when a newer one opens.
struct LaneStream {
    lane: SharedPosition,
    stream: u64,
    next: u64,
}

impl LaneStream {
    /// Passes on the new messages of a batch. Returns the next expected sequence number.
    fn take(
        &self,
        from: &Introduction,
        mut batch: ForwardBatch,
        service: &dyn PeerService,
    ) -> Result<u64, Status> {
        let mut position = self.lane.lock();
        if position.stream != self.stream {
            return Err(Status::aborted("a newer stream replaced this one"));
        }
        let known = position.next.checked_sub(batch.first_sequence);
        let Some(known) = known else {
            return Err(Status::out_of_range("earlier messages of the lane are missing"));
        };
        let known = usize::try_from(known)
            .unwrap_or(usize::MAX)
            .min(batch.messages.len());
        batch.messages.drain(..known);
        if !batch.messages.is_empty() {
            position.next += batch.messages.len() as u64;
            service.forward(from, batch.messages);
        }
        Ok(position.next)
    }
}

impl Drop for LaneStream {
    fn drop(&mut self) {
        let mut position = self.lane.lock();
        if position.stream == self.stream {
            position.open = false;
        }
    }
}

/// The responses of a stream. Polling them also reads the requests, so a sender that does not read
/// its acknowledgements is not read either.
pub(crate) struct Acknowledging {
    first: Option<ForwardResponse>,
    lane: Option<IncomingLane>,
}

struct IncomingLane {
    requests: Streaming<ForwardRequest>,
    from: Introduction,
    service: Arc<dyn PeerService>,
    stream: LaneStream,
    stopped: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl Acknowledging {
    /// The responses to an accepted opening.
    pub(crate) fn accepted(
        requests: Streaming<ForwardRequest>,
        opening: LaneOpening,
        service: Arc<dyn PeerService>,
        received: &Received,
        stop: &CancellationToken,
    ) -> Self {
        let from = opening
            .opening
            .clone()
            .and_then(|opening| opening.from)
            .unwrap_or_default();
        let stream = match received.open(from.node_id(), &opening) {
            Ok(stream) => stream,
            Err(failed) => return Self::refused(failed),
        };
        Self {
            first: Some(acknowledgement(stream.next)),
            lane: Some(IncomingLane {
                requests,
                from,
                service,
                stream,
                stopped: Box::pin(stop.clone().cancelled_owned()),
            }),
        }
    }

    /// The response to a refused opening.
    pub(crate) fn refused(failed: Failed) -> Self {
        Self {
            first: Some(ForwardResponse {
                next_sequence: 0,
                refused: Some(failed),
            }),
            lane: None,
        }
    }
}

fn acknowledgement(next_sequence: u64) -> ForwardResponse {
    ForwardResponse {
        next_sequence,
        refused: None,
    }
}

impl Stream for Acknowledging {
    type Item = Result<ForwardResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(Ok(first)));
        }
        let Some(lane) = &mut self.lane else {
            return Poll::Ready(None);
        };
        if lane.stopped.as_mut().poll(cx).is_ready() {
            return Poll::Ready(None);
        }
        let Poll::Ready(next) = Pin::new(&mut lane.requests).poll_next(cx) else {
            return Poll::Pending;
        };
        Poll::Ready(next.map(|request| match request?.body {
            Some(forward_request::Body::Batch(batch)) => {
                let next = lane.stream.take(&lane.from, batch, &*lane.service)?;
                Ok(acknowledgement(next))
            }
            _ => Err(Status::invalid_argument("only the first request is an opening")),
        }))
    }
}

#[cfg(test)]
mod tests {
    use cluster_proto::call_request;
    use cluster_proto::{AdoptRequest, AdoptResponse, ForwardMessage, HelloRequest, HelloResponse, Opening};

    use super::*;
    use crate::answers::Reply;
    use crate::net::{BoxFuture, Proof};

    #[test]
    fn repeated_messages_are_skipped_and_a_gap_ends_the_stream() {
        let received = Received::new();
        let sink = Sink::default();
        let stream = received.open(NodeId(1), &opening(7, 1)).unwrap();
        assert_eq!(take(&stream, 1..=3, &sink), Some(4));
        assert_eq!(take(&stream, 2..=5, &sink), Some(6));
        assert_eq!(take(&stream, 1..=2, &sink), Some(6));
        assert_eq!(take(&stream, 7..=8, &sink), None, "message 6 is missing");
        assert_eq!(sink.numbers(), [1, 2, 3, 4, 5]);
    }

    #[test]
    fn only_the_latest_stream_of_a_lane_is_accepted() {
        let received = Received::new();
        let sink = Sink::default();
        let old = received.open(NodeId(1), &opening(7, 1)).unwrap();
        assert_eq!(take(&old, 1..=3, &sink), Some(4));
        let new = received.open(NodeId(1), &opening(7, 2)).unwrap();
        assert_eq!(new.next, 4, "it continues after the old stream");
        assert_eq!(take(&old, 4..=5, &sink), None);
        drop(old);
        assert_eq!(take(&new, 4..=4, &sink), Some(5));
        assert_eq!(sink.numbers(), [1, 2, 3, 4]);
    }

    #[test]
    fn a_new_series_starts_at_the_first_sequence_of_its_sender() {
        let received = Received::new();
        let sink = Sink::default();
        let old = received.open(NodeId(1), &opening(7, 1)).unwrap();
        assert_eq!(take(&old, 1..=9, &sink), Some(10));
        assert_eq!(received.open(NodeId(1), &opening(8, 5)).unwrap().next, 5);
        let last = received.open(NodeId(1), &opening(8, 5)).unwrap();
        received.forget(NodeId(1));
        assert!(received.lanes.lock().is_empty());
        assert_eq!(take(&last, 5..=5, &sink), None, "the node was removed");
    }

    #[test]
    fn invalid_lanes_are_refused() {
        let received = Received::new();
        let mut lane = opening(7, 1);
        lane.lane = LANES;
        assert!(received.open(NodeId(1), &lane).is_err());
        assert!(received.open(NodeId(1), &opening(7, 0)).is_err());
    }

    #[test]
    fn lanes_without_a_stream_are_removed_at_the_limit() {
        let received = Received::new();
        let kept = received.open(NodeId(0), &opening(7, 1)).unwrap();
        for node in 1..2 * RECEIVED_MAX as u64 {
            assert!(received.open(NodeId(node), &opening(7, 1)).is_ok());
        }
        assert!(received.lanes.lock().len() <= RECEIVED_MAX);
        assert!(
            received.lanes.lock().contains_key(&(NodeId(0), 0)),
            "a lane with an open stream was removed"
        );
        drop(kept);
    }

    fn opening(series: u64, first_sequence: u64) -> LaneOpening {
        LaneOpening {
            opening: None,
            lane: 0,
            series,
            first_sequence,
        }
    }

    /// A batch whose messages carry their own numbers.
    fn take(stream: &LaneStream, numbers: std::ops::RangeInclusive<u64>, sink: &Sink) -> Option<u64> {
        let batch = ForwardBatch {
            first_sequence: *numbers.start(),
            messages: numbers
                .map(|number| ForwardMessage {
                    source_number: number,
                    ..ForwardMessage::default()
                })
                .collect(),
        };
        stream.take(&Introduction::default(), batch, sink).ok()
    }

    #[derive(Default)]
    struct Sink(Mutex<Vec<u64>>);

    impl Sink {
        fn numbers(&self) -> Vec<u64> {
            self.0.lock().clone()
        }
    }

    impl PeerService for Sink {
        fn hello(&self, _request: HelloRequest, _proof: Proof) -> BoxFuture<'_, HelloResponse> {
            Box::pin(async { HelloResponse::default() })
        }

        fn adopt(&self, _request: AdoptRequest, _proof: Proof) -> BoxFuture<'_, AdoptResponse> {
            Box::pin(async { AdoptResponse::default() })
        }

        fn check_peer(&self, _opening: &Opening, _proof: &Proof) -> Result<(), Failed> {
            Ok(())
        }

        fn call(&self, _from: &Introduction, _body: call_request::Body, _reply: Reply) {}

        fn forward(&self, _from: &Introduction, messages: Vec<ForwardMessage>) {
            self.0
                .lock()
                .extend(messages.iter().map(|message| message.source_number));
        }
    }
}
