//! API tokens: secrets that authorize requests to the admin API.

use std::fmt;
use std::path::Path;

use access::secret_text::{secret_mistake, split_name, split_tenant};
use mqtt_topic::TopicSpace;
use serde::{Deserialize, Serialize};

/// Minimum length; shorter tokens could be guessed.
const BYTES_MIN: usize = 32;

/// An API token, or the password of an integration. `Debug` masks it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Token(String);

impl Token {
    /// The token as text.
    pub fn secret(&self) -> &str {
        &self.0
    }

    /// The name of an API token, and the secret behind it.
    pub fn name_and_secret(&self) -> (Option<&str>, &str) {
        split_name(&self.0)
    }

    /// The tenant that an API token is bound to.
    ///
    /// # Errors
    /// Its name is invalid.
    pub fn tenant(&self) -> Result<Option<TopicSpace>, String> {
        let (tenant, _) = split_tenant(&self.0);
        tenant.map(TopicSpace::new).transpose().map_err(|_| {
            "has an invalid tenant name: that is one topic level of at most 64 bytes, without + and #"
                .to_owned()
        })
    }

    /// Reads the tokens in a file, one per line. Empty lines and lines that start with `#` are
    /// skipped.
    ///
    /// # Errors
    /// The file cannot be read, or a token is invalid; the message does not contain the token.
    pub fn read(path: &Path) -> Result<Vec<Self>, String> {
        read_lines(path, Self::parse)
    }

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let token = Self(text.to_owned());
        token.problem().map_or(Ok(token), Err)
    }

    /// The reason why this token is invalid, if it is.
    pub(super) fn problem(&self) -> Option<String> {
        if let Err(problem) = self.tenant() {
            return Some(problem);
        }
        let (_, secret) = self.name_and_secret();
        if let Some(mistake) = secret_mistake(secret) {
            return Some(mistake.to_owned());
        }
        let count = secret.len();
        if count < BYTES_MIN {
            return Some(format!(
                "has {count} characters; a token needs at least {BYTES_MIN}"
            ));
        }
        let plain = secret.bytes().all(|byte| byte.is_ascii_graphic());
        (!plain).then(|| "may contain only ASCII letters, digits and punctuation; a name of up to 30 characters stands in front: `@NAME TOKEN`, or with a tenant `tenant=acme @NAME TOKEN`".to_owned())
    }
}

/// Parses each line of a token file that is neither empty nor a comment.
pub(super) fn read_lines<T>(path: &Path, parse: fn(&str) -> Result<T, String>) -> Result<Vec<T>, String> {
    let text = text_file::read_regular(path).map_err(|error| error.to_string())?;
    text_file::lines(&text)
        .map(|(number, line)| (number, line.trim_start()))
        .filter(|(_, line)| !line.starts_with('#'))
        .map(|(number, line)| {
            parse(line).map_err(|problem| format!("{}, line {number}: {problem}", path.display()))
        })
        .collect()
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_file_errors_do_not_reveal_the_token() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("tokens");
        let token = "0123456789abcdef0123456789abcdef";
        for text in [
            format!("# of the dashboard\n\n  {token}  \n"),
            format!("\u{feff}{token}\r\n"),
            format!("\u{feff}# of the dashboard\r\n{token}"),
        ] {
            std::fs::write(&file, &text).unwrap();
            let read = Token::read(&file).unwrap();
            assert_eq!(read, [Token(token.to_owned())], "{text:?}");
            assert_eq!(format!("{read:?}"), "[***]");
        }
        for (text, reason) in [
            (format!("\n\"{token}\"\n"), "line 2: has quotes around it"),
            (
                format!("FLOTILLA_TOKEN={token}\n"),
                "line 1: has a name in front of it",
            ),
            (
                format!("{token} # of the dashboard\n"),
                "line 1: may contain only ASCII",
            ),
        ] {
            std::fs::write(&file, text).unwrap();
            let error = Token::read(&file).unwrap_err();
            assert!(error.contains(reason) && !error.contains(token), "{error}");
        }
        std::fs::write(&file, "hunter2\n").unwrap();
        let error = Token::read(&file).unwrap_err();
        assert!(error.contains("line 1") && !error.contains("hunter2"), "{error}");
    }
}
