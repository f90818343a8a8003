//! Topic names, which messages are published to (MQTT 5.0 section 4.7).

use std::fmt;

use bytestring::ByteString;

use crate::{TopicError, has_byte};

/// A valid topic name of 1 to 65,535 bytes, without wildcards.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct TopicName(ByteString);

impl TopicName {
    /// Checks a name.
    ///
    /// # Errors
    /// The name is empty, too long, or contains a wildcard or U+0000.
    #[inline]
    pub fn parse(name: ByteString) -> Result<Self, TopicError> {
        if name.is_empty() {
            return Err(TopicError::Empty);
        }
        if name.len() > 65_535 {
            return Err(TopicError::TooLong);
        }
        if has_byte(&name, |byte| (byte == b'+') | (byte == b'#') | (byte == 0)) {
            return Err(first_fault(&name));
        }
        Ok(Self(name))
    }

    /// The empty topic of a PUBLISH that uses a topic alias. It is not a valid name and is never
    /// matched: the alias is resolved first. [MQTT-3.3.2-8]
    #[doc(hidden)]
    pub fn empty() -> Self {
        Self(ByteString::new())
    }

    /// Makes a topic name of a part of another one, sharing its memory.
    pub(crate) fn part_of(name: &Self, part: &str) -> Self {
        Self(name.0.slice_ref(part))
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Copies the name into memory of its own. Use it to keep a name for longer than the read
    /// buffer that it shares.
    pub fn compact(&self) -> Self {
        Self(ByteString::from(self.as_str()))
    }

    /// Number of levels, including empty ones.
    pub fn levels(&self) -> usize {
        self.0.bytes().filter(|byte| *byte == b'/').count() + 1
    }

    /// Whether the name begins with `$`. Leading wildcards do not match such topics. [MQTT-4.7.2-1]
    pub fn is_dollar(&self) -> bool {
        self.0.starts_with('$')
    }

    /// Whether only the server may publish to this topic: its first level is `$SYS`, `$share` or
    /// `$queue`, and it is not the state topic of a bridge. The receipts of tenants are reserved
    /// too.
    pub fn is_reserved(&self) -> bool {
        self.is_dollar() && (is_reserved(&self.0) && !self.is_bridge_state() || self.is_receipt_of_tenant())
    }

    fn is_receipt_of_tenant(&self) -> bool {
        let parts = self
            .0
            .strip_prefix(crate::space::DOLLAR_BRANCH)
            .and_then(|rest| rest.split_once('/'));
        parts.is_some_and(|(_, local)| local.split('/').take(2).eq(["$SYS", "receipts"]))
    }

    /// Whether a mosquitto bridge reports its connection state here:
    /// `$SYS/broker/connection/NAME/state`. Any client may publish to these topics, because not
    /// every bridge marks its CONNECT as one.
    pub fn is_bridge_state(&self) -> bool {
        let name = self.0.strip_prefix("$SYS/broker/connection/");
        name.and_then(|name| name.strip_suffix("/state"))
            .is_some_and(|name| !name.is_empty())
    }
}

/// Whether the first level of a topic name or filter belongs to the server.
pub(crate) fn is_reserved(text: &str) -> bool {
    text.starts_with('$') && matches!(text.split('/').next(), Some("$SYS" | "$share" | "$queue"))
}

#[cold]
fn first_fault(name: &str) -> TopicError {
    match name.bytes().find(|byte| matches!(byte, b'+' | b'#' | 0)) {
        Some(0) => TopicError::NulCharacter,
        _ => TopicError::WildcardInName,
    }
}

impl fmt::Display for TopicName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mqtt_4_7_3_and_3_3_2_2_invalid_names_are_refused() {
        let long = "x".repeat(65_536);
        for (name, expected) in [
            (&long[1..], None),
            ("a", None),
            ("/", None),
            ("a//b", None),
            ("a b/ü", None),
            ("$SYS/x", None),
            ("", Some(TopicError::Empty)),
            ("a/+/b", Some(TopicError::WildcardInName)),
            ("a/#", Some(TopicError::WildcardInName)),
            ("a+", Some(TopicError::WildcardInName)),
            ("a\0b", Some(TopicError::NulCharacter)),
            (long.as_str(), Some(TopicError::TooLong)),
        ] {
            assert_eq!(TopicName::parse(name.into()).err(), expected, "{name:.20}");
        }
    }

    #[test]
    fn only_sys_share_and_queue_are_reserved() {
        let topic = |text: &str| TopicName::parse(text.into()).unwrap();
        for reserved in ["$SYS", "$SYS/broker/uptime", "$share/g/a", "$queue/a", "$queue"] {
            assert!(topic(reserved).is_reserved(), "{reserved}");
        }
        for free in [
            "$thing/a",
            "$aws/things",
            "$SYSTEM/a",
            "$sys/a",
            "$",
            "$/SYS",
            "a/$SYS",
            "SYS/a",
            "$SYS/broker/connection/site.bridge/state",
        ] {
            assert!(!topic(free).is_reserved(), "{free}");
        }
    }

    #[test]
    fn only_the_state_topic_of_a_bridge_is_open_to_clients() {
        let topic = |text: &str| TopicName::parse(text.into()).unwrap();
        for state in [
            "$SYS/broker/connection/site.bridge/state",
            "$SYS/broker/connection/a/b/state",
        ] {
            assert!(topic(state).is_bridge_state(), "{state}");
        }
        for other in [
            "$SYS/broker/connection/state",
            "$SYS/broker/connection//state",
            "$SYS/broker/connection/site.bridge",
            "$SYS/broker/connection/site.bridge/state/x",
            "a/$SYS/broker/connection/site.bridge/state",
        ] {
            assert!(!topic(other).is_bridge_state(), "{other}");
        }
    }

    #[test]
    fn empty_levels_count() {
        assert_eq!(TopicName::parse("/a/".into()).unwrap().levels(), 3);
    }
}
