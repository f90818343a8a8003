//! Joins the alarms of successive samples into incidents with a start and an end.

use std::collections::BTreeMap;

use api::{Incident, Sample, SampledAlarm};

use super::Samples;
use super::sample::ALARMS_MAX;

/// Maximum number of incidents in a response. The newest ones are kept.
const INCIDENTS_MAX: usize = 200;
/// An alarm that returns within this time continues its incident. A silent node may have hidden it.
const PAUSE_MS_MAX: u64 = 60_000;

/// The incidents in these samples, newest first.
pub(super) fn of(samples: &Samples) -> Vec<Incident> {
    let mut incidents: Vec<Incident> = Vec::new();
    let mut open = BTreeMap::<(&str, Vec<&str>), Incident>::new();
    for sample in samples {
        // The most severe alarm of a problem comes first in the sample, and replaces the others.
        let alarms = sample.alarms.iter().rev();
        let raised: BTreeMap<_, _> = alarms.map(|alarm| (problem_of(alarm), alarm)).collect();
        let long_ago = sample.at_ms.saturating_sub(PAUSE_MS_MAX);
        let ended = open.extract_if(.., |_, one| one.until_ms.is_some_and(|ms| ms < long_ago));
        incidents.extend(ended.map(|(_, incident)| incident));
        for incident in open.values_mut().filter(|one| !may_hide(sample, &one.alarm)) {
            incident.until_ms.get_or_insert(sample.at_ms);
        }
        for (problem, alarm) in raised {
            let incident = open.entry(problem).or_insert_with(|| Incident {
                since_ms: sample.at_ms,
                ..Incident::default()
            });
            incident.until_ms = None;
            let before = std::mem::replace(&mut incident.alarm, alarm.clone());
            if before.name != alarm.name && incident.since_ms < sample.at_ms {
                incident.earlier.insert(before.name, before.title);
            }
        }
    }
    incidents.extend(open.into_values());
    incidents.sort_by_key(|incident| std::cmp::Reverse(incident.since_ms));
    incidents.truncate(INCIDENTS_MAX);
    incidents
}

/// The kind and the subject of the problem that an alarm reports. A problem may raise other alarms
/// as it grows. Titles name the subject, but also contain numbers that change.
fn problem_of(alarm: &SampledAlarm) -> (&str, Vec<&str>) {
    let words = alarm.title.split(' ');
    let page = vec![alarm.page_url.as_str()];
    match alarm.name.as_str() {
        "node_draining" | "node_stopping" | "member_sick" | "member_silent" | "member_down" => {
            ("node", words.take(1).collect())
        }
        "shard_incomplete" | "shard_without_leader" => ("shards", Vec::new()),
        "room_tight" | "cluster_full" => ("room", Vec::new()),
        "no_room_to_lose_a_node" | "no_room_for_copies" => ("copies", Vec::new()),
        "certificate_expires" | "certificate_unusable" => ("certificate", page),
        "integration_retrying" | "integration_blocked" => ("integration", page),
        name @ "room_filling" => (name, page),
        name @ ("nodes_differ" | "settings_differ" | "group_without_backlog") => (name, Vec::new()),
        name => (name, words.filter(|word| word.parse::<u64>().is_err()).collect()),
    }
}

/// Whether a sample may lack an alarm that still applies: its node is silent, or the sample is
/// full of alarms that are at least as severe. "critical" sorts before "warning".
fn may_hide(sample: &Sample, alarm: &SampledAlarm) -> bool {
    let is_named = |node: &String| alarm.title.split([' ', ':']).any(|word| word == node);
    let last = sample.alarms.get(ALARMS_MAX - 1);
    sample.nodes_down.iter().any(is_named) || last.is_some_and(|last| last.severity <= alarm.severity)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_period_of_an_alarm_is_one_incident() {
        let titles: [&[&str]; 5] = [
            &["n-1 is down"],
            &["n-1 is down", "5 of 16 shards"],
            &["n-2 is down", "2 of 16 shards"],
            &[],
            &["n-1 is down"],
        ];
        let alarm = |title: &&str| SampledAlarm {
            title: (*title).to_owned(),
            ..SampledAlarm::default()
        };
        let samples = (0..).zip(titles).map(|(step, titles)| Sample {
            at_ms: step * 120_000,
            alarms: titles.iter().map(alarm).collect(),
            ..Sample::default()
        });
        let incidents = of(&samples.collect());
        let periods: Vec<_> = incidents
            .iter()
            .map(|one| (one.alarm.title.as_str(), one.since_ms, one.until_ms))
            .collect();
        let expected = [
            ("n-1 is down", 480_000, None),
            ("n-2 is down", 240_000, Some(360_000)),
            ("2 of 16 shards", 120_000, Some(360_000)),
            ("n-1 is down", 0, Some(240_000)),
        ];
        assert_eq!(periods, expected);
    }

    fn sample(at_ms: u64, alarms: &[(&str, &str)]) -> Sample {
        let alarm = |(name, title): &(&str, &str)| SampledAlarm {
            severity: "warning".to_owned(),
            name: (*name).to_owned(),
            title: (*title).to_owned(),
            ..SampledAlarm::default()
        };
        Sample {
            at_ms,
            alarms: alarms.iter().map(alarm).collect(),
            ..Sample::default()
        }
    }

    #[test]
    fn a_problem_that_grows_stays_one_incident() {
        let silent = ("member_silent", "b does not respond");
        let down = ("member_down", "b is down");
        let incomplete = ("shard_incomplete", "16 of 16 shards lack replicas");
        let leaderless = ("shard_without_leader", "9 of 16 shards have no leader");
        let samples = [
            sample(0, &[silent]),
            sample(1, &[down, incomplete]),
            sample(2, &[down, leaderless, incomplete]),
            sample(3, &[down, leaderless, ("member_silent", "c does not respond")]),
        ];
        let incidents = of(&samples.into_iter().collect());
        let titles = Vec::from_iter(incidents.iter().map(|one| one.alarm.title.as_str()));
        assert_eq!(titles, ["c does not respond", leaderless.1, down.1]);
        assert!(incidents.iter().all(|one| one.until_ms.is_none()));
        assert!(incidents[0].earlier.is_empty());
        assert_eq!(incidents[2].earlier[silent.0], silent.1);
    }

    #[test]
    fn an_alarm_that_returns_soon_continues_its_incident() {
        let backlog = [("backlog_old", "jobs has an old backlog")];
        let samples = [
            sample(0, &backlog),
            sample(5000, &[]),
            sample(30_000, &backlog),
            sample(35_000, &[]),
        ];
        let incidents = of(&samples.into_iter().collect());
        let periods = Vec::from_iter(incidents.iter().map(|one| (one.since_ms, one.until_ms)));
        assert_eq!(periods, [(0, Some(35_000))]);
    }

    #[test]
    fn an_alarm_that_cannot_be_seen_is_not_resolved() {
        let slow = sample(0, &[("sync_slow", "The disk of b is slow")]);
        let silent = Sample {
            nodes_down: vec!["b".to_owned()],
            ..sample(1, &[])
        };
        let full = sample(2, &[("dead_letters", "jobs has dead letters: 1"); ALARMS_MAX]);
        let incidents = of(&[slow, silent, full, sample(3, &[])].into_iter().collect());
        assert_eq!((incidents[1].since_ms, incidents[1].until_ms), (0, Some(3)));
    }
}
