//! Topics on both sides of a bridge.

use std::collections::BTreeSet;

use config::Integration;
use mqtt_codec::Publication;
use mqtt_topic::{SubscriptionFilter, TopicName, levels_overlap, overlaps};
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};

use crate::definition::{Mistake, mistake};
use crate::message::Message;
use crate::template::{Field, Template, unescaped};

/// The characters that would take a value out of its topic level.
const IN_LEVEL: &AsciiSet = &CONTROLS.add(b'/').add(b'+').add(b'#').add(b'%').add(b'$');

pub(super) struct Topics {
    /// Pairs of a local and a remote prefix.
    prefixes: Vec<(String, String)>,
    maps_responses: bool,
    template: Option<Template>,
    /// Filters that match at least the outgoing topics at the remote broker.
    sent: Vec<String>,
    subscribed: Vec<SubscriptionFilter>,
    /// A message that goes out may match a subscription, and come back.
    pub(super) may_loop: bool,
}

impl Topics {
    pub(super) fn of(entry: &Integration) -> Result<Self, Mistake> {
        let is_prefix =
            |text: &str| text.is_empty() || text.ends_with('/') && TopicName::parse(text.into()).is_ok();
        let mut remotes = BTreeSet::new();
        for (local, remote) in &entry.prefixes {
            if let Some(wrong) = [local, remote].into_iter().find(|prefix| !is_prefix(prefix)) {
                return mistake(
                    "prefixes",
                    format!("{wrong:?} is no prefix: end it with `/`, and leave out wildcards"),
                );
            }
            if !remotes.insert(remote) && !entry.subscribe.is_empty() {
                return mistake(
                    "prefixes",
                    format!("the remote prefix {remote:?} has two local ones: keep one"),
                );
            }
        }
        let template = entry.topic.as_deref().map(|text| {
            let template = Template::parse(text)?;
            TopicName::parse(template.with_sample("x").into()).map_err(|error| error.to_string())?;
            Ok(template)
        });
        let mut topics = Self {
            prefixes: entry.prefixes.clone().into_iter().collect(),
            template: template.transpose().map_err(|message| ("topic", message))?,
            maps_responses: entry.map_response_topics,
            sent: Vec::new(),
            subscribed: Vec::new(),
            may_loop: false,
        };
        topics.sent = entry
            .from
            .iter()
            .flat_map(|filter| topics.remote_filters(filter))
            .collect();
        topics.subscribed = entry
            .subscribe
            .iter()
            .filter_map(|filter| SubscriptionFilter::parse(filter.as_str().into()).ok())
            .collect();
        for subscribed in &topics.subscribed {
            let filter = subscribed.filter().as_str();
            if !topics.may_send_to(filter) {
                continue;
            }
            if subscribed.share().is_some() {
                return mistake(
                    "subscribe",
                    format!("the shared subscription of {filter:?} would get the bridge's own messages back"),
                );
            }
            topics.may_loop = true;
        }
        Ok(topics)
    }

    /// The topic of a message at the remote broker.
    pub(super) fn outgoing(&self, message: &Message) -> Result<TopicName, String> {
        let topic = match &self.template {
            Some(template) => template.address(message, escape)?,
            None => self.to_remote(&message.publication.topic),
        };
        TopicName::parse(topic.into()).map_err(|error| format!("the remote topic is invalid: {error}"))
    }

    /// Whether each local topic has a remote one of its own.
    pub(super) fn are_distinct(&self) -> bool {
        self.template
            .as_ref()
            .is_none_or(|template| template.fields().any(|field| *field == Field::Topic))
    }

    /// Whether the bridge may send messages to a remote topic, or to any topic of a remote filter.
    pub(super) fn may_send_to(&self, remote: &str) -> bool {
        // A template or a removed prefix can bring a level with `$` to the front.
        let moves_levels = self.template.is_some() || self.prefixes.iter().any(|(_, new)| new.is_empty());
        if moves_levels && remote.starts_with('$') {
            return self.sent.iter().any(|sent| levels_overlap(sent, remote));
        }
        self.sent.iter().any(|sent| overlaps(sent, remote))
    }

    /// The number of filters of `subscribe` that match a remote topic.
    pub(super) fn subscriptions_for(&self, topic: &TopicName) -> usize {
        self.subscribed
            .iter()
            .filter(|subscribed| subscribed.filter().matches(topic))
            .count()
    }

    /// Whether the bridge subscribes to a message's remote topic, and publishes it on the same local one.
    pub(super) fn is_two_way(&self, message: &Message) -> bool {
        self.outgoing(message).is_ok_and(|remote| {
            self.subscriptions_for(&remote) > 0 && self.to_local(remote.as_str()) == message.publication.topic
        })
    }

    /// The filters of `subscribe` that get retained messages. Shared subscriptions get none.
    pub(super) fn replayed_filters(&self) -> Vec<String> {
        let unshared = self
            .subscribed
            .iter()
            .filter(|subscribed| subscribed.share().is_none());
        unshared
            .map(|subscribed| subscribed.filter().as_str().to_owned())
            .collect()
    }

    pub(super) fn to_local(&self, topic: &str) -> String {
        replace_prefix(topic, self.prefixes.iter().map(|(local, remote)| (remote, local)))
    }

