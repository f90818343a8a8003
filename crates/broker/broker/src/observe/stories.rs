//! The last connections of each client that have ended on this node, in bounded memory.
//!
//! Each client keeps only a few, so one that reconnects in a loop displaces nobody. Connections
//! that ended with DISCONNECT have their own space, so scripts with random ids displace no
//! failures.

use std::net::SocketAddr;
use std::sync::Arc;

use cluster::proto::{DisconnectReason, LastDisconnect, PastConnection, Story};
use cluster::{Epoch, NodeId};
use hash_maps::HashMap;
use parking_lot::Mutex;

use super::refusals::beginning;

/// Connections of one client that a story has.
pub const STORY_CONNECTIONS: usize = 5;
/// Clients are divided by hash, so that a growing or dropped table blocks only some of them.
const PARTS: usize = 16;
/// Stories take this part of the memory budget, within the bounds below.
const BUDGET_DIVISOR: u64 = 256;
const BYTES_MIN: u64 = 1 << 20;
const BYTES_MAX: u64 = 64 << 20;
/// The memory for a client besides its id: its slot in a half empty table, and allocations.
const CLIENT_BYTES: usize = 96;

/// A connection that has ended.
pub(crate) struct Ended {
    pub(crate) node: NodeId,
    pub(crate) epoch: Epoch,
    pub(crate) user: Box<str>,
    pub(crate) ending: LastDisconnect,
    /// The start, address and listener. Unknown if the connection was on a node that has failed.
    pub(crate) origin: Option<(u64, SocketAddr, Arc<str>)>,
}

pub(crate) struct Stories {
    /// For each part of the clients: their orderly ends, and all others.
    parts: [[Mutex<Generations>; 2]; PARTS],
}

/// When the young generation is full, the old one is forgotten.
struct Generations {
    young: Generation,
    old: Generation,
}

#[derive(Default)]
struct Generation {
    clients: HashMap<Box<str>, Vec<Ended>>,
    bytes: usize,
    since_ms: u64,
}

impl Ended {
    /// The form of a user name that a story keeps: short, and without tokens.
    pub(crate) fn user(name: &str) -> Box<str> {
        beginning(&cluster::shown_user(name)).into()
    }

    fn bytes(&self) -> usize {
        size_of::<Self>() + self.user.len()
    }

    fn encode(&self) -> PastConnection {
        let origin = self.origin.as_ref();
        PastConnection {
            node: self.node.0,
            epoch: self.epoch.0,
            user: self.user.to_string(),
            ending: Some(self.ending),
            began_ms: origin.map(|(began_ms, ..)| *began_ms),
            address: origin.map_or_else(String::new, |(_, address, _)| address.to_string()),
            listener: origin.map_or_else(String::new, |(.., listener)| listener.to_string()),
        }
    }
}

impl Stories {
    pub(crate) fn new(now_ms: u64) -> Self {
        let generations = |_| {
            Mutex::new(Generations {
                young: Generation::since(now_ms),
                old: Generation::since(now_ms),
            })
        };
        Self {
            parts: std::array::from_fn(|_| std::array::from_fn(generations)),
        }
    }

    pub(crate) fn note(&self, client: &str, ended: Ended, memory_budget: u64) {
        let bytes_max = (memory_budget / BUDGET_DIVISOR).clamp(BYTES_MIN, BYTES_MAX) as usize;
        let now_ms = ended.ending.at_ms;
        let is_failure = ended.ending.reason() != DisconnectReason::ClientDisconnect;
        let mut generations = self.part_of(client)[usize::from(is_failure)].lock();
        generations.add(client, ended);
        if generations.young.bytes > bytes_max / (4 * PARTS) {
            let full = std::mem::replace(&mut generations.young, Generation::since(now_ms));
            let forgotten = std::mem::replace(&mut generations.old, full);
            // Freeing it takes a moment, so the lock goes first.
            drop(generations);
            drop(forgotten);
        }
    }

    pub(crate) fn of(&self, client: &str) -> Story {
        let mut story = Story::default();
        for generations in self.part_of(client) {
            let Generations { young, old } = &*generations.lock();
            let known = young.clients.get(client).or_else(|| old.clients.get(client));
            story
                .connections
                .extend(known.into_iter().flatten().map(Ended::encode));
            story.since_ms = story.since_ms.max(old.since_ms);
        }
        story
    }

    /// Forgets the clients whose ids begin with a prefix. Their bytes count until their generation
    /// ends.
    pub(crate) fn forget_prefix(&self, prefix: &str) {
        for generations in self.parts.iter().flatten() {
            let Generations { young, old } = &mut *generations.lock();
            for generation in [young, old] {
                generation.clients.retain(|client, _| !client.starts_with(prefix));
            }
        }
    }

    fn part_of(&self, client: &str) -> &[Mutex<Generations>; 2] {
        &self.parts[cluster::key_of(client) as usize % PARTS]
    }
}

impl Generation {
    fn since(since_ms: u64) -> Self {
        Self {
            since_ms,
            ..Self::default()
        }
    }
}

impl Generations {
    fn add(&mut self, client: &str, ended: Ended) {
        let young = &mut self.young;
        let (client, mut connections) = young.clients.remove_entry(client).unwrap_or_else(|| {
            let earlier = self.old.clients.remove(client).unwrap_or_default();
            young.bytes += CLIENT_BYTES + client.len() + earlier.iter().map(Ended::bytes).sum::<usize>();
            (client.into(), earlier)
        });
        if connections.len() == STORY_CONNECTIONS {
            young.bytes -= connections.remove(0).bytes();
        }
        young.bytes += ended.bytes();
        connections.reserve_exact(1);
        connections.push(ended);
        young.clients.insert(client, connections);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(stories: &Stories, client: &str, at_ms: u64, reason: DisconnectReason) {
        let ended = Ended {
            node: NodeId(1),
            epoch: Epoch(at_ms),
            user: "".into(),
            ending: LastDisconnect {
                at_ms,
                reason: reason.into(),
                reason_code: None,
            },
            origin: None,
        };
        stories.note(client, ended, 0);
    }

    fn epochs(stories: &Stories, client: &str) -> Vec<u64> {
        stories
            .of(client)
            .connections
            .iter()
            .map(|one| one.epoch)
            .collect()
    }

    #[test]
    fn neither_a_loop_nor_scripts_displace_a_broken_connection() {
        let stories = Stories::new(0);
        note(&stories, "meter", 1, DisconnectReason::IoError);
        for at_ms in 0..50_000 {
            note(&stories, "loop", at_ms, DisconnectReason::IoError);
            note(
                &stories,
                &format!("script-{at_ms}"),
                at_ms,
                DisconnectReason::ClientDisconnect,
            );
        }
        assert_eq!(epochs(&stories, "meter"), [1]);
        assert_eq!(epochs(&stories, "loop"), Vec::from_iter(49_995..50_000));
    }

    #[test]
    fn a_story_is_complete_for_the_period_that_it_names_and_older_ones_are_forgotten() {
        let stories = Stories::new(0);
        for at_ms in 0..50_000 {
            note(&stories, &at_ms.to_string(), at_ms, DisconnectReason::IoError);
        }
        let mut kept = 0;
        for at_ms in 0..50_000_u64 {
            let story = stories.of(&at_ms.to_string());
            assert!(at_ms <= story.since_ms || story.connections.len() == 1, "{at_ms}");
            kept += story.connections.len();
        }
        assert!(
            kept > 1000 && kept * size_of::<Ended>() < BYTES_MIN as usize,
            "{kept}"
        );
    }
}
