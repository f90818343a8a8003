//! Finds the names of tests in their sources, so that a run can choose its executables before it
//! builds any.
//!
//! It relies on the indentation of rustfmt, and ignores `cfg`. So it may list a test too many.

use std::path::Path;

use anyhow::{Context, Result};

/// The tests of the crate with this root file, each as `MODULE::NAME`.
pub(crate) fn tests_of_crate(root: &Path) -> Result<Vec<String>> {
    tests_of_file(root, root.parent().context("the folder of a crate")?, &[])
}

/// The tests in the file of a module, and in the files of its children. `folder` has the crate's root.
fn tests_of_file(file: &Path, folder: &Path, module: &[&str]) -> Result<Vec<String>> {
    let text = std::fs::read_to_string(file).with_context(|| file.display().to_string())?;
    let mut tests = Vec::new();
    let mut path = module.to_vec();
    let mut is_test = false;
    for line in text.lines() {
        let code = line.trim_start();
        let depth = (line.len() - code.len()) / 4;
        if code.starts_with("#[test]") || code.starts_with("#[tokio::test") {
            is_test = true;
            path.truncate(module.len() + depth);
        } else if is_test && let Some(name) = declared("fn", code) {
            is_test = false;
            tests.push([&path[..], &[name]].concat().join("::"));
        } else if let Some(name) = declared("mod", code) {
            path.truncate(module.len() + depth);
            path.push(name);
            if code.ends_with(';') {
                tests.extend(tests_of_module(folder, &path)?);
                path.pop();
            }
        }
    }
    Ok(tests)
}

/// The tests of a module with a file of its own. One with `#[path]` has none.
fn tests_of_module(folder: &Path, module: &[&str]) -> Result<Vec<String>> {
    let stem = folder.join(module.join("/"));
    let files = [stem.with_extension("rs"), stem.join("mod.rs")];
    match files.iter().find(|file| file.exists()) {
        Some(file) => tests_of_file(file, folder, module),
        None => Ok(Vec::new()),
    }
}

/// The name that a line declares with this keyword.
fn declared<'a>(keyword: &str, code: &'a str) -> Option<&'a str> {
    let mut words = code
        .split(' ')
        .skip_while(|word| word.starts_with("pub") || *word == "async");
    if words.next()? != keyword {
        return None;
    }
    words.next()?.split(['(', ';']).next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_are_found_in_inline_modules_and_in_files() -> Result<()> {
        let folder = tempfile::tempdir()?;
        let write = |name: &str, text: &str| std::fs::write(folder.path().join(name), text);
        std::fs::create_dir(folder.path().join("a"))?;
        write(
            "lib.rs",
            "pub(crate) mod a;\nmod b {\n    #[test]\n    fn one() {}\n}\n#[test]\nfn two() {}\n",
        )?;
        write(
            "a/mod.rs",
            "mod c;\nproptest! {\n    #[test]\n    fn three(x in 0..1) {}\n}\n",
        )?;
        write(
            "a/c.rs",
            "#[tokio::test]\n#[ignore]\nasync fn four() {}\nfn helper() {}\n",
        )?;
        let found = tests_of_crate(&folder.path().join("lib.rs"))?;
        assert_eq!(found, ["a::c::four", "a::three", "b::one", "two"]);
        Ok(())
    }
}
