//! The requests that a node sends to its peers. The type of a request names its answer, its channel and
//! its time limit, so a caller only writes `peers.ask(node, request)`.

use std::time::Duration;

use cluster_proto::call_request::Body;
use cluster_proto::keyed_routes_request::Request as Keyed;
use cluster_proto::*;
use futures_util::FutureExt;
use prost::Message;
use transport::{Channel, PeerError, Peers};

use super::times::{
    CHUNK_CALL, COMMIT_CALL, DISK_CALL, POLLING_CALL, PROBE_TIMEOUT, PROMPT_CALL, READ_CALL, RENEW_TIMEOUT,
    ROUTING_CALL, SIGNAL_TIMEOUT, TAKEOVER_WAIT,
};

/// A request to a peer.
pub(crate) trait Call: Send + 'static {
    type Answer: Send + 'static;
    const CHANNEL: Channel;
    const TIMEOUT: Duration;

    fn into_body(self) -> Body;

    /// Returns `None` if the body is a refusal, or answers another kind of request.
    fn answer_in(body: call_response::Body) -> Option<Self::Answer>;
}

/// Implements [`Call`] for each row: `request as its body => body(answer), channel, time limit;`.
macro_rules! calls {
    ($($request:ty as $body:expr => $variant:ident($answer:ty), $channel:ident, $timeout:ident;)+) => {$(
        impl Call for $request {
            type Answer = $answer;
            const CHANNEL: Channel = Channel::$channel;
            const TIMEOUT: Duration = $timeout;

            fn into_body(self) -> Body {
                $body(self)
            }

            fn answer_in(body: call_response::Body) -> Option<$answer> {
                match body {
                    call_response::Body::$variant(answer) => Some(answer),
                    _ => None,
                }
            }
        }
    )+};
}

// Look-ups of routes and waits for an outbox choose their own limits, with `ask_within`.
calls! {
    // Raft and membership
    AppendEntries as Body::AppendEntries => AppendEntries(AppendEntriesAnswer), Signals, DISK_CALL;
    ShardEntries as |ShardEntries(request)| Body::AppendEntries(request) => AppendEntries(AppendEntriesAnswer), Entries, DISK_CALL;
    LineProbe as |_| Body::Barrier(Barrier::default()) => Barrier(BarrierAnswer), Signals, PROBE_TIMEOUT;
    RequestVote as Body::Vote => Vote(VoteAnswer), Signals, SIGNAL_TIMEOUT;
    PreVote as |PreVote(request)| Body::PreVote(request) => Vote(VoteAnswer), Signals, SIGNAL_TIMEOUT;
    TransferLeader as Body::TransferLeader => TransferLeader(TransferLeaderAnswer), Signals, SIGNAL_TIMEOUT;
    SnapshotChunk as Body::SnapshotChunk => SnapshotProgress(SnapshotProgress), Waiting, CHUNK_CALL;
    RenewLease as Body::RenewLease => Lease(Lease), Signals, RENEW_TIMEOUT;
    JoinCluster as Body::JoinCluster => Join(JoinAnswer), Data, DISK_CALL;
    Propose as Body::Propose => Proposed(Proposed), Data, COMMIT_CALL;
    ReadIndex as Body::ReadIndex => ReadIndex(ReadIndexAnswer), Data, PROMPT_CALL;
    ShareTicketKeys as Body::ShareTicketKeys => Done(Empty), Data, PROMPT_CALL;

    // Sessions, queues and streams
    Kick as Body::Kick => Kicked(Kicked), Data, TAKEOVER_WAIT;
    FetchQueues as Body::FetchQueues => FetchedQueues(FetchedQueues), Data, DISK_CALL;
    QueuesGrew as Body::QueuesGrew => Done(Empty), Data, PROMPT_CALL;
    AskQueueEnds as Body::AskQueueEnds => QueueEnds(QueueEnds), Data, PROMPT_CALL;
    FlushProposals as Body::FlushProposals => Done(Empty), Waiting, COMMIT_CALL;
    KeepBodies as Body::KeepBodies => Done(Empty), Waiting, COMMIT_CALL;
    AwaitOutbox as Body::AwaitOutbox => Done(Empty), Waiting, ROUTING_CALL;
    PartitionRequest as Body::Partition => Records(Records), Waiting, POLLING_CALL;

    // Retained messages
    PublishRetained as Body::PublishRetained => RetainedPublished(RetainedPublished), Waiting, ROUTING_CALL;
    LockTopics as Body::LockTopics => Done(Empty), Waiting, PROMPT_CALL;
    AwaitRouted as Body::AwaitRouted => Done(Empty), Waiting, POLLING_CALL;
    SurveyRetained as Body::SurveyRetained => RetainedSurvey(RetainedSurvey), Data, PROMPT_CALL;
    ReadRetained as Body::ReadRetained => Retained(Retained), Data, READ_CALL;
    ReadRetainedPages as Body::ReadRetainedPages => RetainedPages(RetainedPages), Data, READ_CALL;

    // Routes
    Barrier as Body::Barrier => Barrier(BarrierAnswer), Data, PROMPT_CALL;
    ChangeRoutes as keyed(Keyed::Change) => Done(Empty), Data, PROMPT_CALL;
    ReadOwnRoutes as keyed(Keyed::ReadOwn) => OwnRoutes(OwnRoutes), Data, POLLING_CALL;
    FindRoutes as keyed(Keyed::Find) => FoundRoutes(FoundRoutes), Data, PROMPT_CALL;
    ListRoutes as keyed(Keyed::List) => FoundRoutes(FoundRoutes), Data, PROMPT_CALL;

    // The operator's questions
    AskNumbers as Body::AskNumbers => Numbers(NodeNumbers), Data, PROMPT_CALL;
    AskConnection as Body::AskConnection => Connection(ConnectionFacts), Data, PROMPT_CALL;
    AskStreams as Body::AskStreams => Streams(NodeStreams), Data, PROMPT_CALL;
    AskToMove as Body::AskToMove => Done(Empty), Data, PROMPT_CALL;
    Inspect as Body::Inspect => Inspected(Inspected), Data, PROMPT_CALL;
    AskCensus as Body::AskCensus => Census(CensusAnswer), Data, POLLING_CALL;
    ReadSessions as Body::ReadSessions => Sessions(SessionCopies), Data, READ_CALL;
}

