//! Partitions of streams: blocks, the progress of a group, limits, dead letters and rewinds.

use std::collections::BTreeSet;
use std::ops::Range;

use cluster_proto::partition_command::Action;
use cluster_proto::shard_command::Command;
use cluster_proto::shard_response::Response;
use cluster_proto::{
    AppendRecord, BuryBlock, DeadLetter, Origin, PartitionFacts, PartitionPlan, Publication, Requeue,
    RestoreRecord, SequenceRange, Settle, SizeLimit, StreamBlock, StreamRecord, SyncPartitions,
    TakeDeadLetters, Transfer, Trim, TrimClass, rejected::Reason,
};
use cluster_state::BeforeRewind;
use cluster_state::protocol::HARMLESS_REWINDS;
use cluster_state::{Effect, OutboxBody, ShardState, StreamDrop};
use prost::Message;

use crate::common::Shard;

const STREAM: u64 = 1;
const GROUP: PartitionPlan = PartitionPlan {
    stream: STREAM,
    is_group: true,
    keeps_finished: false,
    rewinds: 0,
    rewound_to_ms: 0,
    rewind_keeps_backlog: false,
};
const KEEPING: PartitionPlan = PartitionPlan {
    keeps_finished: true,
    ..GROUP
};

/// A message whose time is its number.
fn body(number: u64, bytes: usize) -> Option<Publication> {
    let record = StreamRecord {
        stored_at_ms: number,
        publication: vec![0; bytes].into(),
        ..StreamRecord::default()
    };
    Some(Publication {
        payload: StreamBlock {
            records: vec![record],
            failures: Vec::new(),
        }
        .encode_to_vec()
        .into(),
        ..Publication::default()
    })
}

fn command(action: Action, body: Option<Publication>) -> Command {
    action.command(STREAM, 0, body).command.unwrap()
}

fn append(number: u64, bytes: usize, limits: AppendRecord) -> Command {
    command(
        Action::Append(AppendRecord {
            stored_at_ms: number,
            ..limits
        }),
        body(number, bytes),
    )
}

fn finish(first: u64, last: u64) -> Command {
    let finished = vec![SequenceRange { first, last }];
    command(
        Action::Settle(Settle {
            finished,
            ..Settle::default()
        }),
        None,
    )
}

fn trim(before_ms: u64, bytes_max: Option<u64>, refuses_until_ms: u64) -> Command {
    command(
        Action::Trim(Trim {
            before_ms,
            bytes_max,
            refuses_until_ms,
            ..Trim::default()
        }),
        None,
    )
}

fn sync(version: u64, plans: &[PartitionPlan]) -> Command {
    Command::SyncPartitions(SyncPartitions {
        version,
        plans: plans.to_vec(),
    })
}

/// A shard with so many messages of 10 KiB, of which 13 make a block.
fn filled(plan: PartitionPlan, count: u64) -> Shard {
    let mut shard = Shard::new();
    shard.apply(sync(1, &[plan]));
    for number in 0..count {
        shard.apply(append(number, 10 << 10, AppendRecord::default()));
    }
    shard
}

/// A partition with a record of every kind.
pub(crate) fn with_everything() -> Shard {
    let mut shard = filled(KEEPING, 15);
    shard.apply(finish(2, 5));
    let letter = DeadLetter {
        offset: 14,
        deliveries: 20,
        member: "worker".into(),
        failed_at_ms: 99,
        answer: String::new(),
    };
    shard.apply(command(Action::Bury(letter), body(14, 10)));
    shard
}

fn facts(shard: &Shard) -> PartitionFacts {
    shard.state.partition(STREAM).unwrap().facts()
}

/// The offsets and numbers of the unfinished messages, read from their bodies.
fn unfinished(shard: &Shard) -> Vec<(u64, u64)> {
    let partition = shard.state.partition(STREAM).unwrap();
    let stored = partition.blocks_from(0).flat_map(|block| {
        let records = StreamBlock::decode(shard.bodies[&block.message].payload.clone())
            .unwrap()
            .records;
        assert_eq!(records.len(), block.count as usize);
        (block.first..).zip(records.into_iter().map(|record| record.stored_at_ms))
    });
    stored
        .filter(|(offset, _)| !partition.finished().contains(*offset))
        .collect()
}

