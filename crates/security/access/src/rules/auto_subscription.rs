//! Subscriptions that the broker makes for a client, written like the end of an access rule.

use super::Effect;
use super::condition::Condition;
use super::parse::read_conditions;
use super::template::{Style, Template};
use super::words::words;
use crate::Principal;

/// One entry of `mqtt.auto_subscribe`.
#[derive(Debug, Clone)]
pub struct AutoSubscription {
    /// `$share/NAME/`, or empty.
    share: String,
    topics: Template,
    /// One alternative of each list has to hold.
    conditions: Vec<Vec<Condition>>,
    /// Maximum QoS.
    pub qos: u8,
    /// The option No Local.
    pub no_local: bool,
    /// The option Retain As Published.
    pub retain_as_published: bool,
    /// Whether the new subscription gets no retained messages.
    pub no_retained: bool,
}

impl AutoSubscription {
    /// Parses `FILTER OPTION... CONDITION...`.
    pub fn parse(line: &str) -> Result<Self, String> {
        let mut words = words(line.trim())?.into_iter();
        let text = words.next().ok_or("write a topic filter")?.text;
        let shared = text.strip_prefix("$share/").and_then(|rest| rest.split_once('/'));
        let filter = shared.map_or(&*text, |(_, filter)| filter);
        let mut entry = Self {
            share: text[..text.len() - filter.len()].to_owned(),
            topics: Template::parse(filter, Style::Own)?,
            conditions: Vec::new(),
            qos: 1,
            no_local: false,
            retain_as_published: false,
            no_retained: false,
        };
        let mut conditions = Vec::new();
        for word in words {
            match word.text.as_str() {
                "qos=0" => entry.qos = 0,
                "qos=1" => entry.qos = 1,
                "qos=2" => entry.qos = 2,
                "no_local" => entry.no_local = true,
                "retain_as_published" => entry.retain_as_published = true,
                "no_retained" => entry.no_retained = true,
                other if other.starts_with("qos") => return Err("write qos=0, qos=1 or qos=2".to_owned()),
                _ => conditions.push(word),
            }
        }
        if shared.is_some_and(|(name, _)| entry.no_local || name.is_empty() || name.contains(['+', '#', '{']))
        {
            return Err("a shared subscription needs a fixed name, and cannot have `no_local`".to_owned());
        }
        entry.conditions = read_conditions(&conditions, Effect::Allow)?;
        Ok(entry)
    }

    /// The filters for a client in these groups. A name that is not one plain topic level gives
    /// none.
    pub fn filters(&self, principal: &Principal, groups: &[&str]) -> Vec<String> {
        let holds = |condition: &Condition| condition.holds(principal, groups);
        if !self
            .conditions
            .iter()
            .all(|alternatives| alternatives.iter().any(holds))
        {
            return Vec::new();
        }
        let filters = self.topics.fill_each(principal, Effect::Allow);
        filters
            .iter()
            .flat_map(|(filter, lookups)| lookups.expand(filter))
            .map(|filter| format!("{}{filter}", self.share))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filters(line: &str, client: &str) -> Vec<String> {
        let principal = Principal::named("anna", client, [127, 0, 0, 1].into());
        AutoSubscription::parse(line)
            .unwrap()
            .filters(&principal, &["meters"])
    }

    #[test]
    fn a_client_id_widens_nothing() {
        assert_eq!(filters("${client}/in", "c"), ["c/in"]);
        for client in ["#", "+", "a/b", "$SYS", "$share"] {
            assert_eq!(filters("${client}/in", client), [""; 0], "{client}");
        }
    }

    #[test]
    fn all_conditions_have_to_hold() {
        assert_eq!(
            filters("$share/g/${user} qos=2 group=meters user=dora,anna", "c"),
            ["$share/g/anna"]
        );
        assert_eq!(filters("a group=meters user=dora", "c"), [""; 0]);
    }

    #[test]
    fn mistakes_are_refused() {
        for line in [
            "",
            "a/#/b",
            "a qos=3",
            "a colour=red",
            "$share/g/a no_local",
            "$share/${user}/a",
        ] {
            assert!(AutoSubscription::parse(line).is_err(), "{line}");
        }
    }
}
