//! Converts user lists in the import format of EMQX: CSV or JSON with `user_id`, `is_superuser`,
//! and either `password_hash` and `salt`, or `password`.

use std::collections::BTreeMap;
use std::path::Path;

use access::password::{ArgonCost, PasswordHash, check_user_name};
use anyhow::Context;
use api::encoding::to_base64;

use super::super::findings::{Findings, SourceLine};
use access_lists::rows;

/// The text of a password file, and the names of the superusers.
#[derive(Debug, Default)]
pub(super) struct Users {
    pub(super) text: String,
    pub(super) superusers: Vec<String>,
}

/// Position of the salt in hashed passwords: `password_hash_algorithm.salt_position` of
/// `emqx.conf`, with the same default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum SaltPosition {
    #[default]
    Prefix,
    Suffix,
}

/// One user: values by column name.
type Row = BTreeMap<String, String>;

/// Converts a file.
///
/// # Errors
/// The file cannot be read, or is neither CSV nor JSON with users.
pub(super) fn read(path: &Path, salt: SaltPosition, findings: &mut Findings) -> anyhow::Result<Users> {
    let text = text_file::read(path)?;
    let mut users = Users::default();
    for (line, row) in read_rows(&text).with_context(|| path.display().to_string())? {
        let name = row.get("user_id").map_or("", String::as_str);
        match hash(&row, salt).and_then(|hash| check_user_name(name).map(|()| hash)) {
            Ok(hash) => {
                users.text.push_str(&format!("{name}:{hash}\n"));
                if row
                    .get("is_superuser")
                    .is_some_and(|value| value.eq_ignore_ascii_case("true"))
                {
                    users.superusers.push(name.to_owned());
                }
            }
            Err(problem) => findings.warning(
                &SourceLine::new(path, line),
                name,
                format!("{problem}; the user is left out"),
            ),
        }
    }
    if users.text.is_empty() {
        findings.warning(
            &SourceLine::new(path, 0),
            "",
            "no users were converted, so no client could connect",
        );
    }
    Ok(users)
}

/// Formats the hash of a user for a password file.
fn hash(row: &Row, salt_position: SaltPosition) -> Result<String, &'static str> {
    let value = |name: &str| {
        row.get(name)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    };
    if let Some(password) = value("password") {
        let hash = PasswordHash::argon2id(password.as_bytes(), rand::random(), ArgonCost::default());
        return Ok(hash.to_string());
    }
    let hash = value("password_hash").ok_or("`password_hash` and `password` are missing")?;
    // A line break in the value would begin another line of the password file.
    if hash.starts_with("$2") && !hash.contains(char::is_control) {
        return Ok(hash.to_owned());
    }
    let is_sha256 = hash.len() == 64 && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
    if !is_sha256 {
        return Err("the hash is neither SHA-256 nor bcrypt: set a new password with `flotilla passwd`");
    }
    // EMQX uses the hexadecimal text of the salt, not the bytes that it encodes.
    let salt = to_base64(value("salt").unwrap_or_default().as_bytes());
    let kind = match salt_position {
        SaltPosition::Prefix => "sha256",
        SaltPosition::Suffix => "sha256s",
    };
    Ok(format!(
        "${kind}${}${}",
        salt.trim_end_matches('='),
        hash.to_ascii_lowercase()
    ))
}

