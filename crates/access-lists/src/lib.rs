//! Validation, import and export of the users, rules and bans that are stored in the cluster. The
//! API and `flotilla ctl` share it, so both read and write the same files.

pub mod bans;
pub mod export;
pub mod passwords;
pub mod rows;
pub mod rules;
#[cfg(test)]
mod tests;
pub mod users;

use anyhow::ensure;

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
