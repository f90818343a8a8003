//! Finds and reads the configuration files of an EMQX node, in their order of precedence.

use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};

use super::super::Check;
use super::super::findings::{Findings, SourceLine};
use super::hocon::{self, Statement};
use super::settings::{LIST, Setting, Settings};
use super::variables::{Overrides, Variables};
use super::{keys, profile, version_4};
use crate::version::Version;

/// Maximum depth of includes. Ends a cycle.
pub(super) const INCLUDES_MAX: usize = 16;

/// The configuration of a node.
pub(super) struct Installation {
    pub(super) settings: Settings,
    pub(super) folders: Folders,
    /// The file named by `--conf`.
    pub(super) main: SourceLine,
    pub(super) is_version_4: bool,
    /// The version that `--from-version` names.
    pub(super) version: Option<Version>,
    /// Whether the defaults of the security profile `hardened` apply.
    pub(super) is_hardened: bool,
    /// Whether the file with the changes made at run time was read: `cluster.hocon`, or
    /// `loaded_plugins` in EMQX 4. Without it, authentication may be configured unseen.
    pub(super) is_complete: bool,
    /// Each plain `include` whose file was not found, with the path of its object.
    missing_includes: Vec<(SourceLine, String)>,
    /// Validates converted sections, so that one bad value does not spoil the whole result.
    pub(super) check: Check,
}

/// Resolves file names, also in a copy of the node's directories.
pub(super) struct Folders {
    etc: PathBuf,
}

impl Installation {
    /// Reads `emqx.conf` or `cluster.hocon`, and the files that belong to it. Adds the variables.
    pub(super) fn read(
        conf: &Path,
        version: Option<Version>,
        mut variables: Variables,
        check: Check,
        findings: &mut Findings,
    ) -> anyhow::Result<Self> {
        let text = text_file::read(conf)?;
        let absolute = std::path::absolute(conf)?;
        let folder = absolute.parent().unwrap_or(Path::new("/"));
        let etc = match folder.ancestors().nth(2) {
            Some(home) if folder.ends_with("data/configs") => home.join("etc"),
            _ => folder.to_owned(),
        };
        let mut node = Self {
            settings: Settings::default(),
            folders: Folders { etc },
            main: SourceLine::new(conf, 0),
            is_version_4: version_4::is_its_format(&text),
            version,
            is_hardened: false,
            is_complete: false,
            missing_includes: Vec::new(),
            check,
        };
        variables.add_boot_file(&node.folders.etc.join("emqx.env"), findings)?;
        let overrides = variables.overrides(node.is_version_4, findings);
        if node.is_version_4 {
            version_4::read(&mut node, conf, &overrides, findings)?;
        } else {
            node.read_layers(conf, &overrides, findings)?;
        }
        node.is_hardened = profile::is_hardened(&node, findings);
        findings.note(&node.main, "", variables.summary());
        let text = "bans are in the database of EMQX, and are not imported";
        findings.note(&node.main, "", text);
        Ok(node)
    }

    fn read_layers(
        &mut self,
        conf: &Path,
        overrides: &Overrides,
        findings: &mut Findings,
    ) -> anyhow::Result<()> {
        let in_etc = |name: &str| Some(self.folders.etc.join(name)).filter(|path| path.exists());
        let base = in_etc("base.hocon");
        let named = Some(conf.to_owned());
        let (main, dashboard) = if conf.ends_with("cluster.hocon") {
            (in_etc("emqx.conf"), named)
        } else {
            (named, None)
        };
        if let Some(main) = &main {
            // The place of the other files depends on `node.data_dir`.
            self.read_hocon(main, "", 0)?;
            self.missing_includes.clear();
        }
        overrides.apply(&mut self.settings);
        // Nodes that began with EMQX 5.0 keep `cluster-override.conf`. They read neither of the
        // other two files, and their overrides win over the variables.
        let (below_variables, above_variables) = match self.data_file("configs/cluster-override.conf") {
            Some(changes) => {
                self.is_complete = true;
                (
                    vec![main],
                    vec![Some(changes), self.data_file("configs/local-override.conf")],
                )
            }
            None => {
                let changes = dashboard.or_else(|| self.data_file("configs/cluster.hocon"));
                self.is_complete = changes.is_some();
                (vec![base, changes, main], Vec::new())
            }
        };
        for path in below_variables.iter().flatten() {
            self.read_hocon(path, "", 0)?;
            if path != conf {
                findings.note(&SourceLine::new(path, 0), "", "read as well");
            }
        }
        overrides.apply(&mut self.settings);
        for path in above_variables.iter().flatten() {
            self.read_hocon(path, "", 0)?;
            findings.note(
                &SourceLine::new(path, 0),
                "",
                "read as well: it wins over `EMQX_…` variables",
            );
        }
        if !self.is_complete {
            let text = "`data/configs/cluster.hocon` was not found, so changes made in the dashboard \
                        are not imported: if there is one, put it next to this file";
            findings.note(&self.main, "", text);
        }
        Ok(())
    }

