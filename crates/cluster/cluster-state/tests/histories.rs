//! Random histories of commands: nothing panics, invariants hold, replicas agree, and a restart
//! changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use crate::backup::saved_line;
use crate::common::outcomes::Outcomes;
use crate::common::{NEVER_S, Shard, digest, message, will, will_with_author};
use crate::timers::{terms, timer};
use cluster_proto::shard_command::Command;
use cluster_proto::shard_response::Response;
use cluster_proto::{
    Acknowledge, Announce, Append, CancelTimers, Connect, Disconnect, EndSession, FairShare, Inbound,
    KeepBody, NodeDown, Origin, OutboxDone, Publication, QueueRetained, QueueRoom, ReceiptKind, Receive,
    Release, RestoreMessage, RestoreSession, Retain, RetainedCopy, RetainedCursor, RetainedPosition,
    SequenceRange, SetTimer, ShardCommand, Size, Subscribe, Subscription, Tick, Timer, TrackRetained,
    Unannounce, Unsubscribe,
};
use cluster_state::{ApplyContext, ShardState};
use proptest::prelude::*;
use proptest::sample::select;

/// A command, the time since the previous one in milliseconds, whether a checkpoint follows, and
/// whether the command is then proposed again.
type Step = (Command, u64, bool, bool);

fn client() -> impl Strategy<Value = String> {
    select(vec!["a", "t/b", "t/c", "\0", ""]).prop_map(str::to_owned)
}

fn filter() -> impl Strategy<Value = String> {
    select(vec![
        "t",
        "t/1",
        "t/+",
        "#",
        "$share/g/t",
        "$share/h/#",
        "bad#",
        "",
    ])
    .prop_map(str::to_owned)
}

fn publication() -> impl Strategy<Value = Publication> {
    let topic = select(vec!["t", "t/1", "t/1/x", "u", "$x", ""]);
    (
        topic,
        "[a-z]{0,6}",
        0..4u32,
        any::<bool>(),
        select(vec![0u64, 0, 1500, 20_000]),
        client(),
        select(vec!["", "user:a", "tenant:a"]),
    )
        .prop_map(
            |(topic, payload, qos, retain, expires_at_ms, publisher, owner)| Publication {
                retain,
                expires_at_ms,
                publisher,
                owner: owner.to_owned(),
                ..message(topic, &payload, qos)
            },
        )
}

fn connect() -> impl Strategy<Value = Command> {
    let will = (select(vec![0, 1, 30]), any::<bool>()).prop_map(|(delay_s, is_judged)| {
        if is_judged {
            will_with_author("w", delay_s)
        } else {
            will("w", delay_s)
        }
    });
    let will =
        (will, select(vec![0, 0, 1, 10])).prop_map(|(will, grace_s)| cluster_proto::Will { grace_s, ..will });
    let will = prop::option::of(will);
    let limits = (
        select(vec![0u64, 1, 3, 100]),
        select(vec![0u64, 8, 1000]),
        any::<bool>(),
    );
    (
        client(),
        1..3u64,
        1..3u64,
        any::<bool>(),
        select(vec![0, 2, 60, NEVER_S]),
        will,
        limits,
        select(vec![None, Some(0), Some(3), Some(10)]),
        prop::bool::weighted(0.2),
        0..3u32,
    )
        .prop_map(
            |(
                client,
                node,
                incarnation,
                clean_start,
                session_expiry_s,
                will,
                (messages, bytes, drop_oldest),
                closed_epoch,
                existing_only,
                release_max,
            )| {
                Command::Connect(Connect {
                    is_expiry_capped: false,
                    client,
                    node,
                    incarnation,
                    clean_start,
                    session_expiry_s,
                    will,
                    user: format!("user-{node}"),
                    is_bound_to_user: release_max == 1,
                    records_takeover: drop_oldest,
                    renewed_epoch: 0,
                    presence: (node == 1).then(Box::default),
                    queue_messages_max: messages,
                    queue_bytes_max: bytes,
                    drop_oldest,
                    closed_epoch,
                    existing_only,
                    release_max,
                    window: release_max,
                    // An age, which `run` converts to a time.
                    arrived_ms: messages * 20,
                    is_abandoned: bytes == 8 && drop_oldest,
                    is_retry: closed_epoch.is_none(),
                    has_password: Some(node == 1),
                })
            },
        )
}

