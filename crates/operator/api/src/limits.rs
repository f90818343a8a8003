//! The size limit that a node and `flotilla ctl` share for backups.

/// Size of the largest message: the highest value of `limits.packet_size_max`.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// The most that one byte takes in JSON: a control character in text, such as `\u0000`.
const ESCAPED_BYTES_MAX: usize = 6;
/// Room for the smaller items that precede the largest message in a part, and for all other keys.
const OTHER_BYTES_MAX: usize = 32 << 20;

/// Maximum size of one part of a backup in JSON, as a response and as the request that restores it.
/// A message cannot be split, so the largest one has to fit with any content.
pub const BACKUP_PART_BYTES_MAX: usize = MESSAGE_BYTES_MAX * ESCAPED_BYTES_MAX + OTHER_BYTES_MAX;
