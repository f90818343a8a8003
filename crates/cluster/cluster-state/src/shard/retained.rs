//! Retained messages by topic, and the search for those that match a new subscription. [MQTT5
//! 3.3.1.3]
//!
//! Topics are sorted as strings, so a search skips what cannot match. For `a/+/c`, it looks up
//! `a/1/c`, and then jumps past the rest of `a/1/`. A search can stop and continue later.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::ops::{Bound, ControlFlow};
use std::sync::{Arc, OnceLock};

use bytestring::ByteString;
use cluster_proto::{Publication, Retain, rejected::Reason};
use mqtt_topic::{TopicFilter, TopicName};
use prost::Message;

use super::deadlines::{Deadlines, Due};
use super::messages::{is_past, size_of};
use super::sources::SourceCommand;
use super::tenants::{OWNER_PREFIX, Tally};
use super::{ApplyContext, Outcome, ShardState, TenantKey, answer, grace, record, subscribe};
use crate::encoding::{Changes, named};
use crate::{protocol, tag};

/// Filters with more levels are compared with every topic, instead of searched level by level.
const LEVELS_MAX: usize = 64;

#[derive(Default, Debug)]
pub(crate) struct Retained {
    /// The message of each topic. It is boxed, because up to half of a tree's slots are unused.
    pub(super) topics: BTreeMap<Arc<str>, Box<Publication>>,
    bytes: u64,
    /// Number and bytes of messages for each quota owner that has any.
    owners: BTreeMap<String, (u64, u64)>,
    /// The messages on a tenant's topics that have another owner.
    strays: OnceLock<Tally>,
    changed: BTreeSet<Arc<str>>,
}

