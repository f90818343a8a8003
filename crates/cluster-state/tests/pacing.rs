//! Receipts and timers enter the outbox in limited numbers.

use cluster_proto::shard_command::Command;
use cluster_proto::{Connect, OutboxDone, Tracking};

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
