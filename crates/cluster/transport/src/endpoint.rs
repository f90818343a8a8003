//! The gRPC service: checks the opening of each stream, and connects accepted streams to the
//! [`PeerService`].

use std::sync::Arc;

use cluster_proto::{
    AdoptRequest, AdoptResponse, CallRequest, Failed, ForwardRequest, HelloRequest, HelloResponse, NodeId,
    Opening, call_request, forward_request,
};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use crate::answers::Answering;
use crate::generated::peer_server::Peer;
use crate::limits::OPENING_TIMEOUT;
use crate::net::Caller;
use crate::peers::Peers;
use crate::received::{Acknowledging, Received};
use crate::server::PeerService;

pub(crate) struct Endpoint {
    pub(crate) service: Arc<dyn PeerService>,
    pub(crate) received: Arc<Received>,
    pub(crate) peers: Peers,
    pub(crate) stop: CancellationToken,
}

impl Endpoint {
    fn check_peer(&self, opening: &Opening, caller: &Caller) -> Result<(), Failed> {
        self.service.check_peer(opening, &caller.proof)?;
        if let Some(node) = &opening.from {
            self.service
                .seen(NodeId(node.node), &caller.from, &opening.sightings);
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl Peer for Endpoint {
    async fn hello(&self, request: Request<HelloRequest>) -> Result<Response<HelloResponse>, Status> {
        let Caller { proof, .. } = caller_of(&request);
        Ok(Response::new(
            self.service.hello(request.into_inner(), proof).await,
        ))
    }

    async fn adopt(&self, request: Request<AdoptRequest>) -> Result<Response<AdoptResponse>, Status> {
        let Caller { proof, .. } = caller_of(&request);
        Ok(Response::new(
            self.service.adopt(request.into_inner(), proof).await,
        ))
    }

    type CallsStream = Answering;

    async fn calls(&self, request: Request<Streaming<CallRequest>>) -> Result<Response<Answering>, Status> {
        let caller = caller_of(&request);
        let mut requests = request.into_inner();
        let Some(call_request::Body::Opening(opening)) = first(&mut requests).await?.body else {
            return Err(no_opening());
        };
        let from = introduction(&opening)?.clone();
        Ok(Response::new(match self.check_peer(&opening, &caller) {
            Ok(()) => Answering::accepted(
                requests,
                from,
                Arc::clone(&self.service),
                self.peers.clone(),
                &self.stop,
            ),
            Err(failed) => Answering::refused(failed),
        }))
    }

    type ForwardStream = Acknowledging;

    async fn forward(
        &self,
        request: Request<Streaming<ForwardRequest>>,
    ) -> Result<Response<Acknowledging>, Status> {
        let caller = caller_of(&request);
        let mut requests = request.into_inner();
        let Some(forward_request::Body::Opening(lane)) = first(&mut requests).await?.body else {
            return Err(no_opening());
        };
        let opening = lane.opening.as_ref().ok_or_else(no_opening)?;
        introduction(opening)?;
        Ok(Response::new(match self.check_peer(opening, &caller) {
            Ok(()) => {
                let service = Arc::clone(&self.service);
                Acknowledging::accepted(requests, lane, service, &self.received, &self.stop)
            }
            Err(failed) => Acknowledging::refused(failed),
        }))
    }
}

/// The caller of the connection that a request arrived on.
fn caller_of<T>(request: &Request<T>) -> Caller {
    let caller = request.extensions().get::<Option<Caller>>();
    caller
        .cloned()
        .flatten()
        .expect("every accepted connection is a `Guarded` with a caller")
}

async fn first<T>(requests: &mut Streaming<T>) -> Result<T, Status> {
    let first = timeout(OPENING_TIMEOUT, requests.message()).await;
    let first = first.map_err(|_| Status::deadline_exceeded("timed out waiting for the opening"))?;
    first?.ok_or_else(no_opening)
}

fn introduction(opening: &Opening) -> Result<&cluster_proto::Introduction, Status> {
    opening.from.as_ref().ok_or_else(no_opening)
}

fn no_opening() -> Status {
    Status::invalid_argument("the first message must be an opening")
}
