//! Finds the configuration file if none is named.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::arguments::ConfigFlags;

const LOCAL: &str = "./flotilla.toml";
const SYSTEM: &str = "/etc/flotilla/flotilla.toml";

/// The configuration file that is named, or else found.
pub(crate) fn file_to_read(flags: &ConfigFlags) -> Option<PathBuf> {
    flags.config.clone().or_else(|| search(flags))
}

/// The file to read in the absence of `--config` and `--no-config`.
fn search(flags: &ConfigFlags) -> Option<PathBuf> {
    if flags.config.is_some() || flags.no_config {
        return None;
    }
    first_present(Path::new(LOCAL), Path::new(SYSTEM)).map(Path::to_owned)
}

/// A hint for a failed start, if it uses the file of the service without having named it.
pub(crate) fn system_file_hint(flags: &ConfigFlags) -> Option<String> {
    (search(flags)? == Path::new(SYSTEM))
        .then(|| format!("using {SYSTEM} (add --no-config to start without it)"))
}

/// A file that cannot be read counts as present: ignoring it would start a node without its users
/// and rules. Only a working directory without access is skipped, which is common under `sudo -u`.
fn first_present<'a>(local: &'a Path, system: &'a Path) -> Option<&'a Path> {
    if local.symlink_metadata().is_ok() {
        return Some(local);
    }
    match system.symlink_metadata().map_err(|error| error.kind()) {
        Err(ErrorKind::NotFound | ErrorKind::NotADirectory) => None,
        _ => Some(system),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_file_precedes_that_of_the_system_even_as_a_broken_link() {
        let folder = tempfile::tempdir().unwrap();
        let [local, system] = ["local", "system"].map(|name| folder.path().join(name));
        assert_eq!(first_present(&local, &system), None);
        std::fs::write(&system, "").unwrap();
        assert_eq!(first_present(&local, &system), Some(&*system));
        std::os::unix::fs::symlink("missing", &local).unwrap();
        assert_eq!(first_present(&local, &system), Some(&*local));
    }
}
