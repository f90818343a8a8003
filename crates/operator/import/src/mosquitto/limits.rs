//! Converts the limits of a mosquitto.conf, as close as the bounds of the keys permit.

use super::super::findings::SourceLine;
use super::line::Line;
use super::listener::Listener;
use super::{Import, words};

/// Added to a payload limit to get a packet limit: room for the topic, the properties, or the
/// filters of a SUBSCRIBE.
const PACKET_OVERHEAD: u64 = 64 << 10;

/// Limits that depend on several lines of the file.
#[derive(Default)]
pub(super) struct Limits {
    /// The lower one of `max_packet_size` and `message_size_limit`.
    packet_bytes: Option<u64>,
    /// Whether `max_queued_messages` is 0.
    has_unlimited_messages: bool,
}

impl Import {
    /// Converts a limit. Returns `false` if the line is about something else.
    pub(super) fn read_limit(&mut self, line: &Line<'_>) -> bool {
        match self.limit(line) {
            Ok(is_limit) => is_limit,
            Err(problem) => {
                let text = format!("{problem}: the default is used");
                self.findings.warning(&line.place, line.key, text);
                true
            }
        }
    }

    fn limit(&mut self, line: &Line<'_>) -> Result<bool, String> {
        let output = &mut self.output;
        if matches!(line.key, "max_queued_messages" | "max_queued_bytes") && line.number::<i64>()? > 0 {
            // A full queue of mosquitto keeps its oldest messages.
            output.section("queues").set("when_full", "drop-new");
            let text = "sets `queues.when_full = \"drop-new\"`, which also holds for the backlogs of shared \
                        subscriptions, bridges and integrations: when full, they refuse new messages";
            self.findings.note(&line.place, line.key, text);
        }
        let nearest = match line.key {
            "max_inflight_messages" => output.number("limits", "in_flight_max", unlimited(line.number()?)),
            "max_queued_messages" => {
                let messages = unlimited(line.number()?);
                self.limits.has_unlimited_messages = messages == u64::MAX;
                if self.limits.has_unlimited_messages {
                    return Ok(true);
                }
                output.number("queues", "messages_max", messages)
            }
            "max_queued_bytes" | "memory_limit" | "max_packet_size" | "message_size_limit" => {
                return self.bytes(line).map(|()| true);
            }
            "max_keepalive" => output.seconds("limits", "keep_alive_max", line.number()?),
            "max_topic_alias" => output.number("limits", "topic_alias_maximum", line.number()?),
            "retain_available" => {
                output.section("mqtt").set("retain_available", line.boolean()?);
                None
            }
            "sys_interval" => output.seconds("mqtt", "sys_interval", line.number()?),
            "persistent_client_expiration" => {
                let seconds = words::expiration_seconds(line.word())?;
                output.seconds("limits", "session_expiry_max", seconds)
            }
            "log_type" => {
                if ["debug", "all"].contains(&line.word()) {
                    output.section("log").set("level", "debug");
                }
                None
            }
            _ => return Ok(false),
        };
        self.note_limited(&line.place, line.key, nearest);
        Ok(true)
    }

    fn bytes(&mut self, line: &Line<'_>) -> Result<(), String> {
        let bytes = unlimited(line.number()?);
        let nearest = match line.key {
            "max_queued_bytes" | "memory_limit" if bytes == u64::MAX => {
                let text = "the default is used: queues grow while there is room";
                self.findings.note(&line.place, line.key, text);
                return Ok(());
            }
            "max_queued_bytes" => self.output.bytes("queues", "bytes_max", bytes),
            "memory_limit" => self.output.bytes("queues", "node_bytes_max", bytes),
            key => {
                let overhead = if key == "message_size_limit" {
                    PACKET_OVERHEAD
                } else {
                    0
                };
                let packet = bytes.saturating_add(overhead);
                let packet = self.limits.packet_bytes.unwrap_or(u64::MAX).min(packet);
                self.limits.packet_bytes = Some(packet);
                self.output.bytes("limits", "packet_size_max", packet)
            }
        };
        self.note_limited(&line.place, line.key, nearest);
        Ok(())
    }

    fn note_limited(&mut self, place: &SourceLine, key: &str, nearest: Option<String>) {
        if let Some(nearest) = nearest {
            self.findings
                .note(place, key, format!("out of range: set to {nearest}"));
        }
    }

    /// Converts the limits that mosquitto has per listener and this broker per node.
    pub(super) fn finish_limits(&mut self, listeners: &[&Listener]) {
        let file = SourceLine::new(&self.main, 0);
        if let Some(qos_max) = listeners.iter().filter_map(|one| one.qos_max).min() {
            if listeners.iter().any(|one| one.qos_max != Some(qos_max)) {
                let text = "differs between listeners: the lowest value counts for all";
                self.findings.warning(&file, "max_qos", text);
            }
            self.output.number("mqtt", "maximum_qos", qos_max.into());
        }
        let maxima = || listeners.iter().map(|one| one.connections_max);
        if let Some(sum) = maxima().sum::<Option<u32>>().filter(|sum| *sum > 0) {
            self.output.number("limits", "connections_max", sum.into());
        } else if maxima().any(|max| max.is_some()) {
            let text = "not converted: the limit applies to the whole node, and some listeners \
                        have none. Set `limits.connections_max` if needed";
            self.findings.note(&file, "max_connections", text);
        }
        // Setting `when_full` caps queues at the default, so state the unlimited size.
        if self.limits.has_unlimited_messages && self.output.section("queues").get("when_full").is_some() {
            self.output.number("queues", "messages_max", u64::MAX);
        }
    }
}

/// In mosquitto, 0 and negative values mean no limit.
fn unlimited(value: i64) -> u64 {
    if value <= 0 { u64::MAX } else { value as u64 }
}
