//! Tests of the ledger: turns, returned and declined loans, keys, and changes of the leader.

use std::collections::BTreeSet;
use std::ops::Range;

use super::*;

const NONE: [u64; 0] = [];

fn request(client: &str, number: u64, credit: u32, held: &[u64]) -> Borrow {
    let offsets: Offsets = held.iter().copied().collect();
    Borrow {
        client: client.to_owned(),
        number,
        credit,
        held: offsets.encode(),
        ..Borrow::default()
    }
}

fn report(ledger: &mut Ledger, request: Borrow, finished: &[u64]) -> MemberId {
    let id = id_of(&request);
    ledger.report(&id, request, &finished.iter().copied().collect());
    id
}

fn record(offset: u64, keys: u32) -> StreamRecord {
    StreamRecord {
        topic_key: offset as u32 % keys,
        ..StreamRecord::default()
    }
}

fn add(ledger: &mut Ledger, offsets: Range<u64>, keys: u32) {
    let records: Vec<_> = offsets.clone().map(|offset| record(offset, keys)).collect();
    ledger.add(offsets.clone().zip(&records), offsets.end);
}

fn take(ledger: &mut Ledger, id: &MemberId) -> Vec<u64> {
    ledger.assign();
    let offsets = ledger.lendable(id);
    ledger.lend(id, &offsets.iter().copied().collect(), &Offsets::default());
    offsets
}

#[test]
fn members_get_messages_in_turn_while_they_have_credit() {
    let mut ledger = Ledger::default();
    let slow = report(&mut ledger, request("a", 1, 2, &[]), &[]);
    let fast = report(&mut ledger, request("b", 1, 5, &[]), &[]);
    add(&mut ledger, 0..10, 1);
    assert_eq!(take(&mut ledger, &slow), [0, 1]);
    assert_eq!(take(&mut ledger, &fast), [2, 3, 4, 5, 6]);
    assert!(!ledger.wants_more());
}

#[test]
fn a_hung_member_has_no_rate_and_the_oldest_message() {
    let mut ledger = Ledger::default();
    let hung = report(&mut ledger, request("hung", 1, 2, &[]), &[]);
    add(&mut ledger, 0..100, 1);
    take(&mut ledger, &hung);
    let mut finished = Vec::new();
    let mut facts = Vec::new();
    for second in 1..=20 {
        let busy = report(&mut ledger, request("busy", second, 2, &[]), &finished);
        let lent = take(&mut ledger, &busy);
        facts = ledger.compact_and_count_loans(&finished.iter().copied().collect(), second * 1000);
        finished.extend(lent);
    }
    let shown = facts
        .iter()
        .map(|one| (&*one.client, one.finished_per_second, one.oldest_lent_ms));
    assert_eq!(
        Vec::from_iter(shown),
        [("busy", 2.0, 20_000), ("hung", 0.0, 1000)]
    );
}

#[test]
fn messages_of_a_lost_answer_are_lent_again_first() {
    let mut ledger = Ledger::default();
    let id = report(&mut ledger, request("a", 1, 3, &[]), &[]);
    add(&mut ledger, 0..10, 1);
    assert_eq!(take(&mut ledger, &id), [0, 1, 2]);
    report(&mut ledger, request("a", 2, 3, &[1]), &[0]);
    assert_eq!(take(&mut ledger, &id), [2, 3, 4]);
}

#[test]
fn a_key_moves_when_its_earlier_messages_are_finished() {
    let mut ledger = Ledger::new(ShareStrategy::HashTopic);
    let old = report(&mut ledger, request("a", 1, 100, &[]), &[]);
    add(&mut ledger, 0..20, 20);
    let held = take(&mut ledger, &old);
    let new = report(&mut ledger, request("b", 1, 100, &[]), &[]);
    add(&mut ledger, 20..40, 20);
    assert_eq!(take(&mut ledger, &new), NONE);
    report(&mut ledger, request("a", 2, 100, &[]), &held);
    let (moved, stayed) = (take(&mut ledger, &new), take(&mut ledger, &old));
    assert!(!moved.is_empty() && !stayed.is_empty());
    assert_eq!(moved.len() + stayed.len(), 20);
}

#[test]
fn a_new_connection_waits_for_the_loans_of_the_previous_one() {
    let mut ledger = Ledger::default();
    let old = report(&mut ledger, request("a", 1, 2, &[]), &[]);
    add(&mut ledger, 0..4, 1);
    assert_eq!(take(&mut ledger, &old), [0, 1]);
    let new = report(
        &mut ledger,
        Borrow {
            epoch: 1,
            ..request("a", 1, 9, &[])
        },
        &[],
    );
    assert_eq!(take(&mut ledger, &new), NONE);
    ledger.remove(&old);
    assert_eq!(take(&mut ledger, &new), [0, 1, 2, 3]);
}

