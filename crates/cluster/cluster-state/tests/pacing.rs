//! Receipts and timers enter the outbox in limited numbers.

use cluster_proto::shard_command::Command;
use cluster_proto::{Connect, OutboxDone, Timer, Tracking};
use cluster_state::shard::TenantKey;

use crate::common::{Shard, message, persistent, subscription, will};
use crate::receipts::tracked;
use crate::timers::{terms, timer};

const COUNT: u64 = 10_000;

#[test]
fn a_will_passes_a_flood_of_receipts_and_timers_which_stay_in_order() {
    let mut shard = Shard::new();
    let epoch = shard
        .connect_with(Connect {
            will: Some(will("will", 0)),
            queue_messages_max: COUNT,
            ..persistent("c")
        })
        .epoch;
    shard.subscribe("c", epoch, subscription("t", 1));
    shard.skips_checks = true;
    for number in 0..COUNT {
        let payload = number.to_string();
        shard.apply(tracked(message("t", &payload, 1), Tracking::Outcome));
        shard.apply(Command::SetTimer(timer(
            &payload,
            terms((COUNT - number).into(), 1),
        )));
    }
    shard.acknowledge("c", epoch, 0, COUNT - 1);
    shard.tick_after_s(1);
    shard.lose_connection("c", epoch);
    assert_eq!(shard.outbox().iter().position(|item| item == "will"), Some(512));
    assert_eq!(shard.state.totals().pending_receipts, COUNT);
    assert_eq!(
        shard.state.next_deadline_ms(),
        None,
        "a tick could not fire a timer"
    );

    let mut published = Vec::new();
    for round in 1..=70 {
        published.extend(shard.outbox().into_iter().take(300).filter(|item| item != "will"));
        shard.apply(Command::OutboxDone(OutboxDone {
            up_to: round * 300,
            ..OutboxDone::default()
        }));
        shard.save_part(2000);
        if round % 35 == 0 {
            shard.restart();
        }
    }
    let (receipts, timers): (Vec<_>, Vec<_>) = published.into_iter().partition(|item| item.starts_with('c'));
    assert!(
        receipts
            .into_iter()
            .eq((0..COUNT).map(|number| format!("c {number} Delivered")))
    );
    assert!(timers.into_iter().eq((0..COUNT).map(|number| number.to_string())));
    assert!(shard.bodies.is_empty());
}

/// A shard in which 1,000 receipts and timers of `acme` wait before three of each of `globex`. One
/// of those timers is from a back end without a tenant.
fn flooded() -> Shard {
    let mut shard = Shard::new();
    shard.skips_checks = true;
    for (tenant, count) in [("acme", 1000), ("globex", 3)] {
        let client = format!("{tenant}/c");
        let connect = Connect {
            queue_messages_max: count,
            ..persistent(&client)
        };
        let epoch = shard.connect_with(connect).epoch;
        shard.subscribe(&client, epoch, subscription(tenant, 1));
        for number in 0..count {
            shard.apply(tracked(
                message(tenant, &number.to_string(), 1),
                Tracking::Outcome,
            ));
            let mut terms = Timer {
                owner: format!("tenant:{tenant}"),
                ..terms((count * 10_000 + number).into(), 1)
            };
            if number == 1 {
                terms.owner = "user:billing".to_owned();
                terms.tenant_key = TenantKey::of(Some(tenant)).0;
            }
            shard.apply(Command::SetTimer(timer(&format!("{tenant} {number}"), terms)));
        }
        shard.acknowledge(&client, epoch, 0, count - 1);
    }
    shard.tick_after_s(1);
    shard
}

/// Publishes the outbox one message at a time, which makes the least room for a turn.
fn publish_all(mut shard: Shard, takes_turns: bool, restarts: bool) -> Vec<String> {
    let mut published = Vec::new();
    while let Some(first) = shard.outbox().into_iter().next() {
        published.push(first);
        shard.apply(Command::OutboxDone(OutboxDone {
            up_to: published.len() as u64,
            takes_turns,
            ..OutboxDone::default()
        }));
        if restarts && [1, 2, 3, 257, 258, 259].contains(&published.len()) {
            shard.restart();
        }
    }
    assert_eq!(shard.state.deferred_receipts().count(), 0);
    published
}

#[test]
fn tenants_take_turns_in_the_same_way_on_a_restarted_replica() {
    let shard = flooded();
    let mut deferred: Vec<_> = shard.state.deferred_receipts().map(|(_, count)| count).collect();
    deferred.sort_unstable();
    assert_eq!(deferred, [3, 1000 - 256]);

    let in_turns = publish_all(shard, true, false);
    assert_eq!(in_turns, publish_all(flooded(), true, true));
    let in_order = publish_all(flooded(), false, true);
    let last_of_globex = |items: &[String]| items.iter().rposition(|item| item.starts_with("globex"));
    assert!(last_of_globex(&in_turns) < Some(3 * 256 + 8));
    assert_eq!(last_of_globex(&in_order), Some(2005));
    for kind in ["acme ", "acme/", "globex ", "globex/"] {
        let is_of_kind = |item: &&String| item.starts_with(kind);
        let expected = in_order.iter().filter(is_of_kind);
        assert!(in_turns.iter().filter(is_of_kind).eq(expected), "{kind}");
    }
}