fn subscription() -> impl Strategy<Value = Subscription> {
    (
        filter(),
        0..4u32,
        any::<bool>(),
        any::<bool>(),
        0..3u32,
        select(vec![0, 1, 2, u32::MAX]),
    )
        .prop_map(
            |(filter, qos, no_local, retain_as_published, retain_handling, subscription_id)| Subscription {
                filter,
                qos,
                no_local,
                retain_as_published,
                retain_handling,
                subscription_id,
            },
        )
}

fn fair_share() -> impl Strategy<Value = Box<FairShare>> {
    (0..200u64, 0..12u64, any::<bool>()).prop_map(|(bytes, messages, has_tenants)| {
        Box::new(FairShare {
            bytes,
            messages,
            has_tenants,
        })
    })
}

fn append() -> impl Strategy<Value = Command> {
    let source = (prop::option::of(0..2u32), 0..20u64);
    let only = prop_oneof![3 => Just((String::new(), String::new())), 1 => (client(), filter())];
    (
        prop::option::weighted(0.98, publication()),
        only,
        source,
        any::<[bool; 7]>(),
        (0..3i32, 0..4i32),
        prop::option::weighted(0.2, fair_share()),
    )
        .prop_map(
            |(
                publication,
                (only_client, share_filter),
                (source_shard, source_number),
                [
                    retained,
                    allows_window,
                    times_waiting,
                    is_only_destination,
                    copy_per_identifier,
                    is_returnable,
                    is_repeatable,
                ],
                (tracking, if_untaken),
                fair_share,
            )| {
                Command::Append(Append {
                    fair_share,
                    if_untaken,
                    is_returnable,
                    repeatable_command: is_repeatable.then_some(1),
                    source_gaps: None,
                    is_borrowed: false,
                    copy_per_identifier,
                    allows_window,
                    times_waiting,
                    is_only_destination,
                    // Only plain subscriptions have receipts.
                    tracking: if only_client.is_empty() { tracking } else { 0 },
                    publication,
                    only_client,
                    share_filter,
                    source_shard,
                    source_number,
                    retained,
                    source_floor: (source_number % 2 == 1).then_some(source_number / 2),
                })
            },
        )
}

/// Restore commands of two backups with the same few sessions.
fn restore() -> impl Strategy<Value = Command> {
    let session = (
        (0..3u64, client(), select(vec![0, 60, NEVER_S]), 0..90u32),
        prop::collection::vec(subscription(), 0..3),
        (numbers(), 0..12u64),
        (
            select(vec![0u64, 2, 100]),
            select(vec![0u64, 8, 1000]),
            any::<bool>(),
        ),
    )
        .prop_map(
            |(
                (backup, client, session_expiry_s, expires_in_s),
                subscriptions,
                (next_sequence, sent_before),
                limits,
            )| {
                let (queue_messages_max, queue_bytes_max, drop_oldest) = limits;
                Command::RestoreSession(RestoreSession {
                    is_dormant: next_sequence % 2 == 0,
                    missed_at_end: next_sequence % 3,
                    line: (sent_before % 3 > 0).then(|| saved_line(backup, sent_before)),
                    will: (next_sequence % 4 == 0).then(Box::default),
                    streams: Vec::new(),
                    backup,
                    client,
                    user: "user".into(),
                    session_expiry_s,
                    expires_in_s,
                    subscriptions,
                    next_sequence,
                    sent_before,
                    queue_messages_max,
                    queue_bytes_max,
                    drop_oldest,
                })
            },
        );
    let message = (
        (0..3u64, client(), 0..12u64),
        prop::option::weighted(0.98, publication()),
        (0..4u32, any::<bool>(), any::<bool>()),
        (prop::collection::vec(0..3u32, 0..3), filter()),
    )
        .prop_map(
            |(
                (backup, client, sequence),
                publication,
                (qos, retain, received),
                (subscription_ids, share_filter),
            )| {
                let is_named = sequence % 3 == 0;
                let publication = publication.filter(|_| !is_named);
                Command::RestoreMessage(RestoreMessage {
                    limits: retain.then_some(cluster_proto::RestoreLimits {
                        messages_max: 2,
                        bytes_max: 0,
                        window: 1,
                    }),
                    tracking: i32::from(share_filter.is_empty() && !is_named && !received),
                    missed: sequence % 4,
                    is_reported: sequence % 2 == 0,
                    line: (qos > 1).then(|| saved_line(backup, 100 + sequence)),
                    digest: if is_named {
                        digest(sequence as u8 / 3)
                    } else {
                        Default::default()
                    },
                    backup,
                    client,
                    sequence,
                    publication,
                    qos,
                    retain,
                    subscription_ids,
                    share_filter,
                    received,
                })
            },
        );
    let release = prop::option::of(0..20u32)
        .prop_map(|will_wait_s| Command::WakeDormant(cluster_proto::WakeDormant { will_wait_s }));
    prop_oneof![4 => session, 4 => message, 1 => release]
}

