//! Route patterns: forms that many topic filters have, such as `devices/{key}/command`.
//!
//! A route says which node or shard wants the messages of a filter. Every node holds the routes of
//! the meta group, which is too costly with one filter for each device. So the routes of a filter
//! that fits a pattern are *keyed*: only the nodes of one shard hold them.
//!
//! A topic matches at most one filter of each pattern. With `devices/{key}/#`, a message to
//! `devices/7/reboot` can only match `devices/7/#`. So the publisher's node knows which filters to
//! ask for, and needs no tree of them.
//!
//! A pattern *retires* before it is removed. Meanwhile its routes are kept in both places.

use std::collections::BTreeSet;
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use cluster_proto::RoutePattern;
use mqtt_topic::{FilterTree, TopicFilter};

use super::MetaState;
use crate::protocol;

/// The most patterns in a cluster.
const PATTERNS_MAX: usize = 1024;
/// The most patterns with the same first level, which is the tenant's name if there are tenants.
const PATTERNS_PER_ROOT_MAX: usize = 64;
/// The most levels of a pattern: one for each bit of `Pattern::keys`.
pub(super) const LEVELS_MAX: usize = u32::BITS as usize;
/// The maximum length of `Pattern::filter`.
const BYTES_MAX: usize = 512;

/// A topic filter in which some levels are keys. A key stands for any level but a wildcard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pattern {
    /// The pattern as a topic filter, with `+` in place of each key.
    filter: TopicFilter,
    /// Bit n is set if level n is a key.
    keys: u32,
    /// The pattern is about to be removed.
    is_retiring: bool,
}

fn is_wildcard(level: &str) -> bool {
    matches!(level, "+" | "#")
}

/// Whether a key can stand for this text at level number `place`. Like a leading wildcard, a
/// leading key matches no topic that begins with `$`.
pub(super) fn may_be_key(place: usize, text: &str) -> bool {
    !(is_wildcard(text) || place == 0 && text.starts_with('$'))
}

impl Pattern {
    /// A pattern from its levels; `None` is a key. Fails if it is too long, or has no key.
    pub(super) fn of(levels: &[Option<&str>]) -> Option<Self> {
        let texts: Vec<&str> = levels.iter().map(|level| level.unwrap_or("+")).collect();
        let keys = levels.iter().rev();
        Self::decode(RoutePattern {
            filter: texts.join("/"),
            keys: keys.fold(0, |keys, level| keys << 1 | u32::from(level.is_none())),
            is_retiring: false,
        })
    }

    /// Returns `None` for an invalid pattern, or one under `$SYS`: those topics are local to a
    /// node.
    pub(super) fn decode(
        RoutePattern {
            filter,
            keys,
            is_retiring,
        }: RoutePattern,
    ) -> Option<Self> {
        let levels = filter.split('/');
        if keys == 0 || filter.len() > BYTES_MAX || levels.clone().count() > LEVELS_MAX {
            return None;
        }
        let pluses = levels
            .rev()
            .fold(0, |pluses, level| pluses << 1 | u32::from(level == "+"));
        let filter = TopicFilter::parse(filter.into()).ok()?;
        (keys & !pluses == 0 && !filter.is_reserved()).then_some(Self {
            filter,
            keys,
            is_retiring,
        })
    }

    /// The pattern as the log and checkpoints have it.
    pub fn encode(&self) -> RoutePattern {
        RoutePattern {
            filter: self.filter.as_str().to_owned(),
            keys: self.keys,
            is_retiring: self.is_retiring,
        }
    }

    /// The levels; `None` is a key.
    pub(super) fn levels(&self) -> impl Iterator<Item = Option<&str>> {
        let levels = self.filter.as_str().split('/').enumerate();
        levels.map(|(place, level)| (self.keys >> place & 1 == 0).then_some(level))
    }

    /// Whether the pattern is about to be removed.
    pub fn is_retiring(&self) -> bool {
        self.is_retiring
    }

    /// The text with which all filters of this form begin.
    pub fn prefix(&self) -> String {
        self.levels()
            .map_while(|level| level)
            .collect::<Vec<_>>()
            .join("/")
    }

    /// Whether an encoded pattern has the same form.
    pub fn is(&self, other: &RoutePattern) -> bool {
        self.filter.as_str() == other.filter && self.keys == other.keys
    }

    /// Whether every filter of another pattern fits this one.
    fn covers(&self, other: &Self) -> bool {
        let mut pairs = self.levels().zip(other.levels()).enumerate();
        self.levels().count() == other.levels().count()
            && pairs.all(|(place, pair)| match pair {
                (None, Some(text)) => may_be_key(place, text),
                (own, theirs) => own == theirs,
            })
    }

    fn fits(&self, filter: &str) -> bool {
        let mut levels = filter.split('/');
        let fits = |own: Option<&str>| {
            let level = levels.next();
            level.is_some_and(|level| own.map_or(!is_wildcard(level), |own| own == level))
        };
        self.levels().all(fits) && levels.next().is_none()
    }

    /// The filter with the keys of a topic that matches the pattern.
    fn filter_for(&self, topic: &str) -> String {
        let mut filter = String::with_capacity(topic.len() + 2);
        let mut levels = topic.split('/');
        for own in self.levels() {
            let level = levels.next().unwrap_or_default();
            filter.push_str(own.unwrap_or(level));
            filter.push('/');
        }
        filter.pop();
        filter
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let levels: Vec<&str> = self.levels().map(|level| level.unwrap_or("{key}")).collect();
        out.write_str(&levels.join("/"))
    }
}

