//! Checks that modules import only from layers below their own, in the order of the tables "Layers
//! of …" in ARCHITECTURE.md.

use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::support::{self, root};

/// Modules outside the layers, which may use all of them: the crate's interface, and helpers of
/// fuzzers and tests.
const OUTSIDE: [&str; 3] = ["lib", "fuzz", "testing"];

const LAYERED_CRATES: [&str; 2] = ["broker", "cluster"];

#[test]
fn every_module_is_in_a_layer() {
    for name in LAYERED_CRATES {
        let layers = layers(name).unwrap();
        let mut missing: Vec<String> = modules(name)
            .into_iter()
            .map(|(module, _)| module[0].clone())
            .collect();
        missing.dedup();
        missing.retain(|module| !layers.contains(module));
        assert!(
            missing.is_empty(),
            "not in the table \"Layers of `{name}`\" in ARCHITECTURE.md: {}",
            missing.join(", ")
        );
    }
}

#[test]
fn imports_point_down() {
    for name in LAYERED_CRATES {
        let layers = layers(name).unwrap();
        let mut wrong = Vec::new();
        for (module, file) in modules(name) {
            let text = std::fs::read_to_string(&file).unwrap();
            let upward = upward_imports(&layers, &module, &text).into_iter();
            wrong.extend(upward.map(|import| format!("{} imports {import}", module.join("::"))));
        }
        assert!(
            wrong.is_empty(),
            "the table \"Layers of `{name}`\" in ARCHITECTURE.md has the imported module above: {}",
            wrong.join(", ")
        );
    }
}

#[test]
fn import_that_points_up_is_found() {
    let layers = ["limits", "routing", "ops"].map(str::to_owned);
    let module = ["routing", "publisher"].map(str::to_owned);
    let found = |text| upward_imports(&layers, &module, text);
    assert_eq!(
        found("use crate::ops::drain::Drain;"),
        ["crate::ops::drain::Drain"]
    );
    assert_eq!(found("    super::super::ops::run();"), ["super::super::ops::run"]);
    assert_eq!(
        found("use crate::{limits, ops};"),
        ["crate::"],
        "a list hides its modules"
    );
    assert!(found("use crate::limits::Quotas;\nuse super::router;\nuse cluster::ops;").is_empty());
    assert!(found("// See crate::ops.\n#[cfg(test)]\nmod tests {\n    use crate::ops;\n}").is_empty());
}

/// Imports and other paths in a module's code that lead to a layer above its own. Tests may use
/// every layer.
fn upward_imports(layers: &[String], module: &[String], text: &str) -> Vec<String> {
    let height = |name: &str| layers.iter().position(|layer| layer == name);
    let own = height(&module[0]);
    let code = text.split("#[cfg(test)]\nmod ").next().unwrap_or_default();
    let lines = code.lines().filter(|line| !line.trim_start().starts_with("//"));
    let paths = lines.flat_map(|line| line.split(|c: char| !(c.is_alphanumeric() || c == '_' || c == ':')));
    let is_upward = |path: &&str| {
        let steps: Vec<&str> = path.split("::").collect();
        let supers = steps.iter().take_while(|step| **step == "super").count();
        let top = match steps[0] {
            "crate" => steps.get(1),
            "super" if supers == module.len() => steps.get(supers),
            _ => None,
        };
        top.is_some_and(|name| height(name).is_none() || height(name) > own)
    };
    paths.filter(is_upward).map(str::to_owned).collect()
}

/// The layers of a crate, lowest first.
fn layers(name: &str) -> Result<Vec<String>> {
    let text = std::fs::read_to_string(root().join("ARCHITECTURE.md"))?;
    let heading = format!("Layers of `{name}`\n");
    let section = text.split("\n## ").find(|section| section.starts_with(&heading));
    let section = section.with_context(|| format!("ARCHITECTURE.md has no section {heading}"))?;
    let rows = section.lines().filter_map(|line| line.strip_prefix("| `"));
    Ok(rows
        .filter_map(|row| Some(row.split_once('`')?.0.to_owned()))
        .collect())
}

/// Modules of a crate without those that only tests compile: path and file.
fn modules(name: &str) -> Vec<(Vec<String>, PathBuf)> {
    let source = root().join("crates").join(name).join(name).join("src");
    let module = |file: PathBuf| {
        let path = file.strip_prefix(&source).ok()?.with_extension("");
        let mut names: Vec<String> = path
            .iter()
            .map(|name| name.to_string_lossy().into_owned())
            .collect();
        names.pop_if(|name| name == "mod");
        let is_test = names.last()?.ends_with("tests") || names.last()? == "testing";
        (!is_test && !OUTSIDE.contains(&names[0].as_str())).then_some((names, file))
    };
    support::files(&source, "rs")
        .into_iter()
        .filter_map(module)
        .collect()
}