/// Commands for the retained messages of new subscriptions, with a few digests.
fn retained_copies() -> impl Strategy<Value = Command> {
    let cursor = || {
        let next = prop::option::of((0..2u32, select(vec!["", "t"])));
        (filter(), next).prop_map(|(filter, next)| RetainedCursor {
            filter,
            next: next.map(|(shard, topic)| RetainedPosition {
                shard,
                after_topic: topic.to_owned(),
            }),
        })
    };
    let copy = (0..4u8, select(vec![0, 1, 1, 1, 2])).prop_map(|(number, qos)| RetainedCopy {
        digest: digest(number),
        qos,
    });
    prop_oneof![
        (0..4u8, prop::option::weighted(0.98, publication())).prop_map(|(number, publication)| {
            Command::KeepBody(KeepBody {
                digest: digest(number),
                publication,
            })
        }),
        (client(), cursor(), prop::collection::vec(copy, 0..3)).prop_map(|(client, cursor, copies)| {
            Command::QueueRetained(QueueRetained {
                client,
                epoch: 1,
                cursor: Some(cursor),
                copies,
            })
        }),
        (client(), prop::collection::vec(cursor(), 0..3)).prop_map(|(client, cursors)| {
            Command::TrackRetained(TrackRetained {
                client,
                epoch: 1,
                cursors,
            })
        }),
    ]
}

/// Commands that set, replace and cancel a few timers.
fn timers() -> impl Strategy<Value = Command> {
    let owned = (
        0..4u128,
        select(vec![0, 1, 30]),
        select(vec!["", "tenant:a"]),
        any::<bool>(),
    )
        .prop_map(|(id, delay_s, owner, retain)| Timer {
            owner: owner.into(),
            retain,
            ..terms(id, delay_s)
        });
    let set = (
        owned,
        "[a-z]{0,3}",
        prop::option::of(0..2u32),
        0..20u64,
        any::<bool>(),
    )
        .prop_map(|(terms, payload, source_shard, source_number, is_restored)| {
            Command::SetTimer(SetTimer {
                source_shard,
                source_number,
                is_restored,
                ..timer(&payload, terms)
            })
        });
    let cancel = prop::collection::vec((0..4u128).prop_map(|id| terms(id, 0).id), 0..3)
        .prop_map(|ids| Command::CancelTimers(CancelTimers { ids }));
    prop_oneof![4 => set, 1 => cancel]
}

/// Messages with a few idempotency keys, and the deletion of their tenant.
fn keys() -> impl Strategy<Value = Command> {
    let publish = (select(vec!["", "acme"]), 0..2u8, 0..3u8)
        .prop_map(|(tenant, sender, key)| crate::keys::keyed(tenant, sender, key, "keyed"));
    let tenant = "acme".to_owned();
    prop_oneof![4 => publish, 1 => Just(Command::ForgetKeys(cluster_proto::ForgetKeys { tenant }))]
}

/// Cancels the messages of a range of log entries, whichever of them a client's queue has.
fn cancel_deliveries() -> impl Strategy<Value = Command> {
    (client(), 0..60u64, 1..30u64).prop_map(|(client, first, count)| {
        let messages =
            (first..first + count).map(|index| cluster_proto::MessageReference { index, command: 0 });
        let receivers = cluster_state::placement::hash_of(&client);
        let queue = cluster_proto::QueuedCopies {
            client,
            messages: messages.collect(),
            sequences: (0..count % 8).collect(),
        };
        Command::CancelDeliveries(cluster_proto::CancelDeliveries {
            queues: vec![queue],
            bar: Some(cluster_proto::Bar {
                command: 1,
                receivers,
                until_ms: 0,
            }),
        })
    })
}

fn numbers() -> impl Strategy<Value = u64> {
    prop_oneof![9 => 0..12u64, 1 => any::<u64>()]
}

