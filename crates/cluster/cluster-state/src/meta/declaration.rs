//! Validates an operator's declaration of a stream or group. The configuration, the API and the
//! commands in the log all use these checks.
//!
//! The name tells the kind. `$share/NAME/FILTER` is a group: a shared subscription with a stored
//! backlog. `$integration/NAME` is an integration's backlog. A name without `$` is a plain stream.

use std::ops::RangeInclusive;

use cluster_proto::{DeclareStream, Stream};
use mqtt_topic::SubscriptionFilter;

/// Maximum number of partitions of a stream.
pub const PARTITIONS_MAX: u32 = 16;
/// The most filters of a stream.
const FILTERS_MAX: usize = 16;
const INTEGRATION_FILTERS_MAX: usize = 100;
const NAME_BYTES_MAX: usize = 200;
/// The allowed values of `deliveries_max`, the failed deliveries that make a message a dead letter.
/// The first two failures may be the fault of other messages, so they are never enough.
const DELIVERIES: RangeInclusive<u32> = 3..=1000;

/// Checks a declaration, as far as that needs no cluster. Returns the key of each wrong setting,
/// with a description that names its value.
pub fn declaration_problems(name: &str, declare: &DeclareStream) -> Vec<(&'static str, String)> {
    let is_group = group_filter(name).is_some();
    let integration = name.strip_prefix(Stream::INTEGRATION_PREFIX);
    if name.starts_with('$') && !is_group && integration.is_none() {
        // The other checks depend on whether a stream or a group was meant.
        return vec![("name", group_name_problem(name))];
    }
    let mut problems = Vec::new();
    if !is_group {
        let own_name = integration.unwrap_or(name);
        problems.extend(stream_name_problem(own_name).map(|problem| ("name", problem)));
        // A bridge that only receives has no filters.
        let counts = integration.map_or(1..=FILTERS_MAX, |_| 0..=INTEGRATION_FILTERS_MAX);
        let filters = filters_problem(own_name, &declare.filters, counts);
        problems.extend(filters.map(|problem| ("filters", problem)));
    } else if !declare.filters.is_empty() {
        let problem = format!("the group {name:?} has its filter in its name: leave out the filters");
        problems.push(("filters", problem));
    }
    if let Some(count) = declare.partitions
        && !(1..=PARTITIONS_MAX).contains(&count)
    {
        problems.push((
            "partitions",
            format!("partitions is {count}: use 1 to {PARTITIONS_MAX}"),
        ));
    }
    problems
        .extend(deliveries_problem(name, declare.deliveries_max).map(|problem| ("deliveries_max", problem)));
    if declare.raises_qos_0.is_some() && !is_group {
        problems.push((
            "raise_qos_0",
            format!("{name:?} is not a group: leave out raise_qos_0"),
        ));
    }
    match declare.in_flight_max {
        Some(_) if !is_group => problems.push((
            "in_flight_max",
            format!("{name:?} is not a group: leave out in_flight_max"),
        )),
        Some(count) if count > u16::MAX.into() => problems.push((
            "in_flight_max",
            format!("in_flight_max is {count}: use 1 to 65535, or 0 for no limit"),
        )),
        _ => {}
    }
    problems
}

/// The filter in the name of a shared subscription.
pub(super) fn group_filter(name: &str) -> Option<String> {
    let parsed = SubscriptionFilter::parse(name.into()).ok()?;
    parsed.share().map(|_| parsed.filter().as_str().to_owned())
}

fn group_name_problem(name: &str) -> String {
    match SubscriptionFilter::parse(name.into()) {
        Err(error) if name.starts_with("$share/") => {
            format!("{name:?} is not a valid $share/NAME/FILTER: {error}")
        }
        _ => format!("{name:?} is not a group: write $share/NAME/FILTER, or a stream's name without $"),
    }
}

fn stream_name_problem(name: &str) -> Option<String> {
    let is_level =
        |level: &str| !level.is_empty() && !level.contains(|c: char| "+#".contains(c) || c.is_control());
    if name.len() <= NAME_BYTES_MAX && name.split('/').count() <= 2 && name.split('/').all(is_level) {
        return None;
    }
    Some(format!(
        "{name:?} is not a stream's name: use NAME or TENANT/NAME, with up to {NAME_BYTES_MAX} bytes and without + and #"
    ))
}

fn filters_problem(name: &str, filters: &[String], counts: RangeInclusive<usize>) -> Option<String> {
    let count = filters.len();
    if !counts.contains(&count) {
        let (count_min, count_max) = counts.into_inner();
        return Some(format!(
            "the stream {name:?} has {count} filters: give it {count_min} to {count_max}, such as \"sensors/#\""
        ));
    }
    filters
        .iter()
        .find_map(|filter| match SubscriptionFilter::parse(filter.as_str().into()) {
            Ok(SubscriptionFilter::Plain(_)) => None,
            Ok(_) => Some(format!(
                "the filter {filter:?} is a shared subscription: declare it as a group"
            )),
            Err(error) => Some(format!("the filter {filter:?} is invalid: {error}")),
        })
}

fn deliveries_problem(name: &str, count: u32) -> Option<String> {
    let (min, max) = (DELIVERIES.start(), DELIVERIES.end());
    if count == 0 {
        None
    } else if !name.starts_with('$') {
        Some(format!(
            "the stream {name:?} has no dead letters: leave out deliveries_max"
        ))
    } else if DELIVERIES.contains(&count) {
        None
    } else {
        Some(format!("deliveries_max is {count}: use {min} to {max}"))
    }
}
