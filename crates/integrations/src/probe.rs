//! Evidence from beyond a window that is full of refused messages. Without it, one device's burst
//! to a denied topic would hold up its partition for ever.

use std::sync::Arc;

use cluster::proto::ReadRecords;
use foldhash::HashSet;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::failure::{Kind, Outcome};
use crate::message::{Message, Origin};
use crate::run::{Attempt, Run};

/// Pages of the backlog that one search reads. The next search continues behind them.
const PAGES_MAX: usize = 256;
/// Refused topics after which the searches begin anew.
const REFUSED_MAX: usize = 4096;
/// Further attempts for one message while the target reconnects.
const RETRIES_MAX: usize = 10;

/// The offset behind a window, and the messages that its evidence should be unlike.
pub(crate) struct Search {
    pub(crate) from: u64,
    pub(crate) suspects: Suspects,
}

/// The topics and publishers that the target may refuse.
pub(crate) struct Suspects {
    /// Keys of the topics.
    pub(crate) topics: HashSet<u32>,
    /// Client ids. The publishers of a bridge have one key, so only their ids tell them apart.
    pub(crate) clients: HashSet<String>,
}

/// A message's relation to the suspects. The lowest one is the most likely to pass.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Likeness {
    Unrelated,
    SameClient,
    SameTopic,
}

impl Suspects {
    pub(crate) fn likeness(&self, message: &Message) -> Likeness {
        if self.topics.contains(&message.record.topic_key) {
            Likeness::SameTopic
        } else if self.clients.contains(&message.publication.publisher) {
            Likeness::SameClient
        } else {
            Likeness::Unrelated
        }
    }
}

/// Sends single messages of a partition ahead of their turn. They stay in the backlog.
pub(crate) struct Probe {
    partition: usize,
    origin: Origin,
    progress: Mutex<SearchProgress>,
}

/// The progress of the searches. They begin anew at the end of the backlog.
#[derive(Default)]
struct SearchProgress {
    /// The offset at which the next search begins.
    next: u64,
    /// Keys of the topics that were tried without success.
    refused: HashSet<u32>,
}

impl Probe {
    pub(crate) fn new(partition: usize, origin: Origin) -> Self {
        Self {
            partition,
            origin,
            progress: Mutex::default(),
        }
    }

    /// Sends one message. `run` records its success as evidence.
    pub(crate) async fn send(&self, run: &Run, search: &Search) {
        let mut progress = self.progress.lock().await;
        let found = if progress.refused.len() < REFUSED_MAX {
            self.find(run, search, &progress).await
        } else {
            None
        };
        let Some(message) = found else {
            *progress = SearchProgress::default();
            return;
        };
        let offset = message.offset;
        let topic = message.record.topic_key;
        let attempt = attempt(run, message).await;
        // The next search reuses a delivered message, so that no other is sent twice.
        progress.next = offset;
        if let Some(failure) = attempt.outcomes.iter().find_map(Outcome::failure) {
            progress.next += 1;
            progress.refused.insert(topic);
            run.pace
                .pause(failure.retry_after.unwrap_or_default(), Instant::now());
        }
    }

    /// The first unrelated message, or else the last of the lowest likeness.
    async fn find(&self, run: &Run, search: &Search, progress: &SearchProgress) -> Option<Message> {
        let operator = &run.context.operator;
        let mut from = search.from.max(progress.next);
        let streams = operator.cluster().streams();
        let mut best = None;
        let mut best_likeness = Likeness::SameTopic;
        for _ in 0..PAGES_MAX {
            let read = ReadRecords {
                from,
                count_max: u32::MAX,
                ..ReadRecords::default()
            };
            let page = streams.read(&run.stream, self.partition, read).await.ok()?;
            // The lane reports a damaged message when its turn comes.
            let open = page.records.into_iter().filter(|found| !found.is_finished);
            let open = open.filter_map(|found| Message::new(self.origin, found.offset, found.record?).ok());
            let now_ms = operator.now_ms();
            for message in open.filter(|message| !message.has_expired(now_ms)) {
                let likeness = if progress.refused.contains(&message.record.topic_key) {
                    Likeness::SameTopic
                } else {
                    search.suspects.likeness(&message)
                };
                if likeness == Likeness::Unrelated {
                    return Some(message);
                }
                if likeness <= best_likeness {
                    best = Some(message);
                    best_likeness = likeness;
                }
            }
            if page.next >= page.end {
                break;
            }
            from = page.next;
        }
        best
    }
}

/// Sends a message, again if necessary: the refused one before it may have ended the connection.
async fn attempt(run: &Run, message: Message) -> Attempt {
    let mut attempt = run.attempt(vec![Arc::new(message)]).await;
    for retry in 0..RETRIES_MAX {
        match &attempt.outcomes[..] {
            [Outcome::Untried] => {}
            [Outcome::Failed(failure)] if retry == 0 && failure.kind == Kind::Dropped => {}
            _ => break,
        }
        attempt = run.attempt(attempt.batch).await;
    }
    attempt
}
