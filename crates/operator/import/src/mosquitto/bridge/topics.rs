//! Converts the `topic` lines of a bridge. In mosquitto, each line has its own prefixes. An
//! integration has one table of prefixes, which has to give the same topics for all its lines.

use std::collections::BTreeMap;

use mqtt_topic::{SubscriptionFilter, TopicName};

use super::super::super::findings::{Findings, SourceLine};
use super::super::super::output::Lines;
use super::super::line::Line;

const FROM_MAX: usize = 100;
const SUBSCRIBE_MAX: usize = 100;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Out,
    In,
}

/// A local and a remote topic prefix.
#[derive(Clone)]
struct Prefixes {
    local: String,
    remote: String,
}

/// `topic PATTERN [DIRECTION [QOS [LOCAL-PREFIX [REMOTE-PREFIX]]]]`
pub(super) struct TopicLine {
    place: SourceLine,
    pattern: String,
    directions: &'static [Direction],
    qos: u8,
    prefixes: Prefixes,
}

/// The lines that fit into one integration, with its table of prefixes.
#[derive(Default)]
struct Mapping<'a> {
    table: Vec<Prefixes>,
    lines: Vec<&'a TopicLine>,
    left_out: Vec<(&'a TopicLine, String)>,
}

impl Prefixes {
    /// The prefix that a message loses, and the one that it gets.
    fn old_and_new(&self, direction: Direction) -> (&str, &str) {
        match direction {
            Direction::Out => (&self.local, &self.remote),
            Direction::In => (&self.remote, &self.local),
        }
    }

    /// `None`: the topic does not have the prefix.
    fn replace(&self, topic: &str, direction: Direction) -> Option<String> {
        let (old, new) = self.old_and_new(direction);
        Some(format!("{new}{}", topic.strip_prefix(old)?))
    }
}

impl TopicLine {
    pub(super) fn parse(line: &Line<'_>) -> Result<Self, String> {
        // The pattern may start with `#`, which elsewhere starts a comment.
        let (pattern, rest) = match line.value().strip_prefix('"') {
            Some(quoted) => quoted.split_once('"').ok_or("the closing quote is missing")?,
            None => line.value().split_once([' ', '\t']).unwrap_or((line.value(), "")),
        };
        let mut words = rest.split_whitespace().take_while(|word| !word.starts_with('#'));
        let directions: &[_] = match words.next().unwrap_or("out").to_ascii_lowercase().as_str() {
            "out" => &[Direction::Out],
            "in" => &[Direction::In],
            "both" => &[Direction::Out, Direction::In],
            word => return Err(format!("`{word}` is not `out`, `in` or `both`")),
        };
        let qos = words.next().unwrap_or("0").parse().ok().filter(|qos| *qos <= 2);
        let mut prefix = || {
            words
                .next()
                .filter(|word| *word != "\"\"")
                .unwrap_or_default()
                .to_owned()
        };
        let topic = Self {
            place: line.place.clone(),
            pattern: pattern.to_owned(),
            directions,
            qos: qos.ok_or("the QoS is not 0, 1 or 2")?,
            prefixes: Prefixes {
                local: prefix(),
                remote: prefix(),
            },
        };
        topic.check().map(|()| topic)
    }

    fn check(&self) -> Result<(), String> {
        for prefix in [&self.prefixes.local, &self.prefixes.remote] {
            if prefix.contains(['+', '#']) {
                return Err(format!("the prefix `{prefix}` has a wildcard"));
            }
        }
        for direction in [Direction::Out, Direction::In] {
            let text = self.filter(direction);
            let filter = SubscriptionFilter::parse(text.as_str().into())
                .map_err(|error| format!("`{text}` is not a topic filter: {error}"))?;
            if filter.share().is_some() {
                return Err("shared subscriptions are not converted: add them to `subscribe`".to_owned());
            }
        }
        let local = self.filter(Direction::Out).replace(['+', '#'], "x");
        let is_reserved = TopicName::parse(local.into()).is_ok_and(|topic| topic.is_reserved());
        if is_reserved && self.directions.contains(&Direction::In) {
            return Err("a bridge cannot publish below `$SYS`: give it a local prefix".to_owned());
        }
        Ok(())
    }

    /// The filter at the broker where the messages of this direction come from.
    fn filter(&self, direction: Direction) -> String {
        format!("{}{}", self.prefixes.old_and_new(direction).0, self.pattern)
    }

