//! The integrations of this node's configuration.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use broker::operator::Operator;
use cluster::proto::Publication;
use futures_util::future::BoxFuture;
use futures_util::future::join;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::definition::Definition;
use crate::election;
use crate::failure::{Failure, Kind, Outcome};
use crate::health::{Health, Source};
use crate::message::Message;
use crate::metrics::Counters;
use crate::target::{Context, Target};

const TRY_TIMEOUT: Duration = Duration::from_secs(15);
const TRY_RETRY_DELAY: Duration = Duration::from_millis(20);

/// The integrations of a node. Each runs in a task of its own.
pub struct Integrations {
    operator: Operator,
    entries: Mutex<BTreeMap<String, Entry>>,
    tasks: TaskTracker,
    stop: CancellationToken,
    /// Calls of `try_message` take turns, since those for a bridge have one client id.
    try_turns: Semaphore,
}

struct Entry {
    definition: watch::Sender<Arc<Definition>>,
    declared: watch::Receiver<Option<u64>>,
    stop: CancellationToken,
}

/// The result of sending one message on an operator's request.
#[derive(Debug)]
pub struct TryResult {
    /// The id that the message had.
    pub id: String,
    /// `None`: the target has confirmed it.
    pub failure: Option<Arc<Failure>>,
    /// A description of what was sent, without secrets.
    pub sent: String,
    /// Advice, such as the fields that the message lacks.
    pub hints: Vec<String>,
}

impl Integrations {
    /// A node without integrations.
    pub fn new(operator: Operator) -> Self {
        Self {
            operator,
            entries: Mutex::default(),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
            try_turns: Semaphore::new(1),
        }
    }

    /// Makes these the node's integrations. Unchanged ones keep running, and the backlogs of
    /// removed ones stay.
    pub fn configure(&self, definitions: Vec<Definition>) {
        let mut entries = self.entries.lock();
        let mut before = std::mem::take(&mut *entries);
        for definition in definitions {
            let name = definition.name.clone();
            let entry = match before.remove(&name) {
                Some(entry) if entry.definition.borrow().fingerprint == definition.fingerprint => entry,
                Some(entry) => {
                    entry.definition.send_replace(Arc::new(definition));
                    entry
                }
                None => self.begin(definition),
            };
            entries.insert(name, entry);
        }
        before.into_values().for_each(|entry| entry.stop.cancel());
    }

    fn begin(&self, definition: Definition) -> Entry {
        let (definition, current) = watch::channel(Arc::new(definition));
        let (done, declared) = watch::channel(None);
        let stop = self.stop.child_token();
        let running = election::run(self.operator.clone(), current, done, stop.clone());
        self.tasks.spawn(running);
        Entry {
            definition,
            declared,
            stop,
        }
    }

    /// Whether each integration has been declared, so that messages for it are stored.
    pub fn are_declared(&self) -> bool {
        self.entries
            .lock()
            .values()
            .all(|entry| entry.declared.borrow().is_some())
    }

    /// Waits until the cluster has the present definitions, or for this time.
    pub async fn declared(&self, limit: Duration) {
        let wanted = |entry: &Entry| (entry.declared.clone(), entry.definition.borrow().fingerprint);
        let wanted: Vec<_> = self.entries.lock().values().map(wanted).collect();
        let all = async {
            for (mut declared, fingerprint) in wanted {
                // An error means that the integration was removed.
                let _ = declared.wait_for(|declared| *declared == Some(fingerprint)).await;
            }
        };
        // The declarations go on in the background.
        let _ = timeout(limit, all).await;
    }

    /// Sends one message straight to the target of this node's entry. `None`: there is none.
    pub fn try_message<'a>(
        &'a self,
        name: &'a str,
        publication: Publication,
    ) -> BoxFuture<'a, Option<TryResult>> {
        Box::pin(async move {
            let definition = Arc::clone(&self.entries.lock().get(name)?.definition.borrow());
            let context = self.context_outside_run(name);
            // Offsets of stored messages never get that high.
            let offset = u64::MAX - u64::from(self.operator.cluster().node_id().0 as u16);
            let mut id = String::new();
            let mut sent = String::new();
            let mut hints = Vec::new();
            let sending = async {
                let _turn = self.try_turns.acquire().await;
                let message = Arc::new(Message::unstored(
                    publication,
                    offset,
                    self.operator.date().unix_ms(),
                ));
                id = message.id();
                hints = definition.hints.lock().for_message(&message, &definition.each);
                if !definition.selects(&message) {
                    return Some(Arc::new(Failure::new(
                        Kind::Permanent,
                        "the message does not meet `when`, or its list is empty",
                    )));
                }
                let target = (definition.open)();
                // Sending reports a message that does not fit.
                sent = target.preview(&message).unwrap_or_default();
                let (failure, ()) = join(send_one(&*target, &context, message), target.serve(&context)).await;
                failure
            };
            let failure = timeout(TRY_TIMEOUT, sending).await.unwrap_or_else(|_| {
                let text = format!("no answer within {TRY_TIMEOUT:?}");
                Some(Arc::new(Failure::new(Kind::Unavailable, text)))
            });
            Some(TryResult {
                id,
                failure,
                sent,
                hints,
            })
        })
    }

    /// Each topic that is consumed from Kafka, after the name of its integration.
    pub fn consumed_topics(&self) -> Vec<(String, String)> {
        let mut pairs = Vec::new();
        for (name, entry) in self.entries.lock().iter() {
            let topics = entry.definition.borrow().consumed_topics.clone();
            pairs.extend(topics.into_iter().map(|topic| (name.clone(), topic)));
        }
        pairs
    }

    fn context_outside_run(&self, name: &str) -> Context {
        Context {
            operator: self.operator.clone(),
            stream: None,
            fence: None,
            health: Arc::new(Health::new(name, Counters::new(name), 0)),
            closing: CancellationToken::new(),
        }
    }

    /// Commits the positions, and hands the integrations over to other nodes.
    pub async fn shutdown(&self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}

async fn send_one(target: &dyn Target, context: &Context, message: Arc<Message>) -> Option<Arc<Failure>> {
    let batch = [message];
    let _closing = context.closing.drop_guard_ref();
    loop {
        match target.send(&batch).await.pop() {
            Some(Outcome::Done) => return None,
            Some(Outcome::Failed(failure)) => return Some(failure),
            _ => match context.health.failure_of(Source::Connection) {
                Some(failure) => return Some(failure),
                None => sleep(TRY_RETRY_DELAY).await,
            },
        }
    }
}
