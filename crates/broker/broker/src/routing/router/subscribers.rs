//! The subscribers of one filter: a single device, a few applications, or a whole fleet.

use std::collections::BTreeMap;

use mqtt_codec::QoS;

use super::Subscriber;

/// The maximum length of `Subscribers::Few`, in which each change moves the later entries.
pub(super) const FEW_MAX: usize = 256;

/// Subscribers by the id of their connection.
pub(super) type ByConnection = BTreeMap<u64, Subscriber>;

#[derive(Debug)]
pub(super) enum Subscribers {
    One(Subscriber),
    /// Sorted by the connection's id.
    Few(Vec<Subscriber>),
    Many(Box<Fleet>),
}

const _: () = assert!(size_of::<Subscribers>() == size_of::<Subscriber>());

/// Many subscribers, divided so that routing a message above QoS 0 can skip the queued ones.
#[derive(Default, Debug)]
pub(super) struct Fleet {
    direct: ByConnection,
    /// The subscribers that get all messages above QoS 0 from their sessions' queues in shards.
    queued: ByConnection,
}

impl Fleet {
    fn insert(&mut self, subscriber: Subscriber) {
        let is_queued =
            subscriber.persistent && subscriber.grant.qos > QoS::AtMostOnce && subscriber.own_grant.is_none();
        let part = if is_queued {
            &mut self.queued
        } else {
            &mut self.direct
        };
        part.insert(subscriber.mailbox.id, subscriber);
    }
}

impl Default for Subscribers {
    fn default() -> Self {
        Self::Few(Vec::new())
    }
}

impl Subscribers {
    /// Adds or replaces a connection's subscription. Returns true if it is new.
    pub(super) fn insert(&mut self, subscriber: Subscriber) -> bool {
        let connection = subscriber.mailbox.id;
        let is_new = !self.remove(connection);
        if let Self::One(only) = self {
            *self = Self::Few(vec![only.clone()]);
        }
        match self {
            Self::Many(fleet) => fleet.insert(subscriber),
            Self::Few(few) if few.len() == FEW_MAX => {
                let mut fleet = Box::<Fleet>::default();
                few.drain(..).for_each(|known| fleet.insert(known));
                fleet.insert(subscriber);
                *self = Self::Many(fleet);
            }
            Self::Few(few) if !few.is_empty() => {
                let place = few.partition_point(|known| known.mailbox.id < connection);
                few.insert(place, subscriber);
            }
            _ => *self = Self::One(subscriber),
        }
        is_new
    }

    /// Removes a connection's subscription. Returns true if there was one.
    pub(super) fn remove(&mut self, connection: u64) -> bool {
        match self {
            Self::One(only) if only.mailbox.id != connection => false,
            Self::One(_) => {
                *self = Self::default();
                true
            }
            Self::Few(few) => {
                let Ok(place) = few.binary_search_by_key(&connection, |known| known.mailbox.id) else {
                    return false;
                };
                few.remove(place);
                if let [only] = few.as_slice() {
                    *self = Self::One(only.clone());
                }
                true
            }
            Self::Many(fleet) => {
                fleet.queued.remove(&connection).is_some() || fleet.direct.remove(&connection).is_some()
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.listed().next().is_none() && self.queued().is_none()
    }

    /// The subscribers that every route lists: all except `Fleet::queued`.
    pub(super) fn listed(&self) -> impl Iterator<Item = &Subscriber> {
        let (few, many) = match self {
            Self::One(only) => (std::slice::from_ref(only), Default::default()),
            Self::Few(few) => (few.as_slice(), Default::default()),
            Self::Many(fleet) => (Default::default(), fleet.direct.values()),
        };
        few.iter().chain(many)
    }

    /// Returns `Fleet::queued`, unless it is empty or this is no fleet.
    pub(super) fn queued(&self) -> Option<&ByConnection> {
        match self {
            Self::Many(fleet) if !fleet.queued.is_empty() => Some(&fleet.queued),
            _ => None,
        }
    }
}
