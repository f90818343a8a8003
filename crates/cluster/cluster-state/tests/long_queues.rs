//! The work of one command, page or part of a checkpoint does not grow with the length of a queue.

use cluster_proto::shard_command::Command;
use cluster_proto::shard_response::Response;
use cluster_proto::{
    Append, CancelDeliveries, Cancellation, CommandQuery, Connect, Disconnect, EndSession, Publication,
    QueueRoom, QueuedCopies, RestoreSession, Size, Subscription, Tick, Tracking,
};

use crate::common::{NEVER_S, Shard, disconnect, message, persistent, subscription, will};

/// The most deliveries that one command may release.
const STEP: u64 = 5_000;
const LONG: u64 = 2 * STEP + 1_000;
const MINUTE_MS: u64 = 60_000;

/// A shard whose queues may grow, with the connected subscriber `c` of `t`, and its epoch.
fn subscribed() -> (Shard, u64) {
    let mut shard = Shard {
        skips_checks: true,
        ..Shard::new()
    };
    shard.state.set_queue_room(QueueRoom {
        messages_grow: true,
        bytes_grow: true,
        left: Some(Size::new(1 << 40, 1 << 40)),
        ..QueueRoom::default()
    });
    let epoch = shard.subscriber("c", "t", 1);
    (shard, epoch)
}

fn fill(shard: &mut Shard, count: u64, expires_at_ms: u64, tracking: Tracking) {
    for _ in 0..count {
        shard.append_with(Append {
            publication: Some(Publication {
                expires_at_ms,
                ..message("t", "m", 1)
            }),
            tracking: tracking.into(),
            times_waiting: true,
            copy_per_identifier: true,
            ..Append::default()
        });
    }
}

/// Disconnects `c`, to which nothing was sent.
fn leave(shard: &mut Shard, epoch: u64, session_expiry_s: u32) {
    shard.apply(Command::Disconnect(Disconnect {
        sent_before: Some(0),
        session_expiry_s: Some(session_expiry_s),
        ..disconnect("c", epoch)
    }));
}

fn queued(shard: &Shard) -> u64 {
    shard.state.totals().queued_messages
}

/// Applies each tick that is due within a time. Returns the number of deliveries that each removed.
fn run_ticks(shard: &mut Shard, duration_ms: u64) -> Vec<u64> {
    let end_ms = shard.now_ms + duration_ms;
    let mut removed = Vec::new();
    while let Some(due_ms) = shard.state.next_deadline_ms().filter(|due_ms| *due_ms <= end_ms) {
        assert!(removed.len() < 100, "the ticks never end");
        shard.now_ms = shard.now_ms.max(due_ms);
        let before = queued(shard);
        shard.apply(Command::Tick(Tick::default()));
        removed.push(before - queued(shard));
    }
    shard.now_ms = end_ms;
    removed
}

#[test]
fn a_search_for_expired_messages_takes_steps_and_continues_after_a_restart() {
    let (mut shard, epoch) = subscribed();
    leave(&mut shard, epoch, NEVER_S);
    let expires_at_ms = shard.now_ms + MINUTE_MS;
    fill(&mut shard, STEP + 10, 0, Tracking::None);
    fill(&mut shard, STEP, expires_at_ms, Tracking::None);

    let first = run_ticks(&mut shard, MINUTE_MS);
    assert!(matches!(first[..], [1..STEP]), "{first:?}");
    shard.restart();
    assert_eq!(run_ticks(&mut shard, 1000), [STEP - first[0]]);
}

#[test]
fn an_expired_message_leaves_a_long_queue_at_once() {
    let (mut shard, epoch) = subscribed();
    let expires_at_ms = shard.now_ms + MINUTE_MS;
    // The client is connected, so no message schedules a search.
    fill(&mut shard, 1, expires_at_ms, Tracking::None);
    fill(&mut shard, 70_000, 0, Tracking::None);
    leave(&mut shard, epoch, NEVER_S);
    assert_eq!(run_ticks(&mut shard, MINUTE_MS), [0, 1]);
}

#[test]
fn each_expiry_in_a_long_queue_is_reported_on_time() {
    let (mut shard, epoch) = subscribed();
    leave(&mut shard, epoch, NEVER_S);
    for delay_ms in [6000, 2000, 4000] {
        fill(&mut shard, STEP, 0, Tracking::None);
        let expires_at_ms = shard.now_ms + delay_ms;
        fill(&mut shard, 1, expires_at_ms, Tracking::Outcome);
    }
    for _ in 0..3 {
        shard.drain_outbox();
        assert_eq!(run_ticks(&mut shard, 2000).iter().sum::<u64>(), 1);
        assert!(shard.outbox().contains(&"c m Expired".to_owned()));
    }
}

#[test]
fn every_end_of_a_session_releases_a_long_queue_in_steps() {
    let takeover = Command::Connect(Connect {
        clean_start: true,
        release_max: u32::MAX,
        ..persistent("c")
    });
    let deletion = Command::EndSession(EndSession {
        client: "c".into(),
        ..EndSession::default()
    });
    let expiry_0 = Command::Disconnect(Disconnect {
        session_expiry_s: Some(0),
        ..disconnect("c", 1)
    });
    for end in [takeover, deletion, expiry_0] {
        let (mut shard, _) = subscribed();
        fill(&mut shard, LONG - 1, 0, Tracking::None);
        fill(&mut shard, 1, 0, Tracking::Outcome);
        shard.apply(end);
        // The subscription counts too.
        assert_eq!(queued(&shard), LONG - STEP + 1);
        shard.restart();
        assert_eq!(run_ticks(&mut shard, 0), [STEP, LONG - 2 * STEP + 1]);
        assert_eq!(shard.state.session("c"), None);
        assert_eq!(shard.outbox(), ["c m SessionEnded"]);
    }
}