    /// The table entries that turn the local filter into the remote one, from short to long.
    fn possible_entries(&self) -> Vec<Prefixes> {
        let (local, remote) = (self.filter(Direction::Out), self.filter(Direction::In));
        let is_prefix = |text: &str| text.is_empty() || text.ends_with('/') && !text.contains(['+', '#']);
        let ends = local.match_indices('/').map(|(slash, _)| slash + 1);
        let entries = [0].into_iter().chain(ends).filter_map(|end| {
            let (local, rest) = local.split_at(end);
            let remote = remote.strip_suffix(rest)?;
            (is_prefix(local) && is_prefix(remote)).then(|| Prefixes {
                local: local.to_owned(),
                remote: remote.to_owned(),
            })
        });
        entries.collect()
    }

    /// Whether a table changes the topics of this line as its own prefixes do. Topics below the same
    /// entries change alike, so one example for each entry is enough.
    fn fits(&self, table: &[Prefixes]) -> bool {
        self.directions.iter().all(|&direction| {
            let filter = self.filter(direction);
            let prefixes = table.iter().map(|entry| entry.old_and_new(direction).0);
            let mut examples = prefixes.chain([""]).filter_map(|prefix| example(&filter, prefix));
            examples.all(|topic| {
                self.prefixes.replace(&topic, direction) == Some(translate(table, &topic, direction))
            })
        })
    }

    /// `a/#` also matches `a`, but the prefix `a/` does not. Describes the effect, if there is one.
    fn parent_difference(&self, table: &[Prefixes], direction: Direction) -> Option<String> {
        let filter = self.filter(direction);
        let parent = filter.strip_suffix("/#")?;
        let before = self.prefixes.replace(parent, direction)?;
        let now = translate(table, parent, direction);
        (before != now).then(|| {
            format!(
                "the topic `{parent}` itself becomes `{now}` instead of `{before}`; those below it are exact"
            )
        })
    }
}

/// A topic with this prefix that the filter matches. Wildcards stand for levels that no prefix has.
fn example(filter: &str, prefix: &str) -> Option<String> {
    if prefix.starts_with('$') && filter.starts_with(['+', '#']) {
        return None;
    }
    let mut rest = filter;
    for level in prefix.split_terminator('/') {
        if rest != "#" {
            let (own, below) = rest.split_once('/')?;
            rest = (own == "+" || own == level).then_some(below)?;
        }
    }
    Some(format!("{prefix}{rest}"))
}

/// Replaces the longest prefix that fits, as an integration does.
fn translate(table: &[Prefixes], topic: &str, direction: Direction) -> String {
    let fitting = table
        .iter()
        .filter(|entry| topic.starts_with(entry.old_and_new(direction).0));
    let longest = fitting.max_by_key(|entry| entry.old_and_new(direction).0.len());
    let replaced = longest.and_then(|entry| entry.replace(topic, direction));
    replaced.unwrap_or_else(|| topic.to_owned())
}

impl<'a> Mapping<'a> {
    /// Takes the lines in order. Long prefixes conflict less often than those of the lines.
    fn of(lines: &'a [TopicLine], prefers_long: bool) -> Self {
        let mut mapping = Self::default();
        for line in lines {
            let mut entries = line.possible_entries();
            if prefers_long {
                entries.reverse();
            } else {
                entries.sort_by_key(|entry| entry.local.len() < line.prefixes.local.len());
            }
            if let Err(reason) = mapping.add(line, entries) {
                mapping.left_out.push((line, reason));
            }
        }
        mapping
    }

    /// Adds a line, with the first of these entries that changes no other line, if it needs one.
    fn add(&mut self, line: &'a TopicLine, entries: Vec<Prefixes>) -> Result<(), String> {
        for &direction in line.directions {
            let filters = self.filters(direction);
            let (key, max) = key_and_limit(direction);
            if filters.len() >= max && !filters.contains(&line.filter(direction)) {
                return Err(format!(
                    "`{key}` has room for {max} filters: combine some with wildcards"
                ));
            }
        }
        if entries.is_empty() {
            return Err("`prefixes` only replaces whole levels at the start of a topic".to_owned());
        }
        let is_new = |entry: &Prefixes| {
            self.table
                .iter()
                .all(|known| known.local != entry.local && known.remote != entry.remote)
        };
        let extended = entries
            .into_iter()
            .filter(is_new)
            .map(|entry| [self.table.clone(), vec![entry]].concat());
        let fitting = [self.table.clone()]
            .into_iter()
            .chain(extended)
            .find(|table| line.fits(table) && self.lines.iter().all(|known| known.fits(table)));
        self.table = fitting.ok_or(
            "its prefixes conflict with those of an earlier line, and a bridge has one table of `prefixes`: \
             give it an integration of its own, with another `client_id`",
        )?;
        self.lines.push(line);
        Ok(())
    }