/// Entries of a shard's log. They use a channel of their own, so that they delay no heartbeat or
/// vote.
pub(crate) struct ShardEntries(pub(crate) AppendEntries);

/// A health probe. It uses the channel for signals, where no data can delay it.
pub(crate) struct LineProbe;

/// Asks whether a replica would grant this vote.
pub(crate) struct PreVote(pub(crate) RequestVote);

/// The body of a request for keyed routes, which is wrapped twice.
fn keyed<C>(variant: fn(C) -> Keyed) -> impl Fn(C) -> Body {
    move |request| {
        Body::KeyedRoutes(KeyedRoutesRequest {
            request: Some(variant(request)),
        })
    }
}

/// The answer to a call, or the reason why there is none.
pub(crate) type CallResult<C> = Result<<C as Call>::Answer, PeerError>;

/// The calls of [`Peers`], with types.
pub(crate) trait Ask {
    /// Queues a request before it returns, so the requests of a channel keep their order.
    fn ask<C: Call>(
        &self,
        node: NodeId,
        request: C,
    ) -> impl Future<Output = CallResult<C>> + Send + use<C, Self> {
        self.ask_within(node, request, C::TIMEOUT)
    }

    /// Like `ask`, with another time limit.
    fn ask_within<C: Call>(
        &self,
        node: NodeId,
        request: C,
        within: Duration,
    ) -> impl Future<Output = CallResult<C>> + Send + use<C, Self>;

    /// Sends a request of a kind that all clients may cause at the same time. See
    /// [`Peers::call_in_turn`].
    async fn ask_in_turn<C: Call>(&self, node: NodeId, request: C) -> CallResult<C>;

    /// Sends a large request on the connection for bulk data. See [`Peers::call_bulk`].
    async fn ask_bulk<C: Call + Message>(&self, node: NodeId, request: C) -> CallResult<C>;
}

impl Ask for Peers {
    fn ask_within<C: Call>(
        &self,
        node: NodeId,
        request: C,
        within: Duration,
    ) -> impl Future<Output = CallResult<C>> + Send + use<C> {
        self.call(node, C::CHANNEL, request.into_body(), within)
            .map(typed::<C>)
    }

    async fn ask_in_turn<C: Call>(&self, node: NodeId, request: C) -> CallResult<C> {
        typed::<C>(
            self.call_in_turn(node, C::CHANNEL, request.into_body(), C::TIMEOUT)
                .await,
        )
    }

    async fn ask_bulk<C: Call + Message>(&self, node: NodeId, request: C) -> CallResult<C> {
        let bytes = request.encoded_len();
        typed::<C>(self.call_bulk(node, request.into_body(), bytes, C::TIMEOUT).await)
    }
}

fn typed<C: Call>(answer: Result<call_response::Body, PeerError>) -> CallResult<C> {
    C::answer_in(answer?).ok_or_else(|| PeerError::Lost("the peer sent an unexpected answer".to_owned()))
}
