//! Compares the room that the entrance charges with the bytes that commands really take.
//!
//! A new kind of command does not compile until `shard_class` or `meta_class` has it. If a client
//! can make it store something, it also needs a sample.
#![deny(clippy::wildcard_enum_match_arm)]

use std::collections::HashSet;
use std::mem::discriminant;

use cluster_proto::change_stream::Change;
use cluster_proto::meta_command::Command as ForMeta;
use cluster_proto::partition_command::Action;
use cluster_proto::route_change::Destination as To;
use cluster_proto::shard_command::Command as ForShard;
use cluster_proto::shard_response::Response;
use cluster_proto::{
    Announce, Append, AppendRecord, ChangeStream, Connect, Inbound, KeepBody, KeyRecord, MetaCommand,
    OpenGroup, PartitionPlan, Presence, Publication, PublishOnce, Retain, RetainedCursor, RetainedPosition,
    ShardCommand, Size, StreamPosition, Subscribe, SyncPartitions, TrackRetained, TrackStream,
};
use cluster_state::{ApplyContext, Effect, Item, MetaState, ShardState, protocol};
use prost::Message;

use crate::common::meta::{
    Meta, change, connected, down, node_route, persistent_member, routes, shard_route,
};
use crate::common::{message, persistent, subscription, will_with_author};
use crate::timers::{terms, timer};

/// The items of each sample. Their average is compared.
const ITEMS: u64 = 200;
/// The pace expects each charged byte on the disk twice: in the log, and in a checkpoint.
const DISK_COPIES: u64 = 2;
/// The part of a message that routing charges: its envelope, and its place in a queue.
const ENVELOPE: Size = Size::new(100, 400);
/// The memory of a session with a small will. It counts as a part of its connection.
const SESSION_MEMORY: Size = Size::new(0, 3000);
/// The largest will that has no charge of its own.
const SMALL_WILL_BYTES: usize = 1024;
/// A user name that is a token.
const USER_BYTES: usize = 3000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Class {
    /// A client makes it store something. A sample has to contain it.
    Charged,
    /// It removes, moves or changes data that was charged before.
    NoGrowth,
    /// Only operators and nodes cause it.
    NotOfClients,
}

fn shard_class(command: &ForShard) -> Class {
    use ForShard::*;
    match command {
        Connect(_) | Subscribe(_) | Announce(_) | TrackRetained(_) | TrackStream(_) | Append(_)
        | Inbound(_) | Retain(_) | SetTimer(_) | Partition(_) | SyncPartitions(_) | KeepBody(_)
        | PublishOnce(_) => Class::Charged,
        Disconnect(_) | Unsubscribe(_) | Unannounce(_) | Acknowledge(_) | Receive(_) | Release(_)
        | Assign(_) | OutboxDone(_) | QueueRetained(_) | CancelTimers(_) | DiscardWill(_) => Class::NoGrowth,
        Tick(_) | EndSession(_) | NodeDown(_) | RestoreSession(_) | RestoreMessage(_) | WakeDormant(_)
        | RewindSource(_) | CancelDeliveries(_) | ForgetKeys(_) => Class::NotOfClients,
    }
}

fn meta_class(command: &ForMeta) -> Class {
    use ForMeta::*;
    match command {
        ChangeRoutes(_) | ChangeStream(_) => Class::Charged,
        // A pattern takes the place of many routes. Their number and length have bounds.
        AddPattern(_) | RetirePattern(_) | RemovePattern(_) | RemoveMovedRoutes(_) => Class::NoGrowth,
        Found(_) | Join(_) | Retire(_) | Place(_) | NodeDown(_) | Leave(_) | Recover(_)
        | RaiseProtocol(_) | ChangeAccess(_) | DeclareSettings(_) | RecordVoters(_) | BeginEra(_)
        | NoteOriginal(_) | OpenCluster(_) | NoteBackup(_) | NoteRestored(_) => Class::NotOfClients,
    }
}

