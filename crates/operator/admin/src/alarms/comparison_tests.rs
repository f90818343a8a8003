//! Compares the alarms with the shipped Prometheus rules.

use super::rules::{RULES, Rule, Subject, Test};

const ALERTS: &str = include_str!("../../../../../deploy/prometheus/alerts.yml");
const METRICS_PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/metrics.md");
/// The source of the alarms about the cluster's state. It names the runbook of each.
const STATE_ALARMS: &str = concat!(include_str!("../alarms.rs"), include_str!("room.rs"));

/// Alerts whose condition the overview reports with another runbook, and that alarm.
const EQUIVALENTS: [(&str, &str); 8] = [
    ("FlotillaShardWithoutQuorum", "shard_without_leader"),
    ("FlotillaSplitViews", "other_cluster"),
    ("FlotillaMembersMismatch", "member_sick"),
    ("FlotillaForwardingStalled", "member_sick"),
    ("FlotillaNodeRestarts", "member_down"),
    ("FlotillaVolumeFills", "disk_short"),
    ("FlotillaMemoryHigh", "memory_short"),
    ("FlotillaCertificateExpires", "certificate_expires"),
];

/// Alerts about conditions that neither lose nor delay an accepted message.
const WITHOUT_ALARM: [&str; 9] = [
    "FlotillaAbsent",
    "FlotillaFilesExhausted",
    "FlotillaVersionsDiffer",
    "FlotillaDamageRepaired",
    "FlotillaConnectionsUneven",
    "FlotillaVolumeWillFill",
    // The page of refusals shows these, by client.
    "FlotillaConnectsRejected",
    "FlotillaProxyHeadersRejected",
    "FlotillaClientIdsCollide",
];

fn is_in_state_alarms(name: &str) -> bool {
    STATE_ALARMS.contains(&format!("\"{name}\""))
}

/// Whether a rule has the series and the severity of an alert.
fn agrees(rule: &Rule, alert: &str) -> bool {
    let mut parts = vec![
        format!("{}{{", rule.metric),
        format!("severity: {}", rule.severity.as_str()),
    ];
    match rule.only {
        Some((_, values)) if values.contains('|') => parts.push(format!("\"{values}\"")),
        Some((_, value)) => parts.push(format!("\"{value}")),
        None => {}
    }
    if let Subject::Label(label) = rule.subject {
        parts.push(format!("$labels.{label}"));
    }
    match rule.test {
        Test::AtLeast(least) => parts.push(format!(">= {least}\n")),
        Test::NearLimit(limit) => parts.push(format!("{limit}{{")),
        Test::SlowerThan(seconds) => parts.push(format!("> {seconds}\n")),
        _ => {}
    }
    parts.iter().all(|part| alert.contains(part))
}

fn alerts_without_alarm(alerts: &str) -> Vec<&str> {
    let mut missing = Vec::new();
    for alert in alerts.split("- alert: ").skip(1) {
        let name = alert.lines().next().unwrap();
        let is_covered = match EQUIVALENTS.iter().find(|(known, _)| *known == name) {
            Some((_, alarm)) => is_in_state_alarms(alarm) || RULES.iter().any(|rule| rule.name == *alarm),
            None => {
                is_in_state_alarms(name) || RULES.iter().any(|rule| rule.alert == name && agrees(rule, alert))
            }
        };
        if !is_covered && !WITHOUT_ALARM.contains(&name) {
            missing.push(name);
        }
    }
    missing
}

#[test]
fn every_alert_about_messages_is_an_alarm() {
    assert_eq!(alerts_without_alarm(ALERTS), [""; 0]);
}

#[test]
fn a_new_or_changed_alert_is_noticed() {
    let changed = ALERTS.replace("|session_ended", "|session_ended|expired") + "- alert: FlotillaNew\n";
    assert_eq!(
        alerts_without_alarm(&changed),
        ["FlotillaMessagesDropped", "FlotillaNew"]
    );
}

#[test]
fn every_rule_has_an_alert_and_a_metric_that_nodes_export() {
    let metrics = std::fs::read_to_string(METRICS_PAGE).unwrap();
    for rule in RULES {
        assert!(
            ALERTS.contains(&format!("- alert: {}\n", rule.alert)),
            "{}",
            rule.name
        );
        assert!(
            metrics.contains(&format!("`{}`", rule.metric.trim_end_matches("_bucket"))),
            "{}",
            rule.name
        );
    }
}
