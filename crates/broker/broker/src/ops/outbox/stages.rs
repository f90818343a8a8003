//! Divides a batch of an outbox into stages. A stage is sent on all its paths at once, when the
//! previous one has arrived. Each message takes the first stage that keeps the order of its
//! publisher and of its topic.
//!
//! An outbox is a shard's numbered list of messages to publish. Retained messages travel through
//! the leaders of their topics' shards, so others could overtake them. For example, `a` publishes a
//! retained message and then a plain one, and `b` a plain one, all on different topics. Only the
//! second message of `a` waits for a second stage.

use std::collections::BTreeMap;

use cluster::{OutboxMessage, ShardId, name_hash, shard_of};
use hash_maps::HashMap;

/// Maximum size of a part, which is one log entry, unless a single message is larger.
const PART_BYTES_MAX: usize = 1 << 20;
/// Messages are marked as done after this many stages, so that waiting clients see progress.
const STAGES_MAX: usize = 4;

/// The way of a message to its subscribers. The messages of one path stay in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Path {
    /// This node routes it.
    Direct,
    /// The leader of this shard stores and routes it.
    Retained(ShardId),
    /// This node routes it, and first stores it under a lock if it is retained.
    Locked,
}

impl Path {
    pub(super) fn of(message: &OutboxMessage, shards: u16) -> Self {
        // Messages for other members of a shared subscription are retained already.
        if message.publication.retain && message.share().is_none() {
            Self::Retained(ShardId(shard_of(&message.publication.topic, shards)))
        } else {
            Self::Direct
        }
    }
}

/// The messages of one stage and path, with ascending numbers.
#[derive(Default)]
pub(super) struct Part {
    pub(super) messages: Vec<OutboxMessage>,
    bytes: usize,
}

pub(super) type Stage = BTreeMap<Path, Part>;

/// The stage of a message, and the facts that decide whether a later one may share it.
#[derive(Clone, Copy)]
struct Staged {
    stage: usize,
    path: Path,
    /// QoS 0 bypasses the queue of a persistent session.
    is_qos_0: bool,
}

/// The stages of the messages so far.
#[derive(Default)]
pub(super) struct Stages {
    stages: Vec<Stage>,
    /// Whether shards accept these messages in any order. Otherwise a shard skips a message as a
    /// repetition once it has seen a higher number.
    is_unordered: bool,
    /// The last message of each publisher and topic, by hash. A collision only adds a stage.
    publishers: HashMap<u64, Staged>,
    topics: HashMap<u64, Staged>,
}

impl Stages {
    pub(super) fn new(is_unordered: bool) -> Self {
        Self {
            is_unordered,
            ..Self::default()
        }
    }

    /// Whether the next message may join. Otherwise the earlier ones have to be marked as done
    /// first.
    pub(super) fn may_add(&self, path: Path, message: &OutboxMessage) -> bool {
        let stage = self.stage_for(path, message);
        // A client that subscribes between two stages would get the older message of a topic last,
        // if the batch is repeated.
        let last = self.topics.get(&name_hash(&message.publication.topic));
        let divides_topic = self.is_unordered && last.is_some_and(|last| last.stage < stage);
        stage < STAGES_MAX && !divides_topic
    }

    fn stage_for(&self, path: Path, message: &OutboxMessage) -> usize {
        let stored = &message.publication;
        let publisher = name_hash(&stored.publisher);
        let topic = name_hash(&stored.topic);
        let is_qos_0 = stored.qos == 0;
        let mut stage = self.first_for_number(path, stored.timer.is_some());
        if let Some(last) = self.publishers.get(&publisher) {
            let may_overtake = last.path != path || last.is_qos_0 != is_qos_0;
            stage = stage.max(last.stage + usize::from(may_overtake));
        }
        if let Some(last) = self.topics.get(&topic) {
            // Subscribers have to get the retained value last, whichever client has published it.
            let may_overtake = last.path != path || (path != Path::Direct && last.is_qos_0 != is_qos_0);
            stage = stage.max(last.stage + usize::from(may_overtake));
        }
        while !self.has_room(stage, path, size_of(message)) {
            stage += 1;
        }
        stage
    }

    /// Adds the outbox's next message.
    pub(super) fn push(&mut self, path: Path, message: OutboxMessage) {
        let stage = self.stage_for(path, &message);
        if stage == self.stages.len() {
            self.stages.push(Stage::new());
        }
        let stored = &message.publication;
        let staged = Staged {
            stage,
            path,
            is_qos_0: stored.qos == 0,
        };
        self.publishers.insert(name_hash(&stored.publisher), staged);
        self.topics.insert(name_hash(&stored.topic), staged);
        let part = self.stages[stage].entry(path).or_default();
        part.bytes += size_of(&message);
        part.messages.push(message);
    }

