//! Limits on retained messages. Every replica of a shard holds the shard's retained messages in
//! memory until they are replaced or removed.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use cluster::{Cluster, Totals, proto};
use config::Limits;
use foldhash::HashMap;
use mqtt_codec::Publication;
use parking_lot::Mutex;

use crate::limits::refusal::Limited;

/// User or tenant that a retained message is counted for, with its limits.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Owner {
    /// Name stored with the message.
    pub(crate) name: String,
    /// 0: no limit.
    pub(crate) messages_max: u64,
    /// 0: no limit.
    pub(crate) bytes_max: u64,
    /// Limit to report when the owner exceeds its share.
    pub(crate) limit: Limited,
}

impl Owner {
    /// The owner of operators' messages, which count only towards the cluster's limits.
    pub(crate) const NOBODY: Self = Self {
        name: String::new(),
        messages_max: 0,
        bytes_max: 0,
        limit: Limited::Retained,
    };
}

/// Number and size of retained messages.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
struct RetainedUsage {
    messages: u64,
    bytes: u64,
}

/// Retained messages in the whole cluster: the totals of the last update, plus the messages that
/// this node has admitted since.
#[derive(Default, Debug)]
pub(crate) struct RetainedQuota {
    messages: AtomicU64,
    bytes: AtomicU64,
    /// The same for each owner that has retained a message since the last update.
    owners: Mutex<HashMap<String, RetainedUsage>>,
}

impl RetainedQuota {
    /// Updates the totals and resets the counts of owners.
    pub(crate) fn update(&self, cluster: &Cluster, totals: &Totals) {
        let all = extrapolate(cluster, (totals.retained_messages, totals.retained_bytes));
        self.messages.store(all.messages, Relaxed);
        self.bytes.store(all.bytes, Relaxed);
        self.owners.lock().clear();
    }

    /// Checks whether a message may be retained; otherwise returns the limit that it exceeds. A
    /// message that replaces one of at least the same size is always admitted. For the limits of
    /// its owner, the replaced message has to belong to the same owner.
    pub(crate) fn admits(
        &self,
        cluster: &Cluster,
        limits: &Limits,
        publication: &Publication,
        owner: &Owner,
    ) -> Result<(), Limited> {
        if !self.admits_of_owner(cluster, publication, owner) {
            return Err(owner.limit);
        }
        match self.admits_of_all(cluster, limits, publication) {
            true => Ok(()),
            false => Err(Limited::Retained),
        }
    }

    fn admits_of_owner(&self, cluster: &Cluster, publication: &Publication, owner: &Owner) -> bool {
        if owner.messages_max == 0 && owner.bytes_max == 0 {
            return true;
        }
        let mut replaced = None;
        cluster
            .shards()
            .retained_local(publication.topic().as_str(), 1, &mut |known| {
                replaced = (known.owner == owner.name).then(|| counted_size(known));
            });
        let size = (publication.size() - size_of::<Publication>()) as u64;
        let mut owners = self.owners.lock();
        let usage = owners.entry(owner.name.clone());
        let usage =
            usage.or_insert_with(|| extrapolate(cluster, cluster.shards().local_retained(&owner.name)));
        let after = RetainedUsage {
            messages: usage.messages + u64::from(replaced.is_none()),
            bytes: (usage.bytes + size).saturating_sub(replaced.unwrap_or_default()),
        };
        let fits = |now: u64, max: u64| max == 0 || now <= max;
        let has_room = fits(after.messages, owner.messages_max) && fits(after.bytes, owner.bytes_max);
        let is_admitted = has_room || replaced.is_some_and(|replaced| size <= replaced);
        if is_admitted {
            *usage = after;
        }
        is_admitted
    }

    fn admits_of_all(&self, cluster: &Cluster, limits: &Limits, publication: &Publication) -> bool {
        let size = publication.size() as u64;
        let is_below = |now: u64, more: u64, max: u64| max == 0 || now + more <= max;
        let has_room = is_below(
            self.messages.load(Relaxed),
            1,
            limits.retained_messages_max.into(),
        ) && is_below(self.bytes.load(Relaxed), size, limits.retained_bytes_max.get());
        if has_room {
            self.messages.fetch_add(1, Relaxed);
            self.bytes.fetch_add(size, Relaxed);
            return true;
        }
        self.replaces(cluster, publication)
    }

    /// Whether the message replaces one of at least the same size.
    pub(crate) fn replaces(&self, cluster: &Cluster, publication: &Publication) -> bool {
        let (topic, size) = (publication.topic().as_str(), publication.size() as u64);
        let mut replaces = false;
        cluster.shards().retained_local(topic, 1, &mut |known| {
            replaces = counted_size(known) + size_of::<Publication>() as u64 >= size;
        });
        replaces
    }
}

/// Size of a stored message as counted for the limits.
fn counted_size(known: &proto::Publication) -> u64 {
    (known.topic.len() + known.properties.len() + known.payload.len()) as u64
}

fn extrapolate(cluster: &Cluster, (messages, bytes): (u64, u64)) -> RetainedUsage {
    RetainedUsage {
        messages: cluster.shards().extrapolate(messages),
        bytes: cluster.shards().extrapolate(bytes),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use mqtt_topic::TopicName;

    use super::*;
    use crate::testing::node;

    #[tokio::test]
    async fn admitted_messages_count_until_the_next_update() {
        let (_files, node) = node().await;
        let topic = TopicName::parse("t".into()).unwrap();
        let publication = Publication::new(topic, Bytes::from_static(b"x"));
        let (by_count, by_bytes) = (
            Limits {
                retained_messages_max: 2,
                ..Limits::default()
            },
            Limits {
                retained_bytes_max: config::ByteSize::from_bytes(publication.size() as u64),
                ..Limits::default()
            },
        );
        let room = RetainedQuota::default();
        let admits = |limits| room.admits_of_all(&node.cluster, limits, &publication);
        assert!(admits(&by_count) && admits(&by_count) && !admits(&by_count));
        room.update(&node.cluster, &node.cluster.shards().local_totals());
        assert!(admits(&by_bytes) && !admits(&by_bytes));
    }

    #[tokio::test]
    async fn owners_are_counted_separately() {
        let (_files, node) = node().await;
        let owner = |name: &str, messages_max, bytes_max| Owner {
            name: name.to_owned(),
            messages_max,
            bytes_max,
            limit: Limited::RetainedPerUser,
        };
        let publication =
            |topic: &str| Publication::new(TopicName::parse(topic.into()).unwrap(), Bytes::from_static(b"x"));
        let room = RetainedQuota::default();
        let limits = Limits::default();
        let admits =
            |topic: &str, owner: &Owner| room.admits(&node.cluster, &limits, &publication(topic), owner);
        let (anna, bob) = (owner("user:anna", 2, 0), owner("user:bob", 0, 4));
        assert_eq!([admits("a", &anna), admits("b", &anna)], [Ok(()), Ok(())]);
        assert_eq!(admits("c", &anna), Err(Limited::RetainedPerUser));
        assert_eq!([admits("a", &bob), admits("b", &bob)], [Ok(()), Ok(())]);
        assert_eq!(admits("c", &bob), Err(Limited::RetainedPerUser));
        assert_eq!(admits("c", &owner("user:carl", 0, 0)), Ok(()));
        // None of the messages was stored, so the next update resets the counts.
        room.update(&node.cluster, &node.cluster.shards().local_totals());
        assert_eq!(admits("c", &anna), Ok(()));
    }
}