#[test]
fn a_member_keeps_the_loans_of_an_earlier_leader() {
    let mut ledger = Ledger::default();
    add(&mut ledger, 0..4, 1);
    let holder = report(&mut ledger, request("a", 1, 0, &[1, 2, 7]), &[]);
    let other = report(&mut ledger, request("b", 1, 9, &[]), &[]);
    assert_eq!(take(&mut ledger, &other), [0, 3]);
    add(&mut ledger, 4..9, 1);
    assert_eq!(take(&mut ledger, &other), [4, 5, 6, 8]);
    ledger.remove(&holder);
    assert_eq!(take(&mut ledger, &other), [1, 2, 7]);
}

#[test]
fn a_decline_counts_for_one_connection_and_one_version_of_its_rules() {
    let mut ledger = Ledger::default();
    let id = report(&mut ledger, request("a", 1, 1, &[]), &[]);
    add(&mut ledger, 0..2, 1);
    let after = |number, rules_version, declined: &[u64]| Borrow {
        rules_version,
        declined: declined.to_vec(),
        ..request("a", number, 1, &[])
    };
    assert_eq!(take(&mut ledger, &id), [0]);
    report(&mut ledger, after(2, 0, &[0]), &[]);
    assert_eq!(take(&mut ledger, &id), [1]);
    report(&mut ledger, after(3, 0, &[]), &[1]);
    assert_eq!(take(&mut ledger, &id), NONE);
    report(&mut ledger, after(4, 1, &[]), &[1]);
    assert_eq!(take(&mut ledger, &id), [0]);
    report(&mut ledger, after(5, 1, &[0]), &[1]);
    ledger.remove(&id);
    report(&mut ledger, after(1, 1, &[]), &[1]);
    assert_eq!(take(&mut ledger, &id), [0]);
}

/// A partition with its lender and members. A member declines the multiples of its number.
struct Model {
    ledger: Ledger,
    end: u64,
    finished: Offsets,
    held: BTreeMap<u64, Vec<u64>>,
    ever_declined: BTreeSet<u64>,
}

const KEYS: u32 = 7;

impl Model {
    /// A member finishes its first `done` messages, and asks for more.
    fn step(&mut self, member: u64, done: usize, credit: u32) {
        let held = self.held.entry(member).or_default();
        let declined: Vec<u64> = held
            .extract_if(.., |offset| offset.is_multiple_of(member))
            .collect();
        self.ever_declined.extend(&declined);
        self.finished
            .extend(&held.drain(..done.min(held.len())).collect());
        let request = Borrow {
            declined,
            ..request(&member.to_string(), 1, credit, held)
        };
        let id = id_of(&request);
        self.ledger.report(&id, request, &self.finished);
        self.ledger.assign();
        while self.ledger.wants_more() && self.ledger.read_to() < self.end {
            let page = self.ledger.read_to()..self.end.min(self.ledger.read_to() + 512);
            let unfinished = page.clone().filter(|offset| !self.finished.contains(*offset));
            let records: Vec<_> = unfinished.map(|offset| (offset, record(offset, KEYS))).collect();
            self.ledger
                .add(records.iter().map(|(offset, record)| (*offset, record)), page.end);
            self.ledger.assign();
        }
        let lent = take(&mut self.ledger, &id);
        self.held.entry(member).or_default().extend(lent);
        self.ledger.compact_and_count_loans(&self.finished, 0);
    }

    fn leave(&mut self, member: u64) {
        self.held.remove(&member);
        self.ledger
            .remove(&id_of(&request(&member.to_string(), 0, 0, &[])));
    }

    /// Each unfinished message has at most one holder. With keys, it also holds all earlier
    /// unfinished ones of that key, except declined ones.
    fn check(&self) {
        let all: Vec<u64> = self.held.values().flatten().copied().collect();
        assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), all.len(), "lent twice");
        assert!(!all.iter().any(|offset| self.finished.contains(*offset)));
        for held in self.held.values().filter(|_| self.ledger.is_keyed()) {
            for offset in held {
                for earlier in (offset % u64::from(KEYS)..*offset).step_by(KEYS as usize) {
                    let may_pass = self.finished.contains(earlier) || self.ever_declined.contains(&earlier);
                    assert!(
                        may_pass || held.contains(&earlier),
                        "{offset} overtakes {earlier}"
                    );
                }
            }
        }
    }
}

fn model(strategy: ShareStrategy, end: u64) -> Model {
    Model {
        ledger: Ledger::new(strategy),
        end,
        finished: Offsets::default(),
        held: BTreeMap::new(),
        ever_declined: BTreeSet::new(),
    }
}

