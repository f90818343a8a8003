//! Checks the metrics of this node against the rules of the alarms.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use cluster::proto::AlarmCondition;

use super::rules::{RULES, Rule, Subject, Test};
use super::series::{self, Scrape};

/// Subjects that a node reports for one rule. Those with the highest values are kept.
const SUBJECTS_MAX: usize = 20;
/// Seconds for which an event keeps its alarm.
const EVENTS_S: u64 = 300;
const MINUTE_S: u64 = 60;
const NEAR_LIMIT_PERCENT: f64 = 85.0;

/// Remembers the last minutes of each rule's subjects.
pub(crate) struct Monitor {
    node: String,
    /// By subject, in the order of the rules.
    tracks: Vec<BTreeMap<String, Track>>,
}

#[derive(Default)]
struct Track {
    /// Oldest first. The first one is the last before the test's period.
    readings: VecDeque<Reading>,
    /// The time since which the test holds.
    holds_since_s: Option<u64>,
}

#[derive(Clone, Copy, Default)]
struct Reading {
    at_s: u64,
    value: f64,
    /// The limit of the value, or the count of its histogram.
    whole: f64,
}

impl Monitor {
    pub(crate) fn new(node: String) -> Self {
        Self {
            node,
            tracks: RULES.iter().map(|_| BTreeMap::new()).collect(),
        }
    }

    /// Adds the text of `/metrics`, and returns the conditions that hold.
    pub(crate) fn check(&mut self, metrics: &str, uptime_s: u64) -> Vec<AlarmCondition> {
        let scrape = series::parse(metrics);
        let mut conditions = Vec::new();
        for (rule, tracks) in RULES.iter().zip(&mut self.tracks) {
            let readings = read(rule, &scrape, &self.node);
            tracks.retain(|subject, _| readings.contains_key(subject));
            let mut met = Vec::new();
            for (subject, mut reading) in readings {
                reading.at_s = uptime_s;
                let value = tracks.entry(subject.clone()).or_default().add(rule, reading);
                met.extend(value.map(|value| AlarmCondition {
                    rule: rule.name.to_owned(),
                    subject,
                    value,
                    clients: Vec::new(),
                }));
            }
            met.sort_by_key(|condition| Reverse(condition.value));
            conditions.extend(met.into_iter().take(SUBJECTS_MAX));
        }
        conditions
    }
}

impl Track {
    /// Returns the value of the alarm, if it fires.
    fn add(&mut self, rule: &Rule, now: Reading) -> Option<u64> {
        let is_counter = matches!(rule.test, Test::Events);
        if is_counter && self.readings.is_empty() {
            self.readings.push_back(Reading::default());
        }
        self.readings.push_back(now);
        let period_s = if is_counter { EVENTS_S } else { MINUTE_S };
        while self
            .readings
            .get(1)
            .is_some_and(|second| second.at_s + period_s <= now.at_s)
        {
            self.readings.pop_front();
        }
        let Some(value) = judge(rule.test, self.readings[0], now) else {
            self.holds_since_s = None;
            return None;
        };
        let since_s = *self.holds_since_s.get_or_insert(now.at_s);
        (since_s + rule.lasts_s <= now.at_s).then_some(value.round() as u64)
    }
}

/// The value of a test that holds.
fn judge(test: Test, earlier: Reading, now: Reading) -> Option<f64> {
    let growth = now.value - earlier.value;
    let (value, limit) = match test {
        Test::Zero => return (now.value == 0.0).then_some(0.0),
        Test::AtLeast(least) => return (now.value >= least).then_some(now.value),
        Test::Positive => (now.value, 0.0),
        Test::OlderThan(seconds) => (now.value, seconds),
        Test::Events => (growth, 0.0),
        Test::GrowsBy(limit) => (growth, limit),
        Test::NearLimit(_) => (100.0 * now.value / now.whole, NEAR_LIMIT_PERCENT),
        Test::SlowerThan(_) => (100.0 - 100.0 * growth / (now.whole - earlier.whole), 1.0),
    };
    // A percentage is not finite without a limit, or without samples.
    (value.is_finite() && value > limit).then_some(value)
}

