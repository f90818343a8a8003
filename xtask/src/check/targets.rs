//! The test executables that the workspace can build, and the tests in each.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::Value;

use super::sources;
use crate::step;

/// A target of Cargo that has tests.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) package: String,
    /// Folder of its package below the top of the tree, such as `tests/access`.
    pub(crate) folder: String,
    /// `lib`, `bin` or `test`.
    pub(crate) kind: String,
    pub(crate) name: String,
    /// The full names of its tests: `tests/access::tls::NAME`.
    pub(crate) tests: Vec<String>,
    /// Whether its tests run the `flotilla` program through the harness.
    pub(crate) runs_program: bool,
}

/// The targets that have a wanted test.
pub(crate) fn with_test(is_wanted: impl Fn(&str) -> bool) -> Result<Vec<Target>> {
    let metadata = step::metadata()?;
    let mut targets = Vec::new();
    for package in items(&metadata["packages"]) {
        for target in items(&package["targets"]).filter(|target| target["test"] == true) {
            targets.push(Target::read(package, target)?);
        }
    }
    targets.retain(|target| target.tests.iter().any(|test| is_wanted(test)));
    Ok(targets)
}

impl Target {
    fn read(package: &Value, target: &Value) -> Result<Self> {
        let manifest = text(&package["manifest_path"])?;
        let folder = Path::new(&manifest)
            .parent()
            .context("the folder of a manifest")?;
        let folder = folder.strip_prefix(step::root())?.display().to_string();
        let root_file = PathBuf::from(text(&target["src_path"])?);
        let tests = sources::tests_of_crate(&root_file)?;
        let uses = |name: &str| items(&package["dependencies"]).any(|used| used["name"] == name);
        Ok(Self {
            package: text(&package["name"])?,
            kind: text(&target["kind"][0])?,
            name: text(&target["name"])?,
            tests: tests.iter().map(|test| format!("{folder}::{test}")).collect(),
            runs_program: folder.starts_with("tests/") && uses("harness") && !uses("simulator"),
            folder,
        })
    }

    /// Whether its build script looks for tools, so that their installation would compile it again.
    pub(crate) fn looks_for_tools(&self) -> bool {
        step::root().join(&self.folder).join("build.rs").exists()
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub(crate) fn text(value: &Value) -> Result<String> {
    Ok(value
        .as_str()
        .context("a text in the metadata of cargo")?
        .to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_selects_only_the_executable_with_that_test() -> Result<()> {
        for (name, folder, runs_program) in [
            ("mqtt_3_1_2_4", "tests/conformance", true),
            ("everything_together", "tests/simulation", false),
            ("a_name_selects_only", "xtask", false),
        ] {
            let targets = with_test(|test| test.contains(name))?;
            let found: Vec<_> = targets
                .iter()
                .map(|target| (&*target.folder, target.runs_program))
                .collect();
            assert_eq!(found, [(folder, runs_program)]);
        }
        Ok(())
    }
}
