//! Keys that encrypt TLS session tickets. All nodes share them, so that a client can resume its
//! session on any node.
//!
//! The keys exist only in memory, and pass from node to node outside the Raft logs. A disk, a
//! snapshot or a backup thus never helps to decrypt recorded connections. No node is in charge: one
//! that needs a fresh key creates it, and all use the newest that they know.

mod sharing;

use std::fmt;
use std::time::Duration;

use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use cluster_proto::{ShareTicketKeys, TicketKey};
use parking_lot::RwLock;
use tokio::sync::Notify;

pub(crate) use sharing::KeySharing;

/// Time for which a key encrypts new tickets.
const ROTATION_MS: u64 = 3_600_000;
/// Age at which a key is dropped: its last ticket has expired by then.
const KEY_LIFETIME_MS: u64 = ROTATION_MS + TicketKeys::TICKET_LIFETIME.as_millis() as u64;
/// Keys that a node keeps; beyond that the oldest are dropped. Usually there are 25, but several
/// nodes may create one at the same moment.
const KEYS_MAX: usize = 256;

/// The keys for TLS session tickets that this node knows.
#[derive(Default)]
pub struct TicketKeys {
    ring: RwLock<KeyRing>,
    created: Notify,
}

#[derive(Default)]
struct KeyRing {
    /// The keys, oldest first.
    keys: Vec<Key>,
    /// The number of retired nodes when these keys were created.
    retired_nodes: u64,
    /// A counter that grows with each added key.
    version: u64,
}

struct Key {
    shared: TicketKey,
    cipher: RandomizedNonceKey,
}

impl TicketKeys {
    /// Time for which a ticket can be decrypted at least.
    pub const TICKET_LIFETIME: Duration = Duration::from_secs(24 * 3600);

    /// Encrypts a ticket. It can only be opened with the same `context`. `resumed_key` is the id of
    /// the key that opened the session's previous ticket.
    ///
    /// Returns `None` if the system has no random numbers, or that key was dropped during the
    /// handshake. The previous ticket may then be forged, and must not live on under a new key.
    pub fn seal(
        &self,
        context: &[u8],
        mut content: Vec<u8>,
        resumed_key: Option<u64>,
        now_ms: u64,
    ) -> Option<Vec<u8>> {
        if self.ring.read().current(now_ms).is_none() {
            self.rotate(now_ms)?;
        }
        let ring = self.ring.read();
        if resumed_key.is_some_and(|id| ring.find(id).is_none()) {
            return None;
        }
        let key = ring.current(now_ms)?;
        let sealed = key
            .cipher
            .seal_in_place_append_tag(Aad::from(context), &mut content);
        let nonce = sealed.ok()?;
        Some([&key.shared.id.to_be_bytes()[..], nonce.as_ref(), &content].concat())
    }

    /// Decrypts a ticket, and returns the id of its key and its content. Returns `None` if its key
    /// is unknown or expired, it was changed, or it has another `context`.
    pub fn open(&self, context: &[u8], ticket: &[u8], now_ms: u64) -> Option<(u64, Vec<u8>)> {
        let (id, rest) = ticket.split_first_chunk()?;
        let (nonce, sealed) = rest.split_first_chunk::<NONCE_LEN>()?;
        let ring = self.ring.read();
        let key = ring.find(u64::from_be_bytes(*id))?;
        if key.age_ms(now_ms) >= KEY_LIFETIME_MS {
            return None;
        }
        let mut content = sealed.to_vec();
        let opened = key
            .cipher
            .open_in_place(Nonce::from(nonce), Aad::from(context), &mut content);
        let length = opened.ok()?.len();
        content.truncate(length);
        Some((key.shared.id, content))
    }

