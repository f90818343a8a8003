//! Reads users: CSV or JSON with `user_id`, `is_superuser`, and either `password_hash` and `salt`
//! or `password`; or the file of `emqx_ctl data export` in EMQX 4.

use std::collections::HashSet;
use std::path::Path;

use access_lists::rows::{self, Row};
use anyhow::Context;
use api::Encoding;
use api::encoding::decode;
use serde_json::{Map, Value};

use super::super::findings::{Findings, LineFinder, SourceLine};
use super::super::output::User;
use super::hashes::{self, Algorithm};

const COLUMNS: [&str; 5] = ["user_id", "password", "password_hash", "salt", "is_superuser"];
/// Parts of an export of EMQX 4 that concern no client.
const OPERATORS_PARTS: [&str; 4] = ["version", "date", "apps", "users"];
/// Fields of a user in that export.
const FIELDS_4: [&str; 4] = ["login", "type", "password", "created_at"];
const UNKNOWN_FIELD: &str = "unknown field, so it may restrict users: remove it from a copy of the file";
/// Length of the salt before each hash in the database of EMQX 4.
const SALT_BYTES_4: usize = 4;

#[derive(Debug, Default)]
pub(super) struct Users {
    pub(super) list: Vec<User>,
    pub(super) superusers: Vec<(String, SourceLine)>,
    /// All names that were read, also those that are left out.
    names: HashSet<String>,
}

impl Users {
    /// Reads an export, before any other source of users.
    ///
    /// # Errors
    /// The file cannot be read, or has none of the formats.
    pub(super) fn read(
        &mut self,
        path: &Path,
        algorithm: &Algorithm,
        findings: &mut Findings,
    ) -> anyhow::Result<()> {
        let text = text_file::read(path)?;
        match serde_json::from_str::<Map<String, Value>>(&text) {
            Ok(export) if export.contains_key("version") => {
                self.add_export(path, &text, &export, algorithm, findings)
            }
            _ => self.add_rows(path, &text, algorithm, findings)?,
        }
        if self.list.is_empty() {
            findings.warning(&SourceLine::new(path, 0), "", "no users were converted");
        }
        Ok(())
    }

    /// Adds a user from the configuration of EMQX 4, unless it exists.
    pub(super) fn add_initial(&mut self, name: &str, password: &str, place: &SourceLine) {
        if self.names.insert(name.to_owned()) {
            self.list
                .push(User::new(name, hashes::of_password(password.as_bytes()), place));
        }
    }

    fn add(&mut self, name: &str, hash: Result<String, String>, place: &SourceLine, findings: &mut Findings) {
        if !self.names.insert(name.to_owned()) {
            return findings.error(place, name, "the user is listed twice: remove one of the entries");
        }
        match hash {
            Ok(hash) => self.list.push(User::new(name, hash, place)),
            Err(problem) => findings.warning(place, name, format!("{problem}; the user is left out")),
        }
    }

    /// Adds the rows of an export or a bootstrap file. As in EMQX, existing users do not change.
    pub(super) fn add_rows(
        &mut self,
        path: &Path,
        text: &str,
        algorithm: &Algorithm,
        findings: &mut Findings,
    ) -> anyhow::Result<()> {
        let file = SourceLine::new(path, 0);
        let existing = self.names.clone();
        let mut has_hashes = false;
        let read = rows::for_each(text, &["user_id"], |mut row| {
            if row.is_csv {
                row.values
                    .values_mut()
                    .for_each(|value| *value = value.trim().to_owned());
            }
            let is_unknown = |(column, value): &(&String, &String)| {
                !COLUMNS.contains(&column.as_str()) && !value.is_empty()
            };
            for (column, _) in row.values.iter().filter(is_unknown) {
                findings.error(&file, column, UNKNOWN_FIELD);
            }
            let name = value(&row, "user_id").unwrap_or_default();
            let place = SourceLine::new(path, row.line);
            if existing.contains(name) {
                return Ok(());
            }
            has_hashes |= value(&row, "password_hash").is_some_and(|hash| !hash.starts_with("$2"));
            let hash = hash_of_row(&row, algorithm);
            // EMQX accepts no other spelling.
            if hash.is_ok() && value(&row, "is_superuser") == Some("true") {
                self.superusers.push((name.to_owned(), place.clone()));
            }
            self.add(name, hash, &place, findings);
            Ok(())
        });
        if has_hashes && matches!(algorithm, Algorithm::Unknown) {
            let text = "no authenticator names the algorithm, so the hashes count as MD5 or SHA with the salt \
                        on either side. For `pbkdf2` or `plain`, pass its configuration as `--conf`";
            findings.note(&file, "password_hash_algorithm", text);
        }
        read.with_context(|| path.display().to_string())
    }

