//! Checks users, reads them from files, and hashes their passwords.

use std::collections::HashMap;

use access::password::{PasswordHash, check_hashes};
use anyhow::{Context, bail, ensure};
use api::UserRequest;
use cluster_proto::UserChange;
use cluster_state::access::{GROUPS_MAX, USERS_MAX, refusal};

use super::check_text;
use crate::rows::{self, Row};
use crate::{claims, passwords, spreadsheet};

const NAME_BYTES_MAX: usize = 256;
const GROUP_BYTES_MAX: usize = 64;
/// Shortest password for a fast hash. 20 random hexadecimal digits have 80 bits.
const FAST_HASH_CHARACTERS_MIN: usize = 20;

const COLUMNS: [&str; 10] = [
    "name",
    "user",
    "username",
    "user_name",
    "user_id",
    "password",
    "password_hash",
    "groups",
    "group",
    "claims",
];
/// The spellings of the column with the user name.
const NAME_COLUMNS: &[&str] = COLUMNS.split_at(5).0;

/// Checks everything that does not depend on the stored users.
pub fn check(user: &UserRequest) -> anyhow::Result<()> {
    check_text("user name", &user.name, NAME_BYTES_MAX)?;
    let groups = user.groups.iter().flatten().chain(&user.add_groups);
    ensure!(
        groups.clone().count().max(user.remove_groups.len()) <= GROUPS_MAX,
        refusal::TOO_MANY_GROUPS
    );
    for group in groups.chain(&user.remove_groups) {
        check_text("group name", group, GROUP_BYTES_MAX)?;
        ensure!(
            !group.contains([',', ';', ' ']),
            "the group name {group:?} contains a blank, a comma or a semicolon: write `-` between words"
        );
    }
    claims::check(user)?;
    match (&user.password, &user.password_hash) {
        (Some(_), Some(_)) => bail!("give either `password` or `password_hash`"),
        (None, Some(hashes)) => check_hashes(hashes).map_err(anyhow::Error::msg),
        _ => Ok(()),
    }
}

/// Replaces a plain password by its hashes. This takes tens of milliseconds unless `fast` is set.
pub fn hash_password(user: &mut UserRequest, fast: bool) -> anyhow::Result<()> {
    let Some(password) = user.password.take() else {
        return Ok(());
    };
    let hashes = if fast {
        vec![PasswordHash::sha256(password.as_bytes(), rand::random())]
    } else {
        passwords::hashes(&password, user.scram == Some(true))?
    };
    let hashes: Vec<String> = hashes.iter().map(PasswordHash::to_string).collect();
    user.password_hash = Some(hashes.join(" "));
    Ok(())
}

/// The command for a user whose password is hashed.
pub fn change(user: UserRequest, exists: Option<bool>) -> UserChange {
    UserChange {
        claims: claims::changes(&user),
        deletes_other_claims: user.claims.is_some(),
        deleted_claims: user.delete_claims,
        name: user.name,
        exists,
        hashes: user.password_hash,
        leaves_all: user.groups.is_some(),
        leaves: user.remove_groups,
        joins: user.groups.into_iter().flatten().chain(user.add_groups).collect(),
    }
}

/// Reads and checks the users in a table or a password file.
pub fn read(text: &str, skipped: &[String], fast_hash: bool) -> anyhow::Result<Vec<UserRequest>> {
    let has_hash = |(_, line): (usize, &str)| line.contains(':') && line.contains('$');
    if !rows::is_table(text, NAME_COLUMNS) && entries(text).next().is_some_and(has_hash) {
        return from_password_file(text);
    }
    let (mut users, mut lines) = (Vec::new(), HashMap::new());
    rows::for_each_checked(text, NAME_COLUMNS, &COLUMNS, skipped, |row| {
        ensure!(users.len() < USERS_MAX, refusal::TOO_MANY_USERS);
        let user = from_row(&row, fast_hash)?;
        if let Some(line) = lines.insert(user.name.clone(), row.line) {
            bail!(
                "the user {:?} is also in line {line}: remove one of the two",
                user.name
            );
        }
        users.push(user);
        Ok(())
    })?;
    Ok(users)
}

