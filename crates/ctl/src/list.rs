//! Lists that come in pages. Fetches all pages and prints them as one table.

use std::process::ExitCode;

use api::{Covers, LIMIT_MAX};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use terminal::{plain, table};

use super::http::{escaped, query_string};
use super::{Ctl, refusals, typed};

/// The keys that all kinds of pages have. Items stay JSON, which `--output json` prints unchanged.
#[derive(Deserialize)]
struct AnyPage {
    items: Vec<Value>,
    next: Option<String>,
    covers: Option<Covers>,
    #[serde(default)]
    notes: Vec<String>,
}

/// The items of all pages, with the information on the whole list.
#[derive(Default, Serialize)]
pub(super) struct Listed {
    items: Vec<Value>,
    /// Whether the list has more items than the limit.
    more: bool,
    covers: Option<Covers>,
    notes: Vec<String>,
    /// Refusals that match a search for clients.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) refusals: Vec<Value>,
}

/// Fetches up to `limit` items, or all if it is 0. `query` leaves `after` and `limit` unset.
pub(super) fn fetch_all<Q: Serialize + Default>(
    ctl: &Ctl<'_>,
    path: &str,
    query: &Q,
    limit: usize,
) -> anyhow::Result<Listed> {
    let limit = if limit == 0 { usize::MAX } else { limit };
    let (mut listed, mut after) = (Listed::default(), String::new());
    loop {
        let wanted = (limit - listed.items.len()).min(LIMIT_MAX);
        let paging = format!("limit={wanted}&after={}", escaped(&after));
        let page: AnyPage = ctl.get(&format!("/api/v1/{path}?{paging}&{}", query_string(query)))?;
        listed.items.extend(page.items);
        (listed.covers, listed.more) = (page.covers, page.next.is_some());
        for note in page.notes {
            if !listed.notes.contains(&note) {
                listed.notes.push(note);
            }
        }
        match page.next {
            Some(next) if listed.items.len() < limit => after = next,
            _ => return Ok(listed),
        }
    }
}

impl Listed {
    /// Reads the items, for a command that shows them in its own way. Prints the notes.
    pub(super) fn typed<T: DeserializeOwned>(self) -> anyhow::Result<Vec<T>> {
        print_notes(&self.notes);
        self.items.iter().map(typed).collect()
    }

    pub(super) fn print<T: DeserializeOwned, const COLUMNS: usize>(
        self,
        ctl: &Ctl<'_>,
        head: [&str; COLUMNS],
        row: impl Fn(&T) -> [String; COLUMNS],
    ) -> anyhow::Result<ExitCode> {
        if ctl.is_json() {
            return ctl.write_json(&json!(self));
        }
        let rows = self.items.iter().map(|item| typed(item).map(|item| row(&item)));
        ctl.write(&table(head, rows.collect::<Result<_, _>>()?))?;
        // This goes to standard error, so that scripts can count the lines of the table.
        if let Some(Covers { shards, of, .. }) = self.covers.filter(|covers| covers.shards < covers.of) {
            eprintln!(
                "incomplete: only {shards} of {of} shards are included, since no node with a \
                 replica of the others responded"
            );
        }
        print_notes(&self.notes);
        if self.more {
            eprintln!("list shortened: use --limit 0 to show all");
        }
        eprint!("{}", refusals::section(&self.refusals)?);
        Ok(ExitCode::SUCCESS)
    }
}

/// Prints the notes of a response on standard error, so that scripts can count the lines of the
/// table.
pub(super) fn print_notes(notes: &[String]) {
    notes.iter().for_each(|note| eprintln!("{}", plain(note)));
}
