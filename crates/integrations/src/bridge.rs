//! The target `mqtt`: a connection to another broker, in both directions.
//!
//! `serve` connects and reconnects. A `link` runs one connection: `outbound` sends the batches of
//! the lane, `inbound` publishes what arrives, and `subscriptions` keeps the remote session.

mod connect;
mod inbound;
mod link;
mod outbound;
mod retained;
mod settings;
mod state;
mod subscriptions;
mod topics;

use std::sync::Arc;
use std::time::Duration;

use config::Integration;
use futures_util::future::{BoxFuture, join3};
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep};

use crate::definition::{Mistake, Open};
use crate::failure::Outcome;
use crate::health::Source;
use crate::message::Message;
use crate::pace::Backoff;
use crate::target::{Context, Target};
use link::Link;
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

pub(crate) fn prepare(name: &str, entry: &Integration) -> Result<(String, Open), Mistake> {
    let settings = Arc::new(Settings::of(name, entry)?);
    let address = settings.remote.to_string();
    let open = move || {
        let (submissions, queue) = mpsc::channel(1);
        let bridge = Bridge {
            settings: Arc::clone(&settings),
            submissions,
            queue: Mutex::new(queue),
            is_connected: watch::Sender::new(false),
        };
        Box::new(bridge) as Box<dyn Target>
    };
    Ok((address, Box::new(open)))
}

struct Bridge {
    settings: Arc<Settings>,
    submissions: mpsc::Sender<Submission>,
    queue: Mutex<mpsc::Receiver<Submission>>,
    is_connected: watch::Sender<bool>,
}

impl Target for Bridge {
    fn batch_max(&self) -> usize {
        self.settings.batch_max
    }

    fn send<'a>(&'a self, batch: &'a [Arc<Message>]) -> BoxFuture<'a, Vec<Outcome>> {
        Box::pin(async move {
            let outcomes = self.submit(batch).await;
            outcomes.unwrap_or_else(|| vec![Outcome::Untried; batch.len()])
        })
    }

    fn serve<'a>(&'a self, context: &'a Context) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let state = watch::Sender::new(State::of(context));
            let copying = context
                .closing
                .run_until_cancelled(retained::copy(&self.settings, context));
            join3(
                state::record(state.subscribe(), context),
                self.keep_connected(context, state),
                copying,
            )
            .await;
        })
    }
}

impl Bridge {
    /// Passes a batch to the connection, and waits for its outcomes. `None`: not connected.
    async fn submit(&self, batch: &[Arc<Message>]) -> Option<Vec<Outcome>> {
        let mut is_connected = self.is_connected.subscribe();
        let waiting = async { is_connected.wait_for(|is_connected| *is_connected).await.is_ok() };
        tokio::time::timeout(CONNECTION_WAIT, waiting).await.ok()?;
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

    async fn keep_connected(&self, context: &Context, state: watch::Sender<State>) {
        let mut backoff = Backoff::default();
        let mut queue = self.queue.lock().await;
        // The settings may have changed since the last run. With two-way topics, a repeated
        // retained message could replace a newer one in the backlog, which would be worse.
        let mut is_session_unknown = !self.settings.topics.may_loop;
        loop {
            let connecting = connect::connect(&self.settings, context, &mut is_session_unknown);
            let failure = match context.closing.run_until_cancelled(connecting).await {
                None => return,
                Some(Err(failure)) => Arc::new(failure),
                Some(Ok((connection, accepted))) => {
                    let since = Instant::now();
                    context.health.pass(Source::Connection);
                    self.is_connected.send_replace(true);
                    let mut link = Link::new(
                        &self.settings,
                        context,
                        &state,
                        connection,
                        &accepted,
                        is_session_unknown,
                    );
                    let failure = link.run(&mut queue).await;
                    is_session_unknown &= !link.has_subscribed();
                    self.is_connected.send_replace(false);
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
