//! `flotilla ctl trace`: prints the packets and events of a client or a topic filter as they
//! happen.

use std::process::ExitCode;

use anyhow::bail;
use api::{Encoding, TraceLine, TraceQuery, routes};
use clap::Args;
use config::TimeSpan;

use super::{Ctl, parse};
use terminal::{Cell, plain};

#[derive(Debug, Args)]
pub(crate) struct TraceFlags {
    /// Exact client id.
    #[arg(long, value_name = "ID", group = "subject")]
    client: Option<String>,
    /// A topic filter.
    #[arg(long, value_name = "FILTER", group = "subject")]
    topic: Option<String>,
    /// Also show the first 4 KiB of each payload.
    #[arg(long)]
    payloads: bool,
    /// Duration of the trace, one hour at the most.
    #[arg(long = "for", value_name = "TIME", default_value = "60s")]
    within: TimeSpan,
}

pub(super) fn run(ctl: &Ctl<'_>, flags: &TraceFlags) -> anyhow::Result<ExitCode> {
    let query = TraceQuery {
        client: flags.client.clone(),
        topic: flags.topic.clone(),
        payloads: flags.payloads,
        seconds: Some(u32::try_from(flags.within.get().as_millis().div_ceil(1000)).unwrap_or(u32::MAX)),
    };

    let mut is_over = false;
    ctl.follow(routes::trace(&query), |json| {
        let line: TraceLine = parse(json)?;
        is_over |= line.event == "end";
        if ctl.is_json() {
            ctl.write(&format!("{json}\n"))
        } else {
            ctl.write(&shown(&line))
        }
    })?;
    if !is_over {
        bail!("the trace ended early: the node closed the connection");
    }
    Ok(ExitCode::SUCCESS)
}

/// Formats a line: time (UTC), client id, event, and details as `name=value`.
fn shown(line: &TraceLine) -> String {
    let mut parts = vec![time(line.at_ms)];
    if line.lost > 0 {
        parts.push(format!(
            "({} lines lost here: the trace was not read fast enough)",
            line.lost
        ));
    }
    let words = [
        line.client_id.as_ref(),
        Some(&line.event),
        line.packet.as_ref(),
        line.action.as_ref(),
    ];
    parts.extend(words.into_iter().flatten().cloned());
    let codes: Vec<String> = line
        .reason_codes
        .iter()
        .map(|code| format!("0x{code:02X}"))
        .collect();
    let is_about_node = matches!(line.event.as_str(), "connected" | "closed" | "refused" | "gap");
    let details = [
        ("id", line.packet_id.text()),
        ("qos", line.qos.text()),
        ("topic", line.topic.text()),
        ("bytes", line.bytes.text()),
        ("payload", line.payload_bytes.text()),
        ("address", line.address.text()),
        ("listener", line.listener.text()),
        ("rule", line.rule_line.text()),
        ("flags", line.flags.join(",")),
        ("filters", line.filters.join(",")),
        ("codes", codes.join(",")),
        (
            "node",
            if is_about_node {
                line.node.clone()
            } else {
                String::new()
            },
        ),
    ];
    let given = details.into_iter().filter(|(_, value)| !value.is_empty());
    parts.extend(given.map(|(name, value)| format!("{name}={value}")));
    parts.extend(line.reason.as_ref().map(|reason| format!("({reason})")));
    parts.extend(line.place.as_ref().map(|place| match place {
        Some(node) => format!("connected to {node}"),
        None => "not connected".to_owned(),
    }));
    parts.extend(line.payload.as_ref().map(|payload| match line.encoding {
        Some(Encoding::Base64) => format!("base64={payload}"),
        _ => format!("text={payload}"),
    }));
    plain(&parts.join("  ")) + "\n"
}

/// Formats the time of day in UTC.
pub(super) fn time(at_ms: u64) -> String {
    let (seconds, millis) = (at_ms / 1000, at_ms % 1000);
    let (hours, minutes) = (seconds / 3600 % 24, seconds / 60 % 60);
    format!("{hours:02}:{minutes:02}:{:02}.{millis:03}", seconds % 60)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    fn shown(line: &Value) -> String {
        super::shown(&crate::typed(line).unwrap())
    }

    #[test]
    fn trace_lines_have_time_client_event_and_details() {
        let publish = json!({
            "at_ms": 86_399_007u64, "node": "n-1", "event": "received", "client_id": "c", "packet": "PUBLISH", "bytes": 9,
            "payload_bytes": 2, "packet_id": 7, "topic": "a\u{1b}b", "qos": 1, "flags": ["dup", "retain"], "lost": 3,
        });
        assert_eq!(
            shown(&publish),
            "23:59:59.007  (3 lines lost here: the trace was not read fast enough)  c  received  PUBLISH  id=7  \
             qos=1  topic=a\\u001bb  bytes=9  payload=2  flags=dup,retain\n"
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
        assert_eq!(place(json!("n-2")), "00:00:00.000  c  place  connected to n-2\n");
        assert_eq!(place(Value::Null), "00:00:00.000  c  place  not connected\n");
    }
}
