//! Errors in topic names, topic filters and share names.

/// A rule for topic names and filters that a string breaks (MQTT 5.0 sections 4.7 and 4.8.2).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, thiserror::Error)]
pub enum TopicError {
    /// The string is empty. [MQTT-4.7.3-1]
    #[error("it is empty")]
    Empty,
    /// The string is longer than 65,535 bytes. [MQTT-4.7.3-3]
    #[error("it is longer than 65,535 bytes")]
    TooLong,
    /// A topic name contains `+` or `#`. [MQTT-3.3.2-2]
    #[error("a topic name cannot contain the wildcards + and #")]
    WildcardInName,
    /// The string contains U+0000. [MQTT-4.7.3-2]
    #[error("it contains the character U+0000")]
    NulCharacter,
    /// `#` is not the last level, or a wildcard shares its level with other characters.
    /// [MQTT-4.7.1-1] [MQTT-4.7.1-2]
    #[error("a wildcard has to be a whole topic level, and # the last one")]
    MisplacedWildcard,
    /// The share name is empty or contains a wildcard, or no filter follows it. [MQTT-4.8.2-1]
    /// [MQTT-4.8.2-2]
    #[error("expected $share/NAME/FILTER, with a name without wildcards")]
    BadShareName,
    /// The name of a topic space is not a single topic level.
    #[error(
        "expected a single topic level of at most 64 bytes, without wildcards, control characters and a leading $"
    )]
    BadSpaceName,
}
