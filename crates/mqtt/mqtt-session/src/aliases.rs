//! Topic aliases in both directions (MQTT 5.0 section 3.3.2.3.4). They last as long as the
//! connection.

use std::collections::HashMap;
use std::num::NonZeroU16;

use mqtt_codec::{Limit, Publish, ReasonCode};
use mqtt_topic::TopicName;

use crate::ProtocolError;

/// Topic aliases set by the client.
#[derive(Debug, Default)]
pub(crate) struct InboundAliases {
    topics: Vec<Option<TopicName>>,
}

impl InboundAliases {
    /// Replaces an alias by its topic, or stores a new alias. [MQTT-3.3.2-7..12]
    ///
    /// Some libraries repeat a message of an earlier connection with that connection's alias. If
    /// the message `may_be_repeat`, an invalid alias is no error, and its topic may stay empty.
    pub(crate) fn resolve(
        &mut self,
        publish: &mut Publish,
        maximum: u16,
        topic_bytes_max: usize,
        may_be_repeat: bool,
    ) -> Result<(), ProtocolError> {
        let unnamed = publish.publication.topic().as_str().is_empty();
        let Some(alias) = publish.topic_alias else {
            return if unnamed {
                Err(ProtocolError::violation("PUBLISH without topic or alias"))
            } else {
                Ok(())
            };
        };
        if may_be_repeat && (alias.get() > maximum || self.topic_of(publish).is_none()) {
            return Ok(());
        }
        if alias.get() > maximum {
            return Err(ProtocolError::beyond(
                Limit::TopicAlias,
                ReasonCode::TopicAliasInvalid,
                "topic alias above the Topic Alias Maximum of the CONNACK",
            ));
        }
        let slot = usize::from(alias.get()) - 1;
        if slot >= self.topics.len() {
            self.topics.resize(slot + 1, None);
        }
        if !unnamed {
            // The beginning of a topic that is too long is enough to refuse each use of its alias.
            let topic = publish.publication.topic().as_str();
            let kept = &topic[..topic.ceil_char_boundary(topic_bytes_max + 1)];
            self.topics[slot] = TopicName::parse(kept.into()).ok();
            return Ok(());
        }
        let Some(topic) = &self.topics[slot] else {
            return Err(ProtocolError::violation("topic alias was never set"));
        };
        publish.publication = publish.publication.clone().with_topic(topic.clone());
        Ok(())
    }

    /// The topic of a received message, resolving its alias.
    pub(crate) fn topic_of<'a>(&'a self, publish: &'a Publish) -> Option<&'a TopicName> {
        let topic = publish.publication.topic();
        match publish.topic_alias {
            Some(alias) if topic.as_str().is_empty() => {
                self.topics.get(usize::from(alias.get()) - 1)?.as_ref()
            }
            _ => Some(topic),
        }
    }
}

/// Topic aliases set by the server. The first topics sent get one each, until the client's maximum
/// is reached.
#[derive(Debug)]
pub(crate) struct OutboundAliases {
    maximum: u16,
    aliases: HashMap<TopicName, NonZeroU16>,
}

impl OutboundAliases {
    /// `None`: the client takes no aliases, as most do not.
    pub(crate) fn new(maximum: u16) -> Option<Box<Self>> {
        (maximum > 0).then(|| {
            Box::new(Self {
                maximum,
                aliases: HashMap::new(),
            })
        })
    }

    /// Returns the alias for a topic, and whether the client already knows it.
    pub(crate) fn alias(&self, topic: &TopicName) -> Option<(NonZeroU16, bool)> {
        if let Some(alias) = self.aliases.get(topic) {
            return Some((*alias, true));
        }
        if self.aliases.len() >= usize::from(self.maximum) {
            return None;
        }
        Some((NonZeroU16::new(self.aliases.len() as u16 + 1)?, false))
    }

    /// The topic of a sent message, resolving its alias.
    pub(crate) fn topic_of<'a>(&'a self, publish: &'a Publish) -> Option<&'a TopicName> {
        let topic = publish.publication.topic();
        match publish.topic_alias {
            Some(alias) if topic.as_str().is_empty() => {
                let mut known = self.aliases.iter();
                known.find(|(_, known)| **known == alias).map(|(topic, _)| topic)
            }
            _ => Some(topic),
        }
    }

    /// Records an alias that the client learns from the packet being sent.
    pub(crate) fn learn(&mut self, topic: &TopicName, alias: NonZeroU16) {
        self.aliases.insert(topic.compact(), alias);
    }
}