fn numbers(shard: &Shard) -> Vec<u64> {
    unfinished(shard).into_iter().map(|(_, number)| number).collect()
}

fn is_rejected(response: &Response, reason: Reason) -> bool {
    matches!(response, Response::Rejected(rejected) if rejected.reason() == reason)
}

#[test]
fn memory_holds_blocks_and_not_messages() {
    let mut shard = filled(GROUP, 0);
    for number in 0..1100 {
        shard.apply(append(number, 10, AppendRecord::default()));
    }
    assert_eq!(shard.bodies.len(), 2 + 1100 - 2 * 512);
    assert_eq!(numbers(&shard), Vec::from_iter(0..1100));
}

#[test]
fn messages_that_share_a_command_have_offsets_of_their_own() {
    let mut shard = filled(GROUP, 0);
    for first in (0..600).step_by(3) {
        let payloads = (first..first + 3).flat_map(|number| body(number, 10).unwrap().payload);
        let three = Publication {
            payload: payloads.collect(),
            ..Publication::default()
        };
        shard.apply(command(
            Action::Append(AppendRecord {
                more: 2,
                ..AppendRecord::default()
            }),
            Some(three),
        ));
    }
    shard.apply(finish(1, 595));
    restart(&mut shard);
    assert_eq!(
        unfinished(&shard),
        [0, 596, 597, 598, 599].map(|number| (number, number))
    );
    assert_eq!(shard.bodies.len(), 3);
}

#[test]
fn one_unfinished_message_keeps_only_its_block() {
    let mut shard = filled(GROUP, 100);
    shard.apply(finish(1, 99));
    assert_eq!((numbers(&shard), shard.bodies.len()), (vec![0], 1));
    shard.apply(finish(0, u64::MAX));
    assert_eq!((facts(&shard).finished_total, shard.bodies.len()), (100, 0));
}

#[test]
fn a_message_may_precede_the_plan_but_not_follow_the_deletion() {
    let mut shard = Shard::new();
    shard.apply(append(7, 10, AppendRecord::default()));
    shard.apply(sync(1, &[GROUP]));
    assert_eq!(numbers(&shard), [7]);
    shard.apply(sync(3, &[]));
    shard.apply(sync(2, &[GROUP]));
    assert!(is_rejected(
        &shard.apply(append(8, 10, AppendRecord::default())),
        Reason::NoStream
    ));
    assert!(shard.bodies.is_empty());
}

#[test]
fn a_repeated_message_of_an_outbox_is_stored_once() {
    let mut shard = filled(GROUP, 0);
    for source_number in [2, 1, 2, 1] {
        let source = AppendRecord {
            source_shard: Some(3),
            source_number,
            ..AppendRecord::default()
        };
        shard.apply(append(source_number, 10, source));
    }
    assert_eq!(numbers(&shard), [2, 1]);
}

#[test]
fn a_refused_qos_2_message_is_a_dead_letter_once_even_in_a_full_group() {
    let mut shard = filled(GROUP, 3);
    let trim = Trim {
        bytes_max: Some(1),
        refuses_until_ms: u64::MAX,
        ..Trim::default()
    };
    shard.apply(command(Action::Trim(trim), None));
    let from_outbox = |source_number| AppendRecord {
        source_shard: Some(3),
        source_number,
        ..AppendRecord::default()
    };
    for transferred in [None, Some(2), Some(1), Some(2)].map(|number| number.map(from_outbox)) {
        let set_aside = cluster_proto::SetAside {
            count: 1,
            transferred,
        };
        shard.apply(command(Action::SetAside(set_aside), body(7, 10)));
        shard.restart();
    }
    let letters = shard.state.partition(STREAM).unwrap().dead_letters();
    assert_eq!(
        letters
            .blocks_from(0)
            .map(|(_, numbers)| numbers.len())
            .sum::<u64>(),
        2
    );
}

