//! The catalog of streams: their definitions, and the commands that change them.
//!
//! A stream is a stored sequence of messages. It is divided into partitions, each in a different
//! shard. A *group* is a stream that is the backlog of a shared subscription or an integration. A
//! stream is either *declared* by an operator, or *opened* when a client joins a shared
//! subscription. A *growth* multiplies a stream's partitions, in several phases.
//!
//! Ids and versions come from one counter and are never reused. So a late command cannot hit a
//! newer stream of the same name.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use cluster_proto::{
    AdvanceGrowth, ChangeIntegration, ChangeStream, DeclareStream, Growth, NotePositions, OpenGroup,
    RewindGroup, Stream, growth::Phase,
};
use cluster_proto::{change_integration::Field, change_stream::Change};
use mqtt_topic::{FilterTree, TopicFilter};
use prost::Message;

use super::declaration::{PARTITIONS_MAX, declaration_problems, group_filter};
use super::{GroupLimit, MetaEffect, MetaState};
use crate::encoding::{Changes, named};
use crate::placement::shard_of;
use crate::{protocol, tag};

/// Maximum number of declared streams and groups in a cluster. Clients get backlogs for undeclared
/// groups until there are as many of all kinds together, but those never block a declaration.
pub const STREAMS_MAX: usize = 1000;
const PARTITIONS_DEFAULT: u32 = 4;
/// Most positions of one consumer. Those that have not changed for the longest time are forgotten.
const POSITIONS_MAX: usize = 10_000;
/// The ids and versions that a disaster recovery skips, because lost entries may have used them.
const SKIPPED_BY_RECOVERY: u64 = 1 << 32;
/// The first letter of a stream's key in a checkpoint.
pub(super) const STREAM: u8 = b't';

/// The reason for refusing a change of a stream that does not exist.
pub const NO_SUCH_STREAM: &str = "there is no stream or group with this name";

/// All streams by name.
#[derive(Default, Debug)]
pub struct Catalog {
    streams: BTreeMap<String, Arc<Stream>>,
    /// The names of declared streams by filter. The others get messages through their members.
    declared: FilterTree<Vec<String>>,
    pub(super) version: u64,
    changed: BTreeSet<String>,
    /// The names of the streams whose new messages are held back during a growth.
    paused_for_growth: BTreeSet<String>,
}

impl Catalog {
    /// The stream or group with this name.
    pub fn get(&self, name: &str) -> Option<&Arc<Stream>> {
        self.streams.get(name)
    }

