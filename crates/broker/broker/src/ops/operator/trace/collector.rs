//! Fetches the events of a trace from the other nodes, and adds them to those of this node.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::NodeId;
use cluster::proto::{PollTrace, TracedEvent, poll_trace};
use tokio::time::{Instant, sleep, timeout_at};

use crate::node::Node;
use crate::observe::trace::{POLLED_EVENTS_MAX, Subject, Tracer, event};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time for the reader to take the events of one poll. The rest is dropped and counted.
const READER_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Collector<'a> {
    node: &'a Node,
    tracer: &'a Tracer,
    poll: PollTrace,
    sources: BTreeMap<NodeId, Source>,
    /// Whether a node's last answer was full, so that the next poll follows without a pause.
    has_more: bool,
}

/// The state of the trace on another node.
#[derive(Default)]
struct Source {
    /// The number of events that the node had traced at its last answer, lost ones included.
    total: u64,
    is_silent: bool,
}

impl<'a> Collector<'a> {
    pub(super) fn new(node: &'a Node, tracer: &'a Tracer) -> Self {
        let subject = match &tracer.subject {
            Subject::Client(client) => poll_trace::Subject::Client(client.clone()),
            Subject::Topic(filter) => poll_trace::Subject::Filter(filter.as_str().to_owned()),
        };
        let poll = PollTrace {
            id: rand::random(),
            subject: Some(subject),
            with_payloads: tracer.with_payloads,
            is_last: false,
        };
        Self {
            node,
            tracer,
            poll,
            sources: BTreeMap::new(),
            has_more: false,
        }
    }

    /// Polls until the time is over, the reader has left, or the node stops.
    pub(super) async fn run_until(mut self, end: Instant) {
        while !self.poll.is_last {
            let pause = if self.has_more {
                Duration::ZERO
            } else {
                POLL_INTERVAL
            };
            self.poll.is_last = tokio::select! {
                () = sleep(pause) => Instant::now() >= end,
                () = self.tracer.left() => true,
                () = self.node.stopping.cancelled() => true,
            };
            self.collect().await;
        }
    }

    /// Polls all other nodes once.
    pub(super) async fn collect(&mut self) {
        let mut events = Vec::new();
        self.has_more = false;
        for (node, answer) in self.node.cluster.ops().poll_trace(&self.poll).await {
            let source = self.sources.entry(node).or_default();
            let was_silent = std::mem::replace(&mut source.is_silent, answer.is_none());
            let Some(answer) = answer else {
                if !was_silent {
                    events.push(gap(node, self.node.clock.now_ms()));
                }
                continue;
            };
            let expected = source.total + answer.events.len() as u64;
            self.tracer.count_lost(answer.total.saturating_sub(expected));
            source.total = answer.total;
            self.has_more |= answer.events.len() == POLLED_EVENTS_MAX;
            events.extend(answer.events.into_iter().map(|event| TracedEvent {
                node: node.0,
                ..event
            }));
        }
        events.sort_by_key(|event| event.at_ms);
        let deadline = Instant::now() + READER_TIMEOUT;
        for event in events {
            // Without room, `record` counts the event.
            let _ = timeout_at(deadline, self.tracer.room()).await;
            self.tracer.record(event);
        }
    }
}

/// The event that tells the reader that a node has stopped answering.
fn gap(node: NodeId, at_ms: u64) -> TracedEvent {
    let reason = "this node's packets may be missing: it does not respond, or runs too many traces";
    TracedEvent {
        at_ms,
        node: node.0,
        reason: Some(reason.to_owned()),
        ..event::named("gap")
    }
}
