//! Protects a client from control characters in topics and properties. Some libraries close their
//! connection at such a message, and then get it again for ever. (1.5.4)

use mqtt_codec::{ProtocolVersion, Publication, has_disallowed};

use super::Session;

/// Treatment of outgoing messages that have control characters or non-characters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DisallowedText {
    /// They are sent unchanged.
    Send,
    /// The characters are percent-encoded, unless a filter of the client has one.
    Encode,
    /// They are dropped.
    Withhold,
}

impl Session {
    /// Sets the treatment of further messages.
    pub fn treat_disallowed_text(&mut self, treatment: DisallowedText) {
        self.disallowed_text = treatment;
    }

    /// Records a filter of the client. An encoded topic would not match one with such a character.
    pub fn note_filter(&mut self, filter: &str) {
        self.has_disallowed_filter |= has_disallowed(filter);
    }

    /// Whether the client must not get a message.
    #[inline]
    pub(super) fn withholds(&self, publication: &Publication) -> bool {
        self.disallowed_text == DisallowedText::Withhold && self.would_see_disallowed(publication)
    }

    /// The message that the client gets instead, if its text has to be encoded.
    #[inline]
    pub(super) fn percent_encoded(&self, publication: &Publication) -> Option<Box<Publication>> {
        let encodes = self.disallowed_text == DisallowedText::Encode && !self.has_disallowed_filter;
        (encodes && self.would_see_disallowed(publication)).then(|| Box::new(publication.percent_encoded()))
    }

    /// Before MQTT 5.0, a client gets no properties.
    #[inline]
    fn would_see_disallowed(&self, publication: &Publication) -> bool {
        match self.version {
            ProtocolVersion::V5 => publication.has_disallowed_text(),
            _ => has_disallowed(publication.topic().as_str()),
        }
    }
}
