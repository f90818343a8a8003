//! Compares the names that users rely on with lists of promised names. A name is promised once the
//! manual, the help or the OpenAPI document shows it, and must not disappear then.
//!
//! A hidden name is not added to a list. If it is there already, it stays promised until the lists
//! are written anew after a release.

mod schema;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

pub(crate) use schema::add_schema;

/// Command that updates a list.
const RENEW: &str = "cargo xtask update";
const SEPARATOR: &str = ": ";

/// Names, each with its types.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Names {
    kinds: BTreeMap<String, BTreeSet<String>>,
    /// The names that work, but are not shown to users.
    hidden: BTreeSet<String>,
}

/// Difference between the promised and the current names.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Difference {
    /// Promised names that no longer exist.
    pub(crate) gone: Vec<String>,
    /// Names whose type has changed, with both types.
    pub(crate) changed: Vec<String>,
    /// Shown names that are not on the list.
    pub(crate) added: Vec<String>,
}

impl Names {
    /// Adds a name, or further types of a known name. `integer or null` counts as two types.
    pub(crate) fn add(&mut self, name: impl Into<String>, kinds: &str) {
        let known = self.kinds.entry(name.into()).or_default();
        known.extend(kinds.split(" or ").map(str::to_owned));
    }

    /// Like `add`, for a name that is not shown to users.
    pub(crate) fn add_hidden(&mut self, name: String, kinds: &str) {
        self.hidden.insert(name.clone());
        self.add(name, kinds);
    }

    /// Parses a list: one name and type per line, with comments behind `#`.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let mut names = Self::default();
        for line in text
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with("# "))
        {
            let (name, kinds) = line
                .rsplit_once(SEPARATOR)
                .with_context(|| format!("`{line}` has no type"))?;
            names.add(name, kinds);
        }
        Ok(names)
    }

    /// The types of a name. `None` if it is unknown.
    pub(crate) fn kind(&self, name: &str) -> Option<String> {
        let kinds = self.kinds.get(name)?;
        Some(kinds.iter().map(String::as_str).collect::<Vec<_>>().join(" or "))
    }

    fn text(&self, subject: &str) -> String {
        let mut text = format!(
            "# {subject} that users rely on, with their types. A test fails when one is gone.\n# After an addition: {RENEW}\n"
        );
        for name in self.kinds.keys() {
            let kind = self.kind(name).unwrap_or_default();
            // Writing to a String cannot fail.
            let _ = writeln!(text, "{name}{SEPARATOR}{kind}");
        }
        text
    }

    /// Compares the promised names with the current ones.
    pub(crate) fn compare(&self, today: &Self) -> Difference {
        let mut difference = Difference::default();
        for name in self.kinds.keys() {
            match (self.kind(name), today.kind(name)) {
                (_, None) => difference.gone.push(name.clone()),
                (was, is) if was != is => difference.changed.push(format!(
                    "{name} was {}, is {}",
                    was.unwrap_or_default(),
                    is.unwrap_or_default()
                )),
                _ => {}
            }
        }
        let is_new = |name: &&String| !self.kinds.contains_key(*name) && !today.hidden.contains(*name);
        difference.added = today.kinds.keys().filter(is_new).cloned().collect();
        difference
    }
}

/// Compares the current names with a list in `tests/interface/lists`. With `FLOTILLA_UPDATE`, new
/// names are added to the list, and none is removed.
///
/// # Errors
/// Some names have disappeared, have another type, or are not on the list. The message says what to
/// do.
pub(crate) fn check(list: &str, subject: &str, today: &Names) -> Result<()> {
    let path = root().join(format!("tests/interface/lists/{list}.txt"));
    let mut promised = Names::parse(&std::fs::read_to_string(&path).unwrap_or_default())?;
    if std::env::var_os("FLOTILLA_UPDATE").is_some() {
        for name in promised.compare(today).added {
            let kinds = today.kinds[&name].clone();
            promised.kinds.insert(name, kinds);
        }
        std::fs::write(&path, promised.text(subject)).with_context(|| path.display().to_string())?;
    }
    judge(list, &promised.compare(today))
}

/// Fails unless there is no difference.
///
/// # Errors
/// As for `check`.
pub(crate) fn judge(list: &str, difference: &Difference) -> Result<()> {
    let Difference { gone, changed, added } = difference;
    ensure!(
        gone.is_empty() && changed.is_empty(),
        "users rely on what is gone or has another type. Keep the old name working beside the new one. Only if the last \
         release did not show it in its manual, help or OpenAPI document, delete its line in tests/interface/lists/{list}.txt\ngone:\n  {}\nchanged:\n  {}",
        gone.join("\n  "),
        changed.join("\n  ")
    );
    ensure!(
        added.is_empty(),
        "tests/interface/lists/{list}.txt lacks new names. If they are final, run {RENEW}\n  {}",
        added.join("\n  ")
    );
    Ok(())
}

/// Text of a file in the source tree.
pub(crate) fn read(path: &str) -> Result<String> {
    std::fs::read_to_string(root().join(path)).with_context(|| path.to_owned())
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}
