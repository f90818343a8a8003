//! The target `mqtt`: a connection to another broker, in both directions.
//!
//! `serve` connects and reconnects. A `link` runs one connection: `outbound` sends the batches of
//! the lane, `inbound` publishes what arrives, and `subscriptions` keeps the remote session. Beside
//! it, `retained` compares the retained messages of both brokers.

mod connect;
mod copy;
mod echoes;
mod inbound;
mod letters;
mod link;
mod mirror;
mod outbound;
mod replays;
mod retained;
mod settings;
mod state;
mod subscriptions;
mod topics;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use broker::operator::DELETING_PUBLISHER;
use config::Integration;
use flotilla_client::net::Accepted;
use futures_util::future::{BoxFuture, join};
use tokio::io::DuplexStream;
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep};

use crate::definition::{Mistake, Open};
use crate::failure::{Failure, Outcome};
use crate::health::Source;
use crate::message::Message;
use crate::pace::Backoff;
use crate::target::{Context, Target};
use crate::template::payload_of;
use copy::Cursors;
use echoes::Echoes;
pub(crate) use letters::is_incoming;
use link::Link;
use mirror::Mirror;
use retained::Comparison;
use settings::Settings;
use state::State;

/// Time for which a batch waits for a connection. The lane then offers it again.
const CONNECTION_WAIT: Duration = Duration::from_secs(1);
/// A connection that has lasted so long resets the back-off.
const STABLE_AFTER: Duration = Duration::from_secs(10);

/// A batch, and the way back for its outcomes.
struct Submission {
    messages: Vec<Arc<Message>>,
    reply: oneshot::Sender<Vec<Outcome>>,
}

/// Opens a stream to a simulated broker, in place of the address.
pub type Dial = Arc<dyn Fn() -> DuplexStream + Send + Sync>;

pub(crate) fn prepare(
    name: &str,
    entry: &Integration,
    dial: Option<Dial>,
) -> Result<(String, Open), Mistake> {
    let settings = Arc::new(Settings {
        dial,
        ..Settings::of(name, entry)?
    });
    let address = settings.remote.to_string();
    let open = move || {
        let (submissions, queue) = mpsc::channel(1);
        let bridge = Bridge {
            settings: Arc::clone(&settings),
            submissions,
            queue: Mutex::new(queue),
            connected_at_ms: watch::Sender::new(None),
            mirror: parking_lot::Mutex::default(),
            context: OnceLock::new(),
        };
        Box::new(bridge) as Box<dyn Target>
    };
    Ok((address, Box::new(open)))
}

struct Bridge {
    settings: Arc<Settings>,
    submissions: mpsc::Sender<Submission>,
    queue: Mutex<mpsc::Receiver<Submission>>,
    /// The start of the present connection, by the cluster's clock.
    connected_at_ms: watch::Sender<Option<u64>>,
    mirror: parking_lot::Mutex<Mirror>,
    /// Set at the start of the run.
    context: OnceLock<Context>,
}

impl Target for Bridge {
    fn batch_max(&self) -> usize {
        self.settings.batch_max
    }

    /// An operator's deletion crosses only if the remote value would come back otherwise.
    fn selects(&self, message: &Message) -> bool {
        message.publication.publisher != DELETING_PUBLISHER
            || self.settings.is_state(message) && self.settings.topics.is_two_way(message)
    }

    fn is_outdated(&self, message: &Message, is_replaced: bool, now_ms: u64) -> bool {
        let connected_at_ms = *self.connected_at_ms.borrow();
        !is_incoming(message)
            && (is_replaced || !self.settings.is_state(message))
            && self.settings.is_too_old(message, connected_at_ms, now_ms)
    }

    fn send<'a>(&'a self, batch: &'a [Arc<Message>]) -> BoxFuture<'a, Vec<Outcome>> {
        Box::pin(async move {
            // An attempt goes in one direction.
            let mut parts = batch.chunk_by(|one, next| is_incoming(one) == is_incoming(next));
            let outcomes = match (parts.next(), self.context.get()) {
                (Some(part), _) if !is_incoming(&part[0]) => self.submit(part).await,
                (Some(part), Some(context)) => letters::publish(context, part).await,
                _ => None,
            };
            let mut outcomes = outcomes.unwrap_or_default();
            outcomes.resize(batch.len(), Outcome::Untried);
            outcomes
        })
    }

