//! Tests of the ledger: turns, returned loans, keys, and changes of the leader.

use super::*;

const NONE: [u64; 0] = [];

fn everyone() -> Vec<u32> {
    vec![key_of("a"), key_of("b")]
}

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

fn add(ledger: &mut Ledger, offsets: std::ops::Range<u64>, keys: u32) {
    for offset in offsets {
        let record = StreamRecord {
            topic_key: offset as u32 % keys,
            ..StreamRecord::default()
        };
        ledger.add(offset, &record, None);
    }
}

fn take(ledger: &mut Ledger, id: &MemberId) -> Vec<u64> {
    assert_eq!(ledger.assign(everyone), NONE);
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
    let claims = ledger.claims_from(4);
    assert_eq!((&claims[0].0, claims[0].1.first()), (&holder, Some(7)));
}

#[test]
fn a_declined_message_is_dropped_only_if_no_member_is_left_to_take_it() {
    let mut ledger = Ledger::default();
    let first = report(&mut ledger, request("a", 1, 1, &[]), &[]);
    add(&mut ledger, 0..1, 1);
    let declines = |client| Borrow {
        declined: vec![0],
        ..request(client, 2, 1, &[])
    };
    assert_eq!(take(&mut ledger, &first), [0]);
    report(&mut ledger, declines("a"), &[]);
    assert_eq!(take(&mut ledger, &first), NONE);
    let second = report(&mut ledger, request("b", 1, 1, &[]), &[]);
    assert_eq!(take(&mut ledger, &second), [0]);
    ledger.remove(&second);
    assert_eq!(take(&mut ledger, &first), NONE);
    report(&mut ledger, request("b", 1, 1, &[]), &[]);
    assert_eq!(take(&mut ledger, &second), [0]);
    report(&mut ledger, declines("b"), &[]);
    assert_eq!(ledger.assign(everyone), [0]);
}