/// Epochs are small in these short histories, so most commands match a live or recent connection.
fn command() -> impl Strategy<Value = Command> {
    let owner = || (client(), 0..30u64);
    let ranges = prop::collection::vec((numbers(), numbers()), 0..3);
    prop_oneof![
        4 => connect(),
        2 => (
            owner(),
            any::<bool>(),
            prop::option::of(select(vec![0, 5, NEVER_S])),
            prop::option::of(numbers()),
        ).prop_map(
            |((client, epoch), publish_will, session_expiry_s, sent_before)| Command::Disconnect(Disconnect {
                client, epoch, publish_will, session_expiry_s, sent_before,
                hand_over: if publish_will { vec!["$share/g/t".into()] } else { Vec::new() },
                reason: 3, reason_code: session_expiry_s, is_discarded: publish_will,
                will_grace_s: sent_before.map(|number| number as u32 % 3), lost_at_ms: 0,
            })
        ),
        4 => (owner(), prop::collection::vec(subscription(), 0..3)).prop_map(
            |((client, epoch), subscriptions)| Command::Subscribe(Subscribe { client, epoch, subscriptions })
        ),
        1 => (owner(), prop::collection::vec(filter(), 0..3))
            .prop_map(|((client, epoch), filters)| {
                let hand_over = filters.clone();
                Command::Unsubscribe(Unsubscribe { client, epoch, filters, hand_over, sent_before: 1 })
            }),
        8 => append(),
        3 => (owner(), ranges).prop_map(|((client, epoch), ranges)| {
            let ranges = ranges.into_iter().map(|(first, last)| SequenceRange { first, last }).collect();
            let outcomes = vec![ReceiptKind::Refused.into(); epoch as usize % 3];
            Command::Acknowledge(Acknowledge { holds_denied: Some(epoch % 2 == 0), client, epoch, ranges, outcomes })
        }),
        2 => (owner(), prop::collection::vec(numbers(), 0..3))
            .prop_map(|((client, epoch), sequences)| Command::Receive(Receive { client, epoch, sequences })),
        2 => (owner(), 0..4u32, prop::option::of(publication())).prop_map(
            |((client, epoch), packet_id, publication)| Command::Inbound(Inbound {
                client, epoch, packet_id, publication
            })
        ),
        2 => (owner(), 0..4u32)
            .prop_map(|((client, epoch), packet_id)| Command::Release(Release { client, epoch, packet_id })),
        1 => (numbers(), numbers(), any::<bool>()).prop_map(|(number, overtaken_to, takes_turns)| {
            Command::OutboxDone(OutboxDone { up_to: 0, numbers: vec![number], overtaken_to, takes_turns })
        }),
        1 => numbers().prop_map(|up_to| Command::OutboxDone(OutboxDone { up_to, ..OutboxDone::default() })),
        1 => (numbers(), client()).prop_map(|(number, client)| {
            let assignment = cluster_proto::Assignment { number, client, ..Default::default() };
            Command::Assign(cluster_proto::Assignments { assignments: vec![assignment] })
        }),
        1 => (0..3_u32, numbers()).prop_map(|(source_shard, number)| {
            Command::RewindSource(cluster_proto::RewindSource { source_shard, number })
        }),
        2 => (prop::option::of(publication()), prop::option::of(0..2u32), 0..20u64).prop_map(
            |(publication, source_shard, source_number)| Command::Retain(Retain {
                publication, source_shard, source_number, ..Retain::default()
            })
        ),
        2 => (0..3u32).prop_map(|release_max| Command::Tick(Tick { release_max })),
        1 => (client(), 0..3u32, any::<bool>()).prop_map(|(client, release_max, only_if_offline)| {
            Command::EndSession(EndSession { only_if_forgotten: release_max == 1, client, release_max, only_if_offline })
        }),
        1 => client().prop_map(|client| Command::DiscardWill(cluster_proto::DiscardWill { client })),
        1 => (1..3u64, 0..3u64, prop::collection::vec(filter(), 0..2))
            .prop_map(|(node, incarnation, hand_over)| Command::NodeDown(NodeDown { node, incarnation, hand_over, is_recorded: node == 1 })),
        2 => (prop::collection::vec(filter(), 0..3), 0..120u64)
            .prop_map(|(filters, version)| Command::Announce(Announce { filters, version })),
        5 => restore(),
        4 => timers(),
        2 => keys(),
        2 => cancel_deliveries(),
        8 => retained_copies(),
        1 => prop::collection::vec(filter(), 0..3)
            .prop_map(|filters| Command::Unannounce(Unannounce { filters })),
    ]
}

