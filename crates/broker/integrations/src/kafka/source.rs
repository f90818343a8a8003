//! Topics in Kafka as the log of a consumer.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster::StreamError;
use cluster::proto::{ConsumerOffset, ConsumerOffsets, NotePositions, Stream, change_integration::Field};
use config::Integration;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::consumer::{Consumer, Subscription};
use crate::consume::{self, Log, Partition, Polled, Reader, Record};
use crate::definition::{Mistake, Open, mistake};
use crate::failure::{Failure, Kind};
use crate::health::{Health, Source};
use crate::pace::Backoff;
use crate::target::Context;

/// Time that a stopping run gives its open messages, and then its commit.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Shortest time between two checks of the servers.
const CHECK_PAUSE: Duration = Duration::from_secs(1);
/// Time between two records of the positions in the cluster's log, if they have changed.
const RECORD_PAUSE: Duration = Duration::from_secs(1);
/// Time between two measurements of the lag.
const SURVEY_PAUSE: Duration = Duration::from_secs(1);

pub(super) fn prepare(name: &str, entry: &Integration) -> Result<Open, Mistake> {
    if entry.group.as_deref() == Some("") {
        return mistake("group", "is empty: name a group, or remove this key");
    }
    let topics = Topics {
        name: name.to_owned(),
        group: entry.group.clone(),
        subscription: Arc::new(Subscription::of(entry)?),
    };
    consume::prepare(name, entry, Arc::new(topics))
}

struct Topics {
    name: String,
    group: Option<String>,
    subscription: Arc<Subscription>,
}

impl Log for Topics {
    /// Runs one consumer of librdkafka until the run closes, or the consumer has to be replaced.
    fn read<'a>(
        &'a self,
        context: &'a Context,
        publisher: &'a consume::Consumer,
    ) -> BoxFuture<'a, Result<(), Arc<Failure>>> {
        Box::pin(async move {
            let group = self.group.clone();
            let group = group.unwrap_or_else(|| context.default_name(&self.name));
            let (consumer, closed) = Consumer::join(&self.subscription, context, &self.name, &group)
                .map_err(|error| Arc::new(Failure::new(Kind::Blocked, error)))?;
            let member = Member {
                consumer: Arc::new(consumer),
                context,
            };
            let overdue = context.closing.cancelled().then(|()| sleep(CLOSE_TIMEOUT));
            let result = tokio::select! {
                result = publisher.publish_all(context, &member) => result,
                () = watch_servers(&context.health, &member.consumer) => Ok(()),
                () = watch_lag(&member.consumer) => Ok(()),
                () = member.keep_recording() => Ok(()),
                () = overdue => Ok(()),
            };
            let recording = member.record_positions();
            drop(member);
            // The next consumer repeats some records if the last commit takes longer.
            let _ = timeout(CLOSE_TIMEOUT, join(closed, recording)).await;
            result
        })
    }
}

/// A member of the consumer group.
struct Member<'a> {
    consumer: Arc<Consumer>,
    context: &'a Context,
}

impl<'a> Member<'a> {
    /// The integration's stream as it is now.
    fn stream(&self) -> Arc<Stream> {
        let streams = self.context.operator.cluster().streams();
        let first = self.context.stream.as_ref();
        first
            .and_then(|first| streams.find(&first.name))
            .unwrap_or_default()
    }

    /// Never returns.
    async fn keep_recording(&self) {
        loop {
            sleep(RECORD_PAUSE).await;
            self.record_positions().await;
        }
    }

    /// Records the positions that have changed. The future does not need the consumer.
    fn record_positions(&self) -> impl Future<Output = ()> + use<'a> {
        let context = self.context;
        let stream = self.stream();
        let note = NotePositions {
            offsets: self.consumer.offsets.unrecorded(&self.consumer.observer, &stream),
            runner_epoch: Some(context.fence.map_or(0, |fence| fence.epoch)),
        };
        async move {
            let streams = context.operator.cluster().streams();
            if !note.offsets.is_empty()
                && let Err(error) = streams
                    .change_integration(&stream.name, Field::Positions(note))
                    .await
            {
                debug!(%error, "positions not recorded");
            }
        }
    }

    /// Removes committed offsets from those that a restore has left. The others wait for their partitions.
    async fn forget_restored(&self, committed: &[ConsumerOffset]) -> Result<(), StreamError> {
        let stream = self.stream();
        let mut offsets = stream.restored_offsets.clone();
        offsets.retain(|one| !committed.contains(one));
        if let Some(ConsumerOffset { topic, partition, .. }) = offsets.first() {
            self.context.health.warn(format!(
                "{} offsets of a backup wait for partitions that are not read now, such as {topic}, \
                 partition {partition}",
                offsets.len()
            ));
        }
        let left = Field::RestoredOffsets(ConsumerOffsets { offsets });
        let streams = self.context.operator.cluster().streams();
        streams.change_integration(&stream.name, left).await
    }
}

impl Reader for Member<'_> {
    fn poll(
        &self,
        paused: BTreeSet<Partition>,
        count_max: usize,
    ) -> BoxFuture<'_, Result<Polled, Arc<Failure>>> {
        Box::pin(async move {
            if let Some(failure) = self.consumer.end() {
                return Err(failure);
            }
            let consumer = Arc::clone(&self.consumer);
            let now_ms = self.context.operator.date().unix_ms();
            let unavailable = |reason: String| Arc::new(Failure::new(Kind::Unavailable, reason));
            let stream = self.stream();
            let polled = spawn_blocking(move || consumer.poll(&stream, paused, count_max, now_ms)).await;
            let (polled, restored) = polled
                .map_err(|error| unavailable(error.to_string()))?
                .map_err(|error| unavailable(error.to_string()))?;
            if !restored.is_empty() {
                let forgotten = self.forget_restored(&restored).await;
                forgotten.map_err(|error| unavailable(error.to_string()))?;
            }
            Ok(polled)
        })
    }

    fn finish(&self, record: &Record) {
        self.consumer.finish(record);
    }
}

/// Measures the lag again and again. `watch_servers` reports why it fails. Never returns.
async fn watch_lag(consumer: &Arc<Consumer>) {
    loop {
        sleep(SURVEY_PAUSE).await;
        let asking = Arc::clone(consumer);
        if let Ok(Err(error)) = spawn_blocking(move || asking.survey()).await {
            debug!(%error, "lag not measured");
        }
    }
}

/// Keeps the state of the connection true: asks the servers at the start, and after each error.
/// Never returns.
async fn watch_servers(health: &Health, consumer: &Arc<Consumer>) {
    let mut backoff = Backoff::default();
    loop {
        let asking = Arc::clone(consumer);
        let answer = spawn_blocking(move || asking.check()).await;
        match answer.unwrap_or_else(|error| Err(Failure::new(Kind::Unavailable, error))) {
            Ok(()) => {
                health.pass(Source::Connection);
                consumer.observer.forget_error();
                backoff = Backoff::default();
                sleep(CHECK_PAUSE).await;
                consumer.observer.next_error().await;
            }
            Err(failure) => {
                health.fail(Source::Connection, &Arc::new(failure));
                sleep(backoff.next_delay()).await;
            }
        }
    }
}
