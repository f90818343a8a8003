//! Topic filters, which clients subscribe to (MQTT 5.0 section 4.7).

use std::borrow::Borrow;
use std::fmt;

use bytestring::ByteString;

use crate::topic_name::is_reserved;
use crate::{TopicError, TopicName};

/// A valid topic filter of 1 to 65,535 bytes.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct TopicFilter(ByteString);

impl TopicFilter {
    /// Checks a filter.
    ///
    /// # Errors
    /// The filter is empty, too long, contains U+0000, or has a misplaced wildcard.
    pub fn parse(filter: ByteString) -> Result<Self, TopicError> {
        if filter.is_empty() {
            return Err(TopicError::Empty);
        }
        if filter.len() > 65_535 {
            return Err(TopicError::TooLong);
        }
        if filter.as_bytes().contains(&0) {
            return Err(TopicError::NulCharacter);
        }
        let mut levels = filter.split('/').peekable();
        while let Some(level) = levels.next() {
            let misplaced = match level {
                "#" => levels.peek().is_some(),
                "+" => false,
                _ => level.contains(['+', '#']),
            };
            if misplaced {
                return Err(TopicError::MisplacedWildcard);
            }
        }
        Ok(Self(filter))
    }

    /// The filter as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Number of levels, including empty ones and wildcards.
    pub fn levels(&self) -> usize {
        self.0.bytes().filter(|byte| *byte == b'/').count() + 1
    }

    /// Whether the filter contains `+` or `#`.
    pub fn has_wildcards(&self) -> bool {
        self.0.contains(['+', '#'])
    }

    /// Whether the first level belongs to the server: `$SYS`, `$share` or `$queue`.
    pub fn is_reserved(&self) -> bool {
        is_reserved(&self.0)
    }

    /// Whether the filter matches a topic. A leading wildcard does not match topics that begin with
    /// `$`. [MQTT-4.7.2-1]
    pub fn matches(&self, topic: &TopicName) -> bool {
        if topic.is_dollar() && self.0.starts_with(['+', '#']) {
            return false;
        }
        let mut levels = topic.as_str().split('/');
        for expected in self.0.split('/') {
            match (expected, levels.next()) {
                ("#", _) => return true,
                ("+", Some(_)) => {}
                (expected, Some(level)) if expected == level => {}
                _ => return false,
            }
        }
        levels.next().is_none()
    }

    /// Whether this filter matches every topic that `other` matches.
    pub fn covers(&self, other: &TopicFilter) -> bool {
        if other.0.starts_with('$') && self.0.starts_with(['+', '#']) {
            return false;
        }
        // Every topic has a first level, so `#` and `+/#` match the same topics.
        if &*other.0 == "#" && &*self.0 == "+/#" {
            return true;
        }
        let mut narrow = other.0.split('/');
        for wide in self.0.split('/') {
            match (wide, narrow.next()) {
                ("#", _) => return true,
                (_, Some("#")) => return false,
                ("+", Some(_)) => {}
                (wide, Some(level)) if wide == level => {}
                _ => return false,
            }
        }
        // `a/#` also matches `a`, so `a` does not cover `a/#`.
        narrow.next().is_none()
    }
}

/// A filter is ordered and hashed like its text.
impl Borrow<str> for TopicFilter {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for TopicFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(text: &str) -> TopicFilter {
        TopicFilter::parse(text.into()).unwrap()
    }

    #[test]
    fn mqtt_4_7_1_wildcards_have_a_level_of_their_own() {
        for valid in ["#", "+", "a/#", "+/a/+", "/", "//", "a//+", "+/#", "$SYS/#"] {
            assert!(TopicFilter::parse(valid.into()).is_ok(), "{valid}");
        }
        for invalid in ["a#", "#/a", "a/#/b", "a+", "+a", "a/b+/c", "##", "++"] {
            assert_eq!(
                TopicFilter::parse(invalid.into()),
                Err(TopicError::MisplacedWildcard),
                "{invalid}"
            );
        }
    }

