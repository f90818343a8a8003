//! Converts limits. EMQX has them for each listener or zone, Flotilla for the node: the strictest
//! one counts.

use super::super::findings::Findings;
use super::super::output::Output;
use super::listeners::Listener;
use super::settings::{Setting, Settings};

/// The default of `mqtt.max_packet_size`, which is lower than the one here.
const PACKET_BYTES_DEFAULT: u64 = 1 << 20;
/// The defaults of `max_inflight` and `max_mqueue_len`, which EMQX writes into its files. Here they
/// would throttle back ends, and drop messages.
const WRITTEN_DEFAULTS: [(&str, u64); 2] = [("in_flight_max", 32), ("messages_max", 1000)];
const UNLIMITED: u64 = u64::MAX;

/// The notation of a limit.
#[derive(Clone, Copy, PartialEq)]
enum Unit {
    /// A number, for which 0 means no limit.
    Count,
    /// A number that can be 0.
    Number,
    Bytes,
    Seconds,
    CountRate,
    ByteRate,
}

/// Keys of a listener or below `mqtt`, with the section and key that they become.
const LIMITS: [(&str, &str, &str, Unit); 14] = [
    ("max_packet_size", "limits", "packet_size_max", Unit::Bytes),
    ("max_clientid_len", "limits", "client_id_bytes_max", Unit::Count),
    ("max_topic_levels", "limits", "topic_levels_max", Unit::Count),
    ("max_topic_alias", "limits", "topic_alias_maximum", Unit::Number),
    (
        "max_subscriptions",
        "limits",
        "subscriptions_per_client_max",
        Unit::Count,
    ),
    ("max_inflight", "limits", "in_flight_max", Unit::Count),
    ("idle_timeout", "limits", "connect_timeout", Unit::Seconds),
    ("max_mqueue_len", "queues", "messages_max", Unit::Count),
    ("max_qos_allowed", "mqtt", "maximum_qos", Unit::Number),
    ("messages_rate", "limits", MESSAGE_RATE, Unit::CountRate),
    (
        "rate_limit.conn_messages_in",
        "limits",
        MESSAGE_RATE,
        Unit::CountRate,
    ),
    ("publish_limit", "limits", MESSAGE_RATE, Unit::CountRate),
    ("bytes_rate", "limits", BYTE_RATE, Unit::ByteRate),
    ("rate_limit.conn_bytes_in", "limits", BYTE_RATE, Unit::ByteRate),
];
const MESSAGE_RATE: &str = "publish_messages_per_second_max";
const BYTE_RATE: &str = "publish_bytes_per_second_max";

/// Keys of a listener whose values add up for the node.
const SUMS: [(&str, &str, Unit); 2] = [
    ("max_connections", "connections_max", Unit::Count),
    ("max_conn_rate", "connects_per_second_max", Unit::CountRate),
];

const FEATURES: [(&str, &str); 3] = [
    ("retain_available", "retain_available"),
    ("wildcard_subscription", "wildcard_subscription_available"),
    ("shared_subscription", "shared_subscription_available"),
];

pub(super) fn convert(
    settings: &Settings,
    listeners: &[Listener<'_>],
    output: &mut Output,
    findings: &mut Findings,
) {
    // Several keys of EMQX can stand for one of Flotilla.
    for same in LIMITS.chunk_by(|one, other| one.2 == other.2) {
        let (_, section, key, unit) = same[0];
        let of_listener = |listener: &Listener<'_>| {
            let found = same
                .iter()
                .flat_map(|(name, ..)| [listener.get(name), listener.mqtt(name)]);
            let values = found.flatten().map(|setting| parse(setting, unit, findings));
            values
                .filter(|value| !WRITTEN_DEFAULTS.contains(&(key, *value)))
                .min()
                .or((unit == Unit::Bytes).then_some(PACKET_BYTES_DEFAULT))
        };
        let values: Vec<Option<u64>> = listeners.iter().map(of_listener).collect();
        let Some(value) = values
            .iter()
            .flatten()
            .copied()
            .min()
            .filter(|value| *value != UNLIMITED)
        else {
            continue;
        };
        let nearest = match unit {
            Unit::Bytes | Unit::ByteRate => output.bytes(section, key, value),
            Unit::Seconds => output.seconds(section, key, value),
            _ => output.number(section, key, value),
        };
        if let Some(nearest) = nearest {
            findings.note(
                listeners[0].place(),
                same[0].0,
                format!("out of range: set to {nearest}"),
            );
        } else if values.iter().any(|other| *other != Some(value)) {
            let text = "differs between listeners: the lowest value counts for all";
            findings.note(listeners[0].place(), same[0].0, text);
        }
    }
    sums(listeners, output, findings);
    for (name, key) in FEATURES {
        let switches: Vec<_> = listeners
            .iter()
            .filter_map(|listener| listener.mqtt(name))
            .collect();
        if switches.iter().any(|switch| !switch.flag(findings)) {
            output.section("mqtt").set(key, false);
        }
    }
    if settings
        .get("retainer.enable")
        .is_some_and(|switch| !switch.flag(findings))
    {
        output.section("mqtt").set("retain_available", false);
    }
    let retained = settings.get("retainer.backend.max_retained_messages");
    if let Some(count) = retained.map(|count| parse(count, Unit::Count, findings)) {
        output.number("limits", "retained_messages_max", count);
    }
}

