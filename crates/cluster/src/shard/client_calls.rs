//! Requests that single clients cause. Each is a call of its own while few are open. Beyond that,
//! requests of one kind to one node share calls, and wait instead of filling the link.

use std::sync::Arc;
use std::time::Duration;

use cluster_proto::batched_request::Body as Request;
use cluster_proto::batched_response::Body as Response;
use cluster_proto::{BatchedRequest, BatchedResponse, NodeId, RequestBatch, call_request, call_response};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;
use transport::{Channel, PeerError, Peers};

use super::Shards;
use crate::base::{InUse, NodeQueues, protocol};
use crate::local::Delivery;

/// Open calls of a kind before requests share one. A batch is as slow as its slowest request.
const DIRECT_CALLS_MAX: usize = 64;
/// Further open calls of a kind. All kinds together leave room for proposals on their link.
const SHARED_CALLS_MAX: usize = 768;
const BATCH_REQUESTS_MAX: usize = 256;
/// Bytes of a batch and its answer. A larger request goes alone.
const BATCH_BYTES_MAX: usize = 2 << 20;
/// Extra time for a batch, so that a request that takes its whole time does not fail the others.
const BATCH_MARGIN: Duration = Duration::from_secs(1);

type CallResult = Result<call_response::Body, PeerError>;

/// The calls by node and by kind of request.
pub(super) type ClientCalls = InUse<(NodeId, u8), CallWindow>;

/// The open calls of one kind to one node, and the requests that wait for the next call.
pub(super) struct CallWindow {
    direct: Semaphore,
    shared: Arc<Semaphore>,
    waiting: NodeQueues<WaitingRequest>,
}

struct WaitingRequest {
    request: Request,
    /// Its part of `BATCH_BYTES_MAX`.
    size: usize,
    answer: oneshot::Sender<CallResult>,
}

impl Default for CallWindow {
    fn default() -> Self {
        Self {
            direct: Semaphore::new(DIRECT_CALLS_MAX),
            shared: Arc::new(Semaphore::new(SHARED_CALLS_MAX)),
            waiting: NodeQueues::default(),
        }
    }
}

impl Shards {
    /// Like `Peers::call`, for a request that every client may cause at once. Requests may overtake
    /// each other. All of one kind must have the same `delivery`.
    pub(crate) async fn call_for_client(
        &self,
        node: NodeId,
        delivery: Delivery,
        request: Request,
    ) -> CallResult {
        let peers = self.local.links.peers.as_ref().ok_or(PeerError::Gone)?;
        let window = self.client_calls.get((node, kind_of(&request)));
        if let Ok(_open) = window.direct.try_acquire() {
            return peers
                .call(node, delivery.channel, single_request(request), delivery.within)
                .await;
        }
        let size = if self.meta.uses_protocol(protocol::BATCHED_CALLS) {
            size_in_batch(&request)
        } else {
            BATCH_BYTES_MAX
        };
        let (answer, answered) = oneshot::channel();
        if window.waiting.add(
            node,
            WaitingRequest {
                request,
                size,
                answer,
            },
        ) {
            tokio::spawn(window.clone().send_waiting(peers.clone(), node, delivery));
        }
        // The time for a free call, and for the call itself.
        match timeout(2 * (delivery.within + BATCH_MARGIN), answered).await {
            Ok(Ok(result)) => result,
            _ => Err(PeerError::Late),
        }
    }
}

impl CallWindow {
    async fn send_waiting(self: Arc<Self>, peers: Peers, node: NodeId, delivery: Delivery) {
        // The tasks that are ready to run add their requests first.
        tokio::task::yield_now().await;
        while let Ok(open) = self.shared.clone().acquire_owned().await
            && let Some(batch) = self.waiting.take(node, BATCH_BYTES_MAX, |waiting| waiting.size)
        {
            let wanted = batch.into_iter().filter(|waiting| !waiting.answer.is_closed());
            let (requests, answers): (Vec<_>, Vec<_>) =
                wanted.map(|waiting| (waiting.request, waiting.answer)).unzip();
            let peers = peers.clone();
            let window = self.clone();
            tokio::spawn(async move {
                let within = delivery.within + BATCH_MARGIN;
                let results = call(&peers, node, delivery.channel, requests, within).await;
                for (answer, result) in answers.into_iter().zip(results) {
                    // The client may be gone.
                    let _ = answer.send(result);
                }
                // The window is in use for as long as it has an open call.
                drop((open, window));
            });
        }
    }
}