/// The names in a table of users, with their line numbers. `None`: the text is no table.
pub fn names_in_table(text: &str) -> anyhow::Result<Option<Vec<(usize, String)>>> {
    if !rows::is_table(text, NAME_COLUMNS) {
        return Ok(None);
    }
    let mut names = Vec::new();
    rows::for_each_checked(text, NAME_COLUMNS, &COLUMNS, &[], |row| {
        names.push((row.line, name_of(&row)?.to_owned()));
        Ok(())
    })?;
    Ok(Some(names))
}

fn name_of(row: &Row) -> anyhow::Result<&str> {
    for column in NAME_COLUMNS {
        row.check_intact(column)?;
    }
    let mut names = NAME_COLUMNS.iter().filter_map(|column| row.filled(column));
    let name = names.next().unwrap_or_default();
    ensure!(
        names.next().is_none(),
        "several columns could be the user name: keep only one of {}, or use --skip-columns",
        NAME_COLUMNS.join(", ")
    );
    Ok(name)
}

fn from_row(row: &Row, fast_hash: bool) -> anyhow::Result<UserRequest> {
    let name = name_of(row)?;
    for column in ["password", "password_hash", "groups", "group"] {
        row.check_intact(column)?;
    }
    let password = row.filled("password").and(row.values.get("password"));
    if let Some(password) = password {
        ensure!(
            !row.is_csv || (password.trim() == password && !password.contains('\n')),
            "the password begins or ends with a blank, or has a line break: remove it, or use JSON if it belongs to the password"
        );
        // JSON is often converted from a spreadsheet, and anybody could guess such a password.
        ensure!(
            !spreadsheet::is_error(password) && !spreadsheet::is_missing(password),
            "the password stands for an error or a missing value, like #N/A or NULL: fill it in, or leave it empty"
        );
        ensure!(
            check_hashes(password).is_err(),
            "the password is a hash: name its column `password_hash`"
        );
        ensure!(
            !fast_hash || password.chars().count() >= FAST_HASH_CHARACTERS_MIN,
            "a fast hash needs a random password of at least {FAST_HASH_CHARACTERS_MIN} characters"
        );
    }
    ensure!(
        row.get("groups").and(row.get("group")).is_none(),
        "keep only one of `groups` and `group`"
    );
    let split = |groups: &str| {
        let groups = groups.split([',', ';']).map(str::trim);
        groups
            .filter(|group| !group.is_empty())
            .map(str::to_owned)
            .collect()
    };
    let parse = |claims: &str| serde_json::from_str(if claims.is_empty() { "{}" } else { claims });
    let claims = row.get("claims").map(parse).transpose();
    let user = UserRequest {
        claims: claims.context(r#"`claims` is not like {"pumps": ["pump-1", "pump-2"]}"#)?,
        name: name.to_owned(),
        password: password.cloned(),
        password_hash: row.filled("password_hash").map(str::to_owned),
        groups: row.get("groups").or(row.get("group")).map(split),
        ..UserRequest::default()
    };
    let has_total = |column: &&str| {
        row.values
            .get(*column)
            .is_some_and(|name| spreadsheet::is_total(name))
    };
    ensure!(
        !row.is_csv
            || password.is_some()
            || user.password_hash.is_some()
            || !NAME_COLUMNS.iter().any(has_total),
        "this looks like a row of sums: remove it, or write '{name} if it is a user"
    );
    check(&user).map(|()| user)
}

/// The lines that are neither empty nor comments.
fn entries(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text_file::lines(text).filter(|(_, line)| !line.trim_start().starts_with('#'))
}

fn from_password_file(text: &str) -> anyhow::Result<Vec<UserRequest>> {
    let mut users = std::collections::BTreeMap::<&str, UserRequest>::new();
    for (number, line) in entries(text) {
        let (name, hash) = line
            .split_once(':')
            .with_context(|| format!("line {number}: expected `user:hash`"))?;
        let user = users.entry(name.trim()).or_default();
        user.name = name.trim().to_owned();
        // A second line has the verifier for SCRAM.
        let earlier = user.password_hash.take().map(|hash| hash + " ");
        user.password_hash = Some(earlier.unwrap_or_default() + hash.trim());
        check(user).with_context(|| format!("line {number}"))?;
    }
    ensure!(users.len() <= USERS_MAX, refusal::TOO_MANY_USERS);
    Ok(users.into_values().collect())
}
