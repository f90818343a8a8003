//! Joins the alarms of successive samples into incidents with a start and an end.

use api::{Incident, SampledAlarm};

use super::Samples;

/// Maximum number of incidents in a response. The newest ones are kept.
const INCIDENTS_MAX: usize = 200;

/// The incidents in these samples, newest first.
pub(super) fn of(samples: &Samples) -> Vec<Incident> {
    let mut incidents = Vec::new();
    let mut open = Vec::<Incident>::new();
    for sample in samples {
        let has_ended =
            |incident: &mut Incident| !sample.alarms.iter().any(|alarm| is_same(alarm, &incident.alarm));
        incidents.extend(open.extract_if(.., has_ended).map(|incident| Incident {
            until_ms: Some(sample.at_ms),
            ..incident
        }));
        for alarm in &sample.alarms {
            if !open.iter().any(|incident| is_same(alarm, &incident.alarm)) {
                open.push(Incident {
                    alarm: alarm.clone(),
                    since_ms: sample.at_ms,
                    until_ms: None,
                });
            }
        }
    }
    incidents.append(&mut open);
    incidents.sort_by_key(|incident| std::cmp::Reverse(incident.since_ms));
    incidents.truncate(INCIDENTS_MAX);
    incidents
}

/// Whether two alarms report the same condition. Titles name the node, but also contain numbers
/// that change while the condition lasts.
fn is_same(one: &SampledAlarm, other: &SampledAlarm) -> bool {
    fn words(title: &str) -> impl Iterator<Item = &str> {
        title.split(' ').filter(|word| word.parse::<u64>().is_err())
    }
    one.name == other.name && words(&one.title).eq(words(&other.title))
}

#[cfg(test)]
mod tests {
    use super::super::Sample;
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
        let samples = (0..).zip(titles).map(|(at_ms, titles)| Sample {
            at_ms,
            alarms: titles.iter().map(alarm).collect(),
            ..Sample::default()
        });
        let incidents = of(&samples.collect());
        let periods: Vec<_> = incidents
            .iter()
            .map(|one| (one.alarm.title.as_str(), one.since_ms, one.until_ms))
            .collect();
        let expected = [
            ("n-1 is down", 4, None),
            ("n-2 is down", 2, Some(3)),
            ("5 of 16 shards", 1, Some(3)),
            ("n-1 is down", 0, Some(2)),
        ];
        assert_eq!(periods, expected);
    }
}