impl Retained {
    pub(crate) fn len(&self) -> usize {
        self.topics.len()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Number and bytes of an owner's messages. A tenant has all on its topics.
    pub(crate) fn of_owner(&self, owner: &str) -> (u64, u64) {
        let (count, bytes) = self.owners.get(owner).copied().unwrap_or_default();
        let Some(tenant) = owner.strip_prefix(OWNER_PREFIX) else {
            return (count, bytes);
        };
        let strays = self.strays.get_or_init(|| {
            let mut strays = Tally::default();
            for publication in self.iter() {
                strays.add(stray_of(publication), size_of(publication));
            }
            strays
        });
        let stray = strays.of(tenant);
        (count + stray.count, bytes + stray.bytes)
    }

    /// All owners with the number and bytes of their messages.
    pub(crate) fn owners(&self) -> &BTreeMap<String, (u64, u64)> {
        &self.owners
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Publication> {
        self.topics.values().map(Box::as_ref)
    }

    pub(crate) fn set(&mut self, publication: Publication, deadlines: &mut Deadlines) {
        let topic = self.restore(publication.topic.as_str().into(), publication, deadlines);
        self.changed.insert(topic);
    }

    pub(crate) fn remove(&mut self, topic: &Arc<str>, deadlines: &mut Deadlines) {
        if let Some(old) = self.topics.remove(topic) {
            self.forget(topic, &old, deadlines);
            self.changed.insert(Arc::clone(topic));
        }
    }

    /// Adds or replaces a message, without noting the change for the next checkpoint. Returns the
    /// stored topic, so that all indexes share one copy.
    pub(crate) fn restore(
        &mut self,
        topic: Arc<str>,
        publication: Publication,
        deadlines: &mut Deadlines,
    ) -> Arc<str> {
        self.bytes += size_of(&publication);
        self.add_to_owner(&publication);
        let due_ms = deadline(&publication);
        let slot = self.topics.entry(topic);
        let topic = Arc::clone(slot.key());
        match slot {
            btree_map::Entry::Vacant(slot) => {
                slot.insert(Box::new(publication));
            }
            btree_map::Entry::Occupied(slot) => {
                let old = std::mem::replace(slot.into_mut().as_mut(), publication);
                self.forget(&topic, &old, deadlines);
            }
        }
        deadlines.set(due_ms, Due::Retained, &topic);
        topic
    }

    /// Takes a message that has left `topics` out of the counts and the deadlines.
    fn forget(&mut self, topic: &Arc<str>, old: &Publication, deadlines: &mut Deadlines) {
        self.bytes -= size_of(old);
        self.remove_from_owner(old);
        deadlines.cancel(deadline(old), Due::Retained, topic);
    }

    fn add_to_owner(&mut self, publication: &Publication) {
        if let Some(strays) = self.strays.get_mut() {
            strays.add(stray_of(publication), size_of(publication));
        }
        if publication.owner.is_empty() {
            return;
        }
        let size = size_of(publication);
        match self.owners.get_mut(&publication.owner) {
            Some((messages, bytes)) => (*messages, *bytes) = (*messages + 1, *bytes + size),
            None => drop(self.owners.insert(publication.owner.clone(), (1, size))),
        }
    }

    fn remove_from_owner(&mut self, publication: &Publication) {
        if let Some(strays) = self.strays.get_mut() {
            strays.remove(stray_of(publication), size_of(publication));
        }
        let Some((messages, bytes)) = self.owners.get_mut(&publication.owner) else {
            return;
        };
        *messages -= 1;
        *bytes -= size_of(publication);
        if *messages == 0 {
            self.owners.remove(&publication.owner);
        }
    }

    /// Adds changed checkpoint records until `changes` has `max`. Returns true if none is left.
    pub(crate) fn take_dirty(&mut self, max: usize, changes: &mut Changes) -> bool {
        while changes.len() < max
            && let Some(topic) = self.changed.pop_first()
        {
            let value = self.topics.get(&topic).map(Message::encode_to_vec);
            changes.insert(named(record::Kind::Retained.letter(), &topic), value);
        }
        self.changed.is_empty()
    }

    pub(crate) fn records(&self, changes: &mut Changes) {
        for (topic, publication) in &self.topics {
            changes.insert(
                named(record::Kind::Retained.letter(), topic),
                Some(publication.encode_to_vec()),
            );
        }
    }
}

/// The tenant of a message's topic, unless a tenant owns the message.
fn stray_of(publication: &Publication) -> TenantKey {
    if publication.owner.starts_with(OWNER_PREFIX) {
        TenantKey::NONE
    } else {
        TenantKey::of_topic(&publication.topic)
    }
}

/// A search for the retained messages that match a filter, in topic order. A wildcard may check
/// every topic and match few, so the limit is on the number of checked topics.
struct Search<'a> {
    topics: &'a BTreeMap<Arc<str>, Box<Publication>>,
    /// The search starts here, at a topic or between two topics.
    from: &'a str,
    now_ms: u64,
    /// Number of topics that may still be checked.
    left: usize,
    /// The position at which the next search continues. Set if this one stopped early.
    next: Option<String>,
    visit: &'a mut dyn FnMut(&Publication) -> ControlFlow<()>,
}

impl<'a> Search<'a> {
    fn run(&mut self, filter: &TopicFilter) {
        let stopped = if !filter.has_wildcards() {
            let found = self.topics.get(filter.as_str());
            found.map_or(ControlFlow::Continue(()), |publication| {
                self.visit_match(publication)
            })
        } else if filter.levels() > LEVELS_MAX {
            self.compare_all(filter)
        } else {
            let levels: Vec<&str> = filter.as_str().split('/').collect();
            self.walk(&mut String::new(), &levels)
        };
        // `self.next` records whether the search stopped early.
        let _ = stopped;
    }

    /// All topics from this position on.
    fn topics_from(&self, position: &str) -> btree_map::Range<'a, Arc<str>, Box<Publication>> {
        self.topics
            .range::<str, _>((Bound::Included(position), Bound::Unbounded))
    }

    /// Counts a topic that is about to be checked. If the limit is reached, the next search
    /// continues at `position`.
    fn count_check(&mut self, position: &str) -> ControlFlow<()> {
        if self.left == 0 {
            self.next = Some(position.to_owned());
            return ControlFlow::Break(());
        }
        self.left -= 1;
        ControlFlow::Continue(())
    }

    fn visit_match(&mut self, publication: &Publication) -> ControlFlow<()> {
        let topic = publication.topic.as_str();
        if topic < self.from || is_past(publication.expires_at_ms, self.now_ms) {
            return ControlFlow::Continue(());
        }
        (self.visit)(publication).map_break(|()| self.next = Some(just_after(topic)))
    }