/// Sets the epoch of most commands to the client's latest one.
fn with_latest_epoch(command: &mut Command, epochs: &BTreeMap<String, u64>, drift: bool) {
    let (client, epoch) = match command {
        Command::Disconnect(command) => (&command.client, &mut command.epoch),
        Command::Subscribe(command) => (&command.client, &mut command.epoch),
        Command::Unsubscribe(command) => (&command.client, &mut command.epoch),
        Command::Acknowledge(command) => (&command.client, &mut command.epoch),
        Command::Receive(command) => (&command.client, &mut command.epoch),
        Command::Inbound(command) => (&command.client, &mut command.epoch),
        Command::Release(command) => (&command.client, &mut command.epoch),
        Command::QueueRetained(command) => (&command.client, &mut command.epoch),
        Command::TrackRetained(command) => (&command.client, &mut command.epoch),
        _ => return,
    };
    if let Some(latest) = epochs.get(client).filter(|_| !drift) {
        *epoch = *latest;
    }
}

/// Converts the generated lifetime of a message to an expiry time.
fn with_expiry(command: &mut Command, now_ms: u64) {
    let publication = match command {
        Command::Append(command) => &mut command.publication,
        Command::Inbound(command) => &mut command.publication,
        Command::Retain(command) => &mut command.publication,
        Command::KeepBody(command) => &mut command.publication,
        Command::RestoreMessage(command) => &mut command.publication,
        _ => return,
    };
    if let Some(publication) = publication
        .as_mut()
        .filter(|publication| publication.expires_at_ms != 0)
    {
        publication.expires_at_ms += now_ms;
    }
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let pause = prop_oneof![6 => Just(0u64), 2 => 0..3000u64, 1 => 0..100_000u64];
    let sometimes = || prop::bool::weighted(0.1);
    prop::collection::vec((command(), pause, sometimes(), sometimes()), 1..120)
}

/// The first and the next sequence number of each session, which must never decrease.
#[derive(Default)]
struct Cursors(BTreeMap<(String, u64), (u64, u64)>);

impl Cursors {
    fn observe(&mut self, shard: &Shard) {
        let clients: Vec<String> = shard.state.clients().map(ToString::to_string).collect();
        for client in clients {
            let Some(session) = shard.state.session(&client) else {
                continue;
            };
            let (items, next) = shard.state.queue_from(&client, 0, usize::MAX, usize::MAX);
            let first = items.first().map_or(next, |item| item.sequence);
            let packet_ids: BTreeSet<u64> = items.iter().map(|item| 1 + item.sequence % 65_535).collect();
            assert_eq!(
                packet_ids.len(),
                items.len(),
                "{client}: two messages have the same packet id"
            );
            assert!(items.is_sorted_by_key(|item| item.sequence));
            // Older messages may still be restored to a session that no client has connected to
            // since its restore.
            if session.owner.node == 0 {
                continue;
            }
            let known = self
                .0
                .entry((client.clone(), session.owner.epoch))
                .or_insert((first, next));
            assert!(
                known.0 <= first && known.1 <= next,
                "{client}: a sequence number decreased"
            );
            *known = (first, next);
        }
    }
}

fn queue_room(number: u64) -> QueueRoom {
    QueueRoom {
        messages_grow: !number.is_multiple_of(3),
        bytes_grow: !number.is_multiple_of(5),
        left: Some(Size::new(number % 700, number % 900)),
        ..QueueRoom::default()
    }
}

fn run(steps: &[Step], restarts: bool) -> Shard {
    let mut shard = Shard::new();
    let mut epochs = BTreeMap::new();
    let mut cursors = Cursors::default();
    let mut outcomes = Outcomes::default();
    for (number, (command, pause_ms, checkpoint, repeated)) in steps.iter().enumerate() {
        shard.now_ms += pause_ms;
        // The cluster is upgraded on the way, and its room changes.
        if number % 8 == 7 {
            shard.state.set_queue_room(queue_room(*pause_ms + number as u64));
        }
        let mut command = command.clone();
        with_latest_epoch(&mut command, &epochs, number % 7 == 0);
        with_expiry(&mut command, shard.now_ms);
        if let Command::Connect(connect) = &mut command {
            connect.arrived_ms = shard.now_ms - connect.arrived_ms;
        }
        let client = match &command {
            Command::Connect(connect) => Some(connect.client.clone()),
            _ => None,
        };
        let origin = Origin {
            node: number as u64 % 3,
            series: 1,
            sequence: number as u64 + 1,
            ..Origin::default()
        };
        let responses = shard.entry(Some(origin), vec![command.clone()]);
        if let (Some(Response::Connected(connected)), Some(client)) = (responses.first(), client) {
            epochs.insert(client, connected.epoch);
        }
        cursors.observe(&shard);
        outcomes.observe(&shard, &command);
        assert_eq!(
            shard.bodies.keys().copied().collect::<Vec<_>>(),
            shard.state.live_messages_up_to(u64::MAX).collect::<Vec<_>>(),
            "stored bodies differ from the live messages"
        );
        match (checkpoint, restarts) {
            (true, true) => shard.restart(),
            (true, false) => shard.checkpoint(),
            // A checkpoint in parts, with commands in between.
            (false, false) => {
                shard.save_part(2);
            }
            (false, true) => {}
        }
        if *repeated {
            apply_again(&mut shard, origin, command, &responses);
        }
    }
    shard
}