#[test]
fn members_that_come_go_and_decline_lose_nothing_and_keep_the_order_of_keys() {
    for strategy in [
        ShareStrategy::RoundRobin,
        ShareStrategy::HashTopic,
        ShareStrategy::Sticky,
    ] {
        for seed in 0..40 {
            let mut model = model(strategy, 1);
            model.finished.add(0);
            for step in 0..300 {
                let dice = rank(seed, step);
                let member = [2, 3, 4, 6][(dice % 4) as usize];
                model.end += dice >> 8 & 3;
                match (dice >> 16) % 20 {
                    0 => model.leave(member),
                    _ => model.step(member, (dice >> 24 & 7) as usize, (dice >> 32 & 7) as u32),
                }
                model.check();
            }
            // Only what the present members have declined is left, and a further member gets that.
            for (members, left) in [(&[2, 3, 4, 6][..], 12), (&[2, 3, 4, 6, u64::MAX], u64::MAX)] {
                for _ in 0..500 {
                    members.iter().for_each(|member| model.step(*member, 99, 20));
                }
                let is_right = |offset: u64| model.finished.contains(offset) || offset.is_multiple_of(left);
                assert!((0..model.end).all(is_right), "{strategy:?}, seed {seed}");
            }
        }
    }
}

#[test]
fn more_declined_messages_than_the_ledger_has_entries_hold_up_no_others() {
    for strategy in [ShareStrategy::RoundRobin, ShareStrategy::HashTopic] {
        let mut model = model(strategy, ENTRIES_MAX as u64 + 5000);
        while (model.ever_declined.len() as u64) < model.end {
            let before = model.ever_declined.len() + model.held.values().flatten().count();
            model.step(1, 0, 2000);
            let after = model.ever_declined.len() + model.held.values().flatten().count();
            assert!(
                after > before || after as u64 == model.end,
                "{strategy:?} stalls after {after}"
            );
        }
    }
}

#[test]
fn a_held_key_waits_alone_and_then_comes_in_order() {
    for strategy in [ShareStrategy::RoundRobin, ShareStrategy::HashTopic] {
        let mut ledger = Ledger::new(strategy);
        ledger.set_blocked_keys(BlockedKeys {
            keys: [0].into(),
            is_keyed_by_topic: true,
        });
        let id = report(&mut ledger, request("a", 1, 100, &[]), &[]);
        add(&mut ledger, 0..4, 2);
        assert_eq!(take(&mut ledger, &id), [1, 3]);
        ledger.set_blocked_keys(BlockedKeys::default());
        add(&mut ledger, 4..6, 2);
        assert_eq!(take(&mut ledger, &id), [0, 2, 4, 5]);
        assert_eq!(ledger.overtakable().len(), if ledger.is_keyed() { 0 } else { 6 });
    }
}

/// The members that an action has visited. Each visit renews `shares_client_id`, so a wrong value
/// shows which members were left alone.
fn visited_by(ledger: &mut Ledger, action: impl FnOnce(&mut Ledger)) -> usize {
    for member in ledger.members.values_mut() {
        member.shares_client_id = true;
    }
    action(ledger);
    let members = ledger.members.values();
    members.filter(|member| !member.shares_client_id).count()
}

#[test]
fn a_join_and_a_leave_visit_no_other_member() {
    for strategy in [ShareStrategy::RoundRobin, ShareStrategy::HashTopic] {
        for is_qos_0 in [false, true] {
            let first_request = |client: &str| Borrow {
                is_qos_0,
                ..request(client, 1, 1, &[])
            };
            let mut ledger = Ledger::new(strategy);
            for number in 0..100 {
                report(&mut ledger, first_request(&number.to_string()), &[]);
            }
            let join = |ledger: &mut Ledger| _ = report(ledger, first_request("5a"), &[]);
            assert_eq!(visited_by(&mut ledger, join), 1);
            let leave = |ledger: &mut Ledger| ledger.remove(&id_of(&first_request("7")));
            assert_eq!(visited_by(&mut ledger, leave), 0);
        }
    }
}

#[test]
fn members_with_qos_0_get_messages_only_while_no_member_has_a_window() {
    let mut ledger = Ledger::default();
    let without_window = Borrow {
        is_qos_0: true,
        ..request("a", 1, 9, &[])
    };
    let qos_0 = report(&mut ledger, without_window, &[]);
    add(&mut ledger, 0..1, 1);
    assert_eq!(take(&mut ledger, &qos_0), [0]);
    let qos_1 = report(&mut ledger, request("b", 1, 0, &[]), &[]);
    add(&mut ledger, 1..2, 1);
    assert_eq!(take(&mut ledger, &qos_0), NONE);
    ledger.remove(&qos_1);
    assert_eq!(take(&mut ledger, &qos_0), [1]);
}

#[test]
fn the_order_of_joining_does_not_decide_the_member_of_a_key() {
    for clients in [["a", "b"], ["b", "a"]] {
        let mut ledger = Ledger::new(ShareStrategy::Sticky);
        for client in clients {
            report(&mut ledger, request(client, 1, 9, &[]), &[]);
        }
        add(&mut ledger, 0..2, 1);
        assert_eq!(take(&mut ledger, &id_of(&request("a", 1, 0, &[]))), [0, 1]);
    }
}
