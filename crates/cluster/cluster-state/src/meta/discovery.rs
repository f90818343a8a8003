//! Finds route patterns in a sample of topic filters. The routes of filters that fit a pattern are
//! spread over the shards, instead of being held by every node.
//!
//! Example: `devices/1/command` to `devices/99/command` give `devices/{key}/command`. A level that
//! varies is a *key*, written as `None` here. The other levels are *constants*.
//!
//! Filters with wildcards in the same places are compared level by level. A text that many of them
//! share is a constant. The remaining filters have a key there, if their texts differ enough.
//! Constants are preferred: each publish that matches a pattern may cost a call to another node.

use std::collections::BTreeMap;

use super::patterns::{LEVELS_MAX, Pattern, Patterns, may_be_key};

/// The minimum number of filters of one form that make a pattern.
pub const FILTERS_MIN: usize = 64;
/// The minimum number of different texts that make a level a key.
const TEXTS_MIN: usize = 16;
/// Filters in a full sample.
pub const SAMPLE_MAX: usize = 4096;

/// Filters that are split into their levels. All have the same number of levels.
type SplitFilters<'a> = Vec<&'a [&'a str]>;

impl Patterns {
    /// The next pattern to add, given a sample of filters that fit no pattern yet.
    pub fn discover(&self, sample: &[String]) -> Option<Pattern> {
        let split = sample
            .iter()
            .map(|filter| filter.split('/').take(LEVELS_MAX + 1).collect());
        let split: Vec<Vec<&str>> = split.collect();
        let mut shapes: BTreeMap<Vec<&str>, SplitFilters<'_>> = BTreeMap::new();
        for levels in split.iter().filter(|levels| levels.len() <= LEVELS_MAX) {
            shapes.entry(shape_of(levels)).or_default().push(levels);
        }
        let find = |texts_min| {
            let mut found = Vec::new();
            for filters in shapes.values() {
                descend(filters, &[], texts_min, &mut found);
            }
            found
                .into_iter()
                .find_map(|levels| self.fit_in(self.widen(levels)))
        };
        if sample.len() < SAMPLE_MAX {
            return find(TEXTS_MIN);
        }
        // Several levels with few texts each can divide a full sample into sets that are too
        // small.
        find(TEXTS_MIN).or_else(|| find(2))
    }

    /// Builds a pattern from these levels, within the limits on the number of patterns.
    ///
    /// If there is no room, constants become keys until the new pattern replaces existing ones.
    /// Earlier levels are tried first, because later ones tend to tell commands from reports. The
    /// first level stays, since it may be a tenant.
    fn fit_in(&self, levels: Vec<Option<&str>>) -> Option<Pattern> {
        let is_constant = |place: &usize| levels[*place].is_some_and(|text| may_be_key(*place, text));
        let constants: Vec<usize> = (1..levels.len()).filter(is_constant).collect();
        let with_keys = |places: &[usize]| {
            let mut wider = levels.clone();
            places.iter().for_each(|place| wider[*place] = None);
            Pattern::of(&wider).filter(|pattern| self.with(pattern).is_some())
        };
        Pattern::of(&levels)?;
        let runs = (1..=constants.len()).flat_map(|end| (0..end).rev().map(move |start| start..end));
        let mut runs = runs.map(|run| &constants[run]);
        with_keys(&[]).or_else(|| runs.find_map(with_keys))
    }

    /// Turns a constant into a key if many patterns differ only there. A fleet may come online site
    /// by site, so that no sample has many sites.
    fn widen<'a>(&self, mut levels: Vec<Option<&'a str>>) -> Vec<Option<&'a str>> {
        let known: Vec<Vec<_>> = self.all().iter().map(|known| known.levels().collect()).collect();
        for place in 0..levels.len() {
            let is_sibling = |known: &&Vec<Option<&str>>| {
                known.len() == levels.len()
                    && known[..place] == levels[..place]
                    && known[place + 1..] == levels[place + 1..]
            };
            if levels[place].is_some_and(|text| may_be_key(place, text))
                && known.iter().filter(is_sibling).count() + 1 >= TEXTS_MIN
            {
                levels[place] = None;
            }
        }
        levels
    }
}

/// Blanks every level that could be a key, which leaves wildcards and a leading `$` level.
fn shape_of<'a>(levels: &[&'a str]) -> Vec<&'a str> {
    let fixed = |(place, text): (usize, &&'a str)| if may_be_key(place, text) { "" } else { *text };
    levels.iter().enumerate().map(fixed).collect()
}

/// Decides on the next level of `filters`, and recurses. `before` has the levels decided so far.
/// Complete patterns are added to `found`.
fn descend<'a>(
    filters: &SplitFilters<'a>,
    before: &[Option<&'a str>],
    texts_min: usize,
    found: &mut Vec<Vec<Option<&'a str>>>,
) {
    if filters.len() < FILTERS_MIN {
        return;
    }
    if before.len() == filters[0].len() {
        return found.push(before.to_vec());
    }
    let mut by_text: BTreeMap<&str, SplitFilters<'a>> = BTreeMap::new();
    for levels in filters {
        by_text.entry(levels[before.len()]).or_default().push(levels);
    }
    let (common, rare): (Vec<_>, Vec<_>) = by_text
        .into_iter()
        .partition(|(_, filters)| filters.len() >= FILTERS_MIN);
    for (text, filters) in common {
        descend(&filters, &[before, &[Some(text)]].concat(), texts_min, found);
    }
    if rare.len() >= texts_min {
        let filters = rare.into_iter().flat_map(|(_, filters)| filters).collect();
        descend(&filters, &[before, &[None]].concat(), texts_min, found);
    }
}