#[test]
fn a_restore_releases_the_long_queue_of_an_expired_session_in_steps() {
    let (mut shard, epoch) = subscribed();
    fill(&mut shard, LONG, 0, Tracking::None);
    leave(&mut shard, epoch, 1);
    shard.now_ms += MINUTE_MS;
    let restore = Command::RestoreSession(RestoreSession {
        backup: 1,
        client: "c".into(),
        session_expiry_s: NEVER_S,
        ..RestoreSession::default()
    });
    let answers = [(); 3].map(|()| shard.apply(restore.clone()));
    assert!(
        matches!(
            answers,
            [Response::Ending(_), Response::Ending(_), Response::Subscribed(_)]
        ),
        "{answers:?}"
    );
    assert_eq!(queued(&shard), 0);
}

#[test]
fn a_will_does_not_wait_for_the_release_of_a_long_queue() {
    let (mut shard, epoch) = subscribed();
    fill(&mut shard, LONG, 0, Tracking::None);
    leave(&mut shard, epoch, 1);
    let mortal = shard.connect_with(Connect {
        will: Some(will("gone", 2)),
        ..persistent("mortal")
    });
    shard.lose_connection("mortal", mortal.epoch);
    let now_ms = shard.now_ms + MINUTE_MS;
    for _ in 0..2 {
        shard.now_ms = shard.state.tick_until(now_ms, 256);
        shard.apply(Command::Tick(Tick { release_max: 1000 }));
    }
    assert_eq!(shard.outbox(), ["gone"]);
}

#[test]
fn the_waiting_receipt_of_a_long_queue_is_chosen_among_its_newest_messages() {
    let (mut shard, epoch) = subscribed();
    let tracked = |payload, tracking: Tracking| Append {
        publication: Some(message("t", payload, 1)),
        tracking: tracking.into(),
        times_waiting: true,
        ..Append::default()
    };
    // It never expires, so a search of the whole queue would choose it.
    shard.append_with(tracked("old", Tracking::Outcome));
    shard.append_with(tracked("urgent", Tracking::OutcomeAndWaiting));
    let expires_at_ms = shard.now_ms + MINUTE_MS;
    fill(&mut shard, STEP, expires_at_ms, Tracking::Outcome);
    leave(&mut shard, epoch, NEVER_S);
    assert_eq!(shard.outbox(), ["c m Waiting", "c urgent Waiting"]);
}

#[test]
fn pages_of_a_search_for_a_command_divide_a_long_queue() {
    let (mut shard, _) = subscribed();
    shard.subscriber("d", "t", 1);
    fill(&mut shard, 21_000, 0, Tracking::Outcome);
    for (client, clients) in [("c", vec!["c"]), ("", vec!["c", "d"])] {
        let mut query = CommandQuery {
            client: client.into(),
            ..CommandQuery::default()
        };
        let mut found = Vec::new();
        loop {
            let page = shard.state.tracked_page(&query);
            assert!(
                page.queues
                    .iter()
                    .map(|queue| queue.messages.len())
                    .sum::<usize>()
                    <= 20_000
            );
            for queue in page.queues {
                found.extend(
                    queue
                        .sequences
                        .iter()
                        .map(|sequence| (queue.client.clone(), *sequence)),
                );
            }
            let Some(next) = page.next else { break };
            assert_ne!(next, query.after);
            query.after = next;
        }
        let all = clients
            .into_iter()
            .flat_map(|client| (0..21_000).map(|sequence| (client.to_owned(), sequence)));
        assert!(found.into_iter().eq(all));
    }
}

#[test]
fn a_cancellation_looks_only_at_the_named_delivery_and_its_copies() {
    let (mut shard, epoch) = subscribed();
    for (filter, subscription_id) in [("t", 1), ("+", 2)] {
        shard.subscribe(
            "c",
            epoch,
            Subscription {
                subscription_id,
                ..subscription(filter, 1)
            },
        );
    }
    leave(&mut shard, epoch, NEVER_S);
    fill(&mut shard, 3, 0, Tracking::Outcome);
    let messages = shard.state.tracked_page(&CommandQuery::default()).queues[0].messages[1..2].to_vec();
    for (sequence, expected) in [(5, Cancellation::NotQueued), (3, Cancellation::Cancelled)] {
        let queues = vec![QueuedCopies {
            client: "c".into(),
            messages: messages.clone(),
            sequences: vec![sequence],
        }];
        let answer = shard.apply(Command::CancelDeliveries(CancelDeliveries { queues, bar: None }));
        let Response::Cancellations(answer) = answer else {
            panic!("{answer:?}")
        };
        assert!(answer.results().eq([expected]));
    }
    assert!(shard.queue("c").iter().map(|item| item.sequence).eq([0, 1, 4, 5]));
}

#[test]
fn a_part_of_a_checkpoint_has_only_some_chunks_of_a_long_queue() {
    let (mut shard, epoch) = subscribed();
    fill(&mut shard, LONG, 0, Tracking::None);
    assert!(!shard.save_part(10));
    assert_eq!(
        shard.records.keys().filter(|key| key.starts_with(b"q")).count(),
        10
    );
    shard.acknowledge("c", epoch, 0, 300);
    shard.restart();
}