/// The patterns of a cluster.
#[derive(Default, Debug)]
pub struct Patterns {
    list: Vec<Pattern>,
    /// The indexes into `list`, by each pattern's filter.
    tree: FilterTree<Vec<usize>>,
    digest: u64,
}

impl Patterns {
    pub(super) fn new(list: Vec<Pattern>) -> Self {
        let mut tree = FilterTree::new();
        let mut hasher = DefaultHasher::new();
        for (place, pattern) in list.iter().enumerate() {
            tree.get_or_insert_with(&pattern.filter, Vec::new).push(place);
            (pattern.filter.as_str(), pattern.keys, pattern.is_retiring).hash(&mut hasher);
        }
        Self {
            list,
            tree,
            digest: hasher.finish(),
        }
    }

    /// A number that changes with the patterns.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// All patterns, oldest first.
    pub fn all(&self) -> &[Pattern] {
        &self.list
    }

    fn for_each_match<'a>(&'a self, topic: &str, mut visit: impl FnMut(&'a Pattern)) {
        if !self.list.is_empty() {
            let visit_all = |places: &Vec<usize>| places.iter().for_each(|place| visit(&self.list[*place]));
            self.tree.for_each_match(topic, visit_all);
        }
    }

    /// The best pattern that a filter fits: preferably not retiring, then with the fewest keys.
    pub fn of_filter(&self, filter: &str) -> Option<&Pattern> {
        let distance = |pattern: &Pattern| (pattern.is_retiring, pattern.keys.count_ones(), pattern.keys);
        let mut found: Option<&Pattern> = None;
        self.for_each_match(filter, |pattern| {
            if pattern.fits(filter) && found.is_none_or(|known| distance(pattern) < distance(known)) {
                found = Some(pattern);
            }
        });
        found
    }

    /// Whether a filter's routes belong in the meta group. While its pattern retires, they are also
    /// keyed.
    pub fn is_in_meta(&self, filter: &str) -> bool {
        self.of_filter(filter).is_none_or(Pattern::is_retiring)
    }

    /// Whether a filter's routes are keyed.
    pub fn is_keyed(&self, filter: &str) -> bool {
        self.of_filter(filter).is_some()
    }

    /// All keyed filters that match a topic, each once.
    pub fn filters_for(&self, topic: &str) -> Vec<String> {
        let mut filters = Vec::new();
        self.for_each_match(topic, |pattern| filters.push(pattern.filter_for(topic)));
        filters.sort_unstable();
        filters.dedup();
        filters
    }

    /// Returns the list with `pattern` added, or `None` if it exists or there is no room. At a
    /// limit, the new pattern replaces the patterns that it covers.
    pub(super) fn with(&self, pattern: &Pattern) -> Option<Vec<Pattern>> {
        if self.place_of(&pattern.encode()).is_some() {
            return None;
        }
        let mut list = self.list.clone();
        if !has_room(&list, pattern) {
            list.retain(|known| !pattern.covers(known));
        }
        if !has_room(&list, pattern) {
            return None;
        }
        list.push(pattern.clone());
        Some(list)
    }

    fn place_of(&self, pattern: &RoutePattern) -> Option<usize> {
        self.list.iter().position(|known| known.is(pattern))
    }
}

fn has_room(list: &[Pattern], pattern: &Pattern) -> bool {
    let root = pattern.levels().next();
    let same_root = list.iter().filter(|known| known.levels().next() == root);
    list.len() < PATTERNS_MAX && same_root.count() < PATTERNS_PER_ROOT_MAX
}

impl MetaState {
    pub(super) fn add_pattern(&mut self, pattern: RoutePattern) -> Result<(), &'static str> {
        const NO_ROOM: &str = "the route pattern exists, or there are too many";
        let pattern = Pattern::decode(pattern).ok_or("invalid route pattern")?;
        if self.protocol() < protocol::PATTERN_RETIREMENT && !has_room(&self.patterns.list, &pattern) {
            return Err(NO_ROOM);
        }
        self.set_patterns(self.patterns.with(&pattern).ok_or(NO_ROOM)?);
        Ok(())
    }

    pub(super) fn retire_pattern(&mut self, pattern: &RoutePattern) -> Result<(), &'static str> {
        let place = self.patterns.place_of(pattern).ok_or("unknown route pattern")?;
        let mut list = self.patterns.list.clone();
        list[place].is_retiring = true;
        self.set_patterns(list);
        Ok(())
    }

    pub(super) fn remove_pattern(&mut self, pattern: &RoutePattern) -> Result<(), &'static str> {
        let place = self.patterns.place_of(pattern).ok_or("unknown route pattern")?;
        let mut list = self.patterns.list.clone();
        if !list.remove(place).is_retiring {
            return Err("the route pattern is in use");
        }
        self.set_patterns(list);
        Ok(())
    }

    fn set_patterns(&mut self, list: Vec<Pattern>) {
        self.patterns = Arc::new(Patterns::new(list));
        self.routes.note_patterns_changed();
    }

    /// The route patterns.
    pub fn patterns(&self) -> &Arc<Patterns> {
        &self.patterns
    }

    /// The live nodes that hold the keyed routes of a shard: those of its placement, and its
    /// voters. A replica that moves away is a voter until its successor is complete.
    pub fn holders(&self, shard: u16) -> BTreeSet<u64> {
        let voters = self.voters(shard).map_or(&[][..], |voters| &voters.nodes);
        let nodes = self.replicas(shard).iter().chain(voters).copied();
        nodes.filter(|node| self.is_live(*node)).collect()
    }
}
