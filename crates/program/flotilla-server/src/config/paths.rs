//! Relative paths in a configuration file. Files are looked for in the working directory, and then
//! beside the configuration. The data directory is never searched for.

use std::path::{Path, PathBuf};

use broker::config::Node;
use toml::Value;

use super::Origin;
use super::draft::Draft;
use super::keys::{self, INTEGRATIONS, LISTENERS};

const DATA_DIR: (&str, &str) = ("node", "data_dir");

/// Rewrites the names of files that exist only beside the configuration. Values of flags and
/// variables stay as they are.
pub(super) fn resolve(file: &Path, draft: &mut Draft) {
    let Some(folder) = other_folder(file) else { return };
    let sections = draft.settings.iter_mut();
    let sections =
        sections.map(|(&(section, key), setting)| (section, key, format!("{section}.{key}"), setting));
    let listeners = draft
        .listeners
        .iter_mut()
        .enumerate()
        .flat_map(|(index, listener)| {
            let keys = listener.keys.iter_mut();
            keys.map(move |(&key, setting)| (LISTENERS, key, format!("{LISTENERS}[{index}].{key}"), setting))
        });
    let integrations = draft.integrations.iter_mut().flat_map(|(name, integration)| {
        let keys = integration.keys.iter_mut();
        keys.map(move |(&key, setting)| (INTEGRATIONS, key, format!("{INTEGRATIONS}.{name}.{key}"), setting))
    });
    for (section, key, path, setting) in sections.chain(listeners).chain(integrations) {
        if !matches!(setting.origin, Origin::File { .. }) || !names_files(section, key) {
            continue;
        }
        for name in relative_names(&mut setting.value) {
            let (here, beside) = (Path::new(name), folder.join(&*name));
            match (is_file(here), is_file(&beside)) {
                (false, true) => *name = beside.to_string_lossy().into_owned(),
                (true, true) if !is_same(here, &beside) => draft.warnings.push(format!(
                    "{path}: {name} of the working directory is used, not {}: write an absolute path to choose",
                    beside.display()
                )),
                (true, _) => {}
                (false, false) => {
                    let hint = format!("; {} was not found either", beside.display());
                    draft.hints.insert(path.clone(), hint);
                }
            }
        }
    }
}

/// A warning if the node may be meant to use another data directory. `was_found`: the file was not
/// named by the user.
pub(super) fn data_dir_warning(file: &Path, was_found: bool, draft: &Draft) -> Option<String> {
    let default = Node::default().data_dir;
    let used = match draft.settings.get(&DATA_DIR) {
        None => default.clone(),
        Some(setting) if matches!(setting.origin, Origin::File { .. }) => {
            PathBuf::from(setting.value.as_str()?)
        }
        Some(_) => return None,
    };
    let beside = other_folder(file).map(|folder| folder.join(&used));
    let mut others = was_found.then_some(default).into_iter().chain(beside);
    let other = others.find(|other| other.is_dir() && !is_same(other, &used))?;
    Some(format!(
        "the data directory is {}, and the data in {} is not used: choose one with --data-dir",
        std::path::absolute(used).ok()?.display(),
        std::path::absolute(other).ok()?.display()
    ))
}

/// The folder of a file, unless it is the working directory. Links are not followed, because
/// Kubernetes replaces their targets at each update.
fn other_folder(file: &Path) -> Option<&Path> {
    file.parent()
        .filter(|folder| !folder.as_os_str().is_empty() && !is_same(folder, Path::new(".")))
}

fn names_files(section: &str, key: &str) -> bool {
    let known = keys::section(section).and_then(|section| keys::key(section, key));
    (section, key) != DATA_DIR && known.is_ok_and(|key| key.is_path())
}

fn relative_names(value: &mut Value) -> Vec<&mut String> {
    match value {
        Value::Array(values) => values.iter_mut().flat_map(relative_names).collect(),
        Value::String(name) if Path::new(name).is_relative() => vec![name],
        _ => Vec::new(),
    }
}

/// Pipes and devices count as files.
fn is_file(path: &Path) -> bool {
    path.metadata().is_ok_and(|found| !found.is_dir())
}

fn is_same(one: &Path, other: &Path) -> bool {
    matches!((one.canonicalize(), other.canonicalize()), (Ok(one), Ok(other)) if one == other)
}
