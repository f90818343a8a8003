//! The versions of the cluster protocol that the code tells apart, named after what they add.
//! `docs/operation/upgrades.md` lists all versions.

/// Message bodies in segment files, which is layout 3 of the data directory.
pub const SEGMENTS: u32 = 4;
/// Route patterns (wildcard filters that stand for many routes) can be replaced and removed.
pub const PATTERN_RETIREMENT: u32 = 5;
/// A checkpoint's short records are stored in sorted files (runs), which is layout 4 of the data
/// directory.
pub const RUNS: u32 = 6;
/// A queue can have one copy of a message for each subscription identifier.
pub const COPIES_PER_IDENTIFIER: u32 = 7;
/// Large message bodies are sent between nodes separately from the RPCs that they belong to.
pub const CUT_BODIES: u32 = 7;
/// Wall-clock dates are kept apart from the cluster's monotonic time. Session expiry is extended by
/// the cluster's downtime, and a block of a stream's messages covers a limited span of time.
pub const CALENDAR: u32 = 7;
/// A shard's outgoing messages may overtake earlier ones whose destination shard is unavailable.
pub const OUTBOX_GAPS: u32 = 7;
/// An integration's dead letters (failed messages) leave room for its waiting messages.
pub const BACKLOG_ROOM: u32 = 7;
/// A stream can get more partitions, and new partitions are spread over the nodes.
pub const GROWING_STREAMS: u32 = 7;
/// An operator's command for a partition gets its first count again if its entry is repeated.
pub const REPEATED_COUNTS: u32 = 7;
/// Nodes report their room, and the queues of absent sessions can be limited to a fair share.
pub const ROOM: u32 = 8;
/// Stored rules can have the conditions `tenant=*` and `no-tenant`.
pub const ANY_TENANT: u32 = 8;
/// A group can limit the messages in flight to each member.
pub const GROUP_WINDOWS: u32 = 8;
/// A retained message has the date at which it was stored.
pub const RETAINED_DATES: u32 = 8;
/// Waiting receipts and due timers take turns by tenant.
pub const TURNS: u32 = 8;
/// A tenant can be suspended, which is a ban of its own kind.
pub const SUSPENSIONS: u32 = 8;
/// Lists of timers and refusals can be limited to one tenant.
pub const TENANT_QUERIES: u32 = 8;
/// An integration can have more than 16 filters.
pub const MORE_FILTERS: u32 = 8;
/// A queued message that has receipts can be cancelled.
pub const CANCELLING: u32 = 8;
/// A will can wait for its client to return, also with a clean session.
pub const WILL_GRACE: u32 = 9;

/// The earliest version with which this program serves clients and talks to peers: that of the last
/// release. Code that runs only on a ready node needs no gate for it.
///
/// Data of earlier versions still opens. Such a cluster runs its Raft groups and its membership
/// only, until all members have run a later version or were removed by an operator. Commands
/// that it could propose meanwhile must wait for this version, so that it can still be downgraded.
pub const OLDEST: u32 = 8;

/// The latest version that this program supports. A cluster uses a version once every member
/// supports it. From then on it refuses older nodes, because they would apply the log differently.
///
/// Add a version for each command or field that older nodes would ignore, and name it above.
/// Propose the command only if `MetaGroup::uses_protocol` is true for that name.
pub const LATEST: u32 = 9;
