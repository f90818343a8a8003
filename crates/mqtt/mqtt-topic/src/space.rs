//! Topic spaces keep the topics of tenants apart.
//!
//! Clients of a tenant use local topics, such as `a/b`. The rest of the broker sees global topics
//! with the tenant's name in front: `acme/a/b`. Local topics that begin with `$` are below
//! `$tenant/acme/` instead, so that leading wildcards match them in neither form. [MQTT-4.7.2-1]

use bytestring::ByteString;

use crate::{SubscriptionFilter, TopicError, TopicFilter, TopicName};

/// Longest name of a topic space, in bytes.
pub const SPACE_NAME_BYTES_MAX: usize = 64;
/// First level of the global topics whose local form begins with `$`.
pub(crate) const DOLLAR_BRANCH: &str = "$tenant/";

/// The topics of one tenant: `NAME/` and `$tenant/NAME/` followed by a local topic.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct TopicSpace {
    /// The name and a slash.
    prefix: ByteString,
}

impl TopicSpace {
    /// Creates the space of a tenant.
    ///
    /// # Errors
    /// The name is empty, longer than 64 bytes, or not a single topic level without wildcards,
    /// control characters and a leading `$`.
    pub fn new(name: &str) -> Result<Self, TopicError> {
        let is_level = !name.is_empty()
            && name.len() <= SPACE_NAME_BYTES_MAX
            && !name.starts_with('$')
            && !name.contains(['/', '+', '#'])
            && !name.contains(char::is_control);
        match is_level {
            true => Ok(Self {
                prefix: format!("{name}/").into(),
            }),
            false => Err(TopicError::BadSpaceName),
        }
    }

    /// The space that the text of a global topic or filter belongs to, if any.
    pub fn containing(text: &str) -> Option<Self> {
        let (name, _) = text.strip_prefix(DOLLAR_BRANCH).unwrap_or(text).split_once('/')?;
        Self::new(name)
            .ok()
            .filter(|space| space.to_local_topic_text(text).is_some())
    }

    /// The space that a shared subscription or a stream belongs to, by its global name. A stream
    /// that also collects other topics belongs to none.
    pub fn of_stream(name: &str, filters: &[String]) -> Option<Self> {
        if let Some(shared) = name.strip_prefix("$share/") {
            return Self::containing(shared.split_once('/')?.1);
        }
        let space = Self::containing(name)?;
        let prefixes = space.prefixes();
        let is_inside = |filter: &String| prefixes.iter().any(|prefix| filter.starts_with(prefix));
        filters.iter().all(is_inside).then_some(space)
    }

    /// Whether a global topic or filter is in this space.
    pub fn contains(&self, text: &str) -> bool {
        self.to_local_topic_text(text).is_some()
    }

    /// Whether a shared subscription or a stream belongs to this space.
    pub fn owns_stream(&self, name: &str, filters: &[String]) -> bool {
        name.contains(&*self.prefix) && Self::of_stream(name, filters).as_ref() == Some(self)
    }

    /// Whether the text of a global subscription, shared or not, stays within this space.
    pub fn owns_subscription(&self, text: &str) -> bool {
        let shared = text.strip_prefix("$share/").and_then(|rest| rest.split_once('/'));
        self.contains(shared.map_or(text, |(_, filter)| filter))
    }

