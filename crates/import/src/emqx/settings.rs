//! Access to the values of an `emqx.conf` by their paths.

use std::path::{Path, PathBuf};

use anyhow::anyhow;

use super::super::findings::SourceLine;
use super::hocon::{self, Setting};

pub(super) struct Settings {
    file: PathBuf,
    list: Vec<Setting>,
}

impl Settings {
    pub(super) fn read(file: &Path) -> anyhow::Result<Self> {
        let text = text_file::read(file)?;
        let list =
            hocon::read(&text).map_err(|(line, problem)| anyhow!("{}:{line}: {problem}", file.display()))?;
        Ok(Self {
            file: file.to_owned(),
            list,
        })
    }

    /// Finds a value. If it is set more than once, the last one wins.
    pub(super) fn setting(&self, path: &str) -> Option<&Setting> {
        self.list.iter().rev().find(|setting| setting.path == path)
    }

    pub(super) fn value(&self, path: &str) -> Option<&str> {
        self.setting(path).map(|setting| setting.value.as_str())
    }

    /// The line of the first value below a path.
    pub(super) fn line_of(&self, path: &str) -> Option<usize> {
        let is_below = |setting: &&Setting| {
            let rest = setting.path.strip_prefix(path);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        };
        self.list.iter().find(is_below).map(|setting| setting.line)
    }

    /// The names directly below a path, without duplicates.
    pub(super) fn items(&self, path: &str) -> Vec<String> {
        let mut items: Vec<String> = Vec::new();
        for setting in &self.list {
            let rest = setting
                .path
                .strip_prefix(path)
                .and_then(|rest| rest.strip_prefix('.'));
            let item = rest.and_then(|rest| rest.split('.').next());
            if let Some(item) = item.filter(|item| !items.iter().any(|known| known == item)) {
                items.push(item.to_owned());
            }
        }
        items
    }

    pub(super) fn place(&self, line: usize) -> SourceLine {
        SourceLine::new(&self.file, line)
    }

    /// Resolves a file name as EMQX does: `${EMQX_ETC_DIR}` is the folder of the imported file, and
    /// relative names are looked up from its parent folder first.
    pub(super) fn path(&self, text: &str) -> PathBuf {
        let file = std::path::absolute(&self.file).unwrap_or_else(|_| self.file.clone());
        let folder = file.parent().unwrap_or(Path::new("/"));
        let text = text.replace("${EMQX_ETC_DIR}", &folder.display().to_string());
        let from_home = folder.parent().map(|home| home.join(&text));
        match from_home.filter(|path| path.exists()) {
            Some(path) => path,
            None => folder.join(text.strip_prefix("etc/").unwrap_or(&text)),
        }
    }
}
