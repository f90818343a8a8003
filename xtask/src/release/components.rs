//! The crates that a binary is built from, as a bill of materials and as licence notices.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::files;
use crate::step::{self, cargo};

/// Beginnings of the names of files with licence terms.
const LICENSE_FILES: [&str; 5] = ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"];

const NOTICES_HEADER: &str = "\
Flotilla is built from the Rust standard library (MIT OR Apache-2.0) and the crates below. The
image also contains the GNU C Library (LGPL-2.1-or-later) as separate files. Its notices and the
version of its Debian package are in /usr/share/doc/libc6 there.
";

/// Direct dependencies of each crate. Crates are named `NAME@VERSION`.
type Graph = BTreeMap<String, BTreeSet<String>>;

/// The broker's crates for one platform.
pub(super) struct Components {
    graph: Graph,
    /// Entry of `cargo metadata` for each crate in the graph.
    packages: BTreeMap<String, Value>,
    checksums: BTreeMap<String, String>,
}

impl Components {
    /// Asks Cargo. The graph comes from `cargo tree`, because that of `cargo metadata` includes
    /// features that only tests use.
    pub(super) fn read(source: &Path, target: &str) -> Result<Self> {
        let ask = |line: &str| {
            let mut cargo = cargo();
            // Otherwise the user's configuration could add the whole workspace to the tree.
            cargo.env("CARGO_RESOLVER_FEATURE_UNIFICATION", "selected");
            cargo
                .args(line.split(' '))
                .args([target, "--features", super::build::FEATURES]);
            step::output_of(cargo.current_dir(source))
        };
        let graph = parse_tree(&ask(
            "tree --locked --color never -p flotilla -e no-dev --prefix depth --target",
        )?)?;
        let metadata: Value =
            serde_json::from_str(&ask("metadata --locked --format-version 1 --filter-platform")?)?;
        let mut packages = BTreeMap::new();
        for package in metadata["packages"]
            .as_array()
            .context("cargo metadata lists no packages")?
        {
            let id = format!("{}@{}", text(package, "name"), text(package, "version"));
            if graph.contains_key(&id) {
                packages.insert(id, package.clone());
            }
        }
        let checksums = parse_checksums(&std::fs::read_to_string(source.join("Cargo.lock"))?);
        Ok(Self {
            graph,
            packages,
            checksums,
        })
    }

    /// The bill of materials in CycloneDX 1.5.
    pub(super) fn cyclonedx(&self, timestamp: &str) -> Value {
        let all = self
            .packages
            .iter()
            .map(|(id, package)| self.component(id, package));
        let (broker, libraries): (Vec<_>, Vec<_>) =
            all.partition(|component| component["type"] == "application");
        let dependencies = self
            .graph
            .iter()
            .map(|(id, used)| json!({"ref": id, "dependsOn": used}));
        json!({
            "bomFormat": "CycloneDX",
            "specVersion": "1.5",
            "version": 1,
            "metadata": {"timestamp": timestamp, "component": broker.first()},
            "components": libraries,
            "dependencies": dependencies.collect::<Vec<_>>(),
        })
    }

    fn component(&self, id: &str, package: &Value) -> Value {
        let mut component = json!({
            "type": if package["name"] == "flotilla" { "application" } else { "library" },
            "bom-ref": id,
            "name": package["name"],
            "version": package["version"],
            "description": text(package, "description").trim(),
            // Old crates separate alternatives with a slash, which is not SPDX.
            "licenses": [{"expression": text(package, "license").replace(" / ", "/").replace('/', " OR ")}],
        });
        // Our own crates get no package URL: scanners would take them for others with their names.
        if let Some(checksum) = self.checksums.get(id) {
            component["purl"] = json!(format!("pkg:cargo/{}", id.replace('+', "%2B")));
            component["hashes"] = json!([{"alg": "SHA-256", "content": checksum}]);
        }
        component
    }

    /// The licence of each third-party crate, followed by each distinct licence text. This includes
    /// the texts of C libraries inside crates.
    pub(super) fn licenses(&self) -> Result<String> {
        let mut notices = format!("{NOTICES_HEADER}\n");
        let mut texts: BTreeMap<String, String> = BTreeMap::new();
        for (id, package) in self
            .packages
            .iter()
            .filter(|(_, package)| !package["source"].is_null())
        {
            notices += &format!("{id}: {}\n", text(package, "license"));
            let folder = Path::new(text(package, "manifest_path")).with_file_name("");
            for file in files::list(&folder)? {
                let name = file
                    .file_name()
                    .unwrap_or_default()
                    .to_string_lossy()
                    .to_uppercase();
                if LICENSE_FILES.iter().any(|start| name.starts_with(start)) {
                    let terms = String::from_utf8_lossy(&std::fs::read(&file)?).into_owned();
                    let heading = format!("==== {id}: {}\n", file.strip_prefix(&folder)?.display());
                    texts.entry(terms).or_default().push_str(&heading);
                }
            }
        }
        notices.extend(
            texts
                .iter()
                .map(|(terms, headings)| format!("\n\n{headings}\n{terms}")),
        );
        Ok(notices)
    }
}

fn text<'a>(package: &'a Value, key: &str) -> &'a str {
    package[key].as_str().unwrap_or_default()
}

/// Parses lines such as `2argon2 v0.6.0`, which start with their depth in the tree.
fn parse_tree(tree: &str) -> Result<Graph> {
    let mut graph = Graph::new();
    let mut ancestors: Vec<String> = Vec::new();
    for line in tree.lines() {
        let unexpected = || format!("unexpected line from cargo tree: {line}");
        let (depth, rest) = line.split_at(line.bytes().take_while(u8::is_ascii_digit).count());
        let (name, rest) = rest.split_once(" v").with_context(unexpected)?;
        let id = format!("{name}@{}", rest.split(' ').next().unwrap_or(rest));
        ancestors.truncate(depth.parse().with_context(unexpected)?);
        if let Some(parent) = ancestors.last() {
            graph.entry(parent.clone()).or_default().insert(id.clone());
        }
        graph.entry(id.clone()).or_default();
        ancestors.push(id);
    }
    Ok(graph)
}

fn parse_checksums(lock_file: &str) -> BTreeMap<String, String> {
    let entry = |package: &str| {
        let value = |key: &str| {
            package
                .lines()
                .find(|line| line.starts_with(key))?
                .split('"')
                .nth(1)
        };
        Some((
            format!("{}@{}", value("name")?, value("version")?),
            value("checksum")?.to_owned(),
        ))
    };
    lock_file.split("[[package]]").filter_map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crate_that_is_listed_twice_keeps_its_dependencies() {
        let graph = parse_tree("0a v1 (/a v2)\n1b2 v1\n2c v1\n1c v2 (proc-macro)\n2b2 v1 (*)").unwrap();
        let expected = json!({"a@1": ["b2@1", "c@2"], "b2@1": ["c@1"], "c@1": [], "c@2": ["b2@1"]});
        assert_eq!(json!(graph), expected);
    }
}