/// Proposes the last entry again, as after an unknown outcome.
fn apply_again(shard: &mut Shard, origin: Origin, command: Command, first: &[Response]) {
    let without_position = |shard: &Shard| {
        let mut records = shard.state.records();
        records.retain(|(key, _)| key != b"c");
        records
    };
    let before = without_position(shard);
    let again = shard.entry(Some(origin), vec![command]);
    assert!(shard.effects.is_empty(), "a repeated entry has effects");
    assert_eq!(
        without_position(shard),
        before,
        "a repeated entry changed the state"
    );
    match (&again[..], first) {
        ([Response::Appended(_)], [Response::Appended(_)]) => {}
        (again, first) => assert_eq!(again, first, "a repeated entry has other answers"),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn invariants_hold_and_restarts_change_nothing(steps in steps()) {
        let steady = run(&steps, false);
        let mut restarted = run(&steps, true);
        prop_assert_eq!(steady.state.digest(), restarted.state.digest());
        restarted.restart();
        prop_assert_eq!(steady.state.records(), restarted.state.records());
    }

    #[test]
    fn replicas_with_the_same_log_have_the_same_answers_and_effects(steps in steps()) {
        let (mut one, mut other) = (Shard::new(), Shard::new());
        for (command, pause_ms, ..) in &steps {
            one.now_ms += pause_ms;
            other.now_ms = one.now_ms;
            prop_assert_eq!(one.apply(command.clone()), other.apply(command.clone()));
            prop_assert_eq!(&one.effects, &other.effects);
        }
        prop_assert_eq!(one.state.digest(), other.state.digest());
    }

    #[test]
    fn a_damaged_checkpoint_is_refused_or_restores_a_valid_state(steps in steps(), cut in any::<prop::sample::Index>()) {
        let mut records = run(&steps, false).state.records();
        records.remove(cut.index(records.len()));
        // Some missing records, such as a subscription, cannot be detected. The rest of the state
        // must still work.
        if let Ok(mut state) = ShardState::restore(records) {
            prop_assert_eq!(state.check(), Ok(()));
            let context = ApplyContext { index: (1 << 56) - 1, command: 1, now_ms: u64::MAX, ..ApplyContext::default() };
            state.apply(&context, ShardCommand { fence: None, command: Some(Command::Tick(Tick::default())) }, &mut Vec::new());
            prop_assert_eq!(state.check(), Ok(()));
        }
    }
}

#[test]
fn a_missing_command_changes_the_digest() {
    let mut whole = Shard::new();
    whole.subscriber("c", "t", 1);
    whole.append(message("t", "1", 1));
    let mut missing = Shard::new();
    missing.subscriber("c", "t", 1);
    missing.index += 1;
    missing.apply(Command::Tick(Tick::default()));
    whole.apply(Command::Tick(Tick::default()));
    assert_ne!(whole.state.digest(), missing.state.digest());
}

#[test]
fn an_empty_command_is_malformed() {
    let mut state = ShardState::new();
    let context = ApplyContext {
        index: 1,
        ..ApplyContext::default()
    };
    let response = state.apply(&context, ShardCommand::default(), &mut Vec::new());
    assert!(matches!(response.response, Some(Response::Rejected(_))));
}

#[test]
fn a_checkpoint_with_a_missing_queue_chunk_is_refused() {
    let mut shard = Shard::new();
    shard.subscriber("c", "t", 1);
    shard.append(message("t", "1", 1));
    shard.restart();
    shard.records.retain(|key, _| key[0] != b'q');
    assert!(ShardState::restore(&shard.records).is_err());
}