    /// All streams and groups, ordered by name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<Stream>> {
        self.streams.values()
    }

    /// The backlogs of integrations, ordered by name.
    pub fn integrations(&self) -> impl Iterator<Item = &Arc<Stream>> {
        let from = (Bound::Included(Stream::INTEGRATION_PREFIX), Bound::Unbounded);
        let streams = self.streams.range::<str, _>(from).map(|(_, stream)| stream);
        streams.take_while(|stream| stream.integration().is_some())
    }

    /// The highest id or version so far.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The declared streams and groups that store the messages of a topic, each once.
    pub fn declared_for(&self, topic: &str) -> Vec<Arc<Stream>> {
        let mut names = BTreeSet::new();
        self.declared
            .for_each_match(topic, |matching| names.extend(matching));
        names
            .into_iter()
            .filter_map(|name| self.get(name).cloned())
            .collect()
    }

    /// Whether any stream holds its new messages back.
    pub fn is_any_growth_paused(&self) -> bool {
        !self.paused_for_growth.is_empty()
    }

    pub(super) fn restore(&mut self, stream: Stream) {
        if stream.is_growth_paused() {
            self.paused_for_growth.insert(stream.name.clone());
        }
        for filter in declared_filters(&stream) {
            self.declared
                .get_or_insert_with(&filter, Vec::new)
                .push(stream.name.clone());
        }
        self.streams.insert(stream.name.clone(), Arc::new(stream));
    }

    fn remove(&mut self, name: &str) {
        self.changed.insert(name.to_owned());
        self.version += 1;
        self.paused_for_growth.remove(name);
        let removed = self.streams.remove(name);
        for filter in removed.iter().flat_map(|stream| declared_filters(stream)) {
            let names = self.declared.get_or_insert_with(&filter, Vec::new);
            names.retain(|known| known != name);
            if names.is_empty() {
                self.declared.remove(&filter);
            }
        }
    }

    fn set(&mut self, mut stream: Stream) {
        self.remove(&stream.name);
        stream.version = self.version;
        self.restore(stream);
    }

    /// Replaces a stream after a change that concerns no reader, so its version stays.
    fn set_unversioned(&mut self, stream: Stream) {
        self.changed.insert(stream.name.clone());
        self.streams.insert(stream.name.clone(), Arc::new(stream));
    }

    /// Pauses the integrations that an operator has not paused.
    pub(super) fn pause_in_copy(&mut self) {
        let running = self.integrations().filter(|stream| !stream.is_paused);
        for stream in Vec::from_iter(running.cloned()) {
            self.set(Stream {
                is_paused: true,
                is_paused_in_copy: true,
                ..Arc::unwrap_or_clone(stream)
            });
        }
    }

    /// Prepares for a disaster recovery. Shards may have lost the end of their logs, so the
    /// positions that growths have recorded are no longer valid.
    pub(super) fn recover(&mut self) {
        for stream in self
            .streams
            .values_mut()
            .filter(|stream| !stream.growths.is_empty())
        {
            for growth in &mut Arc::make_mut(stream).growths {
                growth.outbox_ends.clear();
                growth.requeued.clear();
                growth.set_phase(growth.phase().min(Phase::Routed));
            }
            self.changed.insert(stream.name.clone());
        }
        if self.version > 0 {
            self.version += SKIPPED_BY_RECOVERY;
        }
    }

    pub(super) fn take_dirty(&mut self, changes: &mut Changes) {
        for name in std::mem::take(&mut self.changed) {
            changes.insert(
                named(STREAM, &name),
                self.get(&name).map(|stream| stream.encode_to_vec()),
            );
        }
    }

    pub(super) fn records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
        self.iter()
            .map(|stream| (named(STREAM, &stream.name), stream.encode_to_vec()))
    }
}

fn declared_filters(stream: &Stream) -> impl Iterator<Item = TopicFilter> {
    let filters: &[String] = if stream.is_declared { &stream.filters } else { &[] };
    filters
        .iter()
        .filter_map(|filter| TopicFilter::parse(filter.as_str().into()).ok())
}

impl MetaState {
    /// The streams and groups.
    pub fn streams(&self) -> &Catalog {
        &self.streams
    }

