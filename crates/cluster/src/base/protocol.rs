//! Versions of the cluster protocol, which include the commands in the log. Features of a version
//! are used once every member supports it. From then on nodes with older versions are refused,
//! because they would apply the log differently.

use super::errors::StartError;

/// The latest version that this program supports. It supports all earlier ones, too.
///
/// Add a version for each command or field that older nodes would ignore. Propose it only if the
/// cluster uses that version. Raise the program's version with it, and list both in
/// `docs/upgrades.md`.
pub const LATEST: u32 = 4;

/// The first version that has each feature.
pub(crate) mod since {
    /// `ChangeAccess`.
    pub(crate) const ACCESS: u32 = 3;
    /// `keeps_longer_bans` and `keeps_earlier_rules` of `ChangeAccess`.
    pub(crate) const ACCESS_SAFEGUARDS: u32 = 4;
    /// Committed assignments of an outbox's messages to members of shared subscriptions.
    pub(crate) const ASSIGNMENTS: u32 = 4;
    /// `KeepBody`, `QueueRetained` and `TrackRetained`.
    pub(crate) const DIGESTS: u32 = 4;
    /// Health reports and findings.
    pub(crate) const HEALTH: u32 = 4;
    /// `QueuesGrew` is repeated until it arrives, and a new leader sends it for all sessions.
    pub(crate) const QUEUE_NOTICES: u32 = 4;
    /// `RewindSource`.
    pub(crate) const REWIND: u32 = 4;
    /// Route patterns, and requests that cover all groups of a node.
    pub(crate) const SCALE: u32 = 4;
    /// Segment files, and snapshots in chunks.
    pub(crate) const SEGMENTS: u32 = 4;
    /// `DeclareSettings`.
    pub(crate) const SETTINGS: u32 = 4;
    /// `Append.source_floor`.
    pub(crate) const SOURCE_FLOOR: u32 = 4;
    /// Streams, the backlogs of groups, and `FlushProposals`.
    pub(crate) const STREAMS: u32 = 4;
    /// `ShareTicketKeys`.
    pub(crate) const TICKET_KEYS: u32 = 4;
    /// `RecordVoters`.
    pub(crate) const VOTERS: u32 = 4;
}

/// Checks that this program can apply the logs in the data directory.
pub(crate) fn check(used: u32, known: u32) -> Result<(), StartError> {
    match used <= known {
        true => Ok(()),
        false => Err(StartError::TooOld { used, known }),
    }
}
