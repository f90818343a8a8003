//! The traces that this node runs for other nodes.
//!
//! An operator starts a packet trace on one node, but the clients may be connected to any. So that
//! node polls the others for events. The first poll starts a trace here. The trace ends with the
//! poll that is marked as the last, or when the polls stop.

use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use cluster::proto::{PollTrace, TracedEvent, TracedEvents, poll_trace};
use mqtt_topic::TopicFilter;
use tokio::sync::mpsc;

use super::{Subject, Tracer, Traces};

/// Maximum number of these traces.
const TRACES_MAX: usize = 32;
/// Maximum number of events in one answer.
pub(crate) const POLLED_EVENTS_MAX: usize = 256;
/// A trace ends after one such period without a poll.
const IDLE_PERIOD: Duration = Duration::from_secs(5);

pub(super) struct Polled {
    tracer: Arc<Tracer>,
    events: mpsc::Receiver<TracedEvent>,
    /// Events in all answers so far.
    taken: u64,
    is_idle: bool,
}

impl Traces {
    /// Starts or continues a trace, and takes its events. Returns `None` if too many traces run, or
    /// the subject is invalid. The result's `total` includes lost events, so the caller can count
    /// them.
    pub(crate) fn poll(self: &Arc<Self>, poll: &PollTrace) -> Option<TracedEvents> {
        let mut all = self.polled.lock();
        let is_full = all.len() >= TRACES_MAX;
        let polled = match all.entry(poll.id) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(_) if is_full => return None,
            Entry::Vacant(new) => new.insert(self.begin_polled(poll)?),
        };
        polled.is_idle = false;
        let waiting = std::iter::from_fn(|| polled.events.try_recv().ok());
        let events: Vec<_> = waiting.take(POLLED_EVENTS_MAX).collect();
        polled.taken += events.len() as u64;
        let (recorded, dropped) = polled.tracer.totals();
        let mut total = dropped + polled.taken;
        if poll.is_last {
            total = dropped + recorded;
            self.end(&polled.tracer);
            all.remove(&poll.id);
        }
        Some(TracedEvents { events, total })
    }

    fn begin_polled(self: &Arc<Self>, poll: &PollTrace) -> Option<Polled> {
        let subject = match poll.subject.clone()? {
            poll_trace::Subject::Client(client) => Subject::Client(client),
            poll_trace::Subject::Filter(filter) => Subject::Topic(TopicFilter::parse(filter.into()).ok()?),
        };
        let (tracer, events) = self.begin(subject, poll.with_payloads);
        tokio::spawn(Arc::clone(self).end_when_idle(poll.id));
        Some(Polled {
            tracer,
            events,
            taken: 0,
            is_idle: false,
        })
    }

    async fn end_when_idle(self: Arc<Self>, id: u64) {
        loop {
            tokio::time::sleep(IDLE_PERIOD).await;
            let mut all = self.polled.lock();
            let Some(polled) = all.get_mut(&id) else { return };
            if polled.is_idle {
                self.end(&polled.tracer);
                all.remove(&id);
                return;
            }
            polled.is_idle = true;
        }
    }
}
