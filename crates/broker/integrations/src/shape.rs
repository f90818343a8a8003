//! Makes new messages for this cluster from a message or a record, by `topic`, `body` and `each`.

use aws_lc_rs::digest;
use broker::operator::NewMessage;
use bytes::Bytes;
use cluster::REPEATABLE_ID_PREFIX;
use config::Integration;
use mqtt_topic::{TopicName, TopicSpace};

use crate::definition::Mistake;
use crate::message::Message;
use crate::template::{
    Body, Each, Field, ROWS_BYTES_MAX, Scope, Template, body_of, percent_encoded, unescaped,
};

/// Stands for a placeholder in [`Shape::levels`]. No topic has it.
const PLACEHOLDER: &str = "\0";
/// The first levels of topics that belong to the broker.
const RESERVED: [&str; 4] = ["$SYS", "$share", "$queue", "$delayed"];
/// The first level of a tenant's `$` topics. The tenant's name and such a topic follow.
const TENANT_BRANCH: &str = "$tenant";

/// The number of new messages after which a batch takes no further original.
const BATCH_MESSAGES: usize = 2000;

/// Whether new messages with these payload bytes are enough to be published together.
pub(crate) fn is_batch_full(count: usize, bytes: usize) -> bool {
    count >= BATCH_MESSAGES || bytes >= ROWS_BYTES_MAX
}

/// Gives new messages the ids that they also have in a repeat. `original` are the values that tell
/// their original from all others.
pub(crate) fn identify(messages: &mut [NewMessage], original: &[&[u8]]) {
    let mut common = digest::Context::new(&digest::SHA256);
    for value in original {
        common.update(&(value.len() as u64).to_le_bytes());
        common.update(value);
    }
    let mut bits = [0; 16];
    bits.copy_from_slice(&common.finish().as_ref()[..16]);
    let hash = u128::from_be_bytes(bits);
    for (index, message) in messages.iter_mut().enumerate() {
        message.id = Some(format!("{REPEATABLE_ID_PREFIX}{hash:032x}-{index:x}"));
    }
}

pub(crate) struct Shape {
    topic: Template,
    /// The levels of `topic`.
    levels: Vec<String>,
    body: Option<Body>,
    pub(crate) each: Each,
    qos: u8,
    retain: Option<bool>,
}

impl Shape {
    pub(crate) fn of(entry: &Integration) -> Result<Self, Mistake> {
        let topic = parse_topic(entry.topic.as_deref()).map_err(|message| ("topic", message))?;
        let body = match (&entry.body, &entry.each) {
            (None, Some(_)) => Some(Body::parse("${item}").map_err(|message| ("each", message))?),
            _ => body_of(entry)?,
        };
        Ok(Self {
            levels: topic
                .with_sample(PLACEHOLDER)
                .split('/')
                .map(str::to_owned)
                .collect(),
            topic,
            body,
            each: Each::of(entry)?,
            qos: entry.qos,
            retain: entry.retain,
        })
    }

    /// The new messages. With `keeps_tenant`, only the template's own text can name another tenant
    /// than that of `message`. The error says why the message does not fit.
    pub(crate) fn messages(
        &self,
        message: &Message,
        keeps_tenant: bool,
        now_ms: u64,
    ) -> Result<Vec<NewMessage>, String> {
        let mut common = NewMessage {
            qos: self.qos,
            retain: self.retain.unwrap_or(message.publication.retain),
            expiry_s: message.expiry_s(now_ms),
            properties: message.properties(),
            ..NewMessage::default()
        };
        if common.retain && message.publication.has_default_expiry {
            // A topic would lose its state, although nobody has asked for that.
            common.expiry_s = None;
        }
        if common.retain && message.is_deletion() {
            // A topic that depends on the payload is not known any more.
            let topic = self.topic_of(&Scope::of(message), message, keeps_tenant).ok();
            return Ok(Vec::from_iter(topic.map(|topic| NewMessage { topic, ..common })));
        }
        if self.body.is_some() {
            common.properties.content_type = None;
            common.properties.payload_format_indicator = None;
        }
        let mut messages = Vec::new();
        self.each.rows(message, |scope| {
            let topic = self.topic_of(scope, message, keeps_tenant)?;
            let payload = match &self.body {
                Some(body) => Bytes::from(body.render(scope)?),
                None => message.publication.payload.clone(),
            };
            if payload.is_empty() && common.retain && self.body.is_some() {
                return Err("`body` has no value, so it would delete the retained message".to_owned());
            }
            let size = topic.len() + message.publication.properties.len() + payload.len();
            messages.push(NewMessage {
                topic,
                payload,
                ..common.clone()
            });
            Ok(size)
        })?;
        Ok(messages)
    }