    /// Whether a session with these global subscriptions and this will stays within this space. One
    /// from before tenants were turned on can have any client id.
    pub fn owns_session<'a>(
        &self,
        mut filters: impl Iterator<Item = &'a str>,
        will_topic: Option<&str>,
    ) -> bool {
        filters.all(|filter| self.owns_subscription(filter))
            && will_topic.is_none_or(|topic| self.contains(topic))
    }

    /// The beginnings of all its global topics. Its client ids begin with the first.
    pub fn prefixes(&self) -> [String; 2] {
        [self.prefix.to_string(), format!("{DOLLAR_BRANCH}{}", self.prefix)]
    }

    /// Two filters that together match all its global topics.
    pub fn filters(&self) -> [String; 2] {
        self.prefixes().map(|prefix| prefix + "+/#")
    }

    /// The name of the tenant.
    pub fn name(&self) -> &str {
        &self.prefix[..self.prefix.len() - 1]
    }

    /// Converts a local name that is not a topic, such as a client id, to its global form.
    pub fn to_global_text(&self, text: &str) -> String {
        format!("{}{text}", self.prefix)
    }

    /// Converts the text of a local topic or filter to its global form.
    pub fn to_global_topic_text(&self, text: &str) -> String {
        let branch = if text.starts_with('$') { DOLLAR_BRANCH } else { "" };
        format!("{branch}{}{text}", self.prefix)
    }

    /// Converts the text of a global topic or filter to its local form. Returns `None` if it
    /// belongs to another space.
    pub fn to_local_topic_text<'a>(&self, text: &'a str) -> Option<&'a str> {
        let (text, is_dollar) = match text.strip_prefix(DOLLAR_BRANCH) {
            Some(text) => (text, true),
            None => (text, false),
        };
        let rest = text.strip_prefix(&*self.prefix)?;
        (rest.starts_with('$') == is_dollar).then_some(rest)
    }

    /// Converts a local topic to its global form.
    ///
    /// # Errors
    /// The global form is too long.
    pub fn to_global(&self, topic: &TopicName) -> Result<TopicName, TopicError> {
        TopicName::parse(self.to_global_topic_text(topic.as_str()).into())
    }

    /// Converts a global topic to its local form. Returns `None` if it belongs to another space.
    pub fn to_local(&self, topic: &TopicName) -> Option<TopicName> {
        let rest = self.to_local_topic_text(topic.as_str())?;
        (!rest.is_empty()).then(|| TopicName::part_of(topic, rest))
    }

    /// Converts a local filter to its global form. In a shared subscription the tenant's name is
    /// put in front of the filter, behind the share name. So groups of two tenants stay apart even
    /// if their share names are equal.
    ///
    /// # Errors
    /// The global form is too long.
    pub fn to_global_filter(&self, filter: &SubscriptionFilter) -> Result<SubscriptionFilter, TopicError> {
        let entered = TopicFilter::parse(self.to_global_topic_text(filter.filter().as_str()).into())?;
        Ok(match filter {
            SubscriptionFilter::Plain(_) => SubscriptionFilter::Plain(entered),
            SubscriptionFilter::Shared { share, .. } => SubscriptionFilter::Shared {
                share: share.clone(),
                filter: entered,
            },
        })
    }

    /// Converts a global filter, without a share name, to its local form. Returns `None` if it
    /// belongs to another space.
    pub fn to_local_filter(&self, filter: &TopicFilter) -> Option<TopicFilter> {
        let rest = self.to_local_topic_text(filter.as_str())?;
        TopicFilter::parse(rest.into()).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(text: &str) -> TopicName {
        TopicName::parse(text.into()).unwrap()
    }

    #[test]
    fn a_space_is_named_by_a_single_level_without_wildcards_and_dollar() {
        for good in ["acme", "a", "Ä", "a.b", "a b", "a$", &"x".repeat(64)] {
            assert_eq!(TopicSpace::new(good).unwrap().name(), good);
        }
        let long = "x".repeat(65);
        for bad in [
            "", "/", "a/b", "a/", "+", "a+", "#", "a#b", "\0", "a\0b", "$", "$SYS", "$share", "a\nb", &long,
        ] {
            assert_eq!(TopicSpace::new(bad), Err(TopicError::BadSpaceName), "{bad:?}");
        }
    }

    #[test]
    fn local_and_global_topics_are_converted_into_each_other() {
        let space = TopicSpace::new("acme").unwrap();
        for name in ["a", "/", "/a", "a/", "acme", "acme/b"] {
            let outside = space.to_global(&topic(name)).unwrap();
            assert_eq!(outside.as_str(), format!("acme/{name}"));
            assert_eq!(space.to_local(&outside), Some(topic(name)));
        }
        for foreign in [
            "acme",
            "acme/",
            "acmex/a",
            "x/acme/a",
            "a",
            "acme/$SYS/x",
            "$tenant/acme/a",
            "$tenant/acmex/$a",
        ] {
            assert_eq!(space.to_local(&topic(foreign)), None, "{foreign}");
        }
        let outside = space.to_global(&topic("$thing/up")).unwrap();
        assert_eq!(outside.as_str(), "$tenant/acme/$thing/up");
        assert_eq!(space.to_local(&outside), Some(topic("$thing/up")));
        assert!(space.to_global(&topic(&"x".repeat(65_531))).is_err());
    }

    #[test]
    fn the_share_name_stays_in_front_of_the_space() {
        let space = TopicSpace::new("acme").unwrap();
        for (inside, outside) in [
            ("$share/g/a/+", "$share/g/acme/a/+"),
            ("#", "acme/#"),
            ("+/a", "acme/+/a"),
            ("/", "acme//"),
            ("$thing/#", "$tenant/acme/$thing/#"),
            ("$share/g/$thing/+", "$share/g/$tenant/acme/$thing/+"),
        ] {
            let filter = SubscriptionFilter::parse(inside.into()).unwrap();
            let entered = space.to_global_filter(&filter).unwrap();
            assert_eq!(entered.to_string(), outside);
            assert_eq!(
                entered,
                SubscriptionFilter::parse(outside.into()).unwrap(),
                "it is stored as text"
            );
            assert_eq!(
                space.to_local_filter(entered.filter()).as_ref(),
                Some(filter.filter())
            );
        }
    }
}