#[test]
fn limits_in_commands_of_version_0_2_drop_the_oldest_or_the_new_message() {
    for (drop_oldest, kept) in [(true, [3, 4]), (false, [0, 1])] {
        let mut shard = filled(GROUP, 0);
        for number in 0..5 {
            shard.apply(append(
                number,
                10,
                AppendRecord {
                    messages_max: 2,
                    drop_oldest,
                    ..AppendRecord::default()
                },
            ));
        }
        assert_eq!((numbers(&shard), facts(&shard).dropped_total), (kept.to_vec(), 3));
    }
}

#[test]
fn age_deletes_no_unfinished_message_and_size_deletes_finished_ones_first() {
    let mut shard = filled(KEEPING, 39);
    shard.apply(finish(13, 25));
    shard.apply(trim(u64::MAX, None, 0));
    assert_eq!((facts(&shard).messages, facts(&shard).backlog), (26, 26));
    shard.apply(finish(26, 38));
    shard.apply(trim(0, Some(200 << 10), 0));
    assert_eq!(
        (numbers(&shard), facts(&shard).messages),
        (Vec::from_iter(0..13), 13)
    );
    shard.apply(trim(0, Some(0), 0));
    assert_eq!((facts(&shard).messages, facts(&shard).dropped_total), (0, 13));
}

#[test]
fn a_full_group_may_refuse_messages_for_a_while() {
    let mut shard = filled(GROUP, 3);
    shard.apply(trim(0, Some(0), shard.now_ms + 10));
    shard.apply(append(3, 10, AppendRecord::default()));
    shard.now_ms += 10;
    shard.apply(append(4, 10, AppendRecord::default()));
    assert_eq!(
        (numbers(&shard), facts(&shard).dropped_total),
        (vec![0, 1, 2, 4], 1)
    );
}

fn enforce(limit: SizeLimit, bytes_max: Option<u64>, refuses_until_ms: u64) -> Command {
    let trim = Trim {
        before_ms: 0,
        bytes_max,
        refuses_until_ms,
        limit: limit.into(),
        ..Trim::default()
    };
    command(Action::Trim(trim), None)
}

fn has_dropped(shard: &Shard, reason: StreamDrop, count: u64) -> bool {
    shard.has(|effect| {
        *effect
            == Effect::StreamDropped {
                stream: STREAM,
                reason,
                count,
            }
    })
}

#[test]
fn a_full_backlog_takes_an_overdraft_until_the_ceiling() {
    for (limit, kept) in [(SizeLimit::Disk, vec![0, 2]), (SizeLimit::Ceiling, vec![0])] {
        let mut shard = filled(GROUP, 1);
        shard.state.set_queue_room(cluster_proto::QueueRoom {
            keeps_backlogs: true,
            ..Default::default()
        });
        shard.apply(enforce(limit, Some(1), u64::MAX));
        for (number, may_overdraw) in [(1, false), (2, true)] {
            let options = AppendRecord {
                may_overdraw,
                ..AppendRecord::default()
            };
            shard.apply(append(number, 10, options));
        }
        assert_eq!(numbers(&shard), kept);
    }
}

#[test]
fn a_stream_counts_its_drops_if_the_command_names_the_limit() {
    for (limit, counted) in [(SizeLimit::Unknown, 0), (SizeLimit::Disk, 13)] {
        let mut shard = filled(
            PartitionPlan {
                is_group: false,
                ..KEEPING
            },
            39,
        );
        shard.apply(trim(13, None, 0));
        assert_eq!((facts(&shard).messages, facts(&shard).dropped_total), (26, 0));
        shard.apply(enforce(limit, Some(200 << 10), 0));
        assert!(has_dropped(&shard, StreamDrop::History(limit), 13));
        assert_eq!(
            (facts(&shard).messages, facts(&shard).dropped_total),
            (13, counted)
        );
    }
}