    fn filters(&self, direction: Direction) -> Vec<String> {
        let mut filters = Vec::new();
        for line in self
            .lines
            .iter()
            .filter(|line| line.directions.contains(&direction))
        {
            let filter = line.filter(direction);
            if !filters.contains(&filter) {
                filters.push(filter);
            }
        }
        filters
    }

    /// Whether a direction has only QoS 0, which Mosquitto does not keep during an outage. Warns of
    /// lines with QoS 0 that will be kept, because others of their direction need it.
    fn is_only_live(&self, direction: Direction, findings: &mut Findings) -> bool {
        let lines = self
            .lines
            .iter()
            .filter(|line| line.directions.contains(&direction));
        let (live, kept): (Vec<&&TopicLine>, Vec<_>) = lines.partition(|line| line.qos == 0);
        if !kept.is_empty() {
            for line in &live {
                let text = "after an outage, the bridge delivers these messages too, since other topics have a \
                            higher QoS: if they must not come late, give them a bridge of their own";
                findings.warning(&line.place, "topic", text);
            }
        }
        kept.is_empty() && !live.is_empty()
    }

    fn report(&self, qos: u8, findings: &mut Findings) {
        for (line, reason) in &self.left_out {
            findings.warning(&line.place, "topic", format!("{reason}; the line is left out"));
        }
        for line in &self.lines {
            for &direction in line.directions {
                if let Some(text) = line.parent_difference(&self.table, direction) {
                    findings.warning(&line.place, "topic", text);
                }
            }
            if line.qos > qos {
                let text = "QoS 2 is not supported: the bridge uses QoS 1, so a message may arrive twice";
                findings.warning(&line.place, "topic", text);
            } else if line.qos < qos {
                findings.note(
                    &line.place,
                    "topic",
                    "a bridge has one QoS: these topics get QoS 1",
                );
            }
        }
    }
}

fn key_and_limit(direction: Direction) -> (&'static str, usize) {
    match direction {
        Direction::Out => ("from", FROM_MAX),
        Direction::In => ("subscribe", SUBSCRIBE_MAX),
    }
}

/// The options `cleansession` and `local_cleansession`.
#[derive(Clone, Copy, Default)]
pub(super) struct CleanSessions {
    pub(super) remote: bool,
    /// `None`: the same as `remote`.
    pub(super) local: Option<bool>,
}

/// The keys for filters, prefixes, QoS and outages. `None`: no line can be converted.
pub(super) fn convert(topics: &[TopicLine], clean: CleanSessions, findings: &mut Findings) -> Option<Lines> {
    let mappings = [false, true].map(|prefers_long| Mapping::of(topics, prefers_long));
    let mapping = mappings.iter().min_by_key(|mapping| mapping.left_out.len())?;
    let qos = mapping.lines.iter().map(|line| line.qos.min(1)).max();
    mapping.report(qos.unwrap_or(0), findings);
    let mut lines = Lines::default();
    for direction in [Direction::Out, Direction::In] {
        let filters = mapping.filters(direction);
        if !filters.is_empty() {
            lines.set(key_and_limit(direction).0, filters);
        }
    }
    if !mapping.table.is_empty() {
        let pairs = mapping
            .table
            .iter()
            .map(|entry| (entry.local.as_str(), entry.remote.as_str()));
        lines.set("prefixes", pairs.collect::<BTreeMap<_, _>>());
    }
    let qos = qos?;
    lines.set("qos", i64::from(qos));
    if clean.local.unwrap_or(clean.remote) || mapping.is_only_live(Direction::Out, findings) {
        lines.set("age_max", "0s");
    }
    // A remote broker keeps nothing for a subscription with QoS 0.
    if clean.remote || qos > 0 && mapping.is_only_live(Direction::In, findings) {
        lines.set("clean_session", true);
    }
    Some(lines)
}