    /// Creates a key, unless another thread just did.
    fn rotate(&self, now_ms: u64) -> Option<()> {
        let mut ring = self.ring.write();
        if ring.current(now_ms).is_none() {
            let mut id = [0; 8];
            let mut secret = vec![0; AES_256_GCM.key_len()];
            aws_lc_rs::rand::fill(&mut id).ok()?;
            aws_lc_rs::rand::fill(&mut secret).ok()?;
            ring.add(TicketKey {
                id: u64::from_be_bytes(id),
                created_ms: now_ms,
                secret: secret.into(),
            });
            self.created.notify_one();
        }
        Some(())
    }

    /// Drops expired keys, and all keys if another node was retired. That node knows them, and
    /// could forge a ticket for any client.
    fn prune(&self, retired_nodes: u64, now_ms: u64) {
        let mut ring = self.ring.write();
        if retired_nodes > ring.retired_nodes {
            ring.retired_nodes = retired_nodes;
            ring.keys.clear();
        }
        ring.keys.retain(|key| key.age_ms(now_ms) < KEY_LIFETIME_MS);
    }

    /// The message for other nodes, and a number that changes with each new key. Returns `None` if
    /// there are no keys.
    fn export(&self) -> Option<(u64, ShareTicketKeys)> {
        let ring = self.ring.read();
        let message = ShareTicketKeys {
            retired_nodes: ring.retired_nodes,
            keys: ring.keys.iter().map(|key| key.shared.clone()).collect(),
        };
        (!message.keys.is_empty()).then_some((ring.version, message))
    }

    /// Adds the keys of another node. Returns false if one of the two nodes has not learned yet
    /// that a node was retired.
    fn import(&self, message: ShareTicketKeys, now_ms: u64) -> bool {
        let mut ring = self.ring.write();
        if ring.retired_nodes != message.retired_nodes {
            return false;
        }
        for key in message.keys {
            if key.created_ms.abs_diff(now_ms) < KEY_LIFETIME_MS && ring.find(key.id).is_none() {
                ring.add(key);
            }
        }
        true
    }
}

impl fmt::Debug for TicketKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ticket keys", self.ring.read().keys.len())
    }
}

impl KeyRing {
    /// The key for new tickets.
    fn current(&self, now_ms: u64) -> Option<&Key> {
        self.keys.iter().rfind(|key| key.age_ms(now_ms) < ROTATION_MS)
    }

    fn find(&self, id: u64) -> Option<&Key> {
        self.keys.iter().rfind(|key| key.shared.id == id)
    }

    fn add(&mut self, mut shared: TicketKey) {
        let Ok(cipher) = RandomizedNonceKey::new(&AES_256_GCM, &shared.secret) else {
            return;
        };
        // The secret may be a slice of a large receive buffer.
        shared.secret = shared.secret.to_vec().into();
        let order = |key: &TicketKey| (key.created_ms, key.id);
        let position = self
            .keys
            .partition_point(|key| order(&key.shared) < order(&shared));
        self.keys.insert(position, Key { shared, cipher });
        if self.keys.len() > KEYS_MAX {
            self.keys.remove(0);
        }
        self.version += 1;
    }
}