#[test]
fn at_the_ceiling_a_group_refuses_and_keeps_its_finished_messages() {
    let mut shard = filled(KEEPING, 26);
    shard.apply(finish(0, 12));
    shard.apply(enforce(SizeLimit::Ceiling, None, shard.now_ms + 10));
    restart(&mut shard);
    shard.apply(append(26, 10, AppendRecord::default()));
    assert!(has_dropped(&shard, StreamDrop::Refused(SizeLimit::Ceiling), 1));
    assert_eq!(facts(&shard).messages, 26);
}

#[test]
fn an_open_message_does_not_hold_up_deletion_by_age() {
    let mut shard = filled(KEEPING, 39);
    let has_expired =
        |shard: &Shard, before_ms| shard.state.partition(STREAM).unwrap().has_expired(before_ms);
    assert!(!has_expired(&shard, 30));
    shard.apply(finish(1, 38));
    assert!(!has_expired(&shard, 20) && has_expired(&shard, 30));
    shard.apply(trim(30, None, 0));
    assert_eq!((numbers(&shard), facts(&shard).messages), (vec![0], 26));
    assert!(!has_expired(&shard, 30));
}

#[test]
fn a_rewind_reopens_messages_and_voids_earlier_acknowledgements() {
    let mut shard = filled(KEEPING, 39);
    shard.apply(finish(0, 38));
    shard.apply(sync(
        2,
        &[PartitionPlan {
            rewinds: 1,
            rewound_to_ms: 20,
            ..KEEPING
        }],
    ));
    assert!(is_rejected(&shard.apply(finish(0, 38)), Reason::StaleEpoch));
    assert_eq!(after_rewind(&shard, None), Vec::from_iter(20..39));
}

/// The numbers of the unfinished messages for which a rewind has this verdict.
fn after_rewind(shard: &Shard, verdict: Option<BeforeRewind>) -> Vec<u64> {
    let partition = shard.state.partition(STREAM).unwrap();
    let mut found = unfinished(shard);
    found.retain(|(offset, at_ms)| partition.before_rewind(*offset, *at_ms) == verdict);
    found.into_iter().map(|(_, number)| number).collect()
}

/// Rewinds into the second of three blocks. The messages 3, 15, 16 and 30 are unfinished.
fn rewound(protocol: u32, rewind_keeps_backlog: bool) -> Shard {
    let mut shard = filled(KEEPING, 39);
    shard.protocol = protocol;
    for (first, last) in [(0, 2), (4, 14), (17, 29), (31, 38)] {
        shard.apply(finish(first, last));
    }
    let plan = PartitionPlan {
        rewinds: 1,
        rewound_to_ms: 20,
        rewind_keeps_backlog,
        ..KEEPING
    };
    shard.apply(sync(2, &[plan]));
    shard.restart();
    shard
}

#[test]
fn a_rewind_keeps_the_earlier_backlog() {
    // The leader may not have heard of the protocol yet.
    for protocol in [HARMLESS_REWINDS - 1, HARMLESS_REWINDS] {
        let shard = rewound(protocol, true);
        assert_eq!(
            after_rewind(&shard, None),
            Vec::from_iter([3, 15, 16].into_iter().chain(20..39))
        );
        assert_eq!(
            after_rewind(&shard, Some(BeforeRewind::Finished)),
            [13, 14, 17, 18, 19]
        );
        assert_eq!(facts(&shard).dropped_total, 0);
    }
}

#[test]
fn a_rewind_counts_the_messages_that_it_skips() {
    let mut shard = rewound(HARMLESS_REWINDS, false);
    assert_eq!(after_rewind(&shard, None), Vec::from_iter(20..39));
    assert_eq!(after_rewind(&shard, Some(BeforeRewind::Skipped)), [15, 16]);
    let settle = Settle {
        skipped: vec![SequenceRange { first: 15, last: 16 }],
        ..Settle::default()
    };
    shard.apply(Action::Settle(settle).command(STREAM, 1, None).command.unwrap());
    assert_eq!(facts(&shard).dropped_total, 3);
}

