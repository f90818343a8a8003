//! Runs Cargo from a task or a test that Cargo has started, and finds what it has built.

use std::path::Path;
use std::process::Command;

/// Environment variable by which `cargo xtask` tells tests that it has built `flotilla` for them.
pub const PROGRAM_IS_BUILT: &str = "XTASK_PROGRAM_IS_BUILT";
/// Environment variable with the path of a program that tests start instead of the built one.
pub const OTHER_PROGRAM: &str = "FLOTILLA_TEST_PROGRAM";

/// The Cargo that started this process.
pub fn command() -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    hide_own_package(&mut command);
    command
}

/// Removes the variables by which Cargo describes the running package. Some build scripts watch
/// them, and would run again in the next plain `cargo build`.
pub fn hide_own_package(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") || text == "OUT_DIR" {
            command.env_remove(&name);
        }
    }
}

/// The folder `TARGET/PROFILE` above a test's executable or a build script's `OUT_DIR`. Both are in
/// `TARGET/PROFILE/build/PACKAGE/HASH/out`.
pub fn profile_folder(built: &Path) -> Option<&Path> {
    let out = built.ancestors().find(|folder| folder.ends_with("out"))?;
    let build = out
        .ancestors()
        .nth(3)
        .filter(|folder| folder.ends_with("build"))?;
    build.parent()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If Cargo moved its files, tests would miss their tools and be ignored.
    #[test]
    fn the_folder_of_the_profile_is_found_from_a_test() {
        let test = std::env::current_exe().unwrap();
        assert!(profile_folder(&test).unwrap().join(".cargo-lock").exists());
        assert_eq!(profile_folder("/build/out/debug/deps/test".as_ref()), None);
    }
}