    /// Gives an outgoing message its Response Topic at the remote broker.
    pub(super) fn response_to_remote(&self, message: Publication) -> Publication {
        self.map_response(message, Self::to_remote)
    }

    /// Gives an incoming message its local Response Topic.
    pub(super) fn response_to_local(&self, message: Publication) -> Publication {
        self.map_response(message, Self::to_local)
    }

    /// A Response Topic is removed if the result is no topic.
    fn map_response(&self, message: Publication, map: fn(&Self, &str) -> String) -> Publication {
        if !self.maps_responses {
            return message;
        }
        let is_valid = |topic: &String| TopicName::parse(topic.as_str().into()).is_ok();
        message.map_response_topic(|topic| Some(map(self, topic)).filter(is_valid))
    }

    fn to_remote(&self, topic: &str) -> String {
        replace_prefix(topic, self.prefixes.iter().map(|(local, remote)| (local, remote)))
    }

    /// Filters that match at least the remote topics of a local filter's messages.
    fn remote_filters(&self, filter: &str) -> Vec<String> {
        if let Some(template) = &self.template {
            let sample = template.with_sample("\0");
            let Some((fixed, _)) = sample.split_once('\0') else {
                return vec![sample];
            };
            let levels = &fixed[..fixed.rfind('/').map_or(0, |end| end + 1)];
            return vec![format!("{levels}#")];
        }
        let is_partly_below =
            |local: &String| !filter.starts_with(local) && overlaps(filter, &format!("{local}#"));
        let partial = self.prefixes.iter().filter(|(local, _)| is_partly_below(local));
        partial
            .map(|(_, remote)| format!("{remote}#"))
            .chain([self.to_remote(filter)])
            .collect()
    }
}

fn escape(field: &Field, value: &[u8], out: &mut Vec<u8>) {
    match field {
        Field::Topic | Field::Level(_) => unescaped(field, value, out),
        _ => percent_encode(value, IN_LEVEL).for_each(|text| out.extend_from_slice(text.as_bytes())),
    }
}

fn replace_prefix<'a>(topic: &str, pairs: impl Iterator<Item = (&'a String, &'a String)>) -> String {
    match pairs
        .filter(|(old, _)| topic.starts_with(*old))
        .max_by_key(|(old, _)| old.len())
    {
        Some((old, new)) => format!("{new}{}", &topic[old.len()..]),
        None => topic.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::entry;

    fn topics(text: &str) -> Topics {
        Topics::of(&entry(text)).unwrap()
    }

    #[test]
    fn the_longest_prefix_is_replaced_in_both_directions() {
        let topics = topics("prefixes = { '' = 'sites/7/', 'all/' = 'fleet/' }");
        for (local, remote) in [("power", "sites/7/power"), ("all/stop", "fleet/stop")] {
            assert_eq!(
                (&*topics.to_remote(local), &*topics.to_local(remote)),
                (remote, local)
            );
        }
        assert_eq!(topics.to_local("other"), "other");
    }

    #[test]
    fn a_client_id_stays_in_its_topic_level() {
        let topic =
            topics("topic = 'd/${client}/${topic}'").outgoing(&Message::example(0, "a/#", "x/y", b""));
        assert_eq!(topic.unwrap().as_str(), "d/a%2F%23/x/y");
    }

    #[test]
    fn loops_are_found_through_prefixes_and_templates() {
        for (text, may_loop) in [
            ("from = ['up/#']\nsubscribe = ['down/#']", false),
            ("from = ['+/a']\nsubscribe = ['b/+']", true),
            (
                "from = ['#']\nsubscribe = ['down/#']\nprefixes = { '' = 'up/' }",
                false,
            ),
            (
                "from = ['a/#']\nsubscribe = ['s/a']\nprefixes = { '' = 's/' }",
                true,
            ),
            (
                "from = ['+/x']\nsubscribe = ['r/y/x']\nprefixes = { 'a/' = 'r/y/' }",
                true,
            ),
            (
                "from = ['#']\nsubscribe = ['d/1/in']\ntopic = 'd/${client}'",
                true,
            ),
            ("from = ['#']\nsubscribe = ['e/#']\ntopic = 'd/${client}'", false),
        ] {
            assert_eq!(topics(text).may_loop, may_loop, "{text}");
        }
        assert!(Topics::of(&entry("from = ['a']\nsubscribe = ['$share/g/a']")).is_err());
    }

    #[test]
    fn a_leading_wildcard_sends_to_dollar_topics_only_if_levels_move() {
        for (from, subscribe, mapping, may_loop) in [
            ("#", "$aws/down", "", false),
            ("+/down", "$share/g/$aws/down", "", false),
            ("$aws/up", "#", "", false),
            ("$aws/#", "$aws/down", "", true),
            ("+/up", "b/down", "prefixes = { '$aws/' = 'b/' }", false),
            ("a/#", "$aws/down", "prefixes = { 'a/' = '' }", true),
            ("$aws/#", "$aws/down", "topic = '${topic}'", true),
        ] {
            let text = format!("from = ['{from}']\nsubscribe = ['{subscribe}']\n{mapping}");
            assert_eq!(topics(&text).may_loop, may_loop, "{text}");
        }
    }
}
