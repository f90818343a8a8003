//! Version information of this build.

use cluster::{LAYOUT, PROTOCOL};

/// Version of Flotilla.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Whether this is the build of plain `cargo run`, which also checks its invariants.
pub(crate) const IS_DEBUG_BUILD: bool = cfg!(debug_assertions);
/// The warning of such a build at its start.
pub(crate) const NOT_OPTIMIZED: &str = "not optimized: for real loads, build with `cargo build --release`";

/// The output of `--version` after the program's name. `-V` prints only the first line.
pub fn long_version(commit: &str) -> String {
    format!("{VERSION}\ncommit: {commit}\nprotocol: {PROTOCOL}\nlayout: {LAYOUT}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An error that names a needed protocol or layout thereby names a version.
    #[test]
    fn the_latest_protocol_and_layout_have_a_version_of_their_own() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/operation/upgrades.md");
        let page = std::fs::read_to_string(path).unwrap();
        let rows = page
            .lines()
            .map(|line| line.split('|').map(str::trim).collect::<Vec<_>>());
        let rows: Vec<_> = rows
            .filter(|cells| cells.len() > 4 && cells[1].parse::<u32>().is_ok())
            .collect();
        let [.., before, last] = &rows[..] else {
            panic!("docs/operation/upgrades.md has no table of versions");
        };
        let numbers = |version: &str| version.split('.').flat_map(str::parse).collect::<Vec<u32>>();
        assert_eq!([last[1], last[2]], [PROTOCOL.to_string(), LAYOUT.to_string()]);
        assert!(numbers(before[3]) < numbers(last[3]) && numbers(last[3]) <= numbers(VERSION));
    }
}
