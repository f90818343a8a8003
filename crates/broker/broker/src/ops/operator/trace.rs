//! Traces: an operator's live log of the packets of one client or topic filter, from all nodes.

mod collector;

use std::sync::Arc;
use std::time::Duration;

use cluster::proto::TracedEvent;
use cluster::{NodeId, ShardUnavailable};
use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use mqtt_topic::TopicFilter;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::Operator;
use crate::node::Node;
use crate::observe::trace::{Subject, Tracer, event};
use collector::Collector;

/// Maximum number of traces at the same time: each one examines every packet of its clients.
pub(super) const TRACES_MAX: usize = 8;
/// Interval between two checks of the node that the client is connected to.
const PLACE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Reason why a trace cannot start.
#[derive(Debug, thiserror::Error)]
pub enum TraceError {
    /// The topic filter is invalid.
    #[error("{0}")]
    Filter(String),
    /// Too many traces are running.
    #[error("too many traces are running")]
    Busy,
}

/// A running trace. It ends when its time is over or when it is dropped. Lines are dropped and
/// counted if the reader is too slow.
pub struct Trace {
    tracer: Arc<Tracer>,
    lines: mpsc::Receiver<TracedEvent>,
    is_over: CancellationToken,
    /// The lines that tell which node the traced client is connected to.
    moves: BoxStream<'static, TracedEvent>,
}

impl Subject {
    /// The subject for a topic filter.
    ///
    /// # Errors
    /// The filter is invalid.
    pub fn topic(filter: &str) -> Result<Self, TraceError> {
        let filter = TopicFilter::parse(filter.into());
        filter
            .map(Self::Topic)
            .map_err(|error| TraceError::Filter(error.to_string()))
    }
}

impl Operator {
    /// Starts a trace for at most the given time. Returns when the other nodes have started it.
    ///
    /// # Errors
    /// Too many traces are running.
    pub async fn trace(
        &self,
        subject: Subject,
        with_payloads: bool,
        within: Duration,
    ) -> Result<Trace, TraceError> {
        let node = Arc::clone(&self.node);
        let permit = Arc::clone(&self.traces).try_acquire_owned();
        let permit = permit.map_err(|_| TraceError::Busy)?;
        let (tracer, lines) = node.audit.traces.begin(subject, with_payloads);
        let is_over = CancellationToken::new();
        let moves = match &tracer.subject {
            Subject::Client(client) => moves(Arc::clone(&node), client.clone()).boxed(),
            Subject::Topic(_) => stream::pending().boxed(),
        };
        let trace = Trace {
            tracer: Arc::clone(&tracer),
            lines,
            is_over: is_over.clone(),
            moves,
        };
        let (started, has_started) = oneshot::channel::<()>();
        // End the trace on time, whether or not it is being read.
        tokio::spawn(async move {
            let mut collector = Collector::new(&node, &tracer);
            collector.collect().await;
            drop(started);
            collector.run_until(Instant::now() + within).await;
            node.audit.traces.end(&tracer);
            is_over.cancel();
            let (lines, lost) = tracer.totals();
            info!(target: "audit", event = "trace ended", subject = %tracer.subject, lines, lost);
            drop(permit);
        });
        // The sender is dropped without a value.
        let _ = has_started.await;
        Ok(trace)
    }
}

impl Trace {
    /// The next line; `None` when the trace is over.
    pub async fn next(&mut self) -> Option<TracedEvent> {
        loop {
            tokio::select! {
                biased;
                line = self.lines.recv() => return line,
                // Close the channel, but still return the lines that are already in it.
                () = self.is_over.cancelled(), if !self.lines.is_closed() => self.lines.close(),
                line = self.moves.next(), if !self.lines.is_closed() => return line,
            }
        }
    }

    /// Number of lines dropped after the last one.
    pub fn dropped_since_last(&self) -> u64 {
        self.tracer.dropped_since_last()
    }
}

/// A line with the client's node at once, and after each change. The stream never ends.
fn moves(node: Arc<Node>, client: String) -> impl Stream<Item = TracedEvent> {
    stream::unfold(None, move |last| {
        let node = Arc::clone(&node);
        let client_id = client.clone();
        async move {
            let place = loop {
                match place(&node, &client_id).await {
                    Ok(place) if last != Some(place) => break place,
                    _ => tokio::time::sleep(PLACE_CHECK_INTERVAL).await,
                }
            };
            let line = TracedEvent {
                at_ms: node.clock.now_ms(),
                client: Some(client_id),
                place: Some(place.unwrap_or_default().0),
                ..event::named("place")
            };
            Some((line, Some(place)))
        }
    })
}

/// The node that a client is connected to.
async fn place(node: &Node, client: &str) -> Result<Option<NodeId>, ShardUnavailable> {
    if node.registry.get(client).is_some() {
        return Ok(Some(node.cluster.node_id()));
    }
    let session = node.cluster.ops().session(client, 0).await?;
    let connected = session.filter(|session| session.facts.connected);
    Ok(connected.and_then(|session| Some(session.facts.owner?.node_id())))
}