    /// Describes the new messages.
    pub(crate) fn preview(&self, message: &Message) -> Result<String, String> {
        let describe = |new: &NewMessage| {
            format!(
                "topic: {}\n\n{}",
                new.topic,
                String::from_utf8_lossy(&new.payload)
            )
        };
        let texts: Vec<_> = self.messages(message, false, 0)?.iter().map(describe).collect();
        Ok(texts.join("\n\n"))
    }

    fn topic_of(&self, scope: &Scope<'_>, message: &Message, keeps_tenant: bool) -> Result<String, String> {
        let is_whole = self.topic.only_field().is_some();
        let topic = self
            .topic
            .address(scope, if is_whole { unescaped } else { escape })?;
        if is_whole && mqtt_codec::has_disallowed(&topic) {
            return Err(format!("the new topic has a control character: {topic:?}"));
        }
        let original = &message.publication.topic;
        self.check_dollars(&topic, original)?;
        let tenant_level = usize::from(level(&topic, 0) == TENANT_BRANCH);
        let is_named = self.has_level(&topic, tenant_level);
        if keeps_tenant && !is_named && TopicSpace::containing(&topic) != TopicSpace::containing(original) {
            return Err(format!(
                "the new topic is outside the message's tenant: {topic:?}"
            ));
        }
        Ok(topic)
    }

    /// A `$` topic is special to clients and rules, so no value may choose one. It has to come from
    /// the template or the original topic.
    fn check_dollars(&self, topic: &str, original: &str) -> Result<(), String> {
        let places: &[usize] = if level(topic, 0) == TENANT_BRANCH {
            &[0, 2]
        } else {
            &[0]
        };
        for &place in places {
            let name = level(topic, place);
            let is_given = self.has_level(topic, place) || name == level(original, place);
            if name.starts_with('$') && !is_given || RESERVED.contains(&name) {
                return Err(format!("a placeholder has chosen a `$` topic: {topic:?}"));
            }
        }
        Ok(())
    }

    /// Whether a level of a new topic is written in the template.
    fn has_level(&self, topic: &str, place: usize) -> bool {
        self.levels
            .get(place)
            .is_some_and(|own| own == level(topic, place))
    }
}

fn level(topic: &str, place: usize) -> &str {
    topic.split('/').nth(place).unwrap_or_default()
}

fn parse_topic(text: Option<&str>) -> Result<Template, String> {
    let topic = Template::parse(text.ok_or("is missing: add the topic of the new messages")?)?;
    let sample = topic.with_sample("x");
    TopicName::parse(sample.as_str().into()).map_err(|error| error.to_string())?;
    let first = level(&sample, if level(&sample, 0) == TENANT_BRANCH { 2 } else { 0 });
    if RESERVED.contains(&first) {
        return Err(format!("topics below {first} are reserved: choose another one"));
    }
    Ok(topic)
}

