//! Mistakes on the command line of `cargo xtask release`. `tests/deploy` tests the packages.

use std::process::Command;

#[test]
fn a_mistake_is_named_and_leaves_no_files() {
    for (line, expected) in [
        (
            "--program /bin/true --only rpm",
            "possible values: archive, deb, image",
        ),
        ("--program /bin/true --compression 0", "0 is not in 1..=9"),
        ("--cross-program /bin/true", "not provided:\n  --program"),
        ("--program missing", "missing cannot be read"),
        (
            "--program README.md",
            "README.md cannot be read as a Linux program",
        ),
        ("--program /bin/true", "must be a flotilla binary"),
        (
            "--program /bin/true --cross-program /bin/true",
            "already a binary for",
        ),
    ] {
        let out = tempfile::tempdir().unwrap();
        let mut xtask = Command::new(env!("CARGO_BIN_EXE_xtask"));
        xtask
            .env("SOURCE_DATE_EPOCH", "0")
            .args(["release", "--out"])
            .arg(out.path());
        let output = xtask.args(line.split(' ')).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && error.contains(expected),
            "{line}: {error}"
        );
        assert_eq!(out.path().read_dir().unwrap().count(), 0, "{line}");
    }
}