    fn add_export(
        &mut self,
        path: &Path,
        text: &str,
        export: &Map<String, Value>,
        algorithm: &Algorithm,
        findings: &mut Findings,
    ) {
        let is_empty = |part: &Value| part.as_array().is_some_and(Vec::is_empty);
        for (key, part) in export.iter().filter(|(_, part)| !is_empty(part)) {
            let mut lines = LineFinder::new(text);
            let place = SourceLine::new(path, lines.find(key));
            match (key.as_str(), part) {
                ("auth_mnesia", Value::Array(users)) => {
                    for user in users {
                        let name = user["login"].as_str().unwrap_or_default();
                        let place = SourceLine::new(path, lines.find(name));
                        if user["type"] != "username" {
                            let text =
                                "only users of the type `username` of EMQX 4.3 and later are supported";
                            findings.error(&place, name, text);
                        }
                        let fields = user.as_object().into_iter().flat_map(Map::keys);
                        for field in fields.filter(|field| !FIELDS_4.contains(&field.as_str())) {
                            findings.error(&place, field, UNKNOWN_FIELD);
                        }
                        let secret = user["password"].as_str().unwrap_or_default();
                        self.add(name, hash_of_version_4(secret, algorithm), &place, findings);
                    }
                }
                ("rules" | "resources" | "schemas", _) => {
                    findings.warning(&place, key, "the rule engine is not supported")
                }
                _ if OPERATORS_PARTS.contains(&key.as_str()) => {}
                _ => {
                    let text = "not converted, and it can restrict clients: write its entries as access rules \
                                or bans, and remove it from a copy of the file";
                    findings.error(&place, key, text);
                }
            }
        }
    }
}

fn value<'a>(row: &'a Row, column: &str) -> Option<&'a str> {
    row.values
        .get(column)
        .map(String::as_str)
        .filter(|value| !value.is_empty())
}

fn hash_of_row(row: &Row, algorithm: &Algorithm) -> Result<String, String> {
    match (value(row, "password_hash"), value(row, "password")) {
        (Some(hash), None) => algorithm.convert(hash, value(row, "salt").unwrap_or_default().as_bytes()),
        (None, Some(password)) => Ok(hashes::of_password(password.as_bytes())),
        _ => Err("either `password_hash` or `password` is needed".to_owned()),
    }
}

/// Converts the base64 of a salt and a hash. Entries of older versions have no salt.
fn hash_of_version_4(secret: &str, algorithm: &Algorithm) -> Result<String, String> {
    let secret = decode(secret, Encoding::Base64).ok_or("the password is not base64")?;
    let is_plain = matches!(algorithm, Algorithm::Named { name, .. } if name == "plain");
    let has_salt = is_plain || hashes::digest_of_length(secret.len()).is_none();
    let salt_bytes = if has_salt { SALT_BYTES_4 } else { 0 };
    let (salt, hash) = secret
        .split_at_checked(salt_bytes)
        .ok_or("the password is too short")?;
    if is_plain {
        let password = hash
            .strip_prefix(salt)
            .ok_or("the plain password does not contain its salt")?;
        return Ok(hashes::of_password(password));
    }
    let hash = String::from_utf8_lossy(hash);
    match (algorithm, hashes::digest_of_length(hash.len())) {
        (Algorithm::Unknown, Some(digest)) => Algorithm::salt_first(digest).convert(&hash, salt),
        _ => algorithm.convert(&hash, salt),
    }
}