    /// Reads a file into the object at `prefix`.
    fn read_hocon(&mut self, file: &Path, prefix: &str, depth: usize) -> anyhow::Result<()> {
        let text = text_file::read(file)?;
        let entries = hocon::read(&text, prefix)
            .map_err(|(line, problem)| anyhow!("{}:{line}: {problem}", file.display()))?;
        for hocon::Entry {
            path,
            statement,
            line,
        } in entries
        {
            let place = SourceLine::new(file, line);
            match statement {
                Statement::Value(value) => self.settings.set(&path, Setting::new(&path, &value, place)),
                Statement::List => self.settings.set(&path, Setting::new(&path, LIST, place)),
                Statement::Null => self.settings.unset(&path),
                Statement::Include { name, is_required } => {
                    ensure!(
                        depth < INCLUDES_MAX,
                        "{place}: `include`: the files include each other"
                    );
                    let beside = Some(file.with_file_name(&name)).filter(|path| path.exists());
                    let found = beside.or_else(|| self.data_file(&format!("configs/{name}")));
                    let included = found.unwrap_or_else(|| self.folders.resolve(&name));
                    if !is_required && !included.exists() {
                        self.missing_includes.push((place, path));
                        continue;
                    }
                    let read = self.read_hocon(&included, &path, depth + 1);
                    read.with_context(|| format!("{place}: `include`"))?;
                }
            }
        }
        Ok(())
    }

    /// EMQX skips a missing file. But it may be missing only in this copy, and restrict clients.
    pub(super) fn report_missing_includes(&self, accepts_nobody: bool, findings: &mut Findings) {
        for (place, path) in &self.missing_includes {
            if accepts_nobody || keys::is_unrelated_to_access(path) {
                findings.warning(
                    place,
                    "include",
                    "file not found, so its settings are not imported",
                );
            } else {
                let text = "file not found, and it may restrict clients: copy it from the node, or create \
                            an empty one if the node has none";
                findings.error(place, "include", text);
            }
        }
    }

    /// Finds a file of the data directory, or its copy next to `emqx.conf`.
    pub(super) fn data_file(&self, name: &str) -> Option<PathBuf> {
        let data = self.settings.value("node.data_dir").unwrap_or("data");
        let places = [
            self.folders.etc.join(Path::new(name).file_name()?),
            self.folders.resolve(&format!("{data}/{name}")),
            self.folders.resolve(&format!("data/{name}")),
        ];
        places.into_iter().find(|path| path.exists())
    }
}

impl Folders {
    /// Resolves a file name. Relative names start at the parent of `etc`. Names below the
    /// directories of the official image and packages are also looked for in the copy.
    pub(super) fn resolve(&self, name: &str) -> PathBuf {
        const PLACES: [(&str, &str); 5] = [
            ("${EMQX_ETC_DIR}/", "etc/"),
            ("/etc/emqx/", "etc/"),
            ("/var/lib/emqx/", "data/"),
            ("/opt/emqx/", ""),
            ("./", ""),
        ];
        let in_home = |(place, folder): &(&str, &str)| Some(format!("{folder}{}", name.strip_prefix(place)?));
        let relative = PLACES.iter().find_map(in_home).unwrap_or_else(|| name.to_owned());
        let in_etc = self.etc.join(relative.strip_prefix("etc/").unwrap_or(&relative));
        let from_home = self.etc.parent().unwrap_or(&self.etc).join(&relative);
        let absolute = Some(PathBuf::from(name)).filter(|path| path.is_absolute());
        let mut places = [&in_etc, &from_home].into_iter().chain(&absolute);
        let found = places.find(|path| path.exists());
        found.or(absolute.as_ref()).unwrap_or(&in_etc).clone()
    }
}
