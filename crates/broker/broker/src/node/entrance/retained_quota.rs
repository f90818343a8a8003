//! Limits on retained messages. Every replica of a shard holds the shard's retained messages in
//! memory until they are replaced or removed.
//!
//! Far below a limit, every message counts as a new one, which needs no look-up. Near a limit, only
//! its growth over the message that it replaces counts. So a device can update its state at a full
//! quota.

use cluster::proto::{Amount, Measure};
use config::Limits;
use mqtt_codec::Publication;

use super::usage::{FRESH, Quota, StorageQuotas};
use crate::limits::owner::Owner;
use crate::limits::refusal::Limited;

/// The precision with which sizes are compared while room is lacking, in bytes.
const SIZE_STEP: u64 = 64;

impl Owner {
    fn quota(&self) -> Option<Quota> {
        let count = self.messages_max;
        let bytes = self.bytes_max;
        (count > 0 || bytes > 0)
            .then(|| Quota::new(Measure::retained(&self.name, ""), Amount { count, bytes }))
    }
}

impl StorageQuotas<'_> {
    /// Returns the quantities that other nodes have to count before `admit_retained` can decide.
    /// Far below the limits there are none, unless `only_replaces` forbids new topics.
    pub(super) fn uncounted_retained(
        &self,
        publications: &[&Publication],
        owner: &Owner,
        only_replaces: bool,
    ) -> Vec<Measure> {
        let stored = || publications.iter().filter(|one| one.payload_len() > 0);
        let more = stored().fold(Amount::default(), |sum, one| sum + amount_of(one));
        let mut unknown = Vec::new();
        if more.count == 0 {
            return unknown;
        }
        let replaced_of = |owner: &str, unknown: &mut Vec<Measure>| {
            let topics = stored().map(|one| Measure::retained(owner, one.topic().as_str()));
            unknown.extend(topics.filter(|topic| self.cluster.shards().amount_here(topic).is_none()));
        };
        if only_replaces {
            replaced_of("", &mut unknown);
        }
        for quota in [quota_of_all(self.limits)].into_iter().chain(owner.quota()) {
            if self.usage.has_spare(self.cluster, &quota, more) {
                continue;
            }
            if !self.usage.refresh(self.cluster, &quota.measure, FRESH) {
                unknown.push(quota.measure.clone());
            }
            replaced_of(&quota.measure.owner, &mut unknown);
        }
        unknown
    }

    /// Whether these messages stay far below all limits.
    pub(super) fn has_spare_retained(&self, messages: &[&Publication], owner: &Owner) -> bool {
        let more = messages
            .iter()
            .fold(Amount::default(), |sum, one| sum + amount_of(one));
        let mut quotas = [quota_of_all(self.limits)].into_iter().chain(owner.quota());
        quotas.all(|quota| self.usage.has_spare(self.cluster, &quota, more))
    }

    /// Checks whether a message may be retained; otherwise returns the limit that it exceeds. A
    /// message that replaces one of at least the same size is always admitted. For the limits of
    /// its owner, the replaced message has to belong to the same owner.
    pub(super) fn admit_retained(&self, publication: &Publication, owner: &Owner) -> Result<(), Limited> {
        let charge = |quota| (quota, self.growth(quota, publication));
        let of_all = quota_of_all(self.limits);
        match &owner.quota() {
            None => self
                .usage
                .admit(&[charge(&of_all)])
                .map_err(|_| Limited::Retained),
            Some(own) => {
                let admitted = self.usage.admit(&[charge(own), charge(&of_all)]);
                admitted.map_err(|position| [owner.limit, Limited::Retained][position])
            }
        }
    }

    /// Whether the message replaces one of about the same size, as "off" replaces "on". Sizes are
    /// rounded up to fixed steps, so that a value cannot grow little by little.
    pub(super) fn replaces_retained(&self, publication: &Publication) -> bool {
        let replaced = self.amount(&Measure::retained("", publication.topic().as_str()));
        let room = replaced.bytes.next_multiple_of(SIZE_STEP).max(2 * SIZE_STEP);
        replaced.count > 0 && amount_of(publication).bytes <= room
    }

    /// The amount by which a message raises the usage of a quota. Far below the limit, every
    /// message counts as a new one.
    fn growth(&self, quota: &Quota, publication: &Publication) -> Amount {
        let whole = amount_of(publication);
        if self.usage.has_spare(self.cluster, quota, whole) {
            return whole;
        }
        self.usage.refresh(self.cluster, &quota.measure, FRESH);
        self.excess(&quota.measure.owner, publication)
    }

    /// The amount by which a message exceeds the owner's message that it replaces.
    fn excess(&self, owner: &str, publication: &Publication) -> Amount {
        let replaced = self.amount(&Measure::retained(owner, publication.topic().as_str()));
        let whole = amount_of(publication);
        Amount {
            count: whole.count.saturating_sub(replaced.count),
            bytes: whole.bytes.saturating_sub(replaced.bytes),
        }
    }
}

