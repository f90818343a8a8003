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

/// The offset behind a window, the publisher of its doubted message, and the keys of its topics.
pub(crate) struct Search {
    pub(crate) from: u64,
    pub(crate) publisher: String,
    pub(crate) topics: HashSet<u32>,
}

/// Sends single messages of a partition ahead of their turn. They stay in the backlog.
pub(crate) struct Probe {
    partition: usize,
    origin: Origin,
    pass: Mutex<Pass>,
}

/// The progress of the searches. They begin anew at the end of the backlog.
#[derive(Default)]
struct Pass {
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
            pass: Mutex::default(),
        }
    }

    /// Sends one message. `run` records its success as evidence.
    pub(crate) async fn send(&self, run: &Run, search: &Search) {
        let mut pass = self.pass.lock().await;
        let found = match pass.refused.len() < REFUSED_MAX {
            true => self.find(run, search, &pass).await,
            false => None,
        };
        let Some(message) = found else {
            *pass = Pass::default();
            return;
        };
        let (offset, topic) = (message.offset, message.record.topic_key);
        let attempt = attempt(run, message).await;
        // The next search reuses a delivered message, so that no other is sent twice.
        pass.next = offset;
        if let Some(failure) = attempt.outcomes.iter().find_map(Outcome::failure) {
            pass.next += 1;
            pass.refused.insert(topic);
            run.pace
                .pause(failure.retry_after.unwrap_or_default(), Instant::now());
        }
    }

    /// The first message with another publisher and topic. Without one, the last with another
    /// topic, or else the last of all.
    async fn find(&self, run: &Run, search: &Search, pass: &Pass) -> Option<Message> {
        let (operator, mut from) = (&run.context.operator, search.from.max(pass.next));
        let streams = operator.cluster().streams();
        let (mut of_other_topic, mut last) = (None, None);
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
                let topic = &message.record.topic_key;
                if search.topics.contains(topic) || pass.refused.contains(topic) {
                    last = Some(message);
                } else if message.publication.publisher == search.publisher {
                    of_other_topic = Some(message);
                } else {
                    return Some(message);
                }
            }
            if page.next >= page.end {
                break;
            }
            from = page.next;
        }
        of_other_topic.or(last)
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