/// The users of a file with their line numbers.
fn read_rows(text: &str) -> anyhow::Result<Vec<(usize, Row)>> {
    let mut found = Vec::new();
    rows::for_each(text, &["user_id"], |mut row| {
        if row.is_csv {
            row.values
                .values_mut()
                .for_each(|value| *value = value.trim().to_owned());
        }
        found.push((row.line, row.values));
        Ok(())
    })?;
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CSV: &str = "user_id,password_hash,salt,is_superuser\n\
        anna,b6c743545a7817ae8c8f624371d5f5f0373234bb0ff36b8ffbf19bce0e06ab75,de1024f462fb83910fd13151bd4bd235,true\n\
        dora,$2b$10$abcdefghijklmnopqrstuu5s9sTq0gXfJYqGZxCQ8pZ8kJ6F5Qe7i,,false\n\
        carl,d41d8cd98f00b204e9800998ecf8427e,,false\n";

    fn import(text: &str, salt: SaltPosition) -> (Users, String) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("users.csv");
        std::fs::write(&path, text).unwrap();
        let mut findings = Findings::default();
        let users = read(&path, salt, &mut findings).unwrap();
        (users, findings.to_string())
    }

    #[test]
    fn unsupported_hashes_are_reported() {
        let (users, findings) = import(CSV, SaltPosition::Prefix);
        let lines: Vec<&str> = users.text.lines().collect();
        assert_eq!(
            lines[0],
            "anna:$sha256$ZGUxMDI0ZjQ2MmZiODM5MTBmZDEzMTUxYmQ0YmQyMzU\
             $b6c743545a7817ae8c8f624371d5f5f0373234bb0ff36b8ffbf19bce0e06ab75"
        );
        assert!(lines[1].starts_with("dora:$2b$10$"));
        assert_eq!((lines.len(), &*users.superusers), (2, &["anna".to_owned()][..]));
        assert!(
            findings.contains("users.csv:4: warning: `carl`: the hash"),
            "{findings}"
        );
        let (users, _) = import(CSV, SaltPosition::Suffix);
        assert!(users.text.starts_with("anna:$sha256s$"));
    }

    #[test]
    fn csv_variants_and_json_are_equivalent() {
        let expected = import(CSV, SaltPosition::Prefix).0.text;
        let quoted = CSV.replace(',', "\",\"").replace('\n', "\"\n\"");
        let quoted = format!("\"{}", quoted.trim_end_matches('"'));
        let json: Vec<Row> = read_rows(CSV).unwrap().into_iter().map(|(_, row)| row).collect();
        for text in [
            format!("sep=;\n{}", CSV.replace(',', ";")),
            CSV.replace(',', "\t"),
            CSV.replace('\n', "\r\n"),
            format!("\u{feff}{CSV}"),
            quoted,
            serde_json::to_string_pretty(&json).unwrap(),
        ] {
            assert_eq!(import(&text, SaltPosition::Prefix).0.text, expected, "{text}");
        }
    }

    #[test]
    fn quoted_values_may_hold_separators_quotes_and_line_breaks() {
        let text = "user_id,password, is_superuser\n\n\"a,b\", \"c\"\"d\", true\n  \n\"two\nlines\",x,\nlast,y,false\n";
        let rows = read_rows(text).unwrap();
        let found: Vec<_> = rows
            .iter()
            .map(|(line, row)| (*line, row["user_id"].as_str(), row["password"].as_str()))
            .collect();
        assert_eq!(
            found,
            [(3, "a,b", "c\"d"), (5, "two\nlines", "x"), (7, "last", "y")]
        );
        assert_eq!(rows[0].1["is_superuser"], "true");
        let error = read_rows("user_id,password\nanna,x\n\"bob,y\ndora,z\n").unwrap_err();
        assert_eq!(error.to_string(), "line 3: missing closing double quote");
    }

    #[test]
    fn a_hash_cannot_add_lines_to_the_password_file() {
        let text = "user_id,password_hash\nanna,\"$2b$10$a\nadmin:$2b$10$b\"\ndora,$2b$10$c\n";
        let (users, findings) = import(text, SaltPosition::Prefix);
        assert_eq!(users.text, "dora:$2b$10$c\n");
        assert!(findings.contains("users.csv:2: warning: `anna`"), "{findings}");
    }

    #[test]
    fn plain_passwords_are_hashed() {
        let (users, _) = import(
            "user_id,password,is_superuser\nanna,secret,false\n",
            SaltPosition::Prefix,
        );
        let file = access::password::PasswordFile::parse(&users.text, [0; 32]).unwrap();
        assert!(file.check("anna").run(b"secret"));
    }
}
