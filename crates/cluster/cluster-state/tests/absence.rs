//! The search for forgotten sessions.

use std::sync::Arc;

use cluster_proto::QueueRoom;

use crate::common::*;

const DAY_S: u64 = 86_400;

#[test]
fn forgotten_sessions_are_found_in_bounded_steps() {
    let mut shard = Shard::new();
    shard.skips_checks = true;
    shard.state.set_queue_room(QueueRoom::default());
    let leave = |shard: &mut Shard, client: &str| {
        let epoch = shard.subscriber(client, client, 1);
        shard.disconnect(client, epoch);
    };
    for number in 0..5000 {
        leave(&mut shard, &format!("old-{number}"));
    }
    shard.append(message("old-7", "a command", 1));
    shard.tick_after_s(2 * DAY_S);
    leave(&mut shard, "old-0");
    shard.connect("old-1");
    shard.tick_after_s(6 * DAY_S);

    let mut forgotten = Vec::new();
    let mut next = Some(Arc::from(""));
    while let Some(after) = next {
        let found;
        (found, next) = shard.state.forgotten_after(&after, shard.now_ms);
        assert!(found.len() <= 1000);
        forgotten.extend(found);
    }
    assert_eq!(forgotten.len(), 4998);
    let largest = forgotten.iter().max_by_key(|one| one.held.disk_bytes).unwrap();
    assert_eq!((&*largest.client, largest.away_ms), ("old-7", 8 * DAY_S * 1000));
    let absences = ["old-0", "old-1", "unknown"].map(|client| shard.state.absence_ms(client, shard.now_ms));
    assert_eq!(absences, [6 * DAY_S * 1000, 0, 0]);
}
