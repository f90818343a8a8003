//! Each cancellation keeps the repeats of its command out of the queues for 24 hours.

use cluster_proto::shard_command::Command;
use cluster_proto::{Append, Bar, CancelDeliveries};
use cluster_state::placement::hash_of;
use cluster_state::protocol;

use crate::common::{Shard, message};

const HOUR_MS: u64 = 3_600_000;
const COMMAND: u64 = 7;

fn cancel(shard: &mut Shard) {
    shard.apply(Command::CancelDeliveries(CancelDeliveries {
        queues: Vec::new(),
        bar: Some(Bar {
            command: COMMAND,
            receivers: hash_of("door"),
            until_ms: 0,
        }),
    }));
}

/// Cancels twice. Returns the hours after the second time in which repeats are kept out.
fn barred_hours(protocol: u32, hours_between: u64) -> usize {
    let mut shard = Shard {
        protocol,
        ..Shard::new()
    };
    shard.subscriber("door", "open", 1);
    cancel(&mut shard);
    shard.now_ms += hours_between * HOUR_MS;
    cancel(&mut shard);
    let is_barred = |_: &u32| {
        let (sessions, _) = shard.append_with(Append {
            publication: Some(message("open", "now", 1)),
            repeatable_command: Some(COMMAND),
            ..Append::default()
        });
        shard.now_ms += HOUR_MS;
        sessions == 0
    };
    (0..100).take_while(is_barred).count()
}

#[test]
fn a_second_cancellation_renews_the_bar() {
    for hours_between in [0, 23, 24, 25] {
        assert_eq!(barred_hours(protocol::RENEWED_BARS, hours_between), 24);
    }
}

#[test]
fn old_entries_leave_the_first_bar_as_it_is() {
    for protocol in [0, protocol::RENEWED_BARS - 1] {
        assert_eq!([0, 23, 25].map(|hours| barred_hours(protocol, hours)), [24, 1, 0]);
    }
}