/// The texts that a client chooses for one item.
struct Input {
    number: u64,
    client: String,
    /// A topic, filter or payload that no other item has.
    text: String,
}

/// The commands that one request of a client causes, and the room that the entrance charges for it.
struct Sample {
    shard: Vec<ForShard>,
    meta: Vec<ForMeta>,
    charged: Size,
}

impl Sample {
    fn of_shard(command: ForShard, charged: Size) -> Self {
        Self {
            shard: vec![command],
            meta: Vec::new(),
            charged,
        }
    }
}

type MakeSample = fn(&Input) -> Sample;

const SAMPLES: [(&str, MakeSample); 14] = [
    ("connection", connection),
    ("large will", large_will),
    ("clean subscription", clean_subscription),
    ("clean member", clean_member),
    ("persistent subscription", persistent_subscription),
    ("persistent member", member_with_backlog),
    ("reader of a stream", reader),
    ("queued message", queued),
    ("message without PUBREL", unreleased),
    ("message with a key", keyed),
    ("message in a stream", streamed),
    ("retained message", retained),
    ("copy of a retained message", retained_copy),
    ("timer", delayed),
];

fn connect_with_will(input: &Input, will_bytes: usize) -> ForShard {
    ForShard::Connect(Connect {
        user: "u".repeat(USER_BYTES),
        will: Some(will_with_author(&"w".repeat(will_bytes), 0)),
        presence: Some(Box::new(Presence::default())),
        ..persistent(&format!("{}{}", input.number, input.client))
    })
}

fn connection_cost(input: &Input) -> Size {
    let name_bytes = format!("{}{}", input.number, input.client).len() + USER_BYTES;
    Size::new(
        Item::Session.cost(2 * name_bytes + SMALL_WILL_BYTES).disk_bytes,
        2 * name_bytes as u64,
    ) + SESSION_MEMORY
}

fn connection(input: &Input) -> Sample {
    Sample::of_shard(connect_with_will(input, SMALL_WILL_BYTES), connection_cost(input))
}

fn large_will(input: &Input) -> Sample {
    let charged = connection_cost(input) + Item::Session.cost(20_000);
    Sample::of_shard(connect_with_will(input, 20_000), charged)
}

fn clean_subscription(input: &Input) -> Sample {
    Sample {
        shard: Vec::new(),
        meta: vec![node_route(&input.text, 1, true)],
        charged: Item::route_cost(&input.text, &input.client),
    }
}

fn group_of(input: &Input) -> String {
    format!("$share/{}/jobs", input.text.replace('/', "-"))
}

fn clean_member(input: &Input) -> Sample {
    let member = To::Member(connected(&input.client, 1, 1));
    Sample {
        shard: Vec::new(),
        meta: vec![routes(vec![change(&group_of(input), member, true)])],
        charged: Item::route_cost(&group_of(input), &input.client),
    }
}

fn stored_subscription(input: &Input, filter: &str) -> Sample {
    let subscribe = ForShard::Subscribe(Subscribe {
        client: input.client.clone(),
        epoch: 1,
        subscriptions: vec![subscription(filter, 1)],
    });
    let charged = Item::subscription_cost(filter) + Item::route_cost(filter, &input.client);
    Sample::of_shard(subscribe, charged)
}

fn persistent_subscription(input: &Input) -> Sample {
    let filter = &input.text;
    let mut sample = stored_subscription(input, filter);
    sample.shard.push(ForShard::Announce(Announce {
        filters: vec![filter.clone()],
        version: 1,
    }));
    sample.shard.push(ForShard::TrackRetained(TrackRetained {
        client: input.client.clone(),
        epoch: 1,
        cursors: vec![RetainedCursor {
            filter: filter.clone(),
            next: Some(RetainedPosition::default()),
        }],
    }));
    sample.meta = vec![node_route(filter, 1, true), shard_route(filter, 5, true, 1)];
    sample
}

