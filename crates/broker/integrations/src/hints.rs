//! Advice on an integration's section, from the messages that it gets.

use cluster::proto::RetriedMessage;
use config::{Integration, OrderBy};
use tracing::warn;

use crate::definition::templates;
use crate::message::Message;
use crate::template::{Each, Field, Part, Scope, Template};

/// The log names a field once so many messages have lacked it.
const WARNING_AFTER: u64 = 10;
const PUBLISHER_SLOTS: usize = 251;

#[derive(Default)]
pub(crate) struct Hints {
    integration: String,
    placeholders: Vec<Placeholder>,
    /// The placeholders that no message has had, by index, with the number of messages.
    unseen: Vec<(usize, u64)>,
    /// Recent publishers by hash. Empty if the order is by topic.
    publishers: Vec<PublisherSlot>,
    /// The reason why the backlog does not have the configured number of partitions.
    pub(crate) refused_partitions: Option<String>,
}

struct Placeholder {
    key: &'static str,
    field: Field,
    /// The field's name and configuration key, for display.
    label: String,
}

#[derive(Clone, Default)]
struct PublisherSlot {
    publisher_key: u32,
    topic_key: u32,
    /// The last publisher that has used several topics.
    gateway: String,
}

impl Hints {
    pub(crate) fn new(name: &str, entry: &Integration) -> Self {
        let mut placeholders: Vec<Placeholder> = Vec::new();
        for (key, text) in templates(entry) {
            for part in Template::parse(text).unwrap_or_default().0 {
                let Part::Field(field, name) = part else { continue };
                let label = format!("${{{name}}}, which `{key}` uses");
                if placeholders.iter().all(|known| known.label != label) {
                    placeholders.push(Placeholder { key, field, label });
                }
            }
        }
        Self {
            integration: name.to_owned(),
            unseen: (0..placeholders.len()).map(|index| (index, 0)).collect(),
            placeholders,
            refused_partitions: None,
            publishers: match entry.order_by {
                OrderBy::Publisher => vec![PublisherSlot::default(); PUBLISHER_SLOTS],
                OrderBy::Topic => Vec::new(),
            },
        }
    }

    /// Learns from a message. One that is not selected counts only for `when`.
    pub(crate) fn observe(&mut self, message: &Message, each: &Each, is_selected: bool) {
        self.unseen.retain_mut(|(index, count)| {
            let placeholder = &self.placeholders[*index];
            if !is_selected && placeholder.key != "when" {
                return true;
            }
            if placeholder.is_in(message, each) {
                return false;
            }
            *count += 1;
            if *count == WARNING_AFTER {
                warn!(
                    integration = self.integration,
                    field = placeholder.label,
                    "no message has had this field so far: check its spelling"
                );
            }
            true
        });
        let record = &message.record;
        let index = record.publisher_key as usize % PUBLISHER_SLOTS;
        if is_selected && let Some(slot) = self.publishers.get_mut(index) {
            if slot.publisher_key == record.publisher_key && slot.topic_key != record.topic_key {
                slot.gateway.clone_from(&message.publication.publisher);
            }
            slot.publisher_key = record.publisher_key;
            slot.topic_key = record.topic_key;
        }
    }

    /// The hints for a running integration.
    pub(crate) fn current(&self, retried: Option<&RetriedMessage>) -> Vec<String> {
        let mut hints = Vec::from_iter(self.refused_partitions.clone());
        for (index, _) in self.unseen.iter().filter(|(_, count)| *count > 0) {
            let label = &self.placeholders[*index].label;
            hints.push(format!("no message has had {label}: check its spelling"));
        }
        if let Some(RetriedMessage { client, .. }) = retried
            && !client.is_empty()
            && self.publishers.iter().any(|slot| slot.gateway == *client)
        {
            let hint = "the retried message holds up its publisher's other topics: \
                        set `order_by = \"topic\"` if they are independent";
            hints.push(hint.to_owned());
        }
        hints
    }

    /// The hints for one message that an operator tries.
    pub(crate) fn for_message(&self, message: &Message, each: &Each) -> Vec<String> {
        let absent = self.placeholders.iter().filter(|one| !one.is_in(message, each));
        absent
            .map(|one| format!("the message lacks {}", one.label))
            .collect()
    }
}

impl Placeholder {
    fn is_in(&self, message: &Message, each: &Each) -> bool {
        let is_present = |scope: &Scope<'_>| !self.field.is_absent(scope) && self.field.of(scope).is_ok();
        if !self.field.needs_item() {
            return is_present(&Scope::of(message));
        }
        let mut is_found = false;
        // The target reports a message without the list.
        let _ = each.rows(message, |scope| {
            is_found = is_found || is_present(scope);
            Ok(0)
        });
        is_found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::entry;

    #[test]
    fn a_field_is_looked_for_until_one_message_has_it() {
        let entry = entry("each = '${payload.l}'\nbody = '${item.a}'\nwhen = ['${payload.b} != 1']");
        let each = Each::of(&entry).unwrap();
        let mut hints = Hints::new("out", &entry);
        for (payload, is_selected, count) in [
            ("{}", false, 1),
            ("not JSON", true, 2),
            (r#"{"l": [{}, {"a": null}]}"#, true, 1),
            (r#"{"b": 1}"#, false, 0),
            ("{}", true, 0),
        ] {
            hints.observe(
                &Message::example(0, "c", "t", payload.as_bytes()),
                &each,
                is_selected,
            );
            assert_eq!(hints.current(None).len(), count, "{payload}");
        }
        assert!(hints.unseen.is_empty());
    }
}