    fn compare_all(&mut self, filter: &TopicFilter) -> ControlFlow<()> {
        for (topic, publication) in self.topics_from(self.from) {
            self.count_check(topic)?;
            let name = TopicName::parse(ByteString::from(&**topic));
            if name.is_ok_and(|name| filter.matches(&name)) {
                self.visit_match(publication)?;
            }
        }
        ControlFlow::Continue(())
    }

    /// Visits the topics below `prefix` that match `levels`. `prefix` is empty or ends with `/`.
    fn walk(&mut self, prefix: &mut String, levels: &[&str]) -> ControlFlow<()> {
        let Some((level, rest)) = levels.split_first() else {
            return ControlFlow::Continue(());
        };
        match *level {
            "#" => self.all_below(prefix),
            "+" => self.each_level(prefix, rest),
            level => {
                let length = prefix.len();
                prefix.push_str(level);
                let result = self.at(prefix, rest);
                prefix.truncate(length);
                result
            }
        }
    }

    /// Visits the topic `prefix` itself and the topics below it, as far as `rest` matches them.
    /// `prefix` does not end with `/`.
    fn at(&mut self, prefix: &mut String, rest: &[&str]) -> ControlFlow<()> {
        // `a/#` matches `a` too. [MQTT5 4.7.1.2]
        if (rest.is_empty() || rest == ["#"])
            && let Some(publication) = self.topics.get(prefix.as_str())
        {
            self.visit_match(publication)?;
        }
        if rest.is_empty() {
            return ControlFlow::Continue(());
        }
        prefix.push('/');
        let result = self.walk(prefix, rest);
        prefix.pop();
        result
    }

    fn all_below(&mut self, prefix: &str) -> ControlFlow<()> {
        for (topic, publication) in self.topics_from(prefix.max(self.from)) {
            if !topic.starts_with(prefix) {
                break;
            }
            self.count_check(topic)?;
            // A leading wildcard does not match topics that start with `$`. [MQTT-4.7.2-1]
            if !(prefix.is_empty() && topic.starts_with('$')) {
                self.visit_match(publication)?;
            }
        }
        ControlFlow::Continue(())
    }

    /// Visits each distinct next level, skipping from one to the next.
    fn each_level(&mut self, prefix: &mut String, rest: &[&str]) -> ControlFlow<()> {
        let Some(mut from) = self.first_level(prefix) else {
            return ControlFlow::Continue(());
        };
        while let Some((topic, publication)) = self.topics_from(&from).next() {
            let Some(below) = topic.strip_prefix(prefix.as_str()) else {
                break;
            };
            self.count_check(&from)?;
            let Some(end) = below.find('/') else {
                let hidden = prefix.is_empty() && topic.starts_with('$');
                if !hidden && (rest.is_empty() || rest == ["#"]) {
                    self.visit_match(publication)?;
                }
                from = just_after(topic);
                continue;
            };
            let group = &topic[..prefix.len() + end];
            let hidden = prefix.is_empty() && group.starts_with('$');
            if !hidden && !rest.is_empty() {
                let length = prefix.len();
                prefix.push_str(&below[..=end]);
                let result = self.walk(prefix, rest);
                prefix.truncate(length);
                result?;
            }
            // `0` is the character after `/`, so this position follows all topics below the level
            // and precedes all others.
            from = format!("{group}0");
        }
        ControlFlow::Continue(())
    }

    /// The position of the first level below `prefix` that was not completely visited. `None` if
    /// all were.
    fn first_level(&self, prefix: &str) -> Option<String> {
        if self.from <= prefix {
            return Some(prefix.to_owned());
        }
        let below = self.from.strip_prefix(prefix)?;
        // All topics before this level were visited.
        let level = below.find('/').map_or(below, |end| &below[..=end]);
        Some(format!("{prefix}{level}"))
    }
}

/// The string directly after a topic in topic order: no topic contains U+0000. [MQTT-4.7.3-2]
pub(super) fn just_after(topic: &str) -> String {
    format!("{topic}\0")
}

fn deadline(publication: &Publication) -> Option<u64> {
    (publication.expires_at_ms != 0).then_some(publication.expires_at_ms)
}

impl ShardState {
    /// A pseudo-filter for all topics that begin with `$`, which no single filter matches. It is
    /// not a valid filter, so no client can ask for it.
    pub const DOLLAR_TOPICS: &str = "$#";

