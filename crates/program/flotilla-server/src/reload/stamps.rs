//! Detects changed files by their metadata, following symbolic links. Kubernetes updates mounted
//! files by replacing a link to their folder (`..data`), which changes the inode of each file.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use broker::config::{Config, Integration};

/// The configuration file and all files that it names and that can be reloaded.
pub(crate) fn files(file: Option<&Path>, config: &Config) -> Vec<PathBuf> {
    let named = [
        &config.auth.password_file,
        &config.auth.http.token_file,
        &config.access.rules,
        &config.access.mosquitto_acl,
        &config.admin.cert,
        &config.admin.key,
        &config.admin.read_token_file,
        &config.admin.write_token_file,
        &config.admin.publish_token_file,
    ];
    let named = named
        .into_iter()
        .flatten()
        .chain(&config.auth.jwt_keys)
        .chain(&config.admin.jwt_keys);
    let listeners = config.listeners.iter();
    let listeners = listeners.flat_map(|listener| {
        let tls = listener.tls_files().map(|(_, file)| file);
        let access = [&listener.password_file, &listener.rules, &listener.mosquitto_acl];
        tls.into_iter().chain(access).flatten()
    });
    let peers = config.cluster.tls.files().into_iter();
    let peers = peers.filter_map(|(_, file)| file);
    let integrations = config
        .integrations
        .values()
        .flat_map(Integration::files)
        .map(|(_, file)| file);
    let named = named
        .chain(listeners)
        .chain(peers)
        .chain(integrations)
        .map(PathBuf::as_path);
    file.into_iter().chain(named).map(Path::to_owned).collect()
}

/// Metadata of each reloadable file. `None` for a missing file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stamps(BTreeMap<PathBuf, Option<Stamp>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stamp {
    device: u64,
    inode: u64,
    bytes: u64,
    modified: (i64, i64),
}

impl Stamps {
    /// Reads the metadata of the files. Blocks.
    pub(crate) fn of(files: &[PathBuf]) -> Self {
        Self(files.iter().map(|path| (path.clone(), stamp(path))).collect())
    }

    /// Reads the metadata of the same files again. Blocks.
    pub(super) fn again(&self) -> Self {
        Self(self.0.keys().map(|path| (path.clone(), stamp(path))).collect())
    }

    /// Adds further files. Known ones keep their metadata, so that no change is lost. Blocks.
    pub(crate) fn with(mut self, files: &[PathBuf]) -> Self {
        for path in files {
            self.0.entry(path.clone()).or_insert_with(|| stamp(path));
        }
        self
    }

    /// Leaves out all other files.
    pub(super) fn only(mut self, files: &[PathBuf]) -> Self {
        self.0.retain(|path, _| files.contains(path));
        self
    }

    /// The files whose metadata changed.
    pub(super) fn changed_since(&self, earlier: &Self) -> Vec<String> {
        let changed = self
            .0
            .iter()
            .filter(|(path, stamp)| earlier.0.get(*path) != Some(stamp));
        changed.map(|(path, _)| path.display().to_string()).collect()
    }
}

fn stamp(path: &Path) -> Option<Stamp> {
    let metadata = std::fs::metadata(path).ok()?;
    Some(Stamp {
        device: metadata.dev(),
        inode: metadata.ino(),
        bytes: metadata.size(),
        modified: (metadata.mtime(), metadata.mtime_nsec()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(rules: PathBuf) -> Config {
        let mut config = Config::default();
        config.access.rules = Some(rules);
        config
    }

    /// The layout of a secret mounted by Kubernetes: each file is a link into `..data`, which is a
    /// link to the folder of the current version.
    #[test]
    fn replaced_kubernetes_mount_is_detected() {
        let mounted = tempfile::tempdir().unwrap();
        let at = |name: &str| mounted.path().join(name);
        for version in ["..1", "..2"] {
            std::fs::create_dir(at(version)).unwrap();
            std::fs::write(at(version).join("rules"), "allow all #\n").unwrap();
        }
        std::os::unix::fs::symlink("..1", at("..data")).unwrap();
        std::os::unix::fs::symlink("..data/rules", at("rules")).unwrap();
        let config = config(at("rules"));
        let before = Stamps::of(&files(None, &config));
        assert_eq!(before, Stamps::of(&files(None, &config)));

        std::os::unix::fs::symlink("..2", at("..data_tmp")).unwrap();
        std::fs::rename(at("..data_tmp"), at("..data")).unwrap();
        let after = before.again();
        assert_eq!(after.changed_since(&before), [at("rules").display().to_string()]);
    }

    #[test]
    fn created_and_deleted_files_are_detected() {
        let folder = tempfile::tempdir().unwrap();
        let config = config(folder.path().join("rules"));
        let look = || Stamps::of(&files(Some(Path::new("/nothing")), &config));
        let none = look();
        std::fs::write(folder.path().join("rules"), "").unwrap();
        let there = look();
        assert_ne!(none, there);
        std::fs::remove_file(folder.path().join("rules")).unwrap();
        assert_eq!(look(), none);
    }

    #[test]
    fn a_change_during_a_reload_that_names_other_files_is_detected() {
        let folder = tempfile::tempdir().unwrap();
        let paths = ["removed", "kept", "added"].map(|name| folder.path().join(name));
        let (before, after) = (&paths[..2], &paths[1..]);
        let read = Stamps::of(before);
        assert_eq!(read.clone().with(after).only(after), Stamps::of(after));
        std::fs::write(&paths[1], "").unwrap();
        let changed = Stamps::of(after).changed_since(&read.with(after).only(after));
        assert_eq!(changed, [paths[1].display().to_string()]);
    }
}