/// The partitions of the streams with the ids from 1 to `count`.
fn partitions(count: u64) -> ForShard {
    let plan = |stream| PartitionPlan {
        stream,
        is_group: true,
        ..PartitionPlan::default()
    };
    ForShard::SyncPartitions(SyncPartitions {
        version: count,
        plans: (1..=count).map(plan).collect(),
    })
}

fn member_with_backlog(input: &Input) -> Sample {
    let name = group_of(input);
    let mut sample = stored_subscription(input, &name);
    if input.number == ITEMS {
        sample.shard.push(partitions(ITEMS));
    }
    let member = To::Member(persistent_member(&input.client, 1, 1));
    sample.meta.push(routes(vec![change(&name, member, true)]));
    sample.meta.push(ForMeta::ChangeStream(ChangeStream {
        name,
        change: Some(Change::Open(OpenGroup::default())),
        ..ChangeStream::default()
    }));
    sample
}

fn reader(input: &Input) -> Sample {
    let name = format!("$stream/log/{}", input.text);
    let mut sample = stored_subscription(input, &name);
    sample.shard.push(ForShard::TrackStream(TrackStream {
        client: input.client.clone(),
        epoch: 1,
        position: Some(StreamPosition {
            subscription: name,
            stream_name: "log".into(),
            filter: input.text.clone(),
            offsets: vec![0; 4],
            ..StreamPosition::default()
        }),
    }));
    sample
}

fn size_of(publication: &Publication) -> usize {
    publication.topic.len() + publication.properties.len() + publication.payload.len()
}

/// A command that stores one copy of a message.
fn one_copy(input: &Input, command: impl FnOnce(Option<Publication>) -> ForShard) -> Sample {
    let publication = message("queued", &input.text, 2);
    let charged = Size::new(size_of(&publication) as u64, 0) + ENVELOPE;
    Sample::of_shard(command(Some(publication)), charged)
}

fn queued(input: &Input) -> Sample {
    one_copy(input, |publication| {
        ForShard::Append(Append {
            publication,
            ..Append::default()
        })
    })
}

fn unreleased(input: &Input) -> Sample {
    let mut sample = one_copy(input, |publication| {
        ForShard::Inbound(Inbound {
            client: input.client.clone(),
            epoch: 1,
            packet_id: input.number as u32,
            publication,
        })
    });
    // The client id is only in the log, and has a bound.
    sample.charged.disk_bytes += input.client.len() as u64 / DISK_COPIES;
    sample
}

fn keyed(input: &Input) -> Sample {
    let mut sample = one_copy(input, |publication| {
        ForShard::PublishOnce(PublishOnce {
            key: input.number.to_be_bytes().repeat(4).into(),
            record: Some(Box::new(KeyRecord {
                id: format!("{:024x}", input.number),
                ..KeyRecord::default()
            })),
            publication,
            user: "ida".to_owned(),
            keys_max: u32::MAX,
        })
    });
    sample.charged = sample.charged + Item::Key.cost(0);
    sample
}

fn streamed(input: &Input) -> Sample {
    one_copy(input, |body| {
        let command = Action::Append(AppendRecord::default()).command(1, 0, body);
        command.command.unwrap()
    })
}

fn retained_copy(input: &Input) -> Sample {
    one_copy(input, |publication| {
        ForShard::KeepBody(KeepBody {
            digest: format!("{:032}", input.number).into(),
            publication,
        })
    })
}

fn retained(input: &Input) -> Sample {
    let publication = message(&input.text.replace('/', "-"), &input.text, 1);
    let charged = Item::Retained.cost(size_of(&publication));
    let retain = Retain {
        publication: Some(publication),
        ..Retain::default()
    };
    Sample::of_shard(ForShard::Retain(retain), charged)
}

fn delayed(input: &Input) -> Sample {
    let set = timer(&input.text, terms(input.number.into(), 3600));
    Sample::of_shard(ForShard::SetTimer(set), Item::Timer.cost(input.text.len()))
}

