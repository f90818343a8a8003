//! The versions of the cluster protocol that the code tells apart, named after what they add.
//! `docs/operation/upgrades.md` lists all versions.

/// Message bodies in segment files, which is layout 3 of the data directory.
pub const SEGMENTS: u32 = 4;
/// Route patterns are replaced and removed.
pub const PATTERN_RETIREMENT: u32 = 5;
/// The messages of one batch of an outbox may reach shards and nodes in any order.
pub const OUTBOX_WINDOWS: u32 = 6;
/// One call reads the queues of many sessions, or asks for their ends.
pub const BATCHED_CALLS: u32 = 6;
/// Short records of checkpoints in sorted runs, which is layout 4 of the data directory.
pub const RUNS: u32 = 6;
/// Dead letters in blocks, and messages that keep their ids through a requeue or a restore.
pub const DEAD_LETTER_BLOCKS: u32 = 6;
/// The key that selects an integration's partitions can change.
pub const INTEGRATION_REKEYING: u32 = 6;
/// Members declare the machines that they run on.
pub const MACHINES: u32 = 6;
/// Queues have room for a client's window, `waiting` depends on time, and unmatched commands get a
/// receipt.
pub const COMMAND_OUTCOMES: u32 = 6;
/// A session is ended only if its client is not connected.
pub const OFFLINE_DELETION: u32 = 6;
/// A restored message brings the current limits of its queue.
pub const RESTORE_LIMITS: u32 = 6;
/// A ban may name a JWT by its digest.
pub const DIGEST_BANS: u32 = 6;
/// A user name with a renewed JWT resumes the session of the earlier one.
pub const RENEWED_TOKENS: u32 = 6;
/// A follower asks for the commits that it waits for, so its leader may report the others later.
pub const LATE_NOTICES: u32 = 6;
/// A queue can have one copy of a message for each subscription identifier.
pub const COPIES_PER_IDENTIFIER: u32 = 7;

/// The earliest version with which this program serves clients and talks to peers.
///
/// Data of earlier versions still opens. Such a cluster runs its Raft groups and its membership
/// only, until all members have run a later version or are forgotten.
pub const OLDEST: u32 = 5;

/// The latest version that this program supports. A cluster uses a version once every member
/// supports it. From then on it refuses older nodes, because they would apply the log differently.
///
/// Add a version for each command or field that older nodes would ignore, and name it above.
/// Propose the command only if `MetaGroup::uses_protocol` is true for that name.
pub const LATEST: u32 = 7;
