//! Compares a backup with an open cluster, and shows what a restore would change there.

use std::collections::{HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use api::{ClientQuery, LIMIT_MAX, List, routes};
use serde_json::{Value, json};
use terminal::plain;

use super::archive::{Archive, Section};
use super::exact::{for_each_entry, for_each_item, for_each_line};
use super::scope::Scope;
use super::{access, retained};
use crate::Ctl;

/// The most names that are listed for each part and kind of change.
const SHOWN_MAX: usize = 20;

/// The result of the comparison.
#[derive(Default)]
pub(super) struct Changes {
    /// Number of values, users and lists of rules that are different in the cluster.
    pub(super) different: usize,
    /// The names of the cluster's users.
    pub(super) users: HashSet<String>,
}

impl Changes {
    /// Lists the differences on standard error. `shows_missing` adds what the cluster lacks.
    pub(super) fn show(
        ctl: &Ctl<'_>,
        archive: &Archive,
        sections: &[Section],
        shows_missing: bool,
    ) -> anyhow::Result<Self> {
        let scope = Scope::of(ctl, archive.head["tenant"].as_str())?;
        let mut changes = Self::default();
        let mut reader = archive.reader()?;
        for &section in sections {
            let can_differ = matches!(section, Section::Rules | Section::Users | Section::Retained);
            if !(can_differ || shows_missing && matches!(section, Section::Bans | Section::Sessions)) {
                continue;
            }
            let present = present_entries(ctl, &scope, section)?;
            let mut missing = Listing::new("missing in the cluster", section);
            let mut different = Listing::new("different in the cluster", section);
            for_each_line(reader.lines_of(section)?, |line| {
                let Some((name, content)) = entry_of(section, line.get("session").unwrap_or(line)) else {
                    return;
                };
                match present.get(&name) {
                    None if shows_missing => missing.add(&name),
                    Some(own) if *own != content => different.add(&name),
                    _ => {}
                }
            })?;
            missing.finish();
            changes.different += different.finish();
            if section == Section::Users {
                changes.users = present.into_keys().collect();
            }
        }
        Ok(changes)
    }
}

/// The entries of a section that the cluster has, by name.
fn present_entries(ctl: &Ctl<'_>, scope: &Scope, section: Section) -> anyhow::Result<HashMap<String, u64>> {
    let mut present = HashMap::new();
    let mut add = |item: &Value| present.extend(entry_of(section, item));
    match section {
        Section::Rules => add(&json!({"rules": access::rules(ctl)?})),
        Section::Bans => for_each_entry(ctl, List::Bans, scope, add)?,
        Section::Users => for_each_entry(ctl, List::Users, scope, add)?,
        Section::Retained => {
            for filter in scope.filters() {
                for_each_item(|after| retained::fetch_page(ctl, &filter, after), &mut add)?;
            }
        }
        _ => {
            let query = |after| ClientQuery {
                after,
                limit: Some(LIMIT_MAX),
                ..ClientQuery::default()
            };
            for_each_item(
                |after| Ok(ctl.ask_json(routes::clients(&query(after)))?.json),
                add,
            )?;
        }
    }
    Ok(present)
}

/// The name of an entry, and a hash of what a restore could replace in it.
fn entry_of(section: Section, item: &Value) -> Option<(String, u64)> {
    let (name, keys): (_, &[&str]) = match section {
        Section::Rules => (item["rules"].as_array().map(|_| "the list")?, &["rules"]),
        Section::Bans => (item["value"].as_str()?, &[]),
        Section::Users => (item["name"].as_str()?, &["password_hash", "groups"]),
        Section::Retained if retained::is_bridge_state(item) => return None,
        Section::Retained => (item["topic"].as_str()?, &["payload", "encoding"]),
        _ => (item["client_id"].as_str()?, &[]),
    };
    let mut hasher = DefaultHasher::new();
    keys.iter().for_each(|key| item[key].hash(&mut hasher));
    // A restore leaves the dates of the values that a user has.
    for (claim, values) in item["claims"].as_object().into_iter().flatten() {
        let values = values.as_object().into_iter().flat_map(|values| values.keys());
        (claim, values.collect::<Vec<_>>()).hash(&mut hasher);
    }
    Some((name.to_owned(), hasher.finish()))
}

/// Prints the first names of one kind, and counts all.
struct Listing {
    title: String,
    count: usize,
}

impl Listing {
    fn new(kind: &str, section: Section) -> Self {
        let title = format!("{}, {kind}", section.as_str());
        Self { title, count: 0 }
    }

    fn add(&mut self, name: &str) {
        self.count += 1;
        if self.count <= SHOWN_MAX {
            eprintln!("{}: {}", self.title, plain(name));
        }
    }

    fn finish(self) -> usize {
        if self.count > SHOWN_MAX {
            eprintln!("{}: {} more", self.title, self.count - SHOWN_MAX);
        }
        self.count
    }
}
