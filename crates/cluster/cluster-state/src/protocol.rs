//! The versions of the cluster protocol that the code tells apart, named after what they add.
//! `docs/operation/upgrades.md` lists all versions.

/// Route patterns (wildcard filters that stand for many routes) can be replaced and removed.
pub const PATTERN_RETIREMENT: u32 = 5;
/// Each question to a peer has a message of its own.
pub const OWN_QUESTIONS: u32 = 10;
/// A repeated cancellation renews its bar.
pub const RENEWED_BARS: u32 = 10;
/// A rewind can keep the backlog, and counts the messages that it skips.
pub const HARMLESS_REWINDS: u32 = 10;
/// Queues grow with the room and record their gaps, and unfinished work is not deleted to make room.
pub const KEPT_MESSAGES: u32 = 10;
/// Retained messages and wills with a grace have a time, and leaders answer `AwaitRouted`.
pub const DATED_VALUES: u32 = 10;
/// A message with the expiry 0 is queued only for connected sessions, and is not retained.
pub const ZERO_EXPIRY: u32 = 10;
/// The CONNECTs of a client id take effect in the order of their arrival.
pub const ORDERED_CONNECTS: u32 = 10;
/// A session records whether its user has a password, and a tenant's deletion which streams it left.
pub const REUSED_NAMES: u32 = 10;
/// Each line of a backup is restored once, also into a session that exists. A copy opens paused.
pub const HARMLESS_RESTORES: u32 = 10;
/// A consumer of Kafka records its positions in the meta group.
pub const CONSUMER_POSITIONS: u32 = 10;
/// Shards store idempotency keys.
pub const IDEMPOTENCY_KEYS: u32 = 10;
/// Declared streams and undeclared groups have separate limits. Certificates can be banned, and rules
/// have features and the condition `expired`.
pub const CLIENT_KINDS: u32 = 10;
/// Users have stored claims, and their timers an author.
pub const STORED_CLAIMS: u32 = 10;
/// A timer's record has the hashes of its user name and client id.
pub const INDEXED_TIMERS: u32 = 10;
/// An operator's change can depend on the tag of its object.
pub const CONDITIONS: u32 = 10;
/// The answer to `DiscardWill` reports a session that has no will.
pub const MISSING_WILLS: u32 = 10;

/// The earliest version with which this program serves clients and talks to peers: that of the last
/// release. Code that runs only on a ready node needs no gate for it.
///
/// Data of earlier versions still opens. The leader of such a cluster raises the version to this one
/// at once.
pub const OLDEST: u32 = 9;

/// The latest version that this program supports. A cluster uses a version once every member
/// supports it. From then on it refuses older nodes, because they would apply the log differently.
///
/// Name each change above. Propose a new command only if `MetaGroup::uses_protocol` is true for that
/// name. Apply a shard's command in a new way only if `ApplyContext::protocol` has reached it.
pub const LATEST: u32 = 10;
