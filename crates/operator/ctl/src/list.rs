//! Lists that come in pages. They are printed in parts, so that their length takes no memory.

use std::marker::PhantomData;
use std::process::ExitCode;

use api::{Call, Covers, LIMIT_MAX, ListPage, Page, UserPage, UserView};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use terminal::plain;

use super::columns::{Column, table_of};
use super::{Ctl, refusals, success, typed};

/// Items that are printed together. Their columns are aligned.
const PART_ITEMS: usize = 10_000;

/// A response that is one page of a list.
pub(super) trait Paged {
    type Item: DeserializeOwned;
}

impl<T: DeserializeOwned> Paged for Page<T> {
    type Item = T;
}

impl<T: DeserializeOwned> Paged for ListPage<T> {
    type Item = T;
}

impl Paged for UserPage {
    type Item = UserView;
}

/// The keys that all kinds of pages have. Items stay JSON, which `--output json` prints unchanged.
#[derive(Deserialize)]
struct AnyPage {
    items: Vec<Value>,
    next: Option<String>,
    covers: Option<Covers>,
    #[serde(default)]
    notes: Vec<String>,
}

/// The items of one part, with the information on the whole list.
#[derive(Serialize)]
pub(super) struct Listed<T> {
    items: Vec<Value>,
    /// Whether the list has more items than the limit.
    more: bool,
    covers: Option<Covers>,
    notes: Vec<String>,
    /// Refusals that match a search for clients.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) refusals: Vec<Value>,
    #[serde(skip)]
    cursor: Cursor,
    #[serde(skip)]
    item: PhantomData<T>,
}

/// The request for the next page.
struct Cursor {
    target: String,
    after: String,
    /// The number of items that may still follow.
    left: usize,
}

/// Begins to fetch up to `limit` items, or all if it is 0. `call` leaves `after` and `limit` unset.
pub(super) fn fetch_all<P: Paged>(
    ctl: &Ctl<'_>,
    call: Call<P>,
    limit: usize,
) -> anyhow::Result<Listed<P::Item>> {
    let cursor = Cursor {
        target: call.target,
        after: String::new(),
        left: if limit == 0 { usize::MAX } else { limit },
    };
    let mut listed = Listed {
        items: Vec::new(),
        more: false,
        covers: None,
        notes: Vec::new(),
        refusals: Vec::new(),
        cursor,
        item: PhantomData,
    };
    listed.fetch_part(ctl)?;
    Ok(listed)
}

impl<T: DeserializeOwned> Listed<T> {
    /// Replaces the items by the next ones. There are none at the end of the list.
    fn fetch_part(&mut self, ctl: &Ctl<'_>) -> anyhow::Result<()> {
        self.items.clear();
        let Cursor { target, after, left } = &mut self.cursor;
        while *left > 0 && self.items.len() < PART_ITEMS {
            let call = Call::new("GET", target).with_parameter("limit", LIMIT_MAX.min(*left));
            let page: AnyPage = ctl.ask(call.with_parameter("after", &after))?;
            *left = left.saturating_sub(page.items.len());
            self.items.extend(page.items);
            let covers = self.covers.take().into_iter().chain(page.covers);
            self.covers = covers.min_by_key(|covers| covers.shards);
            self.more = page.next.is_some();
            for note in page.notes {
                if !self.notes.contains(&note) {
                    self.notes.push(note);
                }
            }
            match page.next {
                Some(next) => *after = next,
                None => *left = 0,
            }
        }
        Ok(())
    }

    /// Reads the items, for a command that shows them in its own way. Prints the notes.
    pub(super) fn typed(mut self, ctl: &Ctl<'_>) -> anyhow::Result<Vec<T>> {
        let mut all = Vec::new();
        while !self.items.is_empty() {
            for item in &self.items {
                all.push(typed(item)?);
            }
            self.fetch_part(ctl)?;
        }
        print_notes(&self.notes);
        Ok(all)
    }

    fn print_json(mut self, ctl: &Ctl<'_>) -> anyhow::Result<ExitCode> {
        if self.cursor.left == 0 {
            return ctl.write_json(&json!(self)).map(success);
        }
        let mut lead = "{\"items\":[";
        while !self.items.is_empty() {
            let lines: Vec<String> = self.items.iter().map(Value::to_string).collect();
            ctl.write(&format!("{lead}\n{}", lines.join(",\n")))?;
            lead = ",";
            self.fetch_part(ctl)?;
        }
        let without_items = serde_json::to_string(&self)?;
        ctl.write(&format!(
            "\n{}\n",
            without_items.trim_start_matches("{\"items\":[")
        ))?;
        Ok(ExitCode::SUCCESS)
    }

    pub(super) fn print<const COLUMNS: usize>(
        mut self,
        ctl: &Ctl<'_>,
        columns: [Column<T>; COLUMNS],
    ) -> anyhow::Result<ExitCode> {
        if ctl.is_json() {
            return self.print_json(ctl);
        }
        let text_of = |items: &[Value]| {
            let items: Vec<T> = items.iter().map(typed).collect::<Result<_, _>>()?;
            anyhow::Ok(table_of(&items, columns))
        };
        ctl.write(&text_of(&self.items)?)?;
        while self.cursor.left > 0 {
            self.fetch_part(ctl)?;
            let text = text_of(&self.items)?;
            let (_head, rows) = text.split_once('\n').unwrap_or_default();
            ctl.write(rows)?;
        }
        // This goes to standard error, so that scripts can count the lines of the table.
        if let Some(Covers { shards, of, .. }) = self.covers.filter(|covers| covers.shards < covers.of) {
            eprintln!(
                "incomplete: only {shards} of {of} shards are included, since the others are not available"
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
