//! Checkpoints of the meta state. The first letter of a key is the kind of record: `c` cluster, `n`
//! member, `p` placement, `f` route, `g` member of a shared subscription, `t` stream. `access` has
//! the others.

use std::sync::Arc;

use bytestring::ByteString;
use cluster_proto::{Continuity, Member, MetaRecord, PlacementRecord, RouteRecord, ShareMemberRecord};
use mqtt_topic::TopicFilter;
use prost::Message;

use super::MetaState;
use super::patterns::{Pattern, Patterns};
use super::routes::{Destination, Destinations};
use super::shares::{Key, VersionedMember};
use super::streams::STREAM;
use crate::encoding::{Changes, DirtyPart, RestoreError, decode, fault, name_of, named};
use crate::placement::digest_of;
use crate::restored_lines::RestoredLines;

const CLUSTER: u8 = b'c';
const MEMBER: u8 = b'n';
const PLACEMENT: u8 = b'p';
const ROUTE: u8 = b'f';
const SHARE: u8 = b'g';

impl MetaState {
    /// Takes a part of the changes since the last checkpoint, with at most `max` of the records
    /// that `unsaved` counts. No part is the last one before `remove_hidden` has removed everything
    /// that belongs to nodes that are down.
    pub fn take_dirty_part(&mut self, max: usize) -> DirtyPart {
        let mut changes = Changes::new();
        let mut room = max;
        while room > 0
            && let Some(filter) = self.routes.take_changed()
        {
            let value = self.routes.get(&filter).map(|route| encode_route(&route));
            changes.insert(named(ROUTE, filter.as_str()), value);
            room -= 1;
        }
        while room > 0
            && let Some(key) = self.shares.take_changed()
        {
            let value = self.shares.get(&key).map(|share| share.encode().encode_to_vec());
            changes.insert(share_key(&key), value);
            room -= 1;
        }
        self.access.take_dirty(room, &mut changes);
        self.take_dirty_members(&mut changes);
        self.streams.take_dirty(&mut changes);
        DirtyPart {
            changes,
            is_last: self.unsaved() == 0 && !self.has_gone(),
        }
    }

    /// Adds all changes of the cluster, its members and its shards. They are few, so they do not
    /// count towards the limit.
    fn take_dirty_members(&mut self, changes: &mut Changes) {
        let dirty = std::mem::take(&mut self.dirty);
        if dirty.cluster {
            changes.insert(vec![CLUSTER], Some(self.encode_cluster()));
        }
        for node in dirty.members {
            changes.insert(
                member_key(node),
                self.members.get(&node).map(Message::encode_to_vec),
            );
        }
        for shard in dirty.shards {
            changes.insert(
                placement_key(shard),
                self.placement_record(shard).map(|record| record.encode_to_vec()),
            );
        }
    }

    /// Number of routes, members of shared subscriptions, users and bans that changed since the
    /// last checkpoint.
    pub fn unsaved(&self) -> usize {
        self.routes.unsaved() + self.shares.unsaved() + self.access.unsaved()
    }

    /// All records, sorted by key.
    pub fn records(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut records = vec![(vec![CLUSTER], self.encode_cluster())];
        records.extend(
            self.members
                .values()
                .map(|member| (member_key(member.node), member.encode_to_vec())),
        );
        records.extend(self.placement.keys().filter_map(|shard| {
            let record = self.placement_record(*shard)?;
            Some((placement_key(*shard), record.encode_to_vec()))
        }));
        records.extend(
            self.routes
                .iter()
                .map(|(filter, route)| (named(ROUTE, &filter), encode_route(&route))),
        );
        records.extend(
            self.shares
                .iter()
                .map(|(key, share)| (share_key(key), share.encode().encode_to_vec())),
        );
        records.extend(self.access.records());
        records.extend(self.streams.records());
        records.sort();
        records
    }

    /// Hash of the state, equal on all replicas that have applied the same commands.
    pub fn digest(&self) -> u64 {
        digest_of(self.records())
    }

    /// Restores the state from records, in any order.
    ///
    /// # Errors
    /// A record is invalid.
    pub fn restore<K, V>(records: impl IntoIterator<Item = (K, V)>) -> Result<Self, RestoreError>
    where
        K: AsRef<[u8]>,
        V: AsRef<[u8]>,
    {
        let mut state = Self::new();
        let mut generation = 0;
        for (key, value) in records {
            let (key, value) = (key.as_ref(), value.as_ref());
            match key.first() {
                Some(&CLUSTER) => generation = state.restore_cluster(key, value)?,
                Some(&MEMBER) => {
                    let member: Member = decode(key, value)?;
                    state.members.insert(member.node, member);
                }
                Some(&PLACEMENT) => state.restore_placement(key, value)?,
                Some(&ROUTE) => state.restore_route(key, value)?,
                Some(&SHARE) => state.restore_share(key, value)?,
                Some(&STREAM) => state.streams.restore(decode(key, value)?),
                _ => state.access.restore(key, value)?,
            }
        }
        state.routes.restored(generation);
        Ok(state)
    }