/// A shard with a subscriber and a stream, and a meta group.
struct Replicas {
    shard: ShardState,
    meta: MetaState,
    index: u64,
    /// The bytes of all log entries, and of the message bodies that a node would store.
    written: u64,
}

impl Replicas {
    fn new(client: &str) -> Self {
        let mut replicas = Self {
            shard: ShardState::default(),
            meta: Meta::new().state,
            index: 0,
            written: 0,
        };
        let input = Input {
            number: 0,
            client: client.into(),
            text: String::new(),
        };
        let mut start = stored_subscription(&input, "queued");
        start.shard.insert(0, ForShard::Connect(persistent(client)));
        start.shard.push(partitions(1));
        replicas.apply(start);
        replicas
    }

    fn apply(&mut self, sample: Sample) {
        for command in sample.shard {
            let command = ShardCommand {
                fence: None,
                command: Some(command),
            };
            let context = self.log(&command);
            let mut effects = Vec::new();
            self.shard.begin_entry(None);
            let response = self.shard.apply(&context, command, &mut effects).response;
            assert!(!matches!(response, Some(Response::Rejected(_))), "{response:?}");
            self.shard.end_entry(&context, &mut effects);
            for effect in effects {
                if let Effect::MessageStored { publication, .. } = effect {
                    self.written += publication.encoded_len() as u64;
                }
            }
        }
        for command in sample.meta {
            let command = MetaCommand {
                command: Some(command),
            };
            self.log(&command);
            let response = self.meta.apply(command, &mut Vec::new());
            assert!(response.accepted, "{}", response.reason);
        }
    }

    fn log(&mut self, command: &impl Message) -> ApplyContext {
        self.index += 1;
        self.written += command.encoded_len() as u64;
        ApplyContext {
            index: self.index,
            now_ms: 1_000_000,
            protocol: protocol::LATEST,
            ..ApplyContext::default()
        }
    }

    fn disk_bytes(&self) -> u64 {
        let records = self.shard.records().into_iter().chain(self.meta.records());
        self.written + record_bytes(records)
    }
}

fn record_bytes(records: impl IntoIterator<Item = (Vec<u8>, Vec<u8>)>) -> u64 {
    let lengths = records.into_iter().map(|(key, value)| key.len() + value.len());
    lengths.sum::<usize>() as u64
}

/// Client ids and texts: short ones, a long client id, a long text, and a text with many levels.
fn shapes() -> [(String, String); 4] {
    let client = |bytes| "c".repeat(bytes);
    [
        (client(10), "a/b".into()),
        (client(250), "a/b".into()),
        (client(10), "x".repeat(1000)),
        (client(10), "x/".repeat(120)),
    ]
}

/// Applies the items of a sample. Returns the charged and the measured size of all.
fn measure(replicas: &mut Replicas, make: MakeSample, client: &str, text: &str) -> (Size, Size) {
    let disk_before = replicas.disk_bytes();
    let mut charged = Size::default();
    let counted = allocation_counter::measure(|| {
        for number in 1..=ITEMS {
            let sample = make(&Input {
                number,
                client: client.into(),
                text: format!("{number}-{text}"),
            });
            charged = charged + sample.charged;
            replicas.apply(sample);
        }
    });
    let disk_bytes = replicas.disk_bytes() - disk_before;
    (charged, Size::new(disk_bytes, counted.bytes_current as u64))
}

#[test]
fn no_request_of_a_client_takes_more_room_than_it_is_charged() {
    let mut undercharged = Vec::new();
    for (name, make) in SAMPLES {
        for (client, text) in shapes() {
            let (charged, measured) = measure(&mut Replicas::new(&client), make, &client, &text);
            let disk = (
                DISK_COPIES * charged.disk_bytes / ITEMS,
                measured.disk_bytes / ITEMS,
            );
            let memory = (charged.memory_bytes / ITEMS, measured.memory_bytes / ITEMS);
            let lengths = (client.len(), text.len());
            let line = format!("{name} {lengths:?}: charged and measured disk {disk:?}, memory {memory:?}");
            assert!(disk.1 > text.len() as u64, "nothing was stored: {line}");
            if disk.0 < disk.1 || memory.0 < memory.1 {
                undercharged.push(line);
            }
        }
    }
    assert!(undercharged.is_empty(), "{undercharged:#?}");
}

