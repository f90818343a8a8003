//! Decides on a shard's leader which node may store and route the retained messages of a topic.
//!
//! A subscriber's last message equals the retained value only if messages are routed in the order
//! in which they are stored. So one party at a time does both. That is either this leader, with a
//! *turn*, or a publisher's node, with a *lock* that it renews. For example, if node B has locked
//! `a/b`, the leader's own message for `a/b` waits until that lock is released or expires.
//!
//! Invariants:
//! - All locks on a topic have the same owner.
//! - A lock never waits here. It is refused if another owner has locked one of its topics, or if
//!   a turn exists for one. So locks can neither block each other nor starve the leader.
//! - A turn does not wait for a lock of its own sender.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher;
use std::sync::Arc;

use cluster_proto::LockTopics;
use hash_maps::HashMap;
use hash_maps::fast::FixedState;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::base::times::{TOPIC_LOCK_RENEWAL, TOPIC_LOCK_TIME};

#[derive(Default)]
pub(super) struct TopicTurns {
    state: Mutex<State>,
    released: Notify,
    /// Signals the end of any turn or lock.
    ended: Notify,
}

#[derive(Default)]
struct State {
    /// The topics in use, by their hashes. Two with the same hash merely share their turns.
    topics: HashMap<u64, TopicUsers>,
    /// The claim and the expiry time of each lock, by its owner and number.
    locks: BTreeMap<(u64, u64), (Claim, Instant)>,
    /// The topic hashes of all claims, each with the number of its claim.
    claimed: BTreeSet<(u64, u64)>,
    last_claim: u64,
    swept_at: Option<Instant>,
}

/// The topic hashes of a turn or lock. Claims are numbered in the order in which they begin.
struct Claim {
    number: u64,
    keys: Vec<u64>,
}

#[derive(Default)]
struct TopicUsers {
    /// Number of messages that this leader routes, or that wait for their turn.
    messages: usize,
    /// Number of locks on the topic, which all belong to `owner`.
    locks: usize,
    owner: u64,
}

/// This node's place in the line for some topics. Drop it when its messages have arrived
/// everywhere.
pub struct TopicTurn {
    turns: Arc<TopicTurns>,
    claim: Claim,
}

/// A hash that stands for a client id or a topic while messages are kept in order.
pub fn name_hash(name: &str) -> u64 {
    FixedState::default().hash_one(name)
}

impl TopicTurns {
    pub(super) fn enter<'a>(self: &Arc<Self>, topics: impl Iterator<Item = &'a str>) -> TopicTurn {
        let keys: Vec<u64> = topics.map(name_hash).collect();
        let mut state = self.state.lock();
        for key in &keys {
            state.topics.entry(*key).or_default().messages += 1;
        }
        TopicTurn {
            turns: Arc::clone(self),
            claim: state.claim(keys),
        }
    }

    /// Waits for the end of the turns and locks that these topics have now. Later ones do not
    /// count, because a busy topic may never be without one.
    pub(super) async fn await_present(&self, topics: &[String]) {
        let last = self.state.lock().last_claim;
        for key in topics.iter().map(|topic| name_hash(topic)) {
            loop {
                let ended = self.ended.notified();
                if !self.state.lock().is_claimed(key, last) {
                    break;
                }
                ended.await;
            }
        }
    }

    /// Grants or renews a lock, or ends it if it names no topics. Returns false if it is refused.
    pub(super) fn try_lock(&self, request: &LockTopics) -> bool {
        let id = (request.owner, request.number);
        let end = Instant::now() + TOPIC_LOCK_TIME;
        let mut state = self.state.lock();
        if request.topics.is_empty() {
            if state.release_lock(id) {
                self.released.notify_waiters();
            }
            self.ended.notify_waiters();
            return true;
        }
        if let Some((_, expiry)) = state.locks.get_mut(&id) {
            *expiry = end;
            return true;
        }
        state.sweep();
        let keys: Vec<u64> = request.topics.iter().map(|topic| name_hash(topic)).collect();
        let mut used = keys.iter().filter_map(|key| state.topics.get(key));
        if used.any(|users| users.messages > 0 || users.owner != request.owner) {
            return false;
        }
        for key in &keys {
            let users = state.topics.entry(*key).or_default();
            users.locks += 1;
            users.owner = request.owner;
        }
        let claim = state.claim(keys);
        state.locks.insert(id, (claim, end));
        true
    }
}

impl State {
    fn claim(&mut self, keys: Vec<u64>) -> Claim {
        self.last_claim += 1;
        let number = self.last_claim;
        self.claimed.extend(keys.iter().map(|key| (*key, number)));
        Claim { number, keys }
    }

    /// Whether a topic has a claim with a number up to `last`.
    fn is_claimed(&mut self, key: u64, last: u64) -> bool {
        self.sweep();
        self.claimed.range((key, 0)..=(key, last)).next().is_some()
    }

