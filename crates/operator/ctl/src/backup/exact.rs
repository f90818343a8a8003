//! The removals that make the cluster's users and bans equal to a file.
//!
//! They stay within the file's scope, and lift no suspension. None is forced: a user stays if it could
//! do more after its removal.

use std::collections::{HashMap, HashSet};

use anyhow::ensure;
use api::{BanRequest, List, RemovalQuery, routes};
use serde_json::{Value, json};
use terminal::plain;

use super::archive::{Archive, Section};
use super::scope::Scope;
use super::{access, expiry};
use crate::backup_lines::BackupLines;
use crate::backup_streams::status_of;
use crate::{Ctl, items, transfer};

/// Whether a ban suspends a tenant, or revokes the tokens of a deleted one. Such a ban stays.
pub(super) fn guards_tenant(ban: &Value) -> bool {
    ban["kind"] == "tenant" || ban["kind"] == "token"
}

#[derive(Default)]
pub(crate) struct Removals {
    users: Vec<String>,
    /// Users that the backup has without a password. They are removed, and then restored.
    passwords: Vec<String>,
    /// The kind and the value of each ban.
    bans: Vec<(String, String)>,
    /// Lines of the rules. Restoring the rules removes them.
    rules: Vec<String>,
}

impl Removals {
    /// The users in the scope that have none of these names.
    pub(crate) fn of_users(ctl: &Ctl<'_>, scope: &Scope, names: &HashSet<&str>) -> anyhow::Result<Self> {
        let mut removals = Self::default();
        for_each_entry(ctl, List::Users, scope, |user| {
            let name = text(user, "name");
            if !names.contains(name.as_str()) {
                removals.users.push(name);
            }
        })?;
        Ok(removals)
    }

    /// The entries that these sections of a backup lack.
    pub(super) fn of_backup(ctl: &Ctl<'_>, archive: &Archive, sections: &[Section]) -> anyhow::Result<Self> {
        let scope = Scope::of(ctl, archive.head["tenant"].as_str())?;
        let mut removals = Self::default();
        let mut reader = archive.reader()?;
        if sections.contains(&Section::Rules) {
            removals.rules = access::surplus_rules(ctl, reader.lines_of(Section::Rules)?)?;
        }
        if sections.contains(&Section::Bans) {
            let target = |ban: &Value| (text(ban, "kind"), text(ban, "value"));
            let mut in_force = HashSet::new();
            for_each_line(reader.lines_of(Section::Bans)?, |ban| {
                if ban["until"]
                    .as_u64()
                    .is_none_or(|end_s| end_s > expiry::now_ms() / 1000)
                {
                    in_force.insert(target(ban));
                }
            })?;
            for_each_entry(ctl, List::Bans, &scope, |ban| {
                if !guards_tenant(ban) && !in_force.contains(&target(ban)) {
                    removals.bans.push(target(ban));
                }
            })?;
        }
        if sections.contains(&Section::Users) {
            let mut has_password = HashMap::new();
            for_each_line(reader.lines_of(Section::Users)?, |user| {
                has_password.insert(text(user, "name"), user["password_hash"].is_string());
            })?;
            for_each_entry(ctl, List::Users, &scope, |user| {
                let name = text(user, "name");
                match has_password.get(&name) {
                    None => removals.users.push(name),
                    Some(false) if user["password_hash"].is_string() => removals.passwords.push(name),
                    Some(_) => {}
                }
            })?;
            ensure!(
                !has_password.is_empty() || removals.users.is_empty(),
                "the backup has no users, so --exact would remove all"
            );
        }
        Ok(removals)
    }

    /// Prints them to standard error, and returns them as JSON.
    pub(crate) fn show(&self) -> Value {
        let bans: Vec<_> = self
            .bans
            .iter()
            .map(|(kind, value)| format!("{kind} {value}"))
            .collect();
        let kinds = [
            ("rule", &self.rules),
            ("ban of", &bans),
            ("user", &self.users),
            ("password of", &self.passwords),
        ];
        for (kind, names) in kinds {
            names
                .iter()
                .for_each(|name| eprintln!("to remove: {kind} {}", plain(name)));
        }
        json!({"rules": self.rules, "bans": bans, "users": self.users, "passwords": self.passwords})
    }

    /// Removes the passwords that have to go before the users are restored. Returns how many stay.
    pub(super) fn remove_passwords(&self, ctl: &Ctl<'_>) -> anyhow::Result<usize> {
        remove_users(ctl, &self.passwords)
    }

    /// Removes the surplus of a list. Returns a line with the result, and whether all of it is gone.
    pub(crate) fn remove(&self, ctl: &Ctl<'_>, list: List) -> anyhow::Result<(String, bool)> {
        let (count, staying) = match list {
            List::Users => (self.users.len(), remove_users(ctl, &self.users)?),
            List::Bans => (self.bans.len(), self.lift_bans(ctl)?),
            List::Rules => (self.rules.len(), 0),
        };
        Ok((
            format!("removed: {} {}\n", count - staying, list.as_str()),
            staying == 0,
        ))
    }

    fn lift_bans(&self, ctl: &Ctl<'_>) -> anyhow::Result<usize> {
        let mut staying = 0;
        for (kind, value) in self.bans.iter().cloned() {
            let ban = BanRequest {
                kind,
                value,
                ..BanRequest::default()
            };
            staying += usize::from(stays(&ban.value, ctl.send(routes::lift_ban(&ban)))?);
        }
        Ok(staying)
    }
}

/// Returns the number of users that stay.
fn remove_users(ctl: &Ctl<'_>, names: &[String]) -> anyhow::Result<usize> {
    let mut staying = 0;
    for name in names {
        let answer = ctl.send(routes::remove_user(name, &RemovalQuery::default()));
        staying += usize::from(stays(name, answer)?);
    }
    Ok(staying)
}

/// Whether a removal was refused.
fn stays(name: &str, answer: anyhow::Result<String>) -> anyhow::Result<bool> {
    let Err(error) = answer else { return Ok(false) };
    match status_of(&error) {
        // A 404 proves no removal: a proxy may have sent it, or may have changed the path.
        Some(404 | 409) => {
            eprintln!("flotilla: {} is not removed: {error}", plain(name));
            Ok(true)
        }
        _ => Err(error),
    }
}

fn text(entry: &Value, key: &str) -> String {
    entry[key].as_str().unwrap_or_default().to_owned()
}

pub(super) fn for_each_line(lines: &mut BackupLines, mut visit: impl FnMut(&Value)) -> anyhow::Result<()> {
    while let Some(line) = lines.next_line()? {
        visit(&line.parse()?);
    }
    Ok(())
}

/// Visits the cluster's users or bans in a scope.
pub(super) fn for_each_entry(
    ctl: &Ctl<'_>,
    list: List,
    scope: &Scope,
    mut visit: impl FnMut(&Value),
) -> anyhow::Result<()> {
    let fetch = |after: String| transfer::fetch_page(ctl, list, &after);
    for_each_item(fetch, |entry| {
        if scope.has_entry(entry) {
            visit(entry);
        }
    })
}

/// Visits the items of all pages of a list. `fetch` returns the page after a cursor.
pub(super) fn for_each_item(
    fetch: impl Fn(String) -> anyhow::Result<Value>,
    mut visit: impl FnMut(&Value),
) -> anyhow::Result<()> {
    let mut next = Some(String::new());
    while let Some(after) = next {
        let page = fetch(after)?;
        items(&page).iter().for_each(&mut visit);
        next = page["next"].as_str().map(str::to_owned);
    }
    Ok(())
}
