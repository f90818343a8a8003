//! `flotilla ctl trace`: prints the packets and events of a client or a topic filter as they
//! happen.

use std::process::ExitCode;

use anyhow::{Context, bail};
use broker::config::TimeSpan;
use serde_json::Value;

use super::Ctl;
use super::http::escaped;
use super::table::plain;

pub(super) fn run(
    ctl: &Ctl<'_>,
    client: Option<&str>,
    topic: Option<&str>,
    within: TimeSpan,
) -> anyhow::Result<ExitCode> {
    let seconds = within.get().as_millis().div_ceil(1000);
    let (name, subject) = match (client, topic) {
        (Some(client), _) => ("client", client),
        (None, topic) => ("topic", topic.unwrap_or("")),
    };
    let path = format!("/api/v1/trace?{name}={}&seconds={seconds}", escaped(subject));
    let mut is_over = false;
    ctl.follow(&path, |line| {
        let Some(json) = line.strip_prefix("data: ") else {
            return Ok(());
        };
        let line: Value = serde_json::from_str(json).context("reading the node's response")?;
        is_over |= line["event"] == "end";
        match ctl.is_json() {
            true => ctl.write(&format!("{json}\n")).map(drop),
            false => ctl.write(&shown(&line)).map(drop),
        }
    })?;
    if !is_over {
        bail!("the trace ended early: the node closed the connection");
    }
    Ok(ExitCode::SUCCESS)
}

/// Formats a line: time (UTC), client id, event, and details as `name=value`.
fn shown(line: &Value) -> String {
    let text = |key: &str| line[key].as_str().map(plain);
    let mut parts = vec![time(line["at_ms"].as_u64().unwrap_or(0))];
    if let Some(lost) = line["lost"].as_u64() {
        parts.push(format!(
            "({lost} lines lost here: the trace was not read fast enough)"
        ));
    }
    parts.extend(text("client_id"));
    parts.extend(text("event"));
    parts.extend(text("packet"));
    parts.extend(text("action"));
    for (name, key) in [
        ("id", "packet_id"),
        ("qos", "qos"),
        ("topic", "topic"),
        ("bytes", "bytes"),
        ("payload", "payload_bytes"),
        ("address", "address"),
        ("listener", "listener"),
        ("rule", "rule_line"),
    ] {
        match &line[key] {
            Value::String(text) => parts.push(format!("{name}={}", plain(text))),
            Value::Number(number) => parts.push(format!("{name}={number}")),
            _ => {}
        }
    }
    let codes = |code: &Value| Some(format!("0x{:02X}", code.as_u64()?));
    let words = |word: &Value| Some(plain(word.as_str()?));
    parts.extend(list("flags", &line["flags"], words));
    parts.extend(list("filters", &line["filters"], words));
    parts.extend(list("codes", &line["reason_codes"], codes));
    if let Some(reason) = text("reason") {
        parts.push(format!("({reason})"));
    }
    if let Some(place) = line.get("place") {
        parts.push(match place.as_str() {
            Some(node) => format!("connected to {}", plain(node)),
            None => "not connected".to_owned(),
        });
        if place.is_string() && *place != line["node"] {
            parts.push("(run the trace there to see its packets)".to_owned());
        }
    }
    parts.join("  ") + "\n"
}

fn list(name: &str, values: &Value, shown: impl Fn(&Value) -> Option<String>) -> Option<String> {
    let values: Vec<String> = values.as_array()?.iter().filter_map(shown).collect();
    Some(format!("{name}={}", values.join(",")))
}

/// Formats the time of day in UTC.
fn time(at_ms: u64) -> String {
    let (seconds, millis) = (at_ms / 1000, at_ms % 1000);
    let (hours, minutes) = (seconds / 3600 % 24, seconds / 60 % 60);
    format!("{hours:02}:{minutes:02}:{:02}.{millis:03}", seconds % 60)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn trace_lines_have_time_client_event_and_details() {
        let publish = json!({
            "at_ms": 86_399_007u64, "node": "n-1", "event": "received", "client_id": "c", "packet": "PUBLISH", "bytes": 9,
            "payload_bytes": 2, "packet_id": 7, "topic": "a\u{1b}b", "qos": 1, "flags": ["dup", "retain"], "lost": 3,
        });
        assert_eq!(
            shown(&publish),
            "23:59:59.007  (3 lines lost here: the trace was not read fast enough)  c  received  PUBLISH  id=7  \
             qos=1  topic=a\u{fffd}b  bytes=9  payload=2  flags=dup,retain\n"
        );
        let denied = json!({
            "at_ms": 0, "node": "n-1", "event": "denied", "client_id": "c", "action": "publish", "topic": "b", "rule_line": 2,
            "reason_codes": [0x87], "reason": "line 2 of the rules denies it",
        });
        assert_eq!(
            shown(&denied),
            "00:00:00.000  c  denied  publish  topic=b  rule=2  codes=0x87  (line 2 of the rules denies it)\n"
        );
        let place = |place: Value| {
            shown(&json!({"at_ms": 0, "node": "n-1", "event": "place", "client_id": "c", "place": place}))
        };
        assert_eq!(place(json!("n-1")), "00:00:00.000  c  place  connected to n-1\n");
        assert_eq!(
            place(json!("n-2")),
            "00:00:00.000  c  place  connected to n-2  (run the trace there to see its packets)\n"
        );
        assert_eq!(place(Value::Null), "00:00:00.000  c  place  not connected\n");
    }
}
