//! `[mqtt]`: the keys that list topic filters or client ids.

use access::rules::AutoSubscription;
use mqtt_topic::TopicFilter;

use crate::{Mqtt, Problem};

impl Mqtt {
    /// The keys whose values are plain topic filters.
    pub(crate) fn filter_lists(&self) -> [(&'static str, &[String]); 3] {
        [
            ("mqtt.sender_properties", &self.sender_properties),
            ("mqtt.receipts", &self.receipts),
            ("mqtt.will_grace_topics", &self.will_grace_topics),
        ]
    }

    /// Whether a client gets error codes for passing faults.
    pub fn has_fault_codes_for(&self, client_id: &str) -> bool {
        self.fault_codes_for
            .iter()
            .any(|entry| match entry.strip_suffix('*') {
                Some(prefix) => client_id.starts_with(prefix),
                None => client_id == entry,
            })
    }

    pub(crate) fn check(&self, problems: &mut Vec<Problem>) {
        for (key, filters) in self.filter_lists() {
            for filter in filters {
                if let Err(error) = TopicFilter::parse(filter.as_str().into()) {
                    problems.push(Problem::new(key, format!("`{filter}`: {error}")));
                } else if filter.contains("${") || filter.starts_with("$share/") {
                    problems.push(Problem::new(
                        key,
                        format!("`{filter}`: write a plain topic filter, such as `meters/+/power`"),
                    ));
                }
            }
        }
        if self.will_grace.get().is_zero() != self.will_grace_topics.is_empty() {
            let message =
                "set both `will_grace` and `will_grace_topics`, or neither; `[\"#\"]` covers all topics";
            problems.push(Problem::new("mqtt.will_grace", message));
        }
        for line in &self.auto_subscribe {
            if let Err(message) = AutoSubscription::parse(line) {
                problems.push(Problem::new(
                    "mqtt.auto_subscribe",
                    format!("`{line}`: {message}"),
                ));
            }
        }
    }
}
