//! Makes both brokers agree on retained messages, after each connect.
//!
//! Subscribing again brings the remote values, and `inbound` drops the unchanged ones. Outgoing
//! topics are read with short subscriptions, and those that differ go into the backlog. An absent
//! value deletes nothing.

use std::convert::Infallible;

use std::time::Duration;

use broker::operator::RESTORING_PUBLISHER;
use cluster::StreamError;
use cluster::proto::{FilterList, Publication, Stream, change_integration::Field};
use flotilla_client::net::{subscribe, unsubscribe};
use mqtt_codec::{Packet, PacketId, ProtocolVersion, QoS, RetainHandling, SubscriptionOptions};
use mqtt_topic::TopicName;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::copy::{Cursors, copy_filter, copy_page};
use super::mirror::{LinkFacts, Mirror};
use super::settings::Settings;
use super::subscriptions::{FILTERS_PER_PACKET, options};
use crate::message::{Message, short_hash};
use crate::pace::Backoff;
use crate::target::Context;

const PAGE_MESSAGES: usize = 256;
/// The default size of a session's queue in Mosquitto. It drops further retained messages.
const REMOTE_QUEUE: usize = 1000;
/// Topics that are read at once. AWS IoT Core allows 50 subscriptions.
const READ_TOPICS: usize = 32;
/// Reads without any value, after which the remote broker is taken to be empty or unreadable.
const EMPTY_READS_MAX: usize = 8;
/// The first ids of the comparison's packets. They are above those of messages.
const SUBSCRIBE_ID: u16 = 60_000;
const UNSUBSCRIBE_ID: u16 = 61_000;
/// MQTT does not mark the end of a queue or of the retained messages, so a silence stands for it.
const SILENCE: Duration = Duration::from_secs(2);
const READ_SILENCE: Duration = Duration::from_millis(300);
/// Longest waits for such a silence, and for a backlog that does not move.
const QUEUE_WAIT_MAX: Duration = Duration::from_secs(30);
const REPLAY_WAIT_MAX: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const BACKLOG_INTERVAL: Duration = Duration::from_millis(200);

/// The comparison on one connection.
pub(super) struct Comparison<'a> {
    pub(super) settings: &'a Settings,
    pub(super) context: &'a Context,
    pub(super) mirror: &'a Mutex<Mirror>,
    pub(super) requests: mpsc::Sender<Vec<Packet>>,
    /// The remote broker has kept the bridge's session, and so its data.
    pub(super) has_session: bool,
}