/// One empty command of each kind, decoded from each field number.
fn all_kinds<M: Message + Default>() -> impl Iterator<Item = M> {
    (1..1000).filter_map(|field| {
        let mut encoded = Vec::new();
        prost::encoding::message::encode(field, &(), &mut encoded);
        M::decode(encoded.as_slice()).ok()
    })
}

#[test]
fn each_command_that_clients_make_grow_is_in_a_sample() {
    let input = Input {
        number: ITEMS,
        client: "c".into(),
        text: "t".into(),
    };
    let samples = SAMPLES.map(|(_, make)| make(&input));

    let sampled = samples.iter().flat_map(|sample| &sample.shard);
    let kinds = all_kinds::<ShardCommand>().filter_map(|command| command.command);
    let charged = kinds.filter(|command| shard_class(command) == Class::Charged);
    let charged: HashSet<_> = charged.map(|command| discriminant(&command)).collect();
    assert_eq!(charged, sampled.map(discriminant).collect());

    let sampled = samples.iter().flat_map(|sample| &sample.meta);
    let kinds = all_kinds::<MetaCommand>().filter_map(|command| command.command);
    let charged = kinds.filter(|command| meta_class(command) == Class::Charged);
    let charged: HashSet<_> = charged.map(|command| discriminant(&command)).collect();
    assert_eq!(charged, sampled.map(discriminant).collect());
}

#[test]
fn the_footprint_of_the_meta_group_covers_its_routes_and_their_removal() {
    for make in [clean_subscription, clean_member] {
        for (client, text) in shapes() {
            let mut replicas = Replicas::new(&client);
            let records_before = record_bytes(replicas.meta.records());
            let (_, measured) = measure(&mut replicas, make, &client, &text);
            let records = record_bytes(replicas.meta.records()) - records_before;
            let footprint = replicas.meta.footprint();
            let estimate = footprint.total();
            let facts = format!("{client} {text}: {footprint:?}, {measured:?}");
            assert!(estimate.disk_bytes >= records, "{facts}");
            assert!(footprint.removal_bytes >= measured.disk_bytes, "{facts}");
            let expected = measured.memory_bytes / 2..measured.memory_bytes * 2;
            assert!(expected.contains(&estimate.memory_bytes), "{facts}");
        }
    }
}

#[test]
fn the_footprint_of_routes_survives_a_restart_and_ends_with_them() {
    let member = |node, added| {
        let member = To::Member(connected(&format!("worker-{node}"), node, 1));
        routes(vec![change("$share/g/jobs/#", member, added)])
    };
    let mut meta = Meta::new();
    for _ in 0..2 {
        for node in [1, 2] {
            assert!(meta.apply(node_route("a/b", node, true)) && meta.apply(member(node, true)));
        }
        assert!(meta.apply(shard_route("a/b", 5, true, 1)));
    }
    let totals = meta.state.route_totals();
    assert_eq!(
        (totals.count, totals.bytes, totals.levels),
        (5, 3 * 3 + 2 * 23, 6)
    );
    let size = meta.state.footprint().total();
    meta.restart();
    assert_eq!(meta.state.footprint().total(), size);

    assert!(meta.apply(down(1, 1)) && meta.apply(member(2, false)));
    assert!(meta.apply(node_route("a/b", 2, false)) && meta.apply(shard_route("a/b", 5, false, 2)));
    assert!(meta.state.footprint().removal_bytes > 0, "hidden routes count");
    while meta.state.remove_hidden(1, &mut Vec::new()) {}
    assert_eq!(meta.state.footprint().total(), Size::default());
}