    pub(super) fn change_stream(
        &mut self,
        command: ChangeStream,
        effects: &mut Vec<MetaEffect>,
    ) -> Result<(), &'static str> {
        let name = command.name;
        let known = self.streams.get(&name).map(|known| Stream::clone(known));
        if command.if_tag.is_some() && self.access.has_accepted(command.request) {
            return Ok(());
        }
        if !tag::holds(command.if_tag, known.as_ref().map_or(tag::ABSENT, tag::of_stream)) {
            return Err(tag::CHANGED);
        }
        let before = known.clone();
        let after = match command.change.ok_or("the command is empty")? {
            Change::Open(open) => Some(self.opened(&name, known, &open)?),
            Change::Declare(declare) => Some(self.declared(&name, known, declare)?),
            Change::Rewind(rewind) => Some(rewound(known.ok_or(NO_SUCH_STREAM)?, &rewind)?),
            Change::Integration(change) => {
                let is_position = matches!(change.field, Some(Field::Positions(_)));
                let stream = changed(known.ok_or(NO_SUCH_STREAM)?, change, self.streams.version + 1)?;
                if is_position {
                    self.streams.set_unversioned(stream);
                    return Ok(());
                }
                Some(stream)
            }
            Change::Advance(advance) => Some(advanced(known.ok_or(NO_SUCH_STREAM)?, advance)?),
            Change::Delete(delete) if known.ok_or(NO_SUCH_STREAM)?.version == delete.version => None,
            Change::Delete(_) => return Err("the stream has changed meanwhile: try again"),
        };
        if command.if_tag.is_some() {
            self.access.note_accepted(command.request);
        }
        if before != after {
            effects.push(MetaEffect::StreamsChanged);
        }
        self.dirty.cluster = true;
        match after {
            Some(stream) => self.streams.set(stream),
            None => self.streams.remove(&name),
        }
        Ok(())
    }

    fn opened(&self, name: &str, known: Option<Stream>, open: &OpenGroup) -> Result<Stream, &'static str> {
        group_filter(name).ok_or("the name is not that of a shared subscription")?;
        if open.obeys_tenant_share
            && known.is_none()
            && let Some(limit) = self.group_room().limit_for(name, open.tenant_streams_max)
        {
            return Err(limit.as_str());
        }
        match known.filter(|known| known.is_declared || known.version != open.abandoned_version) {
            Some(known) => Ok(known),
            None if self.lacks_room(name, false) => Err(GroupLimit::Cluster.as_str()),
            None => self.new_stream(name, open.partitions, open.is_keyed_by_topic, open.spreads),
        }
    }

    fn declared(
        &self,
        name: &str,
        known: Option<Stream>,
        declare: DeclareStream,
    ) -> Result<Stream, &'static str> {
        if !declaration_problems(name, &declare).is_empty() {
            return Err("the declaration is invalid");
        }
        if self.lacks_room(name, true) {
            return Err(
                "the cluster has 1,000 streams and groups, which is the limit: delete a declared one",
            );
        }
        let partitions = declare.partitions;
        let is_keyed_by_topic = declare.is_keyed_by_topic;
        let mut stream = match known {
            Some(known) => known,
            None => self.new_stream(
                name,
                partitions.unwrap_or(0),
                is_keyed_by_topic == Some(true),
                declare.may_grow,
            )?,
        };
        let count = partitions.map_or(stream.shards.len(), |wanted| self.partitions(wanted).into());
        if count != stream.shards.len() {
            if !declare.may_grow {
                return Err(
                    "it exists with another number of partitions, which cannot be changed before all nodes run version 0.5.0",
                );
            }
            self.grow(&mut stream, count)?;
        }
        if is_keyed_by_topic.is_some_and(|by_topic| by_topic != stream.is_keyed_by_topic) {
            return Err("it exists with another key, which cannot be changed: leave that out, or delete it");
        }
        if !stream.is_shared() {
            stream.filters = declare.filters;
        }
        if let Some(raises_qos_0) = declare.raises_qos_0 {
            stream.raises_qos_0 = raises_qos_0;
        }
        if let Some(in_flight_max) = declare.in_flight_max {
            stream.in_flight_max = in_flight_max;
        }
        stream.deliveries_max = match declare.deliveries_max {
            0 if stream.is_group() => Stream::DELIVERIES_DEFAULT,
            count => count,
        };
        stream.is_declared = true;
        stream.keep_for_ms = declare.keep_for_ms;
        stream.bytes_max = declare.bytes_max;
        Ok(stream)
    }

    fn grow(&self, stream: &mut Stream, count: usize) -> Result<(), &'static str> {
        if !count.is_multiple_of(stream.shards.len()) {
            return Err(
                "it exists with another number of partitions, which can only be multiplied: double it, or leave it out",
            );
        }
        if stream.is_growing() {
            return Err(
                "its last new partitions are not in use yet: check that all shards have a leader, and try again",
            );
        }
        stream.growths.push(Growth {
            partitions_before: stream.shards.len() as u32,
            ..Growth::default()
        });
        stream.shards = self.shards_for(&stream.name, &stream.shards, count, true);
        Ok(())
    }

    /// Extends `present` to `count` different shards, starting at the shard that the name hashes
    /// to. With `spreads`, it prefers shards whose leader has the fewest of these partitions.
    fn shards_for(&self, name: &str, present: &[u32], count: usize, spreads: bool) -> Vec<u32> {
        let first = shard_of(name, self.shards);
        let leader_of = |shard: &u32| self.replicas(*shard as u16).first().filter(|_| spreads);
        let mut chosen = present.to_vec();
        for _ in present.len()..count {
            let circle = (first..first + self.shards).map(|shard| u32::from(shard % self.shards));
            let load = |shard: &u32| {
                chosen
                    .iter()
                    .filter(|own| leader_of(own) == leader_of(shard))
                    .count()
            };
            let best = circle.filter(|shard| !chosen.contains(shard)).min_by_key(load);
            chosen.extend(best);
        }
        chosen
    }

    /// Limits a requested number of partitions to what is possible. 0 requests the default.
    fn partitions(&self, wanted: u32) -> u16 {
        let wanted = if wanted == 0 { PARTITIONS_DEFAULT } else { wanted };
        self.shards.min(wanted.min(PARTITIONS_MAX) as u16)
    }

    /// Whether the limit keeps this name from becoming a declared stream, or an undeclared group.
    fn lacks_room(&self, name: &str, is_declared: bool) -> bool {
        let known = self.streams.get(name);
        if self.protocol() < protocol::CLIENT_KINDS {
            return known.is_none() && self.streams.iter().len() >= STREAMS_MAX;
        }
        let is_alike = |stream: &&Arc<Stream>| stream.is_declared == is_declared;
        known.filter(is_alike).is_none() && self.streams.iter().filter(is_alike).count() >= STREAMS_MAX
    }

    fn new_stream(
        &self,
        name: &str,
        partitions: u32,
        is_keyed_by_topic: bool,
        spreads: bool,
    ) -> Result<Stream, &'static str> {
        let count = self.partitions(partitions);
        if count == 0 {
            return Err("the cluster is not founded yet");
        }
        Ok(Stream {
            id: self.streams.version + 1,
            name: name.to_owned(),
            filters: Vec::from_iter(group_filter(name)),
            shards: self.shards_for(name, &[], count.into(), spreads),
            is_keyed_by_topic,
            deliveries_max: Stream::DELIVERIES_DEFAULT,
            ..Stream::default()
        })
    }
}