#[test]
fn an_old_rewind_skips_without_a_count() {
    let shard = rewound(0, false);
    assert_eq!(
        after_rewind(&shard, Some(BeforeRewind::Finished)),
        Vec::from_iter(13..20)
    );
    assert_eq!(facts(&shard).dropped_total, 0);
}

#[test]
fn a_qos_2_message_is_transferred_once() {
    let mut shard = filled(GROUP, 1);
    let transfer = |client: &str| {
        let transfer = Transfer {
            offset: 0,
            share_filter: "$share/g/t".into(),
            client: client.into(),
            shard: Some(1),
        };
        command(
            Action::Transfer(transfer),
            Some(Publication {
                topic: "t".into(),
                ..Publication::default()
            }),
        )
    };
    assert!(matches!(shard.apply(transfer("a")), Response::Done(done) if done.outbox_number == 1));
    assert!(is_rejected(&shard.apply(transfer("b")), Reason::NoBody));
    let outbox: Vec<_> = shard.state.outbox().map(|item| item.body).collect();
    assert!(matches!(outbox[..], [OutboxBody::Shared(..)]), "{outbox:?}");
}

#[test]
fn restoring_a_backup_twice_stores_nothing_twice() {
    let mut shard = filled(GROUP, 0);
    for number in [0, 1, 2, 0, 1, 2] {
        let dead_letter = (number == 1).then(DeadLetter::default);
        let restore = RestoreRecord {
            backup: 9,
            number,
            dead_letter,
            ..RestoreRecord::default()
        };
        shard.apply(command(Action::Restore(restore), body(number, 10)));
    }
    assert_eq!((numbers(&shard), facts(&shard).dead_letters), (vec![0, 2], 1));
}

fn block(numbers: Range<u64>) -> Option<Publication> {
    Some(Publication {
        payload: numbers
            .flat_map(|number| body(number, 10).unwrap().payload)
            .collect(),
        ..Publication::default()
    })
}

fn bury(offsets: Range<u64>) -> Command {
    let body = block(offsets.clone());
    let offsets = offsets.collect();
    command(Action::BuryBlock(BuryBlock { offsets }), body)
}

fn bury_single(offset: u64) -> Command {
    command(
        Action::Bury(DeadLetter {
            offset,
            ..DeadLetter::default()
        }),
        body(offset, 10),
    )
}

fn take(first: u64, last: u64, body: Option<Publication>) -> Command {
    let numbers = vec![SequenceRange { first, last }];
    let take = TakeDeadLetters {
        numbers,
        has_moved_keys: body.is_some(),
    };
    command(Action::TakeDeadLetters(take), body)
}

fn dead_numbers(shard: &Shard) -> Vec<u64> {
    let mut all = Vec::new();
    for (_, numbers) in shard
        .state
        .partition(STREAM)
        .unwrap()
        .dead_letters()
        .blocks_from(0)
    {
        all.extend(numbers.ranges().flatten());
    }
    all
}

#[test]
fn dead_letters_are_kept_in_blocks_until_a_limit_of_size_drops_them() {
    let mut shard = filled(GROUP, 1);
    for first in (1..=24 * 512).step_by(128) {
        let append = AppendRecord {
            more: 127,
            ..AppendRecord::default()
        };
        shard.apply(command(Action::Append(append), block(first..first + 128)));
        shard.apply(bury(first..first + 128));
    }
    restart(&mut shard);
    assert_eq!(shard.bodies.len(), 1 + 24);
    assert!(shard.records.len() < 60);
    shard.apply(enforce(SizeLimit::Disk, Some(0), shard.now_ms + 10));
    assert_eq!(facts(&shard).dead_letters, 24 * 512);

    shard.apply(enforce(SizeLimit::Disk, Some(facts(&shard).bytes - 1), 0));
    assert!(has_dropped(&shard, StreamDrop::Backlog(SizeLimit::Disk), 512));
    assert_eq!((facts(&shard).dead_letters, numbers(&shard)), (23 * 512, vec![0]));
}