impl Key {
    /// The key's age. It counts in both directions, so that a key also ends if the clock is set
    /// back.
    fn age_ms(&self, now_ms: u64) -> u64 {
        self.shared.created_ms.abs_diff(now_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;

    fn ticket(keys: &TicketKeys, now_ms: u64) -> Vec<u8> {
        keys.seal(b"mqtts", b"session".to_vec(), None, now_ms).unwrap()
    }

    fn opens(keys: &TicketKeys, ticket: &[u8], now_ms: u64) -> bool {
        keys.open(b"mqtts", ticket, now_ms)
            .is_some_and(|(_, content)| content == b"session")
    }

    fn share(from: &TicketKeys, to: &TicketKeys) -> bool {
        to.import(from.export().unwrap().1, NOW_MS)
    }

    #[test]
    fn a_ticket_opens_only_unchanged_and_in_its_context() {
        let keys = TicketKeys::default();
        let ticket = ticket(&keys, NOW_MS);
        assert!(opens(&keys, &ticket, NOW_MS));
        assert_eq!(keys.open(b"wss", &ticket, NOW_MS), None);
        for position in 0..ticket.len() {
            let mut changed = ticket.clone();
            changed[position] ^= 1;
            assert_eq!(keys.open(b"mqtts", &changed, NOW_MS), None, "{position}");
            assert_eq!(
                keys.open(b"mqtts", &ticket[..position], NOW_MS),
                None,
                "{position}"
            );
        }
    }

    #[test]
    fn keys_rotate_and_are_dropped_after_their_last_ticket() {
        let keys = TicketKeys::default();
        let first = ticket(&keys, NOW_MS);
        let last = ticket(&keys, NOW_MS + ROTATION_MS - 1);
        let next = ticket(&keys, NOW_MS + ROTATION_MS);
        assert_eq!(first[..8], last[..8]);
        assert_ne!(first[..8], next[..8]);
        let end_ms = NOW_MS + KEY_LIFETIME_MS;
        assert!(opens(&keys, &last, end_ms - 1));
        assert!(!opens(&keys, &last, end_ms));
        keys.prune(0, end_ms);
        assert!(!opens(&keys, &last, NOW_MS), "the key is gone");
        assert!(opens(&keys, &next, end_ms));
    }

    #[test]
    fn nodes_that_create_keys_at_once_agree_on_one_and_open_all_tickets() {
        let (one, other) = (TicketKeys::default(), TicketKeys::default());
        let (of_one, of_other) = (ticket(&one, NOW_MS), ticket(&other, NOW_MS));
        assert!(!opens(&other, &of_one, NOW_MS));
        assert!(share(&one, &other) && share(&other, &one));
        assert!(opens(&other, &of_one, NOW_MS) && opens(&one, &of_other, NOW_MS));
        assert_eq!(ticket(&one, NOW_MS)[..8], ticket(&other, NOW_MS)[..8]);
        let version = one.export().unwrap().0;
        assert!(share(&other, &one));
        assert_eq!(one.export().unwrap().0, version, "known keys are not sent on");
    }

    #[test]
    fn keys_that_a_retired_node_knows_do_not_come_back() {
        let (ahead, behind) = (TicketKeys::default(), TicketKeys::default());
        let old = ticket(&ahead, NOW_MS);
        assert!(share(&ahead, &behind));
        ahead.prune(1, NOW_MS);
        assert!(!share(&behind, &ahead));
        assert!(!opens(&ahead, &old, NOW_MS));
        let new = ticket(&ahead, NOW_MS);
        assert!(!share(&ahead, &behind), "it would pass them to the retired node");
        behind.prune(1, NOW_MS);
        assert!(share(&ahead, &behind) && opens(&behind, &new, NOW_MS));
    }

    #[test]
    fn a_handshake_during_a_retirement_does_not_renew_its_ticket() {
        let keys = TicketKeys::default();
        let (key, content) = keys.open(b"mqtts", &ticket(&keys, NOW_MS), NOW_MS).unwrap();
        let renew = || keys.seal(b"mqtts", content.clone(), Some(key), NOW_MS + ROTATION_MS);
        assert!(renew().is_some());
        keys.prune(1, NOW_MS);
        assert_eq!(renew(), None);
    }

    #[test]
    fn the_oldest_keys_are_dropped_at_the_limit() {
        let keys = TicketKeys::default();
        let tickets = (0..=KEYS_MAX as u64).map(|number| {
            let creator = TicketKeys::default();
            let ticket = ticket(&creator, NOW_MS + number);
            assert!(share(&creator, &keys));
            ticket
        });
        let tickets: Vec<_> = tickets.collect();
        assert!(!opens(&keys, &tickets[0], NOW_MS));
        assert!(tickets[1..].iter().all(|ticket| opens(&keys, ticket, NOW_MS)));
    }
}
