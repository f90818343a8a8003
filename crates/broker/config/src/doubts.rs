//! Settings and topic filters that are valid, but hardly meant.

use crate::{Config, Problem, TenantSource, TimeSpan};

/// Prefixes with a meaning in other brokers, and the way to get it here.
const FOREIGN_PREFIXES: [(&str, &str); 5] = [
    (
        "$exclusive/",
        "for one receiver at a time, use `$share/GROUP/FILTER` with the strategy `sticky`",
    ),
    (
        "$oshare/",
        "for ordered workers, use `$share/GROUP/FILTER` with the strategy `hash-client`",
    ),
    (
        "$q/",
        "for a queue, declare a group and use `$share/GROUP/FILTER`",
    ),
    (
        "$local/",
        "for workers on the same node, set `mqtt.shared_prefer_local`",
    ),
    ("$events/", "for events about clients, set `mqtt.presence_events`"),
];

impl Config {
    /// Warnings about values that will not do what they seem to.
    pub fn doubts(&self) -> Vec<Problem> {
        let mut doubts = Vec::new();
        for (key, value, effect) in [
            (
                "session_expiry_max",
                self.limits.session_expiry_max,
                "every session ends with its connection, and its queue is lost. Remove the key",
            ),
            (
                "will_delay_max",
                self.limits.will_delay_max,
                "every will is published at once. Remove the key",
            ),
        ] {
            if value == Some(TimeSpan::ZERO) {
                let message = format!("0s does not lift this limit: {effect}");
                doubts.push(Problem::new(format!("limits.{key}"), message));
            }
        }
        doubts.extend(self.doubt_about_tenant_sources());
        let mut check = |path: String, filters: &[String]| {
            let found = filters
                .iter()
                .filter_map(|filter| self.doubt_about_filter(filter));
            doubts.extend(found.map(|message| Problem::new(path.clone(), message)));
        };
        for (key, filters) in self.mqtt.filter_lists() {
            check(key.to_owned(), filters);
        }
        for (index, stream) in self.streams.iter().enumerate() {
            check(
                format!("streams[{index}].name"),
                std::slice::from_ref(&stream.name),
            );
            check(format!("streams[{index}].filters"), &stream.filters);
        }
        for (name, integration) in &self.integrations {
            check(format!("integrations.{name}.from"), &integration.from);
        }
        // These filters are for another broker, which may have other features.
        for (name, integration) in &self.integrations {
            let found = integration
                .subscribe
                .iter()
                .filter_map(|filter| doubt_about_star(filter));
            doubts
                .extend(found.map(|message| Problem::new(format!("integrations.{name}.subscribe"), message)));
        }
        doubts
    }

    /// Warns if names that others choose, such as `john.doe@example.com`, can select a tenant.
    fn doubt_about_tenant_sources(&self) -> Option<Problem> {
        let uses = |source| self.tenants.from.contains(&source);
        let has_certificates = self.listeners.iter().any(|listener| listener.client_ca.is_some());
        let falls_back = (uses(TenantSource::Claim) && self.auth.http.url.is_some())
            || (uses(TenantSource::Certificate) && has_certificates);
        if !uses(TenantSource::User) || !(falls_back || self.auth.has_tokens()) {
            return None;
        }
        let separator = &self.tenants.user_separator;
        let message = format!(
            "\"user\" also takes a tenant from the user name of a token, certificate or login service that names \
             none, so `john{separator}doe` and `john{separator}smith` share the tenant `john`. Remove \"user\" unless \
             you control all those names"
        );
        Some(Problem::new("tenants.from", message))
    }

    /// Explains why a topic filter will probably get no messages.
    pub fn doubt_about_filter(&self, filter: &str) -> Option<String> {
        if filter.contains('$') {
            if self.mqtt.receipts.is_empty() && filter.contains("$SYS/receipts/") {
                return Some(format!(
                    "`{filter}` gets no receipts, because they are off: list topic filters in `mqtt.receipts`"
                ));
            }
            if !self.mqtt.presence_events && filter.contains("$SYS/brokers/") {
                return Some(format!(
                    "`{filter}` gets no presence events, because they are off: set `mqtt.presence_events = true`"
                ));
            }
            // The name of a tenant may stand in front.
            let inner = filter.split_once('/').map_or("", |(_, inner)| inner);
            for (prefix, advice) in FOREIGN_PREFIXES {
                if filter.starts_with(prefix) || inner.starts_with(prefix) {
                    return Some(format!(
                        "`{filter}` is an ordinary filter here, because `{prefix}` belongs to another broker: {advice}"
                    ));
                }
            }
        }
        doubt_about_star(filter)
    }
}

fn doubt_about_star(filter: &str) -> Option<String> {
    let advice = "write `+` for one level, or `#` for all further levels";
    filter
        .contains('*')
        .then(|| format!("`*` in `{filter}` is no wildcard in MQTT: {advice}"))
}