#[test]
fn the_range_of_moved_keys_covers_all_unfinished_requeues() {
    let moved_keys = |shard: &Shard| shard.state.partition(STREAM).unwrap().moved_keys();
    let mut shard = filled(GROUP, 5);
    shard.apply(bury(0..3));
    shard.apply(take(5, 5, block(0..1)));
    shard.apply(take(6, 6, block(1..2)));
    restart(&mut shard);
    assert_eq!(moved_keys(&shard), 5..7);
    shard.apply(finish(5, 6));
    shard.apply(take(7, 7, block(2..3)));
    assert_eq!(moved_keys(&shard), 7..8);
}

#[test]
fn a_repeated_entry_gets_its_count_again_only_if_it_asks_for_that() {
    for repeats_count in [false, true] {
        let mut shard = filled(GROUP, 5);
        shard.apply(bury(0..3));
        let mut requeue = take(5, 6, block(0..2));
        if let Command::Partition(command) = &mut requeue {
            command.repeats_count = repeats_count;
        }
        let origin = Some(Origin {
            sequence: 1,
            ..Origin::default()
        });
        let first = shard.entry(origin, vec![requeue.clone()]);
        assert!(matches!(&first[0], Response::Appended(appended) if appended.sessions == 2));
        restart(&mut shard);
        assert_eq!(shard.entry(origin, vec![requeue]) == first, repeats_count);
    }
}

#[test]
fn repeated_commands_bury_and_requeue_nothing_twice() {
    let mut shard = filled(GROUP, 5);
    for offsets in [0..3, 0..3, 2..5] {
        shard.apply(bury(offsets));
    }
    assert_eq!(dead_numbers(&shard), [5, 6, 7, 9, 10]);
    for _ in 0..2 {
        shard.apply(take(6, 7, block(1..3)));
        restart(&mut shard);
    }
    shard.apply(take(5, 6, block(0..2)));
    assert_eq!(numbers(&shard), [1, 2]);
    assert_eq!(dead_numbers(&shard), [5, 9, 10]);
    shard.apply(take(0, u64::MAX, None));
    restart(&mut shard);
    assert_eq!((facts(&shard).dead_letters, shard.bodies.len()), (0, 1));
}

#[test]
fn single_dead_letters_keep_their_numbers_beside_blocks() {
    let mut shard = filled(GROUP, 5);
    for command in [bury_single(4), bury_single(0), bury(1..3), bury_single(3)] {
        shard.apply(command);
        restart(&mut shard);
    }
    assert_eq!(dead_numbers(&shard), [0, 4, 5, 6, 7]);
    shard.apply(take(4, 4, block(4..5)));
    shard.apply(command(Action::Requeue(Requeue::default()), None));
    restart(&mut shard);
    assert_eq!(numbers(&shard), [4, 0, 3]);
    assert_eq!(dead_numbers(&shard), [5, 6]);
}

/// Appends, acknowledgements, dead letters and restarts from checkpoints, in random order.
#[test]
fn no_history_loses_or_repeats_a_message() {
    for seed in 0..20_u64 {
        let (mut shard, mut dice, mut next) =
            (filled(if seed % 2 == 0 { GROUP } else { KEEPING }, 0), seed, 0);
        let (mut open, mut dead) = (BTreeSet::new(), BTreeSet::new());
        let mut roll = |sides: u64| {
            dice = dice
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (dice >> 33) % sides
        };
        for _ in 0..150 {
            let waiting = unfinished(&shard);
            let chosen = &waiting[roll(waiting.len() as u64 + 1) as usize..];
            match (roll(8), chosen.first()) {
                (0 | 1, Some((first, _))) => {
                    let last = first + roll(20);
                    chosen
                        .iter()
                        .filter(|(offset, _)| *offset <= last)
                        .for_each(|(_, number)| _ = open.remove(number));
                    shard.apply(finish(*first, last));
                }
                (2, Some(&(offset, number))) => {
                    dead.extend(open.take(&number));
                    shard.apply(command(
                        Action::Bury(DeadLetter {
                            offset,
                            ..DeadLetter::default()
                        }),
                        body(number, 9),
                    ));
                }
                (3, _) => {
                    open.append(&mut dead);
                    shard.apply(command(Action::Requeue(Requeue::default()), None));
                }
                (4, _) => restart(&mut shard),
                _ => {
                    let new = next..next + 1 + roll(12);
                    let size = |roll| [10, 9 << 10, 30 << 10, 200 << 10][roll as usize / 3];
                    let appends = new
                        .clone()
                        .map(|number| append(number, size(roll(10)), AppendRecord::default()));
                    shard.entry(None, appends.collect());
                    next = new.end;
                    open.extend(new);
                }
            }
            let mut numbers = numbers(&shard);
            numbers.sort_unstable();
            assert!(
                numbers.iter().eq(&open),
                "seed {seed}: {numbers:?}, expected {open:?}"
            );
            assert_eq!(facts(&shard).dead_letters, dead.len() as u64, "seed {seed}");
        }
        shard.apply(sync(2, &[]));
        restart(&mut shard);
        assert!(shard.bodies.is_empty(), "seed {seed}");
    }
}

