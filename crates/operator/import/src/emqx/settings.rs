//! The values of a configuration by their paths in EMQX 5, such as `listeners.tcp.default.bind`.
//!
//! Reading a value marks it as accounted for. The rest is judged by the table in `keys`, so no
//! value is dropped silently.

use std::cell::Cell;
use std::collections::BTreeMap;

use super::super::findings::{Findings, SourceLine};
use super::variables::PREFIX;

/// The value of a list's own path. Its items are numbered from 1, as in EMQX.
pub(super) const LIST: &str = "[]";

#[derive(Debug, Clone)]
pub(super) struct Setting {
    /// The key as it was written. It differs from the path for variables, and in EMQX 4.
    pub(super) key: String,
    pub(super) value: String,
    pub(super) place: SourceLine,
    is_accounted: Cell<bool>,
}

#[derive(Debug, Default)]
pub(super) struct Settings(BTreeMap<String, Setting>);

impl Setting {
    pub(super) fn new(key: &str, value: &str, place: SourceLine) -> Self {
        Self {
            key: key.to_owned(),
            value: value.to_owned(),
            place,
            is_accounted: Cell::new(false),
        }
    }

    /// Parses a switch. Anything else is an error, since it may hide a restriction.
    pub(super) fn flag(&self, findings: &mut Findings) -> bool {
        let is_on = ["true", "on"].contains(&self.value.as_str());
        if !is_on && !["false", "off"].contains(&self.value.as_str()) {
            findings.error(&self.place, &self.key, "write `true` or `false`");
        }
        is_on
    }
}

impl Settings {
    /// Sets a value. It replaces everything that was at or below its path.
    pub(super) fn set(&mut self, path: &str, setting: Setting) {
        self.unset(path);
        // An object replaces a plain value, and changes single items of a list.
        for (end, _) in path.match_indices('.') {
            if self.0.get(&path[..end]).is_some_and(|outer| outer.value != LIST) {
                self.0.remove(&path[..end]);
            }
        }
        self.0.insert(path.to_owned(), setting);
    }

    pub(super) fn unset(&mut self, path: &str) {
        let below: Vec<String> = self.below(path).map(|(path, _)| path.clone()).collect();
        for path in below.iter().map(String::as_str).chain([path]) {
            self.0.remove(path);
        }
    }

    pub(super) fn get(&self, path: &str) -> Option<&Setting> {
        self.0.get(path).inspect(|setting| setting.is_accounted.set(true))
    }

    pub(super) fn value(&self, path: &str) -> Option<&str> {
        self.get(path).map(|setting| setting.value.as_str())
    }

    /// Whether the object at a path is enabled, which is the default.
    pub(super) fn is_enabled(&self, path: &str, findings: &mut Findings) -> bool {
        let switches = ["enable", "enabled"].map(|key| self.get(&format!("{path}.{key}")));
        switches.into_iter().flatten().all(|switch| switch.flag(findings))
    }

    /// The first value at or below a path, without accounting for it.
    pub(super) fn first(&self, path: &str) -> Option<&Setting> {
        let below = self.below(path).map(|(_, setting)| setting);
        let all = self.0.get(path).into_iter().chain(below);
        all.min_by_key(|setting| setting.place.line)
    }

    /// The values below a path that variables have set.
    pub(super) fn variables_below(&self, path: &str) -> Vec<&Setting> {
        let below = self.below(path).map(|(_, setting)| setting);
        below.filter(|setting| setting.key.starts_with(PREFIX)).collect()
    }

    /// The paths directly below a path: the items of a list in order, or the keys of an object.
    pub(super) fn items(&self, path: &str) -> Vec<String> {
        if let Some(list) = self.0.get(path).filter(|list| list.value == LIST) {
            list.is_accounted.set(true);
        }
        let mut names: Vec<&str> = self
            .below(path)
            .filter_map(|(below, _)| below[path.len() + 1..].split('.').next())
            .collect();
        names.sort_by_key(|name| (name.parse::<u64>().ok(), *name));
        names.dedup();
        names.iter().map(|name| format!("{path}.{name}")).collect()
    }

    /// Whether a whole list was set at a path, and not only single items.
    pub(super) fn is_list(&self, path: &str) -> bool {
        self.0.get(path).is_some_and(|list| list.value == LIST)
    }

    /// Whether any object has a list of this name with objects in it.
    pub(super) fn has_list_named(&self, name: &str) -> bool {
        let first_item = format!(".{name}.1.");
        self.0.keys().any(|path| path.contains(&first_item))
    }

    /// Accounts for everything below a path that has no effect in the result.
    pub(super) fn dismiss(&self, path: &str) {
        self.get(path);
        self.below(path)
            .for_each(|(_, setting)| setting.is_accounted.set(true));
    }

    /// The values that nothing has read, in the order of their files.
    pub(super) fn unaccounted(&self) -> Vec<(&str, &Setting)> {
        let all = self.0.iter().map(|(path, setting)| (path.as_str(), setting));
        let mut rest: Vec<_> = all.filter(|(_, setting)| !setting.is_accounted.get()).collect();
        rest.sort_by_key(|(_, setting)| (setting.place.file.clone(), setting.place.line));
        rest
    }

    fn below(&self, path: &str) -> impl Iterator<Item = (&String, &Setting)> + use<'_> {
        // `/` is the character behind `.`.
        self.0.range(format!("{path}.")..format!("{path}/"))
    }
}
