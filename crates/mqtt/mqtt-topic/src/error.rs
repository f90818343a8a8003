//! Errors in topic names, topic filters and share names.

use std::fmt;

/// A rule for topic names and filters that a string breaks (MQTT 5.0 sections 4.7 and 4.8.2).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum TopicError {
    /// The string is empty. [MQTT-4.7.3-1]
    Empty,
    /// The string is longer than 65,535 bytes. [MQTT-4.7.3-3]
    TooLong,
    /// A topic name contains `+` or `#`. [MQTT-3.3.2-2]
    WildcardInName,
    /// The string contains U+0000. [MQTT-4.7.3-2]
    NulCharacter,
    /// `#` is not the last level, or a wildcard shares its level with other characters.
    /// [MQTT-4.7.1-1] [MQTT-4.7.1-2]
    MisplacedWildcard,
    /// The share name is empty or contains a wildcard, or no filter follows it. [MQTT-4.8.2-1]
    /// [MQTT-4.8.2-2]
    BadShareName,
    /// The name of a topic space is not a single topic level.
    BadSpaceName,
}

impl fmt::Display for TopicError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            TopicError::Empty => "it is empty",
            TopicError::TooLong => "it is longer than 65,535 bytes",
            TopicError::WildcardInName => "a topic name cannot contain the wildcards + and #",
            TopicError::NulCharacter => "it contains the character U+0000",
            TopicError::MisplacedWildcard => {
                "a wildcard has to be a whole topic level, and # the last one"
            }
            TopicError::BadSpaceName => {
                "expected a single topic level of at most 64 bytes, without wildcards, control characters and a leading $"
            }
            TopicError::BadShareName => "expected $share/NAME/FILTER, with a name without wildcards",
        })
    }
}

impl std::error::Error for TopicError {}
