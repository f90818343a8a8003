//! The retained messages of the remote broker, as far as a bridge has seen them. The link reports
//! its packets here, and `retained` compares the result with this cluster.

use std::hash::BuildHasher;
use std::time::Duration;

use broker::operator::NewMessage;
use hash_maps::quality::FixedState;
use hash_maps::{HashMap, HashSet};
use mqtt_codec::Publication;
use tokio::time::Instant;

use super::echoes::Echoes;

/// Most topics that are remembered. Further values count as changed.
const TOPICS_MAX: usize = 2_000_000;
/// Connections that may end in a row during a read. Some brokers disconnect for a denied filter.
const FAILED_READS_MAX: u32 = 2;
/// Time after which a new connection tries refused values and reads again.
const FAILURE_MEMORY: Duration = Duration::from_secs(600);
/// Time after a replayed message within which further ones may be queued at the remote broker.
const BURST_GAP: Duration = Duration::from_millis(500);

/// Topics and payloads are kept as hashes.
#[derive(Default)]
pub(super) struct Mirror {
    /// The remote broker had no session, and the cluster has not recorded that yet.
    pub(super) may_have_lost_all: bool,
    pub(super) failed_reads: u32,
    /// Topics that a comparison has put into the backlog, and that were never confirmed. They are
    /// not offered twice, since one of them may be what ends each connection.
    offered: HashSet<u64>,
    /// The time at which `offered` and `failed_reads` begin anew.
    forgets_at: Option<Instant>,
    /// The last value of each topic that was published here. A device may have cleared it since.
    imported: HashMap<u64, u64>,
    pub(super) link: LinkFacts,
    /// `None`: no comparison runs.
    topics: Option<HashMap<u64, RemoteTopic>>,
}

/// The state of the present connection.
#[derive(Default)]
pub(super) struct LinkFacts {
    pub(super) has_subscribed: bool,
    /// The comparison's SUBSCRIBE packets without an answer.
    pub(super) open_requests: usize,
    pub(super) is_reading: bool,
    pub(super) reads: usize,
    pub(super) has_stuck_backlog: bool,
    /// The remote broker is sending the retained messages for the filters of `subscribe`.
    pub(super) is_replaying: bool,
    /// The subscriptions of each filter that bring them, and the messages that have come.
    replay_copies: usize,
    pub(super) replayed: usize,
    /// It has shown a retained message for an outgoing topic.
    pub(super) is_readable: bool,
    /// The last times at which a message with QoS 1, a retained value, and a mere part of a packet
    /// came.
    pub(super) queued_at: Option<Instant>,
    pub(super) value_at: Option<Instant>,
    pub(super) fragment_at: Option<Instant>,
    pub(super) is_paused: bool,
    /// Set if the connection lacks the bridge bit.
    pub(super) echoes: Option<Echoes>,
}

#[derive(Default)]
struct RemoteTopic {
    payload: Option<u64>,
    replays: u8,
    /// The backlog has brought a value on this connection.
    is_sent: bool,
    is_confirmed: bool,
}

pub(super) fn hash(bytes: impl AsRef<[u8]>) -> u64 {
    FixedState::default().hash_one(bytes.as_ref())
}

impl Mirror {
    pub(super) fn begin_connection(&mut self, has_session: bool) {
        if self.forgets_at <= Some(Instant::now()) {
            self.forgets_at = Some(Instant::now() + FAILURE_MEMORY);
            self.offered.clear();
            self.failed_reads = 0;
        }
        self.failed_reads += u32::from(self.link.is_reading);
        self.may_have_lost_all |= !has_session;
        self.link = LinkFacts::default();
        self.set_comparing(true);
    }

    /// Forgets all values.
    pub(super) fn set_comparing(&mut self, is_comparing: bool) {
        self.topics = is_comparing.then(HashMap::default);
    }

    pub(super) fn is_comparing(&self) -> bool {
        self.topics.is_some()
    }

    pub(super) fn may_read(&self) -> bool {
        self.failed_reads < FAILED_READS_MAX
    }

    pub(super) fn begin_replay(&mut self, copies: usize) {
        self.link.replay_copies = copies;
        self.link.replayed = 0;
        self.link.is_replaying = true;
        for topic in self.topics.iter_mut().flat_map(HashMap::values_mut) {
            topic.replays = 0;
        }
    }

    fn entry(&mut self, topic: &str) -> Option<&mut RemoteTopic> {
        let topics = self.topics.as_mut().filter(|topics| topics.len() < TOPICS_MAX)?;
        Some(topics.entry(hash(topic)).or_default())
    }

    fn get(&self, topic: &str) -> Option<&RemoteTopic> {
        self.topics.as_ref()?.get(&hash(topic))
    }

    /// Records a retained message, which the remote broker replays once for each of so many
    /// filters. False: it has done that, so this is a new message.
    pub(super) fn received(&mut self, message: &Publication, filters: usize) -> bool {
        let expected = filters * self.link.replay_copies.max(1);
        let Some(topic) = self
            .entry(message.topic().as_str())
            .filter(|topic| usize::from(topic.replays) < expected)
        else {
            return false;
        };
        topic.replays += 1;
        topic.payload = Some(hash(message.payload()));
        self.link.replayed += 1;
        self.link.value_at = Some(Instant::now());
        true
    }

    /// Records that a retained message of the backlog was written to the connection.
    pub(super) fn sent(&mut self, topic: &str) {
        if let Some(topic) = self.entry(topic) {
            topic.is_sent = true;
        }
    }

    /// Records that the remote broker has taken it. No older value follows, unless others are
    /// queued.
    pub(super) fn confirmed(&mut self, topic: &str) {
        self.offered.remove(&hash(topic));
        let is_in_burst = self.link.value_at.is_some_and(|at| at.elapsed() < BURST_GAP);
        if let Some(topic) = self.entry(topic) {
            topic.is_confirmed = true;
            if !is_in_burst {
                topic.replays = u8::MAX;
            }
        }
    }

    /// Records a retained message of the remote broker that was published here.
    pub(super) fn import(&mut self, message: &NewMessage) {
        if self.imported.len() >= TOPICS_MAX {
            self.imported.clear();
        }
        self.imported.insert(hash(&message.topic), hash(&message.payload));
    }

    pub(super) fn has_imported(&self, message: &NewMessage) -> bool {
        self.imported.get(&hash(&message.topic)) == Some(&hash(&message.payload))
    }

    pub(super) fn offer(&mut self, topic: &str) {
        if self.offered.len() < TOPICS_MAX && !self.get(topic).is_some_and(|topic| topic.is_confirmed) {
            self.offered.insert(hash(topic));
        }
    }

    /// Whether the backlog takes care of a topic.
    pub(super) fn is_settled(&self, topic: &str) -> bool {
        self.get(topic).is_some_and(|topic| topic.is_sent) || self.offered.contains(&hash(topic))
    }

    /// Whether the remote broker has this payload. `None`: it has shown none.
    pub(super) fn has(&self, topic: &str, payload: &[u8]) -> Option<bool> {
        Some(self.get(topic)?.payload? == hash(payload))
    }
}
