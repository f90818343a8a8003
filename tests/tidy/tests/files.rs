//! Checks that each file starts with a description, and contains no local paths, open tasks without
//! an issue, or unexplained exceptions to lints.

use std::path::Path;

use crate::support::{self, root};

/// Folders with Rust source code of this project.
const SOURCES: [&str; 6] = ["benchmarks", "crates", "test-support", "tests", "xtask", "fuzz"];

/// Folders and files whose text is checked, of any kind.
const TREE: [&str; 17] = [
    "benchmarks",
    "crates",
    "test-support",
    "tests",
    "xtask",
    "fuzz",
    "proto",
    "docs",
    "deploy",
    "helm",
    "README.md",
    "ARCHITECTURE.md",
    "CONTRIBUTING.md",
    "CHANGELOG.md",
    "SECURITY.md",
    ".ci",
    ".github",
];

#[test]
fn every_source_file_starts_with_a_description() {
    let mut wrong = Vec::new();
    for file in SOURCES
        .iter()
        .flat_map(|folder| support::files(&root().join(folder), "rs"))
    {
        let text = std::fs::read_to_string(&file).unwrap();
        let first = text.lines().next().unwrap_or_default();
        let sentence = first.strip_prefix("//! ").unwrap_or_default();
        if sentence.split_whitespace().count() < 4 {
            wrong.push(shown(&file));
        }
    }
    assert!(
        wrong.is_empty(),
        "start these files with a `//!` comment that describes them: {}",
        wrong.join(", ")
    );
}

#[test]
fn every_protobuf_file_starts_with_a_description() {
    for file in support::files(&root().join("proto"), "proto") {
        let text = std::fs::read_to_string(&file).unwrap();
        assert!(
            text.starts_with("// "),
            "start {} with a comment that describes it",
            shown(&file)
        );
    }
}

#[test]
fn open_tasks_in_comments_name_their_issue() {
    let words = [
        concat!("TO", "DO"),
        concat!("FIX", "ME"),
        concat!("XX", "X:"),
        concat!("HA", "CK:"),
    ];
    let mut wrong = Vec::new();
    for_each_line(|file, number, line| {
        let open = words
            .iter()
            .any(|word| line.contains(word) && !line.contains(&format!("{word}(#")));
        if open {
            wrong.push(format!("{}:{number}", shown(file)));
        }
    });
    assert!(
        wrong.is_empty(),
        "add the number of the issue, as in {}(#12): {}",
        words[0],
        wrong.join(", ")
    );
}

#[test]
fn no_file_contains_a_local_path() {
    let words = [
        concat!("/wo", "rk/"),
        concat!("/ro", "ot/"),
        concat!("/ho", "me/"),
        concat!("/tm", "p/"),
    ];
    let mut wrong = Vec::new();
    for_each_line(|file, number, line| {
        if words.iter().any(|word| line.contains(word)) {
            wrong.push(format!("{}:{number}", shown(file)));
        }
    });
    assert!(
        wrong.is_empty(),
        "remove the local paths in: {}",
        wrong.join(", ")
    );
}

#[test]
fn exceptions_to_lints_have_a_reason() {
    let mut wrong = Vec::new();
    for file in SOURCES
        .iter()
        .flat_map(|folder| support::files(&root().join(folder), "rs"))
    {
        let text = std::fs::read_to_string(&file).unwrap();
        let opening = [
            concat!("#[all", "ow("),
            concat!("#![all", "ow("),
            concat!("#[exp", "ect("),
        ];
        for attribute in opening.iter().flat_map(|opening| text.split(opening).skip(1)) {
            let inside = attribute.split(")]").next().unwrap_or_default();
            if !inside.contains("reason") {
                wrong.push(format!("{}: {inside}", shown(&file)));
            }
        }
    }
    assert!(wrong.is_empty(), "add `reason = \"..\"` to: {}", wrong.join(", "));
}

fn shown(file: &Path) -> String {
    file.strip_prefix(root()).unwrap_or(file).display().to_string()
}

fn for_each_line(mut check: impl FnMut(&Path, usize, &str)) {
    for name in TREE {
        let path = root().join(name);
        let files = if path.is_file() {
            vec![path]
        } else {
            support::files(&path, "")
        };
        for file in files
            .iter()
            .filter(|file| file.file_name().is_some_and(|name| name != "Cargo.lock"))
        {
            let Ok(text) = std::fs::read_to_string(file) else {
                continue;
            };
            text.lines()
                .enumerate()
                .for_each(|(number, line)| check(file, number + 1, line));
        }
    }
}
