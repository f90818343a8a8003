//! Selects stored messages and dead letters by topic, publisher and time.

use std::ops::Range;
use std::time::Duration;

use api::{Page, StoredMessagesQuery};
use broker::config::{Config, TimeSpan};
use broker::operator::Operator;
use cluster::proto::{Publication, Stream};
use mqtt_topic::{TopicFilter, TopicName};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::error::AdminError;
use crate::routes::topics::may_overlap;
use crate::routes::tree::tenant_advice;
use crate::scope::Scope;

/// A page ends after this time, even if it is empty. The next one continues the search.
pub(super) const PAGE_DURATION: Duration = Duration::from_millis(600);

/// The conditions of a search.
pub(super) struct Search {
    /// A stream may have had wider filters, so each message is judged by its own topic.
    scope: Scope,
    topic: Option<TopicFilter>,
    publisher: Option<String>,
    /// Dates in milliseconds since the Unix epoch.
    pub(super) stored_ms: Range<u64>,
    /// The partition and offset of the only message that is wanted.
    pub(super) place: Option<(usize, u64)>,
}

impl Search {
    pub(super) fn new(scope: &Scope, publisher: Option<String>) -> Self {
        Self {
            scope: scope.clone(),
            topic: None,
            publisher,
            stored_ms: 0..u64::MAX,
            place: None,
        }
    }

    /// The search that a request asks for. An empty filter selects all topics.
    pub(super) fn parse(
        scope: &Scope,
        query: &StoredMessagesQuery,
        wall_ms: u64,
    ) -> Result<Self, AdminError> {
        let mut search = Self::new(scope, query.publisher.clone());
        if !query.topic.is_empty() {
            let filter = TopicFilter::parse(query.topic.as_str().into());
            search.topic = Some(filter.map_err(AdminError::invalid)?);
        }
        if let Some(id) = &query.id {
            let (partition, offset) = id.split_once('-').unwrap_or_default();
            let place = partition.parse().ok().zip(offset.parse().ok());
            search.place =
                Some(place.ok_or_else(|| AdminError::invalid("write `id` as the list does: 2-17"))?);
        }
        if let Some(since) = &query.since {
            search.stored_ms.start = parse_time(since, wall_ms).map_err(AdminError::Invalid)?;
        }
        if let Some(until) = &query.until {
            search.stored_ms.end = parse_time(until, wall_ms).map_err(AdminError::Invalid)?;
        }
        if search.stored_ms.is_empty() {
            return Err(AdminError::invalid("`since` must be earlier than `until`"));
        }
        Ok(search)
    }

    /// Whether it may pass over most messages.
    pub(super) fn is_narrow(&self) -> bool {
        self.topic.is_some() || self.publisher.is_some()
    }

    /// Adds what a page lacks. If it is the first one and empty, also adds the likely reasons.
    pub(super) fn explain<T>(
        &self,
        page: &mut Page<T>,
        is_first: bool,
        stream: &Stream,
        operator: &Operator,
        config: &Config,
    ) {
        let lost = (0..stream.shards.len()).filter(|partition| is_lost(operator, stream, *partition));
        let lost = lost.count();
        if lost > 0 {
            page.covers.shards = page.covers.shards.saturating_sub(lost as u32);
            let all = stream.shards.len();
            page.notes.push(format!(
                "{lost} of {all} partitions have no majority, and were not searched."
            ));
        } else if is_first && page.items.is_empty() {
            page.notes = self.advice(stream, config);
        }
    }

    fn advice(&self, stream: &Stream, config: &Config) -> Vec<String> {
        let mut notes = Vec::new();
        let topic = self.topic.as_ref().map(TopicFilter::as_str);
        if let Some(topic) = topic
            && !stream.filters.iter().any(|filter| may_overlap(filter, topic))
        {
            let filters = stream.filters.join("`, `");
            notes.push(format!(
                "`{topic}` is outside the filters that are stored here: `{filters}`."
            ));
        }
        if topic.is_some_and(|topic| topic.contains('*')) {
            notes.push("`*` is no wildcard: write `+` for one level, or `#` for the rest.".to_owned());
        }
        if self.is_narrow() {
            notes.extend(tenant_advice(config));
        }
        notes
    }

    pub(super) fn selects(&self, message: &Publication, stored_at_ms: u64) -> bool {
        let has_topic = |filter: &TopicFilter| {
            TopicName::parse(message.topic.as_str().into()).is_ok_and(|topic| filter.matches(&topic))
        };
        self.stored_ms.contains(&stored_at_ms)
            && self.scope.has_topic(&message.topic)
            && self
                .publisher
                .as_ref()
                .is_none_or(|wanted| *wanted == message.publisher)
            && self.topic.as_ref().is_none_or(has_topic)
    }
}

/// Whether the shard of a partition has no majority.
pub(super) fn is_lost(operator: &Operator, stream: &Stream, partition: usize) -> bool {
    let lost = operator.cluster().ops().status().lost_shards();
    lost.iter()
        .any(|shard| u32::from(*shard) == stream.shards[partition])
}

/// Parses a time in RFC 3339, a duration ago, or `now`, into milliseconds since the Unix epoch.
pub(super) fn parse_time(text: &str, wall_ms: u64) -> Result<u64, String> {
    let text = text.trim();
    if text == "now" {
        return Ok(wall_ms);
    }
    if let Ok(span) = text.parse::<TimeSpan>() {
        return Ok(wall_ms.saturating_sub(u64::try_from(span.get().as_millis()).unwrap_or(u64::MAX)));
    }
    let time = OffsetDateTime::parse(text, &Rfc3339).map_err(|_| {
        format!(
            "{text:?} is not a time: write RFC 3339 with a zone, such as \"2026-03-01T08:00:00Z\", a \
             duration ago, such as \"2h30m\", or \"now\""
        )
    })?;
    Ok(u64::try_from(time.unix_timestamp_nanos() / 1_000_000).unwrap_or(0))
}