/// Writes the changes over the earlier checkpoints, and continues with the state that they give.
fn restart(shard: &mut Shard) {
    for (key, value) in shard.state.take_dirty() {
        match value {
            Some(value) => shard.records.insert(key, value),
            None => shard.records.remove(&key),
        };
    }
    let restored = ShardState::restore(&shard.records).unwrap();
    assert_eq!(restored.records(), shard.state.records());
    shard.state = restored;
}

#[test]
fn dead_letters_beyond_the_whole_limit_stay_and_leave_room_for_the_backlog() {
    let mut shard = filled(GROUP, 39);
    shard.apply(bury(0..39));
    let trim = Trim {
        bytes_max: Some(100),
        refuses_until_ms: u64::MAX,
        keeps_room_for_backlog: true,
        drops_dead_letters_until_ms: u64::MAX,
        ..Trim::default()
    };
    shard.apply(command(Action::Trim(trim), None));
    shard.restart();
    shard.apply(command(Action::Append(AppendRecord::default()), body(39, 10)));
    assert_eq!(facts(&shard).backlog, 1);
    shard.apply(bury(39..40));
    assert!(has_dropped(&shard, StreamDrop::DeadLetters, 1));
    assert_eq!((facts(&shard).backlog, facts(&shard).dead_letters), (0, 39));
}

#[test]
fn trims_delete_the_slices_of_the_trim_order_one_by_one() {
    let mut shard = filled(KEEPING, 13 * 20);
    shard.apply(finish(5, 13 * 4));
    shard.apply(finish(13 * 9, 13 * 11 - 1));
    let letter = DeadLetter {
        offset: 0,
        ..DeadLetter::default()
    };
    shard.apply(command(Action::Bury(letter), body(0, 10)));
    let slices = shard.state.partition(STREAM).unwrap().trim_order().slices;
    assert!(slices.len() < 20 && slices.is_sorted_by_key(|slice| (slice.class(), slice.last_ms)));
    for slice in slices {
        let before = facts(&shard);
        shard.apply(trim(0, Some(before.bytes - slice.bytes), 0));
        let after = facts(&shard);
        assert_eq!(after.bytes, before.bytes - slice.bytes);
        assert_eq!(
            after.backlog < before.backlog,
            slice.class() == TrimClass::Unfinished
        );
        assert_eq!(
            after.dead_letters < before.dead_letters,
            slice.class() == TrimClass::DeadLetters
        );
    }
    assert_eq!(facts(&shard).bytes, 0);
}

#[test]
fn a_trim_with_a_lapsed_refusal_deletes_only_finished_messages() {
    let mut shard = filled(KEEPING, 26);
    shard.apply(finish(0, 12));
    shard.apply(trim(0, Some(0), 1));
    shard.apply(append(26, 10, AppendRecord::default()));
    assert_eq!((facts(&shard).messages, facts(&shard).backlog), (14, 14));
}