    /// Visits the unexpired retained messages that match a filter, until `visit` breaks. Visits
    /// nothing if `filter` is not a plain topic filter.
    pub fn retained_matching(
        &self,
        filter: &str,
        now_ms: u64,
        visit: &mut dyn FnMut(&Publication) -> ControlFlow<()>,
    ) {
        self.retained_part(filter, "", now_ms, usize::MAX, visit);
    }

    /// Like `retained_matching`, but starts at `from` and checks at most `looks_max` topics, which
    /// must be far more than a topic has levels. Returns the position at which to continue, if
    /// there may be more. Topics are visited in order.
    pub fn retained_part(
        &self,
        filter: &str,
        from: &str,
        now_ms: u64,
        looks_max: usize,
        visit: &mut dyn FnMut(&Publication) -> ControlFlow<()>,
    ) -> Option<String> {
        let mut search = Search {
            topics: &self.retained.topics,
            from,
            now_ms,
            left: looks_max,
            next: None,
            visit,
        };
        match filter {
            Self::DOLLAR_TOPICS => _ = search.all_below("$"),
            _ => search.run(&subscribe::parse_plain(filter)?),
        }
        search.next
    }

    pub(super) fn retain(&mut self, context: &ApplyContext, command: Retain) -> Outcome {
        let mut publication = command.publication.ok_or(Reason::Malformed)?;
        if publication.topic.is_empty() || publication.topic.len() > record::NAME_BYTES_MAX {
            return Err(Reason::Malformed);
        }
        let present = self.retained.topics.get(publication.topic.as_str());
        let present = present.filter(|one| !is_past(one.expires_at_ms, context.now_ms));
        if context.protocol < protocol::DATED_VALUES {
            publication.original = None;
        }
        // This comes first, so that a repetition gets the same answer and is not routed either.
        if present.is_some_and(|present| sets_back(&publication, present)) {
            return Ok(answer::existed(vec![true]));
        }
        if self
            .sources
            .has(command.source_shard, command.source_number, SourceCommand::Retain)
        {
            return Ok(answer::done());
        }
        self.sources.note(
            command.source_shard,
            command.source_number,
            command.source_gaps.as_deref(),
            SourceCommand::Retain,
        );
        let has_changed = command
            .if_tag
            .is_some_and(|tag| !permits(tag, present.map(|one| &**one), &publication));
        if has_changed || (command.only_if_missing && present.is_some()) {
            return Ok(answer::existed(vec![true]));
        }
        if context.protocol >= protocol::DATED_VALUES {
            // A will that has waited gets no time, so that it does not keep other wills out.
            let has_waited = publication.as_of_ms != 0;
            publication.as_of_ms = if has_waited { 0 } else { context.now_ms };
        }
        let is_expired = is_past(publication.expires_at_ms, context.now_ms)
            || publication.has_zero_expiry && context.protocol >= protocol::ZERO_EXPIRY;
        // An empty payload deletes the retained message. [MQTT-3.3.1-6]
        if publication.payload.is_empty() || is_expired {
            self.retained
                .remove(&publication.topic.as_str().into(), &mut self.deadlines);
        } else {
            self.retained.set(publication, &mut self.deadlines);
        }
        Ok(answer::done())
    }
}

/// Whether the condition of a change holds. A change of one version also succeeds if the topic
/// already has its result, since it may be a repetition (RFC 9110 section 13.1.1).
fn permits(if_tag: u64, present: Option<&Publication>, new: &Publication) -> bool {
    let present_tag = present.map_or(tag::ABSENT, tag::of_retained);
    let is_done = if new.payload.is_empty() {
        present.is_none()
    } else {
        present_tag == tag::of_retained(new)
    };
    tag::holds(Some(if_tag), present_tag) || (if_tag > tag::ANY && is_done)
}

/// Whether a requeued dead letter, or a will that has waited, would replace a later value.
fn sets_back(new: &Publication, present: &Publication) -> bool {
    let Some(letter) = new.original.as_ref().filter(|original| original.is_requeued) else {
        return grace::is_outdated(new, present);
    };
    match &present.original {
        Some(original) => (original.time_ms, original.offset) > (letter.time_ms, letter.offset),
        // A value without a time, or from the same millisecond, may be the later one.
        None => present.as_of_ms == 0 || present.as_of_ms >= letter.time_ms,
    }
}