/// The present values of a rule, by subject.
fn read(rule: &Rule, scrape: &Scrape<'_>, node: &str) -> BTreeMap<String, Reading> {
    let select = |metric: &str, only: Option<(&str, &str)>| {
        let mut selected = Vec::new();
        for series in scrape.get(metric).into_iter().flatten() {
            if let Some((label, wanted)) = only {
                let value = series.label(label).unwrap_or_default();
                if !wanted.split('|').any(|one| one == value) {
                    continue;
                }
            }
            let subject = match rule.subject {
                Subject::Node => node.to_owned(),
                Subject::Cluster => String::new(),
                Subject::Label(label) => series.label(label).unwrap_or_default(),
            };
            selected.push((subject, series.value));
        }
        selected
    };
    let (values, wholes) = match rule.test {
        Test::NearLimit(limit) => (select(rule.metric, rule.only), select(limit, None)),
        Test::SlowerThan(bucket) => (
            select(rule.metric, Some(("le", bucket))),
            select(rule.metric, Some(("le", "+Inf"))),
        ),
        _ => (select(rule.metric, rule.only), Vec::new()),
    };
    let mut readings = BTreeMap::<String, Reading>::new();
    for (subject, value) in values {
        let reading = readings.entry(subject).or_default();
        match rule.test {
            Test::OlderThan(_) => reading.value = reading.value.max(value),
            _ => reading.value += value,
        }
    }
    for (subject, whole) in wholes {
        readings.entry(subject).or_default().whole += whole;
    }
    readings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alarms::of_conditions;

    /// The first and the last second with an alarm, in ten minutes of these metrics.
    fn firing(metrics: impl Fn(u64) -> String) -> Option<(u64, u64)> {
        let mut monitor = Monitor::new("a".to_owned());
        let fires = |at_s: &u64| !monitor.check(&metrics(*at_s), *at_s).is_empty();
        let times: Vec<u64> = (0..=600).step_by(5).filter(fires).collect();
        Some((*times.first()?, *times.last()?))
    }

    #[test]
    fn a_drop_is_shown_for_five_minutes() {
        for (reason, expected) in [("queue_full", Some((100, 395))), ("no_subscribers", None)] {
            let series = format!("flotilla_messages_dropped_total{{reason=\"{reason}\"}}");
            assert_eq!(
                firing(|at_s| format!("{series} {}", u8::from(at_s >= 100))),
                expected
            );
        }
    }

    #[test]
    fn only_a_backlog_that_keeps_growing_fires() {
        let backlog = |messages: u64| format!("flotilla_stream_backlog_messages{{stream=\"s\"}} {messages}");
        assert_eq!(firing(|at_s| backlog(at_s * 100)), Some((125, 600)));
        assert_eq!(firing(|at_s| backlog(at_s.min(30) * 100)), None);
    }

    #[test]
    fn a_declaration_that_keeps_failing_fires_until_it_succeeds() {
        for series in [
            "flotilla_integration_undeclared{integration=\"hook\"}",
            "flotilla_config_streams_undeclared",
        ] {
            let failing_until = |end_s: u64| firing(|at_s| format!("{series} {}", u8::from(at_s <= end_s)));
            assert_eq!(failing_until(10), None);
            assert_eq!(failing_until(100), Some((15, 100)));
        }
    }

    #[test]
    fn memory_is_short_from_overload_level_2() {
        let level = |at_s: u64| format!("flotilla_overload_level {}", at_s / 200);
        assert_eq!(firing(level), Some((400, 600)));
    }

    #[test]
    fn an_alarm_names_a_few_clients_of_all_nodes_literally() {
        let mut conditions = Vec::new();
        for clients in [["{value}", "a"], ["a", "b"], ["c", "d"]] {
            let mut met = Monitor::new(String::new()).check("flotilla_subscribers_stalled 2", 0);
            met[0].clients = clients.map(str::to_owned).to_vec();
            conditions.extend(met);
        }
        let alarms = of_conditions(conditions.iter());
        assert!(alarms[0].title.ends_with(": 6"));
        assert!(alarms[0].text.ends_with(" include: {value}, a, b."));
    }

    #[test]
    fn only_lasting_slowness_fires() {
        let name = "flotilla_storage_sync_duration_seconds_bucket";
        let syncs = |fast: u64, slow: u64| {
            format!(
                "{name}{{le=\"0.25\"}} {fast}\n{name}{{le=\"+Inf\"}} {}",
                fast + slow
            )
        };
        assert_eq!(firing(|at_s| syncs(at_s * 10, at_s)), Some((95, 600)));
        assert_eq!(firing(|at_s| syncs(at_s, at_s.min(5))), None);
        assert_eq!(firing(|_| syncs(0, 0)), None);
    }

    #[test]
    fn a_share_of_a_limit_needs_the_limit() {
        let used = |at_s: u64| format!("flotilla_stream_disk_used_bytes {at_s}\n");
        assert_eq!(
            firing(|at_s| used(at_s) + "flotilla_stream_disk_limit_bytes 600"),
            Some((515, 600))
        );
        assert_eq!(firing(used), None);
    }

    #[test]
    fn the_partitions_of_all_nodes_give_one_alarm_with_the_exact_name() {
        let line = r#"flotilla_stream_dead_letters{kind="a,stream=\"b",stream="x \"{value}\\"} 2"#;
        let report = |node: &str| Monitor::new(node.to_owned()).check(&[line, line].join("\n"), 0);
        let alarms = of_conditions([report("a"), report("b")].iter().flatten());
        let titles: Vec<_> = alarms.iter().map(|alarm| &alarm.title).collect();
        assert_eq!(titles, [r#"x "{value}\ has dead letters: 8"#]);
    }
}