    /// Removes a lock. Returns true if a turn waits for one of its topics.
    fn release_lock(&mut self, id: (u64, u64)) -> bool {
        let Some((claim, _)) = self.locks.remove(&id) else {
            return false;
        };
        let mut is_awaited = false;
        self.leave(&claim, |users| {
            users.locks -= 1;
            is_awaited |= users.messages > 0;
        });
        is_awaited
    }

    fn leave(&mut self, claim: &Claim, mut count_down: impl FnMut(&mut TopicUsers)) {
        for key in &claim.keys {
            self.claimed.remove(&(*key, claim.number));
            let Some(users) = self.topics.get_mut(key) else {
                continue;
            };
            count_down(users);
            if users.messages == 0 && users.locks == 0 {
                self.topics.remove(key);
            }
        }
    }

    /// Ends the locks of nodes that have fallen silent.
    fn sweep(&mut self) {
        let now = Instant::now();
        if self
            .swept_at
            .is_some_and(|swept_at| now < swept_at + TOPIC_LOCK_RENEWAL)
        {
            return;
        }
        self.swept_at = Some(now);
        let expired = self.locks.iter().filter(|(_, (_, end))| *end <= now);
        let expired: Vec<_> = expired.map(|(id, _)| *id).collect();
        for id in expired {
            self.release_lock(id);
        }
    }
}

impl TopicTurn {
    /// Whether no owner other than `sender` has a lock on the topics. No new one is granted while
    /// this value exists.
    pub fn has_come(&self, sender: Option<u64>) -> bool {
        let mut state = self.turns.state.lock();
        state.sweep();
        let is_open = |users: &TopicUsers| users.locks == 0 || Some(users.owner) == sender;
        self.claim.keys.iter().all(|key| is_open(&state.topics[key]))
    }

    /// Waits until the locks of other owners than `sender` are released, or have expired.
    pub async fn wait(&self, sender: Option<u64>) {
        loop {
            let released = self.turns.released.notified();
            if self.has_come(sender) {
                return;
            }
            // An expiry wakes nobody.
            let _ = timeout(TOPIC_LOCK_RENEWAL, released).await;
        }
    }
}

impl Drop for TopicTurn {
    fn drop(&mut self) {
        self.turns
            .state
            .lock()
            .leave(&self.claim, |users| users.messages -= 1);
        self.turns.ended.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(owner: u64, number: u64, topics: &str) -> LockTopics {
        let topics = topics.split_whitespace().map(str::to_owned).collect();
        LockTopics {
            owner,
            number,
            topics,
        }
    }

    #[test]
    fn a_topic_has_one_user_at_a_time_and_the_leader_is_not_starved() {
        let turns = Arc::<TopicTurns>::default();
        assert!(turns.try_lock(&request(1, 1, "a b")) && turns.try_lock(&request(1, 2, "b b")));
        assert!(!turns.try_lock(&request(2, 1, "c b")));
        let turn = turns.enter(["b", "c"].into_iter());
        assert!(!turns.try_lock(&request(1, 3, "b")));
        for number in [1, 2] {
            assert!(!turn.has_come(None));
            turns.try_lock(&request(1, number, ""));
        }
        assert!(turn.has_come(None));
        drop(turn);
        assert!(turns.state.lock().topics.is_empty());
    }

    #[test]
    fn the_owner_of_an_abandoned_lock_goes_ahead_of_those_that_wait_for_it() {
        let turns = Arc::<TopicTurns>::default();
        assert!(turns.try_lock(&request(1, 1, "a")));
        let other = turns.enter(["a"].into_iter());
        let repeat = turns.enter(["a"].into_iter());
        assert!(repeat.has_come(Some(1)));
        assert!(!other.has_come(None) && !other.has_come(Some(2)));
    }

    #[tokio::test]
    async fn a_reader_waits_only_for_the_earlier_users_of_its_topics() {
        use futures_util::FutureExt;

        let turns = Arc::<TopicTurns>::default();
        let topics = ["a".to_owned(), "b".to_owned()];
        let _other = turns.enter(["c"].into_iter());
        let earlier = turns.enter(["a"].into_iter());
        turns.try_lock(&request(1, 1, "b"));
        let mut waiting = Box::pin(turns.await_present(&topics));
        assert!((&mut waiting).now_or_never().is_none());

        let _later = turns.enter(["a"].into_iter());
        turns.try_lock(&request(1, 2, "b"));
        turns.try_lock(&request(1, 2, ""));
        drop(earlier);
        assert!((&mut waiting).now_or_never().is_none());

        turns.try_lock(&request(1, 1, ""));
        assert!(waiting.now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_lock_ends_unless_it_is_renewed() {
        let turns = Arc::<TopicTurns>::default();
        turns.try_lock(&request(1, 1, "a"));
        let turn = turns.enter(["a"].into_iter());
        for _ in 0..5 {
            assert!(timeout(TOPIC_LOCK_TIME / 2, turn.wait(None)).await.is_err());
            assert!(turns.try_lock(&request(1, 1, "a")));
        }
        assert!(
            timeout(TOPIC_LOCK_TIME + 2 * TOPIC_LOCK_RENEWAL, turn.wait(None))
                .await
                .is_ok()
        );
    }
}