    fn preview(&self, message: &Message) -> Result<String, String> {
        let topic = self.settings.topics.outgoing(message)?;
        let payload = payload_of(self.settings.body.as_ref(), message)?;
        let payload = String::from_utf8_lossy(&payload);
        Ok(format!("PUBLISH {}\n\n{payload}", topic.as_str()))
    }

    fn serve<'a>(&'a self, context: &'a Context) -> BoxFuture<'a, ()> {
        self.context.get_or_init(|| context.clone());
        Box::pin(async move {
            let state = watch::Sender::new(State::of(context));
            join(
                state::record(state.subscribe(), &self.settings.local_state_topic, context),
                self.keep_connected(context, state),
            )
            .await;
        })
    }
}

impl Bridge {
    /// Passes a batch to the connection, and waits for its outcomes. `None`: not connected.
    async fn submit(&self, batch: &[Arc<Message>]) -> Option<Vec<Outcome>> {
        let mut connected = self.connected_at_ms.subscribe();
        if connected.borrow().is_none() {
            let waiting = async { connected.wait_for(Option::is_some).await.is_ok() };
            tokio::time::timeout(CONNECTION_WAIT, waiting).await.ok()?;
            if self.settings.entry.age_max.is_some() {
                // The lane checks their age again.
                return None;
            }
        }
        let (reply, outcomes) = oneshot::channel();
        let submission = Submission {
            messages: batch.to_vec(),
            reply,
        };
        self.submissions
            .send_timeout(submission, CONNECTION_WAIT)
            .await
            .ok()?;
        outcomes.await.ok()
    }

    /// Runs a connection and its comparison. `None`: the integration stops.
    async fn run_link(
        &self,
        link: &mut Link<'_>,
        queue: &mut mpsc::Receiver<Submission>,
        context: &Context,
        accepted: &Accepted,
        cursors: &mut Cursors,
    ) -> Option<Failure> {
        let (requests, mut requested) = mpsc::channel(1);
        let comparison = Comparison {
            settings: &self.settings,
            context,
            mirror: &self.mirror,
            requests,
            has_session: accepted.session_present,
        };
        let takes_retained = self.settings.entry.passes_retain() && accepted.retain_available;
        tokio::select! {
            biased;
            failure = link.run(queue, &mut requested) => failure,
            never = comparison.run(takes_retained, cursors) => match never {},
        }
    }

    async fn keep_connected(&self, context: &Context, state: watch::Sender<State>) {
        let mut backoff = Backoff::default();
        let mut cursors = Cursors::new();
        let mut queue = self.queue.lock().await;
        // The settings may have changed since the last run. With two-way topics, a repeated
        // retained message could replace a newer one in the backlog, which would be worse.
        let mut is_session_unknown = !self.settings.topics.may_loop;
        let mut needs_no_fallback = false;
        loop {
            let connecting = connect::connect(
                &self.settings,
                context,
                &mut is_session_unknown,
                &mut needs_no_fallback,
            );
            let failure = match context.closing.run_until_cancelled(connecting).await {
                None => return,
                Some(Err(failure)) => Arc::new(failure),
                Some(Ok((connection, accepted))) => {
                    let since = Instant::now();
                    context.health.pass(Source::Connection);
                    self.connected_at_ms.send_replace(Some(context.operator.now_ms()));
                    let mut link = Link::new(
                        &self.settings,
                        context,
                        &state,
                        &self.mirror,
                        connection,
                        &accepted,
                        is_session_unknown,
                    );
                    self.mirror.lock().link.echoes = (!needs_no_fallback).then(Echoes::default);
                    let failure = self
                        .run_link(&mut link, &mut queue, context, &accepted, &mut cursors)
                        .await;
                    is_session_unknown &= !link.has_subscribed();
                    self.connected_at_ms.send_replace(None);
                    while queue.try_recv().is_ok() {}
                    // If a message has ended the connection, the lane backs off instead.
                    if link.has_sent() || since.elapsed() >= STABLE_AFTER {
                        backoff = Backoff::default();
                    }
                    let Some(failure) = link.end(failure).await else {
                        return;
                    };
                    failure
                }
            };
            context.health.fail(Source::Connection, &failure);
            state.send_if_modified(|state| state.is_connected.replace(false) != Some(false));
            context
                .closing
                .run_until_cancelled(sleep(backoff.next_delay()))
                .await;
        }
    }
}