    /// Returns the first stage in which a message cannot make a shard skip a lower number.
    fn first_for_number(&self, path: Path, sets_timer: bool) -> usize {
        // A shard remembers only the highest outbox number of the `SetTimer` commands.
        if !self.is_unordered || sets_timer {
            let last = self.stages.last();
            let joins_last = last.is_some_and(|last| last.keys().eq([&path]));
            return self.stages.len() - usize::from(joins_last);
        }
        if path == Path::Direct {
            return 0;
        }
        // Each shard stores its retained messages with ascending numbers.
        let last = self.stages.iter().rposition(|stage| stage.contains_key(&path));
        last.unwrap_or(0)
    }

    fn has_room(&self, stage: usize, path: Path, bytes: usize) -> bool {
        let part = self.stages.get(stage).and_then(|stage| stage.get(&path));
        part.is_none_or(|part| part.bytes + bytes <= PART_BYTES_MAX)
    }

    pub(super) fn finish(self) -> Vec<Stage> {
        self.stages
    }
}

fn size_of(message: &OutboxMessage) -> usize {
    let stored = &message.publication;
    stored.topic.len() + stored.payload.len() + stored.properties.len()
}

#[cfg(test)]
mod tests {
    use cluster::OutboxKind;
    use cluster::proto::Publication;
    use proptest::prelude::*;

    use super::*;

    fn publication(client: u8, topic: &str, retain: bool) -> Publication {
        Publication {
            publisher: client.to_string(),
            topic: topic.to_owned(),
            qos: 1,
            retain,
            ..Publication::default()
        }
    }

    fn divide(batch: &[Publication], is_unordered: bool) -> Vec<Stage> {
        let mut stages = Stages::new(is_unordered);
        for (number, publication) in (0..).zip(batch.iter().cloned()) {
            let message = OutboxMessage {
                number,
                publication,
                kind: OutboxKind::Plain,
                is_first_attempt: true,
            };
            stages.push(Path::of(&message, 16), message);
        }
        stages.finish()
    }

    #[test]
    fn the_number_of_stages_does_not_grow_with_the_clients() {
        let will = |client| publication(client, &format!("status/{client}"), true);
        let wills: Vec<_> = (0..=255).map(will).collect();
        assert_eq!(divide(&wills, true).len(), 1);

        let event = |client| publication(client, &format!("presence/{client}"), false);
        let takeover = |client| [event(client), will(client), event(client)];
        let takeovers: Vec<_> = (0..85).flat_map(takeover).collect();
        assert_eq!(divide(&takeovers, true).len(), 3);
    }

    #[test]
    fn a_part_is_bounded_unless_it_is_one_message() {
        let sized = |thirds| Publication {
            payload: vec![0; thirds * PART_BYTES_MAX / 3].into(),
            ..publication(0, "t", false)
        };
        let stages = divide(&[1, 1, 1, 4, 1].map(sized), true);
        let lengths = stages.iter().map(|stage| stage[&Path::Direct].messages.len());
        assert_eq!(lengths.collect::<Vec<_>>(), [2, 1, 1, 1]);
    }

    fn any_publication() -> impl Strategy<Value = Publication> {
        (0..8_u8, "[a-h]", 0..3_u32, 0..8).prop_map(|(client, topic, qos, kind)| Publication {
            qos,
            timer: (kind == 0).then(Default::default),
            ..publication(client, &topic, kind > 3)
        })
    }

    proptest! {
        #[test]
        fn messages_keep_their_order_wherever_it_matters(
            batch in proptest::collection::vec(any_publication(), 0..40),
            is_unordered: bool,
        ) {
            let mut places = Vec::new();
            for (index, stage) in divide(&batch, is_unordered).into_iter().enumerate() {
                for (path, part) in stage {
                    prop_assert!(part.messages.is_sorted_by_key(|message| message.number));
                    places.extend(part.messages.iter().map(|message| (message.number, index, path)));
                }
            }
            places.sort_unstable();
            prop_assert_eq!(places.len(), batch.len());
            for (index, later) in batch.iter().enumerate() {
                let (_, stage, path) = places[index];
                for (earlier, &(_, its_stage, its_path)) in batch[..index].iter().zip(&places) {
                    let is_same_client = earlier.publisher == later.publisher;
                    let ascends = !is_unordered || later.timer.is_some() || (later.retain && its_path == path);
                    if ascends || is_same_client || earlier.topic == later.topic {
                        prop_assert!(its_stage < stage || (its_stage, its_path) == (stage, path));
                    }
                    if is_same_client && (earlier.qos == 0) != (later.qos == 0) {
                        prop_assert!(its_stage < stage);
                    }
                }
            }
        }
    }
}
