//! Parses one line of a mosquitto.conf: an option and its value.

use std::path::{Path, PathBuf};
use std::str::FromStr;

use super::super::findings::SourceLine;
use super::paths::namesake;

pub(super) struct Line<'a> {
    pub(super) place: SourceLine,
    pub(super) key: &'a str,
    /// Everything after the key.
    value: &'a str,
}

impl<'a> Line<'a> {
    /// Returns `None` for comments and blank lines.
    pub(super) fn parse(text: &'a str, place: SourceLine) -> Option<Self> {
        let text = text.trim();
        if text.is_empty() || text.starts_with('#') {
            return None;
        }
        let (key, value) = text.split_once([' ', '\t']).unwrap_or((text, ""));
        let value = value.trim();
        Some(Self { place, key, value })
    }

    /// The whole value, including what may be a comment.
    pub(super) fn value(&self) -> &'a str {
        self.value
    }

    /// The first word of the value. For numbers, booleans and choices, mosquitto ignores the rest,
    /// which may be a comment.
    pub(super) fn word(&self) -> &'a str {
        self.words().next().unwrap_or_default()
    }

    /// The words of the value without a comment.
    pub(super) fn words(&self) -> impl Iterator<Item = &'a str> {
        let words = self.value.split([' ', '\t']).filter(|word| !word.is_empty());
        words.take_while(|word| !word.starts_with('#'))
    }

    /// The value as text, which may contain spaces, without a comment.
    pub(super) fn text(&self) -> &'a str {
        before_comment(self.value)
    }

    pub(super) fn boolean(&self) -> Result<bool, String> {
        match self.word() {
            "true" | "1" => Ok(true),
            "false" | "0" => Ok(false),
            word => Err(format!("`{word}` is neither `true` nor `false`")),
        }
    }

    pub(super) fn number<T: FromStr>(&self) -> Result<T, String> {
        let word = self.word();
        word.parse()
            .map_err(|_| format!("`{word}` is not a number, or is out of range"))
    }

    /// Resolves a file name. Tries these in order, and returns the first existing file:
    /// 1. the whole value, since mosquitto treats ` #` as a part of the name, relative to this file
    ///    and to the main file
    /// 2. the value without a comment, in the same places
    /// 3. the longest tail of the path, next to the main file: the configuration may come from a
    ///    container with other paths
    pub(super) fn path(&self, main: &Path) -> PathBuf {
        let folders = [&*self.place.file, main].map(folder_of);
        let name = Path::new(self.text());
        let beside = namesake(name, main).or_else(|| name.file_name().map(|name| folders[1].join(name)));
        let named =
            [Path::new(self.value), name].map(|name| folders.each_ref().map(|folder| folder.join(name)));
        let mut possible = named.iter().flatten().chain(&beside);
        let found = possible.find(|path| path.exists());
        found.unwrap_or(&named[1][0]).clone()
    }
}

/// The absolute path of a file's folder.
pub(super) fn folder_of(file: &Path) -> PathBuf {
    let file = std::path::absolute(file).unwrap_or_else(|_| file.to_owned());
    file.parent().unwrap_or(Path::new("/")).to_owned()
}

fn before_comment(text: &str) -> &str {
    let end = text.find(" #").or_else(|| text.find("\t#"));
    let text = end.map_or(text, |end| &text[..end]);
    if text.starts_with('#') {
        ""
    } else {
        text.trim_end()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(text: &str) -> Line<'_> {
        Line::parse(text, SourceLine::new(Path::new("m.conf"), 1)).unwrap()
    }

    #[test]
    fn a_comment_may_follow_any_kind_of_value() {
        assert!(line("allow_anonymous true # all of them").boolean().unwrap());
        assert_eq!(line("max_connections\t10\t# ten").number(), Ok(10));
        assert_eq!(line("listener 1883 # everywhere").words().count(), 1);
        assert_eq!(line("mount_point a b #c").text(), "a b");
        assert!(line("allow_anonymous # true").boolean().is_err());
        assert!(Line::parse("  # all", SourceLine::new(Path::new("m.conf"), 1)).is_none());
    }

    #[test]
    fn file_names_may_contain_a_hash_sign() {
        let folder = tempfile::tempdir().unwrap();
        let main = folder.path().join("m.conf");
        let included = SourceLine::new(&folder.path().join("conf.d/a.conf"), 1);
        let path = |text| Line::parse(text, included.clone()).unwrap().path(&main);
        assert_eq!(path("password_file users #2"), folder.path().join("conf.d/users"));
        std::fs::write(folder.path().join("users #2"), "").unwrap();
        assert_eq!(path("password_file users #2"), folder.path().join("users #2"));
    }

    #[test]
    fn missing_files_are_looked_up_next_to_the_configuration() {
        let folder = tempfile::tempdir().unwrap();
        let main = folder.path().join("m.conf");
        let path = || line("password_file /mosquitto/config/users").path(&main);
        assert_eq!(path(), Path::new("/mosquitto/config/users"));
        std::fs::write(folder.path().join("users"), "").unwrap();
        assert_eq!(path(), folder.path().join("users"));
    }
}
