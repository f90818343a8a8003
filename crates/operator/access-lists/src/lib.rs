//! Validation, import and export of the users, rules and bans that are stored in the cluster. The
//! API and `flotilla ctl` share it, so both read and write the same files.

pub mod bans;
mod claims;
pub mod export;
pub mod passwords;
pub mod review;
pub mod rows;
pub mod rule_warnings;
pub mod rules;
mod spreadsheet;
#[cfg(test)]
mod tests;
pub mod users;

use anyhow::ensure;

/// The users, bans, lines or columns that a message names.
const NAMED_MAX: usize = 5;

/// Checks a name or a reason. Invisible characters would give an entry that looks right and matches
/// nothing.
fn check_text(what: &str, text: &str, bytes_max: usize) -> anyhow::Result<()> {
    ensure!(!text.is_empty(), "the {what} is missing");
    ensure!(
        text.len() <= bytes_max,
        "the {what} is longer than {bytes_max} bytes"
    );
    let is_invisible =
        |character: char| character.is_control() || ['\u{200b}', '\u{feff}'].contains(&character);
    ensure!(
        !text.contains(is_invisible) && text.trim() == text,
        "the {what} {text:?} has an invisible character, or a blank at an end: remove it"
    );
    Ok(())
}

/// Joins the first items for a message, and counts the others.
pub fn some_of(items: impl ExactSizeIterator<Item = impl ToString>, named_max: usize) -> String {
    let more = items.len().saturating_sub(named_max);
    let named: Vec<String> = items.take(named_max).map(|item| item.to_string()).collect();
    let named = named.join(", ");
    match more {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

/// Formats `line 1` or `lines 1, 2`.
fn line_numbers(lines: &[u32]) -> String {
    let noun = if lines.len() == 1 { "line" } else { "lines" };
    format!("{noun} {}", some_of(lines.iter(), NAMED_MAX))
}
