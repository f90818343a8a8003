//! Everything that nodes say to each other or keep, in the bytes of the version that introduced it:
//! later versions read the same in them, and write them unchanged. So a field is never numbered
//! anew, and a stored one is never removed. A new name changes its lines, but not their bytes. A
//! field that is only sent may go, with its lines, once the last release does not depend on it. Its
//! number is then `reserved`.

use std::collections::BTreeSet;
use std::path::Path;

use prost::{DecodeError, Message};
use prost_reflect::text_format::FormatOptions;
use prost_reflect::{DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, Value};

/// A line for each message: its name, its bytes, and what they say.
const GOLDEN: &str = include_str!("golden/messages.txt");
/// Set to 1, it adds lines for what is new. Lines that are there stay as they are.
const UPDATE: &str = "FLOTILLA_UPDATE";

/// Reads a message and writes it again, as nodes do.
type Recode = fn(&[u8]) -> Result<Vec<u8>, DecodeError>;

fn recode<M: Message + Default>(bytes: &[u8]) -> Result<Vec<u8>, DecodeError> {
    Ok(M::decode(bytes)?.encode_to_vec())
}

macro_rules! named {
    ($package:literal, $($module:ident)::+: $($name:ident)*) => {{
        use $($module)::+ as module;
        vec![$((concat!($package, ".", stringify!($name)), recode::<module::$name> as Recode)),*]
    }};
}

/// Messages that are sent or written on their own. All others are parts of these.
fn wholes() -> Vec<(&'static str, Recode)> {
    let peers = named!("flotilla.v1", cluster_proto:
        HelloRequest HelloResponse AdoptRequest AdoptResponse CallRequest CallResponse ForwardRequest ForwardResponse);
    let logs = named!("flotilla.v1", cluster_proto: ShardEntry MetaCommand);
    let checkpoints = named!("flotilla.v1", cluster_proto:
        MetaRecord Member PlacementRecord RouteRecord ShareMemberRecord UserRecord RulesRecord AccessRecord Ban VolumeRecord
        ShardRecord AnnouncedRecord SessionRecord Subscription QueueRecord QueueChunk MessageRecord OutboxRecord Publication
        DigestRecord Stream StreamBlock PartitionRecord BlockRecord DeadLetterRecord EarlierRules TimerRecord);
    let disk = named!("flotilla.raft.v1", cluster_proto::raft: Entry Vote LogId Applied Snapshot Spilled SegmentList
        RunList);
    [peers, logs, checkpoints, disk].concat()
}

fn pool() -> DescriptorPool {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../proto");
    let files = std::fs::read_dir(&folder).unwrap();
    let files: Vec<_> = files
        .map(|file| file.unwrap().path())
        .filter(|path| path.is_file())
        .collect();
    let descriptors = protox::compile(files, [&folder]).unwrap();
    DescriptorPool::from_file_descriptor_set(descriptors).unwrap()
}

/// Messages in which all fields are set, as many as it takes to have each alternative once.
fn filled(message: &MessageDescriptor) -> Vec<DynamicMessage> {
    let mut places: Vec<(String, Vec<(FieldDescriptor, Value)>)> = Vec::new();
    for field in message.fields() {
        // Only one field of a oneof is set.
        let place = field
            .containing_oneof()
            .map_or(field.full_name().to_owned(), |oneof| oneof.full_name().to_owned());
        let values = values(&field).into_iter().map(|value| (field.clone(), value));
        match places.iter_mut().find(|(known, _)| *known == place) {
            Some((_, alternatives)) => alternatives.extend(values),
            None => places.push((place, values.collect())),
        }
    }
    let count = places.iter().map(|(_, alternatives)| alternatives.len()).max();
    let fill = |number: usize| {
        let mut filled = DynamicMessage::new(message.clone());
        for (_, alternatives) in &places {
            let (field, value) = &alternatives[number % alternatives.len()];
            filled.set_field(field, value.clone());
        }
        filled
    };
    (0..count.unwrap_or(1)).map(fill).collect()
}

