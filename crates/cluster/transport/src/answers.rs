//! The server side of a stream of calls: requests are handled in order, and answered in any order.
//! The number of unanswered calls is limited.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use cluster_proto::failed::Reason;
use cluster_proto::{CallRequest, CallResponse, Cut, Failed, Introduction, call_request, call_response};
use futures_util::Stream;
use futures_util::future::OptionFuture;
use parking_lot::Mutex;
use prost::Message;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::{Status, Streaming};

use crate::bodies::Bodies;
use crate::body_reads::answer_read;
use crate::cuts::cut;
use crate::limits::{BODY_BYTES_MIN, ESSENTIAL_CALLS_MAX, MESSAGE_BYTES_MAX};
use crate::peers::Peers;
use crate::server::PeerService;

/// Sends the answer to one call. If it is dropped without an answer, the caller is told that the
/// node is stopping.
pub struct Reply {
    id: u64,
    answers: Option<Arc<Answers>>,
}

impl Reply {
    /// Sends a successful answer.
    pub fn send(mut self, body: call_response::Body) {
        self.answer(body);
    }

    /// Sends a failure.
    pub fn fail(self, reason: Reason, detail: impl Into<String>) {
        self.send(call_response::Body::Failed(Failed::new(reason, detail)));
    }

    fn answer(&mut self, body: call_response::Body) {
        let Some(answers) = self.answers.take() else {
            return;
        };
        let mut response = response(self.id, body);
        let bytes = response.encoded_len();
        // An oversized answer would end the stream, and with it all other calls.
        if bytes > MESSAGE_BYTES_MAX {
            let failed = Failed::new(Reason::Unknown, "the answer exceeds the size limit of a message");
            response.body = Some(call_response::Body::Failed(failed));
        } else if bytes >= BODY_BYTES_MIN
            && let Some(body) = &mut response.body
        {
            (response.cuts, _) = cut(body, &answers.bodies);
        }
        answers.push(response);
    }
}

fn response(id: u64, body: call_response::Body) -> CallResponse {
    CallResponse {
        id,
        body: Some(body),
        cuts: Vec::new(),
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        let failed = Failed::new(Reason::Stopping, "the node is stopping");
        self.answer(call_response::Body::Failed(failed));
    }
}

/// Answers waiting to be sent. There are never more of them than unanswered calls.
struct Answers {
    bodies: Arc<Bodies>,
    state: Mutex<Waiting>,
}

#[derive(Default)]
struct Waiting {
    queue: VecDeque<CallResponse>,
    unanswered: usize,
    waker: Option<Waker>,
    ended: bool,
}

impl Answers {
    fn push(&self, response: CallResponse) {
        let mut state = self.state.lock();
        if state.ended {
            return;
        }
        debug_assert!(state.queue.len() < state.unanswered, "a call has one answer");
        state.queue.push_back(response);
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// The responses of a stream. Polling them also reads the requests, so a caller that does not read
/// its answers is not read either.
pub(crate) struct Answering {
    first: Option<CallResponse>,
    calls: Option<Calls>,
}

struct Calls {
    requests: Streaming<CallRequest>,
    from: Introduction,
    service: Arc<dyn PeerService>,
    peers: Peers,
    /// The task of each group's last proposal that has had to wait for bodies, its own or earlier
    /// ones.
    proposals: BTreeMap<u64, JoinHandle<()>>,
    answers: Arc<Answers>,
    stopped: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl Answering {
    /// The responses to an accepted opening.
    pub(crate) fn accepted(
        requests: Streaming<CallRequest>,
        from: Introduction,
        service: Arc<dyn PeerService>,
        peers: Peers,
        stop: &CancellationToken,
    ) -> Self {
        Self {
            first: Some(response(0, call_response::Body::Done(cluster_proto::Empty {}))),
            calls: Some(Calls {
                requests,
                from,
                service,
                answers: Arc::new(Answers {
                    bodies: Arc::clone(peers.bodies()),
                    state: Mutex::default(),
                }),
                peers,
                proposals: BTreeMap::new(),
                stopped: Box::pin(stop.clone().cancelled_owned()),
            }),
        }
    }

    /// The response to a refused opening.
    pub(crate) fn refused(failed: Failed) -> Self {
        Self {
            first: Some(response(0, call_response::Body::Failed(failed))),
            calls: None,
        }
    }
}

impl Stream for Answering {
    type Item = Result<CallResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(Ok(first)));
        }
        match &mut self.calls {
            Some(calls) => calls.poll_next(cx),
            None => Poll::Ready(None),
        }
    }
}

impl Calls {
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<CallResponse, Status>>> {
        if self.stopped.as_mut().poll(cx).is_ready() {
            return Poll::Ready(None);
        }
        loop {
            let may_read = {
                let mut state = self.answers.state.lock();
                if let Some(response) = state.queue.pop_front() {
                    state.unanswered -= 1;
                    return Poll::Ready(Some(Ok(response)));
                }
                state.waker = Some(cx.waker().clone());
                state.unanswered < ESSENTIAL_CALLS_MAX
            };
            if !may_read {
                return Poll::Pending;
            }
            match Pin::new(&mut self.requests).poll_next(cx) {
                Poll::Ready(Some(Ok(request))) => self.take(request),
                Poll::Ready(Some(Err(status))) => return Poll::Ready(Some(Err(status))),
                Poll::Ready(None) => return Poll::Ready(None),
                Poll::Pending => return Poll::Pending,
            }
        }
    }

    fn take(&mut self, request: CallRequest) {
        self.answers.state.lock().unanswered += 1;
        let reply = Reply {
            id: request.id,
            answers: Some(Arc::clone(&self.answers)),
        };
        match request.body {
            None | Some(call_request::Body::Opening(_)) => {
                // The body is a kind of request that only newer versions support.
                reply.fail(Reason::Unknown, "this version does not support the request");
            }
            Some(call_request::Body::ReadBody(read)) => {
                reply.send(answer_read(read, self.peers.bodies(), self.peers.line()))
            }
            Some(body) => self.pass_on(body, request.cuts, reply),
        }
    }

    /// Passes a request to the service once it is complete. Later ones overtake it meanwhile,
    /// except proposals for the same group, which are numbered.
    fn pass_on(&mut self, body: call_request::Body, cuts: Vec<Cut>, reply: Reply) {
        let group = match &body {
            call_request::Body::Propose(propose) => Some(propose.group),
            _ => None,
        };
        let earlier = group.and_then(|group| self.proposals.remove(&group));
        if cuts.is_empty() && earlier.as_ref().is_none_or(JoinHandle::is_finished) {
            return self.service.call(&self.from, body, reply);
        }
        let Some(caller) = self.peers.node(self.from.node_id()) else {
            return reply.fail(Reason::Busy, "the caller's address is not known yet");
        };
        let service = Arc::clone(&self.service);
        let from = self.from.clone();
        let task = tokio::spawn(async move {
            let completed = caller.complete(body, cuts).await;
            OptionFuture::from(earlier).await;
            match completed {
                Ok(body) => service.call(&from, body, reply),
                Err(error) => reply.fail(Reason::Busy, error.to_string()),
            }
        });
        self.proposals.retain(|_, task| !task.is_finished());
        self.proposals.extend(group.map(|group| (group, task)));
    }
}

impl Drop for Calls {
    fn drop(&mut self) {
        let mut state = self.answers.state.lock();
        state.ended = true;
        state.queue.clear();
    }
}