fn quota_of_all(limits: &Limits) -> Quota {
    let count = limits.retained_messages_max.into();
    let bytes = limits.retained_bytes_max.get();
    Quota::new(Measure::retained("", ""), Amount { count, bytes })
}

/// A message as the shards count it: its topic, properties and payload.
pub(super) fn amount_of(publication: &Publication) -> Amount {
    Amount::new(1, (publication.size() - size_of::<Publication>()) as u64)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use mqtt_topic::TopicName;

    use super::*;
    use crate::testing::node;

    #[tokio::test]
    async fn admitted_messages_count_until_the_next_count() {
        let (_files, node) = node().await;
        tokio::time::pause();
        let topic = TopicName::parse("t".into()).unwrap();
        let publication = Publication::new(topic, Bytes::from_static(b"x"));
        let (by_count, by_bytes) = (
            Limits {
                retained_messages_max: 2,
                ..Limits::default()
            },
            Limits {
                retained_bytes_max: config::ByteSize::from_bytes(amount_of(&publication).bytes),
                ..Limits::default()
            },
        );
        let admits = |limits| {
            node.storage_quotas(limits)
                .admit_retained(&publication, &Owner::NOBODY)
                .is_ok()
        };
        assert!(admits(&by_count) && admits(&by_count) && !admits(&by_count));
        tokio::time::advance(FRESH).await;
        assert!(admits(&by_bytes) && !admits(&by_bytes));
    }

    #[tokio::test]
    async fn owners_are_counted_separately() {
        let (_files, node) = node().await;
        tokio::time::pause();
        let owner = |name: &str, messages_max, bytes_max| Owner {
            name: name.to_owned(),
            messages_max,
            bytes_max,
            limit: Limited::RetainedPerUser,
            ..Owner::NOBODY
        };
        let publication =
            |topic: &str| Publication::new(TopicName::parse(topic.into()).unwrap(), Bytes::from_static(b"x"));
        let limits = Limits::default();
        let admits = |topic: &str, owner: &Owner| {
            node.storage_quotas(&limits)
                .admit_retained(&publication(topic), owner)
        };
        let (anna, bob) = (owner("user:anna", 2, 0), owner("user:bob", 0, 4));
        assert_eq!([admits("a", &anna), admits("b", &anna)], [Ok(()), Ok(())]);
        assert_eq!(admits("c", &anna), Err(Limited::RetainedPerUser));
        assert_eq!([admits("a", &bob), admits("b", &bob)], [Ok(()), Ok(())]);
        assert_eq!(admits("c", &bob), Err(Limited::RetainedPerUser));
        assert_eq!(admits("c", &owner("user:carl", 0, 0)), Ok(()));
        // None of the messages was stored, so the next count finds none.
        tokio::time::advance(FRESH).await;
        assert_eq!(admits("c", &anna), Ok(()));
    }
}
