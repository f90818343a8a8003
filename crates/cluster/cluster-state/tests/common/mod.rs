//! A shard for tests, with short functions for commands. It records effects, message bodies and
//! checkpoints.

pub(crate) mod meta;
pub(crate) mod outcomes;

use std::collections::BTreeMap;

use bytes::Bytes;
use cluster_proto::shard_command::Command;
use cluster_proto::shard_response::Response;
use cluster_proto::{
    Acknowledge, Append, Author, CertificateNames, Claim, Connect, Connected, Disconnect, Origin, OutboxDone,
    Publication, SequenceRange, ShardCommand, Subscribe, Subscription, Tick, Unsubscribe, Will,
    rejected::Reason,
};
use cluster_state::{ApplyContext, Effect, EntryKind, MessageId, OutboxBody, QueueItem, ShardState};

pub(crate) const NODE: u64 = 1;
pub(crate) const NEVER_S: u32 = u32::MAX;

/// A shard with its clock, effects, message bodies and checkpoint records.
#[derive(Default)]
pub(crate) struct Shard {
    pub state: ShardState,
    pub now_ms: u64,
    pub index: u64,
    /// The stamp of the next entries.
    pub protocol: u32,
    /// Effects of the last entry.
    pub effects: Vec<Effect>,
    /// Message bodies that a node would store.
    pub bodies: BTreeMap<MessageId, Publication>,
    pub records: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The state is checked only at restarts, because it is large.
    pub skips_checks: bool,
}

impl Shard {
    pub(crate) fn new() -> Self {
        Self {
            now_ms: 1_000_000,
            protocol: cluster_state::protocol::LATEST,
            ..Self::default()
        }
    }

    pub(crate) fn apply(&mut self, command: Command) -> Response {
        let mut responses = self.entry(None, vec![command]);
        responses.pop().expect("every command has a response")
    }

    /// Applies a whole entry of the log.
    pub(crate) fn entry(&mut self, origin: Option<Origin>, commands: Vec<Command>) -> Vec<Response> {
        self.index += 1;
        self.effects.clear();
        if self.state.begin_entry(origin.as_ref()) == EntryKind::Gap {
            return Vec::new();
        }
        let mut responses = Vec::new();
        for (position, command) in commands.into_iter().enumerate() {
            responses.push(self.apply_one(position as u32, command));
        }
        let mut effects = Vec::new();
        self.state
            .end_entry(&self.context(responses.len() as u32), &mut effects);
        self.follow(effects);
        responses
    }

    fn context(&self, position: u32) -> ApplyContext {
        ApplyContext {
            index: self.index,
            command: position,
            now_ms: self.now_ms,
            shard: 7,
            protocol: self.protocol,
        }
    }

    fn apply_one(&mut self, position: u32, command: Command) -> Response {
        let context = self.context(position);
        let mut effects = Vec::new();
        let command = ShardCommand {
            fence: None,
            command: Some(command),
        };
        let response = self.state.apply(&context, command, &mut effects);
        self.follow(effects);
        response.response.expect("every command has a response")
    }

    /// Stores and releases bodies as a node would, and checks the state.
    fn follow(&mut self, mut effects: Vec<Effect>) {
        for effect in &effects {
            match effect {
                Effect::MessagesJoined { id, parts, .. } => {
                    let payloads = parts.iter().flat_map(|part| self.bodies[part].payload.clone());
                    let block = Publication {
                        payload: payloads.collect(),
                        ..Publication::default()
                    };
                    assert!(self.bodies.insert(*id, block).is_none(), "{id:?} stored twice");
                }
                Effect::MessageStored { id, publication } => {
                    assert!(
                        self.bodies.insert(*id, publication.clone()).is_none(),
                        "{id:?} stored twice"
                    );
                }
                Effect::MessageReleased { id } => {
                    assert!(
                        self.bodies.remove(id).is_some(),
                        "{id:?} released, but not stored"
                    );
                }
                _ => {}
            }
        }
        self.effects.append(&mut effects);
        if self.skips_checks {
            return;
        }
        self.state
            .check()
            .unwrap_or_else(|rule| panic!("after command {}: {rule}", self.index));
    }