/// Keeps a value in its level of the topic. Parts of the original topic stay as they are.
fn escape(field: &Field, value: &[u8], out: &mut Vec<u8>) {
    let text = match std::str::from_utf8(value) {
        Ok(text) if !matches!(field, Field::Topic | Field::Level(_)) => text,
        // The caller refuses a topic that is not UTF-8.
        _ => return unescaped(field, value, out),
    };
    for letter in text.chars() {
        let mut buffer = [0; 4];
        let bytes = letter.encode_utf8(&mut buffer).as_bytes();
        if mqtt_codec::is_disallowed(letter) || "/+#%".contains(letter) {
            percent_encoded(field, bytes, out);
        } else {
            out.extend_from_slice(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::entry;

    fn new_messages(keys: &str, message: &Message) -> Result<Vec<(String, String)>, String> {
        let messages = Shape::of(&entry(keys)).unwrap().messages(message, true, 0)?;
        let text = |new: NewMessage| (new.topic, String::from_utf8(new.payload.to_vec()).unwrap());
        Ok(messages.into_iter().map(text).collect())
    }

    fn topic(template: &str, original: &str, value: &str) -> Option<String> {
        let message = Message::example(0, "c", original, value.as_bytes());
        let mut messages = new_messages(&format!("topic = '{template}'"), &message).ok()?;
        Some(messages.remove(0).0)
    }

    #[test]
    fn a_value_stays_in_its_level_unless_it_is_the_whole_topic() {
        assert_eq!(
            topic("a/${payload}/z", "a/b", "ä/+#%\n\u{85}").unwrap(),
            "a/ä%2F%2B%23%25%0A%C2%85/z"
        );
        assert_eq!(topic("${topic}/${topic[1]}", "a/5%/c", "").unwrap(), "a/5%/c/5%");
        assert_eq!(topic("${payload}", "a/b", "a/x/y").unwrap(), "a/x/y");
    }

    #[test]
    fn no_payload_chooses_a_tenant_or_a_dollar_topic() {
        for (template, value) in [
            ("${payload}/x", "rival"),
            ("${payload}", "rival/x"),
            ("${payload}", "single"),
            ("${payload}", "acme/a\nb"),
            ("${payload}", "$tenant/rival/$x"),
            ("${payload}", "$tenant/acme/$x"),
            ("${payload}", "$delayed/5/acme/x"),
            ("${payload}/broker/connection/a/state", "$SYS"),
            ("a${payload}/x", "b"),
            ("$tenant/${payload}/$x", "rival"),
            ("$tenant/acme/${payload}/x", "$SYS"),
        ] {
            assert_eq!(topic(template, "acme/in", value), None, "{template} {value}");
        }
        for (template, original, expected) in [
            ("${payload}/x", "acme/in", "acme/x"),
            ("all/${topic}", "acme/in", "all/acme/in"),
            ("$tenant/${topic[0]}/$x/y", "acme/in", "$tenant/acme/$x/y"),
            ("${topic}/copy", "$tenant/acme/$x", "$tenant/acme/$x/copy"),
            ("${topic[1]}/x", "$tenant/acme/$x", "acme/x"),
        ] {
            assert_eq!(topic(template, original, "acme").as_deref(), Some(expected));
        }
    }

    #[test]
    fn a_reserved_or_invalid_topic_is_a_mistake() {
        for keys in [
            "",
            "topic = '$SYS/x'",
            "topic = '$delayed/5/x'",
            "topic = 'a/#'",
            "topic = ''",
        ] {
            assert_eq!(
                Shape::of(&entry(keys)).err().map(|(key, _)| key),
                Some("topic"),
                "{keys}"
            );
        }
    }

    #[test]
    fn each_element_becomes_a_message_and_a_deletion_stays_empty() {
        let keys = "each = '${payload}'\ntopic = 'a/${item.n}'";
        let message = Message::example(0, "c", "a/in", br#"[{"n":1},{"n":2}]"#);
        let expected = [("a/1", r#"{"n":1}"#), ("a/2", r#"{"n":2}"#)];
        let expected = expected.map(|(topic, payload)| (topic.to_owned(), payload.to_owned()));
        assert_eq!(new_messages(keys, &message).unwrap(), expected);

        let lacking = "topic = 'a/out'\nbody = '${payload.kw}'\nretain = true";
        assert!(
            new_messages(lacking, &message)
                .unwrap_err()
                .contains("would delete")
        );

        let mut deletion = Message::example(0, "c", "a/in", b"");
        deletion.publication.retain = true;
        assert_eq!(new_messages(keys, &deletion).unwrap(), []);
        let copies = new_messages("topic = 'a/out'\nbody = '[${payload.n}]'", &deletion).unwrap();
        assert_eq!(copies, [("a/out".to_owned(), String::new())]);
    }
}
