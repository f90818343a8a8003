//! Idempotency keys: the message of a key enters the outbox once in a day.

use cluster_proto::shard_command::Command;
use cluster_proto::shard_response::Response;
use cluster_proto::{ForgetKeys, KeyRecord, PublishOnce, rejected::Reason};
use cluster_state::placement::hash_of;

use crate::common::{Shard, message, reason};

const DAY_S: u64 = 24 * 3600;

/// The command of a sender that may have two keys. The payload is also the message's id.
pub(crate) fn keyed(tenant: &str, sender: u8, key: u8, payload: &str) -> Command {
    let key = [&hash_of(tenant).to_be_bytes()[..], &[sender; 8], &[key; 16]].concat();
    Command::PublishOnce(PublishOnce {
        key: key.into(),
        record: Some(Box::new(KeyRecord {
            id: payload.to_owned(),
            ..KeyRecord::default()
        })),
        publication: Some(message("t", payload, 1)),
        user: "ida".to_owned(),
        keys_max: 2,
    })
}

fn id_in(response: Response) -> String {
    match response {
        Response::Key(record) => record.id,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_key_gives_its_first_answer_for_a_day_and_across_restarts() {
    let mut shard = Shard::new();
    let first = shard.apply(keyed("", 1, 1, "first"));
    assert_eq!(shard.apply(keyed("", 1, 1, "second")), first);
    assert_eq!(shard.drain_outbox(), ["first"]);
    shard.tick_after_s(DAY_S);
    shard.restart();
    assert_eq!(shard.apply(keyed("", 1, 1, "third")), first);
    assert!(shard.drain_outbox().is_empty() && shard.bodies.is_empty());

    assert!(
        shard
            .state
            .next_deadline_ms()
            .is_some_and(|due_ms| due_ms <= shard.now_ms + 60_000)
    );
    shard.tick_after_s(60);
    shard.restart();
    assert_eq!(shard.state.next_deadline_ms(), None);
    assert_eq!(shard.state.footprint().keys.memory_bytes, 0);
    assert_eq!(id_in(shard.apply(keyed("", 1, 1, "fourth"))), "fourth");
}

#[test]
fn a_sender_without_room_for_keys_keeps_its_old_ones_and_hinders_nobody() {
    let mut shard = Shard::new();
    shard.apply(keyed("", 1, 1, "a"));
    shard.apply(keyed("", 1, 2, "b"));
    shard.restart();
    assert_eq!(
        reason(&shard.apply(keyed("", 1, 3, "c"))),
        Some(Reason::QueueFull)
    );
    assert_eq!(id_in(shard.apply(keyed("", 1, 1, "d"))), "a");
    shard.apply(keyed("", 2, 1, "e"));
    assert_eq!(shard.drain_outbox(), ["a", "b", "e"]);
}

#[test]
fn keys_count_for_their_tenant_and_leave_with_it() {
    let mut shard = Shard::new();
    for tenant in ["acme", "globex", ""] {
        shard.apply(keyed(tenant, 1, 1, "old"));
    }
    shard.drain_outbox();
    assert_eq!(shard.state.stored_of("acme", &[]).bytes, 250);
    let tenant = "acme".to_owned();
    shard.apply(Command::ForgetKeys(ForgetKeys { tenant }));
    shard.restart();
    assert_eq!(shard.state.stored_of("acme", &[]).bytes, 0);
    let ids = ["acme", "globex", ""].map(|tenant| id_in(shard.apply(keyed(tenant, 1, 1, "new"))));
    assert_eq!(ids, ["new", "old", "old"]);
}

#[test]
fn a_backup_has_a_key_only_after_its_message_has_left_the_outbox() {
    let mut shard = Shard::new();
    shard.apply(keyed("", 1, 1, "a"));
    shard.apply(keyed("", 1, 2, "b"));
    assert!(shard.state.key_copies(&[], 9).is_empty());
    shard.drain_outbox();
    let keys = shard.state.key_copies(&[], 9);
    assert_eq!(keys.len(), 2);
    assert_eq!(shard.state.key_copies(&[], 1), keys[..1]);
    assert_eq!(shard.state.key_copies(&keys[0].key, 9), keys[1..]);
}
