//! Subscriptions that read a stream: `$stream/NAME[/FILTER]` and `$stream@START/NAME/FILTER`.

/// The parts of a topic filter that names a stream. They are not checked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StreamFilter<'a> {
    /// The place at which a new subscription starts, if the filter names one.
    pub start: Option<&'a str>,
    /// The stream's name.
    pub name: &'a str,
    /// Selects among the stream's messages.
    pub filter: Option<&'a str>,
}

impl<'a> StreamFilter<'a> {
    /// Splits a topic filter. `None`: it has neither of the two forms.
    pub fn parse(text: &'a str) -> Option<Self> {
        let mut levels = text.strip_prefix("$stream")?.splitn(3, '/');
        let start = match levels.next()? {
            "" => None,
            rest => Some(rest.strip_prefix('@')?),
        };
        Some(Self {
            start,
            name: levels.next()?,
            filter: levels.next(),
        })
    }

    /// The topic under which the reader gets a message. With a start, that is one which matches the
    /// whole subscription, since some clients discard all others. `None`: the message's own topic.
    pub fn delivered_topic(&self, topic: &str) -> Option<String> {
        Some(format!("$stream@{}/{}/{topic}", self.start?, self.name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_are_split_and_other_filters_are_not() {
        for (text, expected) in [
            ("$stream/s", Some((None, "s", None))),
            ("$stream/s/a/#", Some((None, "s", Some("a/#")))),
            ("$stream@latest/s/a/#", Some((Some("latest"), "s", Some("a/#")))),
            ("$stream", None),
            ("$stream@latest", None),
            ("$streams/s/a", None),
        ] {
            let parts = StreamFilter::parse(text).map(|parts| (parts.start, parts.name, parts.filter));
            assert_eq!(parts, expected, "{text}");
        }
    }
}
