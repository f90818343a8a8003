//! Topics in Kafka as the log of a consumer.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster::proto::{ConsumerOffset, ConsumerOffsets, change_integration::Field};
use config::Integration;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rdkafka::consumer::BaseConsumer;
use rdkafka::error::KafkaResult;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::{debug, info};

use super::consumer::{Consumer, Subscription};
use super::observer::Observer;
use super::saved_offsets;
use crate::consume::{self, Log, Partition, Polled, Reader, Record};
use crate::definition::{Mistake, Open};
use crate::failure::{Failure, Kind};
use crate::health::{Health, Source};
use crate::pace::Backoff;
use crate::target::{CommittedOffsets, Context};

/// Time that a stopping run gives its open messages, and then its commit.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Shortest time between two checks of the servers.
const CHECK_PAUSE: Duration = Duration::from_secs(1);
/// Time limit for reading or committing the offsets of a backup.
const OUTSIDER_TIMEOUT: Duration = Duration::from_secs(10);
/// Time between two measurements of the lag.
const SURVEY_PAUSE: Duration = Duration::from_secs(1);

pub(super) fn prepare(name: &str, entry: &Integration) -> Result<Open, Mistake> {
    if entry.group.as_deref() == Some("") {
        return Err(("group", "is empty: name a group, or remove this key".to_owned()));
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
            let group = self.group(context);
            let moving = context
                .closing
                .run_until_cancelled(self.go_to_restored_offsets(context));
            let Some(moved) = moving.await else { return Ok(()) };
            moved.map_err(|reason| {
                let text = format!("the offsets from the backup are not committed yet: {reason}");
                Arc::new(Failure::new(Kind::Unavailable, text))
            })?;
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
                () = watch_offsets(context, &member.consumer) => Ok(()),
                () = overdue => Ok(()),
            };
            drop(member);
            // The next consumer repeats some records if the last commit takes longer.
            let _ = timeout(CLOSE_TIMEOUT, closed).await;
            result
        })
    }

    fn committed_offsets<'a>(&'a self, context: &'a Context) -> BoxFuture<'a, CommittedOffsets> {
        Box::pin(self.ask_as_outsider(context, saved_offsets::read))
    }
}

impl Topics {
    fn group(&self, context: &Context) -> String {
        self.group
            .clone()
            .unwrap_or_else(|| context.default_name(&self.name))
    }

    /// Commits the offsets that a restore has left, if any. The consumer must not be in its group.
    async fn go_to_restored_offsets(&self, context: &Context) -> Result<(), String> {
        let Some((name, offsets)) = restored_offsets(context) else {
            return Ok(());
        };
        self.ask_as_outsider(context, move |client, topics| {
            saved_offsets::commit(client, topics, &offsets)
        })
        .await?;
        info!(integration = self.name, "going on from the offsets of a backup");
        let streams = context.operator.cluster().streams();
        let none = Field::RestoredOffsets(ConsumerOffsets::default());
        streams
            .change_integration(&name, none)
            .await
            .map_err(|error| error.to_string())
    }

    async fn ask_as_outsider<T: Send + 'static>(
        &self,
        context: &Context,
        ask: impl FnOnce(&BaseConsumer<Observer>, &[String]) -> KafkaResult<T> + Send + 'static,
    ) -> Result<T, String> {
        let client = self.subscription.outsider(&self.name, &self.group(context));
        let subscription = Arc::clone(&self.subscription);
        let (sender, answer) = tokio::sync::oneshot::channel();
        // The answer does not wait for the end of the client, which is slow if Kafka is away.
        spawn_blocking(move || match client {
            Ok(client) => drop(sender.send(ask(&client, &subscription.topics))),
            Err(error) => drop(sender.send(Err(error))),
        });
        match timeout(OUTSIDER_TIMEOUT, answer).await {
            Ok(Ok(answer)) => answer.map_err(|error| error.to_string()),
            _ => Err(format!("Kafka has not answered within {OUTSIDER_TIMEOUT:?}")),
        }
    }
}

/// The name of the integration's stream, and the offsets that a restore has left there.
fn restored_offsets(context: &Context) -> Option<(String, Vec<ConsumerOffset>)> {
    let stream = context
        .operator
        .cluster()
        .streams()
        .find(&context.stream.as_ref()?.name)?;
    let offsets = stream.restored_offsets.clone();
    (!offsets.is_empty()).then(|| (stream.name.clone(), offsets))
}

/// A member of the consumer group.
struct Member<'a> {
    consumer: Arc<Consumer>,
    context: &'a Context,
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
            let polled = spawn_blocking(move || consumer.poll(paused, count_max, now_ms)).await;
            polled
                .map_err(|error| unavailable(error.to_string()))?
                .map_err(|error| unavailable(error.to_string()))
        })
    }

    fn finish(&self, record: &Record) {
        self.consumer.finish(record);
    }
}

/// Measures the lag again and again. `watch_servers` reports why it fails. Returns when a restore
/// has brought other offsets.
async fn watch_offsets(context: &Context, consumer: &Arc<Consumer>) {
    while restored_offsets(context).is_none() {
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