    fn encode_cluster(&self) -> Vec<u8> {
        MetaRecord {
            cluster_id: self.cluster_id.clone(),
            shards: self.shards.into(),
            retired: self.retired.iter().copied().collect(),
            routes_generation: self.routes.generation(),
            protocol: self.protocol,
            tenants: self.tenants.clone(),
            streams_version: self.streams.version,
            patterns: self.patterns.all().iter().map(Pattern::encode).collect(),
            eras: self.eras.clone(),
            continuity: (self.continuity != Continuity::default()).then(|| self.continuity.clone()),
            restored: self.restored.encode(),
        }
        .encode_to_vec()
    }

    fn restore_cluster(&mut self, key: &[u8], value: &[u8]) -> Result<u64, RestoreError> {
        let record: MetaRecord = decode(key, value)?;
        self.cluster_id = record.cluster_id;
        self.shards = u16::try_from(record.shards).map_err(|_| fault(key, "too many shards"))?;
        self.retired = record.retired.into_iter().collect();
        self.protocol = record.protocol;
        self.tenants = record.tenants;
        self.streams.version = record.streams_version;
        let patterns: Option<_> = record.patterns.into_iter().map(Pattern::decode).collect();
        let patterns = patterns.ok_or_else(|| fault(key, "invalid route pattern"))?;
        self.patterns = Arc::new(Patterns::new(patterns));
        self.eras = record.eras;
        self.continuity = record.continuity.unwrap_or_default();
        self.restored = RestoredLines::decode(&record.restored);
        Ok(record.routes_generation)
    }

    fn restore_placement(&mut self, key: &[u8], value: &[u8]) -> Result<(), RestoreError> {
        let shard = key
            .get(1..)
            .and_then(|rest| rest.try_into().ok())
            .map(u16::from_be_bytes);
        let shard = shard.ok_or_else(|| fault(key, "no shard number in the key"))?;
        let record: PlacementRecord = decode(key, value)?;
        // `initial` is omitted if it equals the current placement.
        let initial = if record.initial.is_empty() {
            record.nodes.clone()
        } else {
            record.initial
        };
        self.initial.insert(shard, initial);
        self.voters.extend(record.voters.map(|voters| (shard, voters)));
        self.placement.insert(shard, record.nodes);
        Ok(())
    }

    fn restore_route(&mut self, key: &[u8], value: &[u8]) -> Result<(), RestoreError> {
        let filter = TopicFilter::parse(ByteString::from(name_of(key)?));
        let filter = filter.map_err(|_| fault(key, "invalid topic filter"))?;
        let record: RouteRecord = decode(key, value)?;
        for node in record.nodes {
            let qos_0_only = record.qos_0_nodes.contains(&node);
            self.routes.add_node(&filter, node, qos_0_only);
        }
        // A record without shard versions is read as if they were all 0.
        let versions = record.shard_versions.into_iter().chain(std::iter::repeat(0));
        for (shard, version) in record.shards.into_iter().zip(versions) {
            let shard = u16::try_from(shard).map_err(|_| fault(key, "invalid shard number"))?;
            self.routes.add_shard(&filter, shard, version);
        }
        Ok(())
    }

    fn restore_share(&mut self, key: &[u8], value: &[u8]) -> Result<(), RestoreError> {
        let (filter, client) = name_of(key)?
            .split_once('\0')
            .ok_or_else(|| fault(key, "no client id in the key"))?;
        let record: ShareMemberRecord = decode(key, value)?;
        let member = record
            .member
            .ok_or_else(|| fault(key, "no member in the record"))?;
        let share = VersionedMember {
            member,
            version: record.version,
        };
        self.shares.restore((filter.to_owned(), client.to_owned()), share);
        Ok(())
    }
}

fn member_key(node: u64) -> Vec<u8> {
    let mut key = vec![MEMBER];
    key.extend_from_slice(&node.to_be_bytes());
    key
}

fn placement_key(shard: u16) -> Vec<u8> {
    let mut key = vec![PLACEMENT];
    key.extend_from_slice(&shard.to_be_bytes());
    key
}

/// Filter and client id are separated by U+0000, which a filter cannot contain. [MQTT-4.7.3-2]
fn share_key((filter, client): &Key) -> Vec<u8> {
    let mut key = named(SHARE, filter);
    key.push(0);
    key.extend_from_slice(client.as_bytes());
    key
}

fn encode_route(destinations: &Destinations) -> Vec<u8> {
    let mut record = RouteRecord::default();
    for destination in destinations.iter() {
        let Destination::Node { node, qos_0_only } = destination else {
            continue;
        };
        record.nodes.push(node);
        if qos_0_only {
            record.qos_0_nodes.push(node);
        }
    }
    for (shard, version) in destinations.shards() {
        record.shards.push((*shard).into());
        record.shard_versions.push(*version);
    }
    record.encode_to_vec()
}