/// Refuses control characters if a listener did. EMQX does that in its strict mode.
pub(super) fn convert_strict_mode(listeners: &[Listener<'_>], output: &mut Output, findings: &mut Findings) {
    for setting in listeners
        .iter()
        .filter_map(|listener| listener.mqtt("strict_mode"))
    {
        if setting.flag(findings) {
            output.section("mqtt").set("control_characters", "refuse");
        }
    }
}

/// Converts the settings for `$delayed/`.
pub(super) fn convert_delayed(settings: &Settings, output: &mut Output, findings: &mut Findings) {
    settings.dismiss("loaded.emqx_mod_delayed");
    settings.dismiss("loaded.emqx_delayed_publish");
    if !settings.is_enabled("delayed", findings) {
        return;
    }
    output.section("mqtt").set("delayed_messages", true);
    let Some(limit) = settings.get("delayed.max_delayed_messages") else {
        return;
    };
    let count = parse(limit, Unit::Count, findings);
    if count != UNLIMITED
        && let Some(nearest) = output.number("limits", "timers_max", count)
    {
        findings.note(
            &limit.place,
            &limit.key,
            format!("out of range: set to {nearest}"),
        );
    }
}

fn sums(listeners: &[Listener<'_>], output: &mut Output, findings: &mut Findings) {
    for (name, key, unit) in SUMS {
        let found = listeners.iter().filter_map(|listener| listener.get(name));
        let found = found.map(|setting| (setting, parse(setting, unit, findings)));
        let limited: Vec<_> = found.filter(|(_, value)| *value != UNLIMITED).collect();
        let Some((first, _)) = limited.first() else {
            continue;
        };
        let text = if limited.len() == listeners.len() {
            let sum = limited
                .iter()
                .fold(0, |sum, (_, value)| value.saturating_add(sum));
            output.number("limits", key, sum);
            format!("`limits.{key}` is the sum for all listeners")
        } else {
            format!("not converted, since some listeners have no limit: see `limits.{key}` of the node")
        };
        findings.note(&first.place, name, text);
    }
}

fn parse(setting: &Setting, unit: Unit, findings: &mut Findings) -> u64 {
    let text = setting.value.trim_matches('"').to_ascii_lowercase();
    let value = match unit {
        _ if text == "infinity" => Some(UNLIMITED),
        Unit::Count | Unit::Number => text.parse().ok(),
        Unit::Bytes => bytes(&text),
        Unit::Seconds => milliseconds(&text).map(|time| time.div_ceil(1000)),
        Unit::CountRate | Unit::ByteRate => per_second(&text),
    };
    match value {
        Some(0) if unit != Unit::Number => UNLIMITED,
        Some(value) => value,
        None => {
            findings.error(
                &setting.place,
                &setting.key,
                "the limit is not understood: write it as a number with its unit",
            );
            UNLIMITED
        }
    }
}

/// Parses `100`, `100/s`, `1mb/10s`, or `100,10s` as in EMQX 4. Rounds up.
fn per_second(text: &str) -> Option<u64> {
    let (amount, period) = text.split_once(['/', ',']).unwrap_or((text, "s"));
    let period = milliseconds(period.trim()).or_else(|| milliseconds(&format!("1{period}")))?;
    (period > 0).then_some(bytes(amount)?.checked_mul(1000)?.div_ceil(period.max(1)))
}

fn bytes(text: &str) -> Option<u64> {
    scaled(
        text,
        &[
            ("", 1),
            ("b", 1),
            ("kb", 1 << 10),
            ("mb", 1 << 20),
            ("gb", 1 << 30),
        ],
    )
}

pub(super) fn milliseconds(text: &str) -> Option<u64> {
    scaled(
        text,
        &[
            ("", 1),
            ("ms", 1),
            ("s", 1000),
            ("m", 60_000),
            ("h", 3_600_000),
            ("d", 86_400_000),
        ],
    )
}

fn scaled(text: &str, units: &[(&str, u64)]) -> Option<u64> {
    let number = text.trim_end_matches(char::is_alphabetic);
    let (_, factor) = units.iter().find(|(unit, _)| *unit == &text[number.len()..])?;
    number.trim().parse::<u64>().ok()?.checked_mul(*factor)
}