/// Sends requests in one call. A single one has the form that every version knows.
async fn call(
    peers: &Peers,
    node: NodeId,
    channel: Channel,
    mut requests: Vec<Request>,
    within: Duration,
) -> Vec<CallResult> {
    let count = requests.len();
    if count <= 1 {
        let Some(request) = requests.pop() else {
            return Vec::new();
        };
        return vec![peers.call(node, channel, single_request(request), within).await];
    }
    let requests = requests
        .into_iter()
        .map(|body| BatchedRequest { body: Some(body) })
        .collect();
    let body = call_request::Body::Batch(RequestBatch { requests });
    match peers.call(node, channel, body, within).await {
        Ok(call_response::Body::Batch(batch)) => batch.responses.into_iter().map(result_of).collect(),
        Ok(_) => vec![Err(unsupported()); count],
        Err(error) => vec![Err(error); count],
    }
}

fn size_in_batch(request: &Request) -> usize {
    let mut bytes = request.encoded_len();
    if let Request::ReadRetainedPages(pages) = request {
        bytes += pages
            .reads
            .iter()
            .map(|read| read.reserved_bytes as usize)
            .sum::<usize>();
    }
    bytes.clamp(BATCH_BYTES_MAX / BATCH_REQUESTS_MAX, BATCH_BYTES_MAX)
}

fn kind_of(request: &Request) -> u8 {
    match request {
        Request::Kick(_) => 0,
        Request::PublishRetained(_) => 1,
        Request::FlushProposals(_) => 2,
        Request::AskQueueEnd(_) => 3,
        Request::ReadRetainedPages(_) => 4,
    }
}

fn single_request(request: Request) -> call_request::Body {
    use call_request::Body;
    match request {
        Request::Kick(kick) => Body::Kick(kick),
        Request::PublishRetained(publish) => Body::PublishRetained(publish),
        Request::FlushProposals(flush) => Body::FlushProposals(flush),
        Request::AskQueueEnd(ask) => Body::AskQueueEnd(ask),
        Request::ReadRetainedPages(read) => Body::ReadRetainedPages(read),
    }
}

/// An answer as a part of a batch.
pub(crate) fn batched_response(answer: call_response::Body) -> BatchedResponse {
    use call_response::Body;
    let body = match answer {
        Body::Done(done) => Some(Response::Done(done)),
        Body::Failed(failed) => Some(Response::Failed(failed)),
        Body::Kicked(kicked) => Some(Response::Kicked(kicked)),
        Body::RetainedPublished(published) => Some(Response::RetainedPublished(published)),
        Body::QueueEnd(end) => Some(Response::QueueEnd(end)),
        Body::RetainedPages(pages) => Some(Response::RetainedPages(pages)),
        _ => None,
    };
    BatchedResponse { body }
}

fn result_of(response: BatchedResponse) -> CallResult {
    use call_response::Body;
    match response.body.ok_or_else(unsupported)? {
        Response::Done(done) => Ok(Body::Done(done)),
        Response::Failed(failed) => Err(PeerError::Failed(failed)),
        Response::Kicked(kicked) => Ok(Body::Kicked(kicked)),
        Response::RetainedPublished(published) => Ok(Body::RetainedPublished(published)),
        Response::QueueEnd(end) => Ok(Body::QueueEnd(end)),
        Response::RetainedPages(pages) => Ok(Body::RetainedPages(pages)),
    }
}

fn unsupported() -> PeerError {
    PeerError::Lost("this version does not support the answer".to_owned())
}
