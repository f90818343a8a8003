//! Checks that fault switches and protocol gates are easy to recognize.

use std::fs::read_to_string;

use crate::support::{self, root};

/// The lines of all Rust files in some folders, without indentation.
fn lines(folders: &[&str]) -> Vec<String> {
    let mut lines = Vec::new();
    for file in folders
        .iter()
        .flat_map(|folder| support::files(&root().join(folder), "rs"))
    {
        lines.extend(
            read_to_string(file)
                .unwrap()
                .lines()
                .map(|line| line.trim().to_owned()),
        );
    }
    lines
}

#[test]
fn every_fault_switch_is_one_marked_line_that_a_simulation_uses() {
    let table = read_to_string(root().join("crates/cluster/cluster/src/base/fault_injection.rs")).unwrap();
    let (_, table) = table.split_once("\nflags! {").unwrap();
    let flags = table.lines().filter(|line| !line.contains("//"));
    let flags: Vec<&str> = flags.filter_map(|line| line.trim().strip_suffix(',')).collect();
    assert!(!flags.is_empty());
    let product = lines(&[
        "crates/cluster/cluster/src",
        "crates/broker/broker/src",
        "crates/broker/integrations/src",
    ]);
    let marked: Vec<&String> = product
        .iter()
        .filter(|line| line.contains("fault!(") && !line.starts_with("//"))
        .collect();
    for line in &marked {
        assert!(
            line.starts_with("fault!(") && line.ends_with(");"),
            "give it a line of its own: {line}"
        );
    }
    let product = product.concat().replace("faults()", "faults");
    let simulations = lines(&["tests/simulation", "test-support/simulator"]).join("\n");
    for flag in flags {
        assert!(
            marked.iter().any(|line| line.contains(&format!(", {flag} =>"))),
            "{flag} has no effect"
        );
        assert!(
            !product.contains(&format!("faults.{flag}")),
            "read {flag} only with `fault!`"
        );
        assert!(simulations.contains(flag), "no simulation sets {flag}");
    }
}

#[test]
fn protocol_gates_have_names() {
    for line in lines(&["crates"]) {
        if let Some((_, version)) = line.split_once("uses_protocol(") {
            assert!(
                !version.starts_with(char::is_numeric),
                "name it in `cluster_state::protocol`: {line}"
            );
        }
    }
}