impl Comparison<'_> {
    /// Runs until it is dropped with its connection. The next one continues at `cursors`, so that
    /// short connections get to the last topic too.
    pub(super) async fn run(&self, takes_retained: bool, cursors: &mut Cursors) -> Infallible {
        if !self.has_session {
            cursors.clear();
        }
        if let Some(stream) = &self.context.stream {
            let sends = takes_retained && !self.settings.entry.from.is_empty();
            if sends {
                self.record_loss(stream).await;
            }
            self.fetch(stream).await;
            if sends {
                self.keep_sending(&stream.name, cursors).await;
            }
        }
        self.mirror.lock().set_comparing(false);
        std::future::pending().await
    }

    /// Stores that all values have to be sent, so that it outlasts the connection and the node.
    async fn record_loss(&self, stream: &Stream) {
        let mut backoff = Backoff::default();
        while self.mirror.lock().may_have_lost_all && self.set_copied(&stream.name, Vec::new()).await.is_err()
        {
            sleep(backoff.next_delay()).await;
        }
        self.mirror.lock().may_have_lost_all = false;
    }

    async fn set_copied(&self, name: &str, filters: Vec<String>) -> Result<(), StreamError> {
        let streams = self.context.operator.cluster().streams();
        if streams
            .find(name)
            .is_some_and(|stream| stream.copied_filters == filters)
        {
            return Ok(());
        }
        streams
            .change_integration(name, Field::CopiedFilters(FilterList { filters }))
            .await
    }

    /// Gets the remote values for the filters of `subscribe`.
    async fn fetch(&self, stream: &Stream) {
        let settings = self.settings;
        self.wait_until(settings.timeout, |mirror| mirror.link.has_subscribed)
            .await;
        let filters = settings.topics.replayed_filters();
        let has_replayed = self.mirror.lock().link.is_replaying;
        if has_replayed {
            self.end_replay().await;
        }
        if !filters.is_empty() && (self.has_session || !has_replayed) {
            self.replay(stream, &filters).await;
        }
        if self.mirror.lock().link.replayed >= REMOTE_QUEUE && settings.qos != QoS::AtMostOnce {
            self.replay_past_queue(&filters).await;
        }
    }

    /// Gets the values with QoS 0, which a full queue does not drop. The subscriptions return to QoS 1
    /// in the same write. Before MQTT 5.0, that brings a second copy.
    async fn replay_past_queue(&self, filters: &[String]) {
        let settings = self.settings;
        let lowered = SubscriptionOptions {
            qos: QoS::AtMostOnce,
            ..options(settings, false, RetainHandling::SendAtSubscribe)
        };
        let copies = if settings.version == ProtocolVersion::V5 {
            1
        } else {
            2
        };
        self.mirror.lock().begin_replay(copies);
        self.subscribe(
            filters,
            &[lowered, options(settings, false, RetainHandling::DoNotSend)],
        )
        .await;
        self.end_replay().await;
    }

    async fn replay(&self, stream: &Stream, filters: &[String]) {
        let settings = self.settings;
        // An older value in the session's queue must not come behind the present one.
        if self.has_session {
            self.wait_for_silence(QUEUE_WAIT_MAX, |link| link.queued_at).await;
        }
        // A value must not return while its deletion waits in the backlog.
        if settings.topics.may_loop {
            self.wait_for_backlog(stream).await;
        }
        self.mirror.lock().begin_replay(1);
        self.subscribe(
            filters,
            &[options(settings, false, RetainHandling::SendAtSubscribe)],
        )
        .await;
        self.end_replay().await;
    }

    async fn end_replay(&self) {
        self.wait_for_silence(REPLAY_WAIT_MAX, |link| link.value_at).await;
        self.mirror.lock().link.is_replaying = false;
    }

    /// Compares the values of all filters of `from`, and later those of new filters.
    async fn keep_sending(&self, name: &str, cursors: &mut Cursors) {
        let streams = self.context.operator.cluster().streams();
        let mut backoff = Backoff::default();

        let mut compared = Vec::new();
        loop {
            let generation = streams.generation();
            let Some(stream) = streams.find(name).filter(|stream| stream.filters != compared) else {
                self.mirror.lock().set_comparing(false);
                streams.changed(generation).await;
                self.mirror.lock().set_comparing(true);
                continue;
            };
            if let Err(error) = self.send_differences(&stream, &compared, cursors).await {
                warn!(integration = self.settings.name, %error, "cannot copy the retained messages yet: retrying");
                sleep(backoff.next_delay()).await;
            } else {
                cursors.clear();
                compared.clone_from(&stream.filters);
            }
        }
    }

    async fn send_differences(
        &self,
        stream: &Stream,
        compared: &[String],
        cursors: &mut Cursors,
    ) -> Result<(), StreamError> {
        let destination = self.destination();
        let shards = self.context.operator.cluster().shards();
        for filter in stream.filters.iter().filter(|filter| !compared.contains(filter)) {
            let was_copied =
                stream.copied_filters.contains(filter) && stream.copied_filters.contains(&destination);
            let read = |behind: String| async move {
                Ok(shards.retained_page(filter, &behind, PAGE_MESSAGES).await?)
            };
            copy_filter(filter, cursors, read, |page| {
                self.send_page(stream, page, was_copied)
            })
            .await?;
        }
        self.set_copied(&stream.name, [&stream.filters[..], &[destination]].concat())
            .await
    }

    /// The entry of `copied_filters` that says where they were copied to. It is no valid filter.
    fn destination(&self) -> String {
        let Settings { remote, entry, .. } = self.settings;
        let text = format!("{remote} {:?} {:?} {:?}", entry.prefixes, entry.topic, entry.when);
        format!("#{:x}", short_hash(text.as_bytes()))
    }

    async fn send_page(
        &self,
        stream: &Stream,
        page: Vec<Publication>,
        was_copied: bool,
    ) -> Result<(), StreamError> {
        let Settings { topics, entry, .. } = self.settings;
        let mut values = Vec::new();
        for stored in page.into_iter().filter(|stored| stored.publisher != stream.name) {
            let message = Message::unstored(stored, 0, 0);
            // A message without a remote topic goes on, and becomes a dead letter.
            values.push((
                topics.outgoing(&message).unwrap_or_else(|_| TopicName::empty()),
                message.publication,
            ));
        }
        values.retain(|(topic, _)| !self.mirror.lock().is_settled(topic.as_str()));
        let unseen = values
            .iter()
            .map(|(topic, _)| topic)
            .filter(|topic| topics.subscriptions_for(topic) == 0);
        let unseen: Vec<String> = unseen
            .map(|topic| topic.as_str().to_owned())
            .filter(|topic| !topic.is_empty())
            .collect();
        for part in unseen.chunks(READ_TOPICS) {
            self.read(part).await;
        }
        // A template may make another payload each time, or give several topics one name.
        let is_comparable = entry.body.is_none() && topics.are_distinct();
        let is_outdated = |(topic, stored): &(TopicName, Publication)| {
            let mirror = self.mirror.lock();
            let remote = mirror.has(topic.as_str(), &stored.payload);
            // The original may have replaced or deleted a restored value there since its backup.
            if stored.publisher == RESTORING_PUBLISHER && (remote.is_some() || self.has_session) {
                return false;
            }
            match remote {
                _ if mirror.is_settled(topic.as_str()) => false,
                Some(is_equal) => !is_equal && (is_comparable || !was_copied),
                None => !was_copied || mirror.link.is_readable && !topic.as_str().is_empty(),
            }
        };
        if values.iter().any(is_outdated) {
            // The backlog may have these values already.
            self.wait_for_backlog(stream).await;
        }
        let (topics, outdated): (Vec<_>, Vec<_>) = values.into_iter().filter(is_outdated).unzip();
        copy_page(self.context, stream, outdated).await?;
        let mut mirror = self.mirror.lock();
        for topic in topics {
            mirror.offer(topic.as_str());
        }
        Ok(())
    }

    /// Lets the remote broker show its values of these topics. Some show none for wildcards.
    async fn read(&self, topics: &[String]) {
        {
            let mut mirror = self.mirror.lock();
            if !mirror.may_read() || !mirror.link.is_readable && mirror.link.reads >= EMPTY_READS_MAX {
                return;
            }
            mirror.link.is_reading = true;
            mirror.link.reads += 1;
        }
        let options = SubscriptionOptions {
            no_local: self.settings.version == ProtocolVersion::V5,
            ..SubscriptionOptions::with_qos(QoS::AtMostOnce)
        };
        let is_answered = self.subscribe(topics, &[options]).await;
        let began = Instant::now();
        self.wait_until(REPLAY_WAIT_MAX, |mirror| {
            topics.iter().all(|topic| mirror.has(topic, b"").is_some())
                || silence(&mirror.link, mirror.link.value_at, began) >= READ_SILENCE
        })
        .await;
        for (part, id) in topics.chunks(FILTERS_PER_PACKET).zip(ids_from(UNSUBSCRIBE_ID)) {
            self.request(vec![unsubscribe(id, part)]).await;
        }
        let mut mirror = self.mirror.lock();
        mirror.link.is_reading = false;
        mirror.failed_reads = if is_answered { 0 } else { mirror.failed_reads + 1 };
    }

    /// Subscribes with each of the options in turn. False: the remote broker has not answered.
    async fn subscribe(&self, filters: &[String], turns: &[SubscriptionOptions]) -> bool {
        let parts = filters
            .chunks(FILTERS_PER_PACKET)
            .flat_map(|part| turns.iter().map(move |options| (part, *options)));
        let packets: Vec<_> = parts
            .zip(ids_from(SUBSCRIBE_ID))
            .map(|((part, options), id)| subscribe(id, part, |_| options))
            .collect();
        self.mirror.lock().link.open_requests = packets.len();
        self.request(packets).await;
        let began = Instant::now();
        self.wait_until(REPLAY_WAIT_MAX, |Mirror { link, .. }| {
            link.open_requests == 0 || silence(link, link.value_at, began) >= self.settings.timeout
        })
        .await;
        self.mirror.lock().link.open_requests == 0
    }

    async fn request(&self, packets: Vec<Packet>) {
        // The comparison ends with the link.
        let _ = self.requests.send(packets).await;
    }

    async fn wait_for_silence(&self, limit: Duration, last: fn(&LinkFacts) -> Option<Instant>) {
        let began = Instant::now();
        self.wait_until(limit, |Mirror { link, .. }| {
            silence(link, last(link), began) >= SILENCE
        })
        .await;
    }

    async fn wait_until(&self, limit: Duration, is_reached: impl Fn(&Mirror) -> bool) {
        let began = Instant::now();
        while !is_reached(&self.mirror.lock()) && began.elapsed() < limit {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the messages that are in the backlog now have left it, or until it is stuck.
    async fn wait_for_backlog(&self, stream: &Stream) {
        let operator = &self.context.operator;
        let began_ms = operator.now_ms();
        let mut oldest_ms = 0;
        let mut moved_at = Instant::now();
        while moved_at.elapsed() < QUEUE_WAIT_MAX && !self.mirror.lock().link.has_stuck_backlog {
            let all = operator.cluster().streams().status().await;
            let own = all.into_iter().find(|status| status.stream.id == stream.id);
            if let Some(facts) = own.and_then(|mut status| status.partitions.pop()?) {
                if facts.backlog == 0 || facts.oldest_ms > began_ms {
                    return;
                }
                if std::mem::replace(&mut oldest_ms, facts.oldest_ms) != facts.oldest_ms {
                    moved_at = Instant::now();
                }
            }
            sleep(BACKLOG_INTERVAL).await;
        }
        self.mirror.lock().link.has_stuck_backlog = true;
    }
}

/// The time since the last awaited message. A packet that is still on its way may be the next one.
fn silence(link: &LinkFacts, last: Option<Instant>, began: Instant) -> Duration {
    if link.is_paused {
        return Duration::ZERO;
    }
    last.max(link.fragment_at)
        .map_or(began, |last| last.max(began))
        .elapsed()
}

fn ids_from(first: u16) -> impl Iterator<Item = PacketId> {
    (first..u16::MAX).filter_map(PacketId::new)
}