    #[test]
    fn mqtt_4_7_3_filters_have_1_to_65_535_bytes_and_no_nul() {
        assert_eq!(TopicFilter::parse("".into()), Err(TopicError::Empty));
        assert_eq!(TopicFilter::parse("a\0".into()), Err(TopicError::NulCharacter));
        assert!(TopicFilter::parse("x".repeat(65_535).into()).is_ok());
        assert_eq!(
            TopicFilter::parse("x".repeat(65_536).into()),
            Err(TopicError::TooLong)
        );
    }

    #[test]
    fn mqtt_4_7_1_and_4_7_2_1_the_examples_of_the_standard_match() {
        for (text, topic, expected) in [
            ("sport/tennis/player1/#", "sport/tennis/player1", true),
            (
                "sport/tennis/player1/#",
                "sport/tennis/player1/score/wimbledon",
                true,
            ),
            ("sport/#", "sport", true),
            ("sport/+", "sport", false),
            ("sport/+", "sport/", true),
            ("+/+", "/finance", true),
            ("/+", "/finance", true),
            ("+", "/finance", false),
            ("#", "$SYS/a", false),
            ("+/monitor/Clients", "$SYS/monitor/Clients", false),
            ("$SYS/#", "$SYS/a", true),
            ("$SYS/monitor/+", "$SYS/monitor/Clients", true),
            ("ACCOUNTS", "Accounts", false),
        ] {
            let topic = TopicName::parse(topic.into()).unwrap();
            assert_eq!(filter(text).matches(&topic), expected, "{text} on {topic}");
        }
    }

    #[test]
    fn a_filter_covers_those_that_match_a_subset() {
        for (wide, narrow, expected) in [
            ("#", "a/b", true),
            ("#", "+/#", true),
            ("+/#", "#", true),
            ("+/+/#", "#", false),
            ("+", "$SYS", false),
            ("$SYS/#", "$SYS/+", true),
            ("a/#", "a/#", true),
            ("a/+/#", "a/#", false),
            ("#", "$SYS/#", false),
            ("a/+", "a/b", true),
            ("a/+", "a/#", false),
            ("a/#", "a", true),
            ("a", "a/#", false),
            ("+/b", "a/b", true),
            ("a/b", "+/b", false),
            ("a/+/#", "a/b", true),
        ] {
            assert_eq!(
                filter(wide).covers(&filter(narrow)),
                expected,
                "{wide} covers {narrow}"
            );
        }
    }

    fn all_small_filters() -> Vec<TopicFilter> {
        let mut paths = vec![String::new()];
        let mut filters = vec![filter("#")];
        for depth in 0..3 {
            let separator = if depth == 0 { "" } else { "/" };
            paths = paths
                .iter()
                .flat_map(|path| ["a", "$b", "+"].map(|level| format!("{path}{separator}{level}")))
                .collect();
            for path in &paths {
                filters.extend([filter(path), filter(&format!("{path}/#"))]);
            }
        }
        filters
    }

    // A level that occurs in no filter, and one level more than any filter has, are enough to tell
    // any two filters apart.
    fn distinguishing_topics() -> Vec<TopicName> {
        let mut paths = vec![String::new()];
        let mut topics = Vec::new();
        for depth in 0..4 {
            let separator = if depth == 0 { "" } else { "/" };
            paths = paths
                .iter()
                .flat_map(|path| ["a", "$b", "z"].map(|level| format!("{path}{separator}{level}")))
                .collect();
            topics.extend(
                paths
                    .iter()
                    .map(|path| TopicName::parse(path.as_str().into()).unwrap()),
            );
        }
        topics
    }

    #[test]
    fn covering_agrees_with_matching_for_all_pairs_of_small_filters() {
        let topics = distinguishing_topics();
        let filters = all_small_filters();
        for wide in &filters {
            for narrow in &filters {
                let expected = topics
                    .iter()
                    .all(|topic| wide.matches(topic) || !narrow.matches(topic));
                assert_eq!(wide.covers(narrow), expected, "{wide} covers {narrow}");
            }
        }
    }
}