fn changed(mut stream: Stream, change: ChangeIntegration, version: u64) -> Result<Stream, &'static str> {
    stream.integration().ok_or("it is not an integration")?;
    match change.field.ok_or("the command is empty")? {
        Field::IsPaused(is_paused) => {
            stream.is_paused = is_paused;
            stream.is_paused_in_copy = false;
        }
        Field::IsKeyedByTopic(by_topic) => stream.is_keyed_by_topic = by_topic,
        Field::CopiedFilters(list) => stream.copied_filters = list.filters,
        Field::RemoteFilters(list) => stream.remote_filters = list.filters,
        Field::RestoredOffsets(list) => stream.restored_offsets = list.offsets,
        Field::Positions(note) => note_positions(&mut stream, note)?,
        Field::Runner(node) => {
            stream.runner = node;
            stream.runner_epoch = version;
        }
    }
    Ok(stream)
}

fn note_positions(stream: &mut Stream, note: NotePositions) -> Result<(), &'static str> {
    let mut all = std::mem::take(&mut stream.positions);
    let mut seen = BTreeSet::new();
    match note.runner_epoch {
        Some(epoch) if epoch == stream.runner_epoch => all.extend(note.offsets),
        Some(_) => return Err("another node runs the integration by now"),
        None => all = [note.offsets, all].concat(),
    }
    // The last position of each partition stays.
    all.reverse();
    all.retain(|one| seen.insert((one.topic.clone(), one.partition)));
    all.truncate(POSITIONS_MAX);
    all.reverse();
    stream.positions = all;
    Ok(())
}

fn advanced(mut stream: Stream, advance: AdvanceGrowth) -> Result<Stream, &'static str> {
    let next = advance.growth.ok_or("the command is empty")?;
    let is_previous = |known: &&mut Growth| {
        (known.partitions_before, known.step + 1) == (next.partitions_before, next.step)
    };
    let previous = stream
        .growths
        .iter_mut()
        .find(is_previous)
        .filter(|_| stream.id == advance.stream);
    *previous.ok_or("the stream has changed meanwhile: try again")? = next;
    Ok(stream)
}

fn rewound(mut stream: Stream, rewind: &RewindGroup) -> Result<Stream, &'static str> {
    let last = (stream.rewinds, stream.rewound_to_ms, stream.rewind_keeps_backlog);
    let is_repeated = (rewind.rewinds, rewind.to_ms, rewind.keeps_backlog) == last;
    if !stream.is_group() {
        return Err("only a group can be rewound: readers of a stream choose their own start");
    }
    if !is_repeated && rewind.rewinds != stream.rewinds + 1 {
        return Err("the group was rewound meanwhile: try again");
    }
    stream.rewinds = rewind.rewinds;
    stream.rewound_to_ms = rewind.to_ms;
    stream.rewind_keeps_backlog = rewind.keeps_backlog;
    Ok(stream)
}