    pub(crate) fn connect_with(&mut self, connect: Connect) -> Connected {
        match self.apply(Command::Connect(connect)) {
            Response::Connected(connected) => connected,
            other => panic!("{other:?}"),
        }
    }

    /// Connects with a session that never expires.
    pub(crate) fn connect(&mut self, client: &str) -> Connected {
        self.connect_with(persistent(client))
    }

    pub(crate) fn disconnect(&mut self, client: &str, epoch: u64) -> Response {
        self.apply(Command::Disconnect(disconnect(client, epoch)))
    }

    pub(crate) fn lose_connection(&mut self, client: &str, epoch: u64) -> Response {
        self.apply(Command::Disconnect(Disconnect {
            publish_will: true,
            ..disconnect(client, epoch)
        }))
    }

    pub(crate) fn subscribe(&mut self, client: &str, epoch: u64, subscription: Subscription) -> bool {
        let subscriptions = vec![subscription];
        match self.apply(Command::Subscribe(Subscribe {
            client: client.into(),
            epoch,
            subscriptions,
        })) {
            Response::Subscribed(subscribed) => subscribed.existed[0],
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn unsubscribe(&mut self, client: &str, epoch: u64, filter: &str) -> bool {
        let filters = vec![filter.into()];
        match self.apply(Command::Unsubscribe(Unsubscribe {
            client: client.into(),
            epoch,
            filters,
            ..Unsubscribe::default()
        })) {
            Response::Done(done) => done.existed[0],
            other => panic!("{other:?}"),
        }
    }

    /// Returns the number of sessions that received the message, and of dropped deliveries.
    pub(crate) fn append(&mut self, publication: Publication) -> (u32, u32) {
        self.append_with(Append {
            publication: Some(publication),
            ..Append::default()
        })
    }

    pub(crate) fn append_with(&mut self, append: Append) -> (u32, u32) {
        match self.apply(Command::Append(append)) {
            Response::Appended(appended) => (appended.sessions, appended.dropped),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn acknowledge(&mut self, client: &str, epoch: u64, first: u64, last: u64) -> Response {
        let ranges = vec![SequenceRange { first, last }];
        self.apply(Command::Acknowledge(Acknowledge {
            holds_denied: None,
            outcomes: Vec::new(),
            client: client.into(),
            epoch,
            ranges,
        }))
    }

    pub(crate) fn tick_after_s(&mut self, seconds: u64) {
        self.now_ms += seconds * 1000;
        self.apply(Command::Tick(Tick::default()));
    }

    /// Connects a client with a persistent session, and subscribes. Returns its epoch.
    pub(crate) fn subscriber(&mut self, client: &str, filter: &str, qos: u32) -> u64 {
        let epoch = self.connect(client).epoch;
        self.subscribe(client, epoch, subscription(filter, qos));
        epoch
    }

    pub(crate) fn queue(&self, client: &str) -> Vec<QueueItem> {
        self.state.queue_from(client, 0, usize::MAX, usize::MAX).0
    }

    /// The payloads in a client's queue.
    pub(crate) fn payloads(&self, client: &str) -> Vec<String> {
        self.queue(client)
            .iter()
            .map(|item| text(&self.bodies[&item.message]))
            .collect()
    }

    /// The payloads in the outbox.
    pub(crate) fn outbox(&self) -> Vec<String> {
        let body = |body| match body {
            OutboxBody::Message(id)
            | OutboxBody::Keyed(id, _)
            | OutboxBody::Shared(id, _)
            | OutboxBody::Timer(id, _) => text(&self.bodies[&id]),
            OutboxBody::Receipt(receipt) => {
                let payload = text(&self.bodies[&receipt.message]);
                format!("{} {payload} {:?}", receipt.client, receipt.kind)
            }
            OutboxBody::Will(publication, _) => text(&publication),
            OutboxBody::Presence(event) => match event.ending {
                None => format!("{} connected", event.client),
                Some(_) if event.is_discarded => format!("{} discarded", event.client),
                Some(ending) => format!("{} {}", event.client, ending.reason().as_str()),
            },
        };
        self.state.outbox().map(|item| body(item.body)).collect()
    }

    /// Restarts the shard, and takes everything from its outbox.
    pub(crate) fn drain_outbox(&mut self) -> Vec<String> {
        self.restart();
        let items = self.outbox();
        let up_to = self.state.outbox().last().map_or(0, |item| item.number);
        self.apply(Command::OutboxDone(OutboxDone {
            up_to,
            ..OutboxDone::default()
        }));
        items
    }

    /// Takes a checkpoint and restores the shard from it, as after a restart.
    pub(crate) fn restart(&mut self) {
        self.checkpoint();
        let before = self.state.digest();
        self.state = ShardState::restore(&self.records).expect("a checkpoint can be restored");
        assert_eq!(self.state.digest(), before, "restored {:?}", self.state.records());
        self.state.check().expect("invariants of the restored state");
    }

    /// Writes a part of a checkpoint. Returns whether the checkpoint is complete.
    pub(crate) fn save_part(&mut self, max: usize) -> bool {
        let part = self.state.take_dirty_part(max);
        for (key, value) in part.changes {
            match value {
                Some(value) => drop(self.records.insert(key, value)),
                None => drop(self.records.remove(&key)),
            }
        }
        part.is_last
    }

    pub(crate) fn checkpoint(&mut self) {
        assert!(self.save_part(usize::MAX));
        let all: BTreeMap<_, _> = self.state.records().into_iter().collect();
        assert!(
            self.records == all,
            "the changed records differ from the complete state"
        );
    }

    pub(crate) fn has(&self, wanted: impl Fn(&Effect) -> bool) -> bool {
        self.effects.iter().any(wanted)
    }
}

pub(crate) fn persistent(client: &str) -> Connect {
    Connect {
        client: client.into(),
        node: NODE,
        incarnation: 1,
        session_expiry_s: NEVER_S,
        queue_messages_max: 1000,
        queue_bytes_max: 1 << 20,
        ..Connect::default()
    }
}

pub(crate) fn clean(client: &str) -> Connect {
    Connect {
        clean_start: true,
        session_expiry_s: 0,
        ..persistent(client)
    }
}

pub(crate) fn will(payload: &str, delay_s: u32) -> Will {
    Will {
        publication: Some(message("wills", payload, 1)),
        delay_s,
        ..Will::default()
    }
}

/// A will with all attributes of its client that access rules can use.
pub(crate) fn will_with_author(payload: &str, delay_s: u32) -> Will {
    Will {
        author: Some(Box::new(Author {
            user: Some("anna".into()),
            client_id: "c".into(),
            address: "10.0.0.1".into(),
            groups: vec!["staff".into()],
            claims: vec![Claim {
                name: "site".into(),
                values: vec!["7".into()],
            }],
            certificate: Some(CertificateNames {
                common_name: vec!["device-7".into()],
                dns: vec!["device-7.example".into()],
                ..CertificateNames::default()
            }),
            ..Author::default()
        })),
        ..will(payload, delay_s)
    }
}

pub(crate) fn disconnect(client: &str, epoch: u64) -> Disconnect {
    Disconnect {
        client: client.into(),
        epoch,
        publish_will: false,
        ..Disconnect::default()
    }
}

pub(crate) fn subscription(filter: &str, qos: u32) -> Subscription {
    Subscription {
        filter: filter.into(),
        qos,
        ..Subscription::default()
    }
}

pub(crate) fn message(topic: &str, payload: &str, qos: u32) -> Publication {
    Publication {
        topic: topic.into(),
        payload: Bytes::copy_from_slice(payload.as_bytes()),
        qos,
        publisher: "publisher".into(),
        ..Publication::default()
    }
}

pub(crate) fn text(publication: &Publication) -> String {
    String::from_utf8_lossy(&publication.payload).into_owned()
}

pub(crate) fn reason(response: &Response) -> Option<Reason> {
    match response {
        Response::Rejected(rejected) => Some(rejected.reason()),
        _ => None,
    }
}

pub(crate) fn digest(number: u8) -> Bytes {
    vec![number; 32].into()
}