/// Values of a field that tell it from its neighbours.
fn values(field: &FieldDescriptor) -> Vec<Value> {
    let number = field.number();
    let values = match field.kind() {
        Kind::Message(message) => filled(&message).into_iter().map(Value::Message).collect(),
        Kind::Bool => vec![Value::Bool(true)],
        Kind::Uint32 | Kind::Fixed32 => vec![Value::U32(number)],
        Kind::Double => vec![Value::F64(number.into())],
        Kind::Uint64 | Kind::Fixed64 => vec![Value::U64(number.into())],
        Kind::Sint64 => vec![Value::I64(-i64::from(number))],
        Kind::String => vec![Value::String(format!("s{number}"))],
        Kind::Bytes => vec![Value::Bytes(format!("b{number}").into())],
        Kind::Enum(of) => of
            .values()
            .last()
            .map(|last| Value::EnumNumber(last.number()))
            .into_iter()
            .collect(),
        other => panic!("{}: {other:?} has no value here yet", field.full_name()),
    };
    match field.is_list() {
        true => vec![Value::List(values)],
        false => values,
    }
}

fn line(name: &str, recode: Recode, message: &DynamicMessage) -> String {
    let bytes = recode(&message.encode_to_vec()).unwrap();
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{name} {hex} {}\n", said(message))
}

fn said(message: &DynamicMessage) -> String {
    message.to_text_format_with_options(&FormatOptions::new().skip_unknown_fields(false))
}

fn from_hex(text: &str) -> Vec<u8> {
    let digits = |at: usize| u8::from_str_radix(&text[at..at + 2], 16).expect("two hexadecimal digits");
    (0..text.len()).step_by(2).map(digits).collect()
}

#[test]
fn what_was_written_is_read_and_written_unchanged() {
    let (pool, wholes) = (pool(), wholes());
    for line in GOLDEN.lines() {
        let parts: Vec<&str> = line.splitn(3, ' ').collect();
        let [name, hex, text] = parts[..] else {
            panic!("{line}")
        };
        let bytes = from_hex(hex);
        let message = pool.get_message_by_name(name).expect(name);
        let message = DynamicMessage::decode(message, &bytes[..]).expect(name);
        assert_eq!(said(&message), text, "{name} says something else now");
        let (_, recode) = wholes.iter().find(|(known, _)| *known == name).expect(name);
        assert_eq!(
            recode(&bytes).expect(name),
            bytes,
            "{name} is written otherwise now: {text}"
        );
    }
}

#[test]
fn every_message_is_known_with_all_its_fields() {
    let pool = pool();
    let known: BTreeSet<&str> = GOLDEN.lines().collect();
    let mut new = String::new();
    for (name, recode) in wholes() {
        let message = pool.get_message_by_name(name).expect(name);
        let lines = filled(&message)
            .into_iter()
            .map(|filled| line(name, recode, &filled));
        new.extend(lines.filter(|line| !known.contains(line.trim_end_matches('\n'))));
    }
    if std::env::var(UPDATE).is_ok_and(|update| update == "1") {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/messages.txt");
        std::fs::write(path, format!("{GOLDEN}{new}")).unwrap();
    } else {
        let names: BTreeSet<_> = new.lines().filter_map(|line| line.split(' ').next()).collect();
        assert!(
            names.is_empty(),
            "{names:?} have something new: cargo xtask update"
        );
    }
}

#[test]
fn the_calls_between_nodes_keep_their_names() {
    let pool = pool();
    let methods = pool
        .services()
        .flat_map(|service| service.methods().collect::<Vec<_>>());
    let names: Vec<String> = methods.map(|method| method.full_name().to_owned()).collect();
    for name in ["Hello", "Adopt", "Calls", "Forward"] {
        assert!(
            names.contains(&format!("flotilla.v1.Peer.{name}")),
            "{name} is not in {names:?}"
        );
    }
}

#[test]
fn every_message_is_part_of_one_that_is_known() {
    fn visit(message: MessageDescriptor, found: &mut BTreeSet<String>) {
        if found.insert(message.full_name().to_owned()) {
            for field in message.fields() {
                if let Kind::Message(part) = field.kind() {
                    visit(part, found);
                }
            }
        }
    }
    let pool = pool();
    let mut found = BTreeSet::new();
    for (name, _) in wholes() {
        visit(pool.get_message_by_name(name).expect(name), &mut found);
    }
    let all = pool.all_messages().map(|message| message.full_name().to_owned());
    let forgotten: Vec<String> = all.filter(|name| !found.contains(name)).collect();
    assert!(
        forgotten.is_empty(),
        "add these, or what holds them, to `wholes`: {forgotten:?}"
    );
}
