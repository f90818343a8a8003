//! `flotilla ctl users` and `flotilla ctl groups`. An operator's passwords are hashed here, so that
//! they never cross the network.

use std::process::ExitCode;

use anyhow::Context;
use api::{GroupView, List, ListQuery, RemovalQuery, UserRequest, UserView, routes};
use clap::{Args, Subcommand};

use super::arguments::{Noun, Paging};
use super::columns::Column;
use super::list::fetch_all;
use super::transfer::{self, ExportFlags, UserImportFlags};
use super::{Ctl, harm};
use access_lists::users;
use terminal::read_password;
use terminal::{EXIT_NOT_FOUND, cell, facts, plain};

const USER_COLUMNS: [Column<UserView>; 4] = [
    ("USER", |one| cell(&one.name)),
    ("PASSWORD", |one| cell(&one.hash)),
    ("SCRAM", |one| cell(&one.scram)),
    ("GROUPS", |one| plain(&one.groups.join(","))),
];

#[derive(Debug, Default, PartialEq, Args)]
pub(crate) struct UserFlags {
    /// Text that the user name contains.
    #[arg(long, value_name = "TEXT")]
    filter: Option<String>,
    /// Only the members of this group.
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
    /// Only the users whose stored claim has this value.
    #[arg(long, value_name = "NAME=VALUE")]
    claim: Option<String>,
    #[command(flatten)]
    paging: Paging,
}

#[derive(Debug, Subcommand)]
pub(crate) enum UsersCommand {
    /// List users, sorted by name.
    List(UserFlags),
    /// Show one user, with its stored claims.
    Show {
        /// User name.
        name: String,
    },
    /// Add a user. The password is read from standard input. From the first password on, clients
    /// have to log in.
    Add {
        /// User name.
        name: String,
        /// A group of the user (repeatable).
        #[arg(long, value_name = "GROUP", value_delimiter = ',')]
        group: Vec<String>,
        /// Also store a verifier for SCRAM-SHA-256 authentication.
        #[arg(long)]
        scram: bool,
        /// Store only groups and claims, for a user of a certificate, a token or a password file.
        #[arg(long, conflicts_with = "scram")]
        no_password: bool,
    },
    /// Change a password, and disconnect the clients that used the old one. The password is read
    /// from standard input.
    Passwd {
        /// User name.
        name: String,
        /// Also store a verifier for SCRAM-SHA-256. Default: if the user has one.
        #[arg(long)]
        scram: bool,
    },
    /// Remove users, and disconnect the clients that used their passwords. Refused if a user could
    /// do more afterwards, for example with its entry in a password file.
    #[command(visible_alias = "delete")]
    Remove {
        /// User names. The command stops at the first one that it cannot remove.
        #[arg(required = true)]
        name: Vec<String>,
        /// Remove a user even if it can do more afterwards.
        #[arg(long)]
        force: bool,
        /// Also cancel the timers that a user has set. This works for a removed user, too.
        #[arg(long)]
        cancel_timers: bool,
    },
    /// Add and change users from a password file, or from CSV or JSON with the columns `name`,
    /// `password` or `password_hash`, `groups` and `claims`. An interrupted import can be repeated.
    Import(UserImportFlags),
    /// Write all users with their password hashes, groups and claims.
    Export(ExportFlags),
}

#[derive(Debug, Subcommand)]
pub(crate) enum GroupsCommand {
    /// List groups with their number of members.
    List(Paging),
    /// Add users to a group. A group exists as long as it has members.
    Add(Members),
    /// Remove users from a group. Exit code 4: one of them was not a member.
    #[command(visible_alias = "delete")]
    Remove(Members),
}

#[derive(Debug, Args)]
pub(crate) struct Members {
    /// Name of the group.
    group: String,
    /// User names.
    #[arg(required = true)]
    users: Vec<String>,
}

pub(super) fn run(ctl: &Ctl<'_>, noun: &Noun<UserFlags, UsersCommand>) -> anyhow::Result<ExitCode> {
    match noun.command() {
        None => list(ctl, &noun.flags),
        Some(UsersCommand::List(flags)) => list(ctl, flags),
        Some(UsersCommand::Show { name }) => show(ctl, name),
        Some(UsersCommand::Add {
            name,
            group,
            scram,
            no_password,
        }) => {
            let password = (!no_password)
                .then(|| ask_for_password(ctl, *scram))
                .transpose()?;
            let note = password.as_ref().and_then(|_| harm::of_password(ctl, name));
            let user = UserRequest {
                name: name.clone(),
                groups: Some(group.clone()),
                ..password.unwrap_or_default()
            };
            harm::change(ctl, note, routes::add_user(&user))
        }
        Some(UsersCommand::Passwd { name, scram }) => {
            let change = ask_for_password(ctl, ctl.ask(routes::user(name))?.scram || *scram)?;
            let note = harm::of_password(ctl, name);
            harm::change(ctl, note, routes::change_user(name, &change))
        }
        Some(UsersCommand::Remove {
            name,
            force,
            cancel_timers,
        }) => {
            let query = RemovalQuery {
                force: *force,
                cancel_timers: *cancel_timers,
            };
            for name in name {
                let note = harm::connected(ctl, Some(name.as_str()), None);
                ctl.send(routes::remove_user(name, &query))?;
                harm::print(note);
            }
            ctl.done()
        }
        Some(UsersCommand::Import(flags)) => transfer::import_users(ctl, flags),
        Some(UsersCommand::Export(flags)) => transfer::export(ctl, List::Users, flags),
    }
}

pub(super) fn run_groups(ctl: &Ctl<'_>, noun: &Noun<Paging, GroupsCommand>) -> anyhow::Result<ExitCode> {
    match noun.command() {
        None => list_groups(ctl, &noun.flags),
        Some(GroupsCommand::List(paging)) => list_groups(ctl, paging),
        Some(GroupsCommand::Add(members)) => add_members(ctl, members),
        Some(GroupsCommand::Remove(members)) => remove_members(ctl, members),
    }
}

/// Reads a password, and hashes it unless the caller is a tenant. A node takes no hash from those.
fn ask_for_password(ctl: &Ctl<'_>, scram: bool) -> anyhow::Result<UserRequest> {
    let mut user = UserRequest {
        password: Some(read_password()?),
        scram: Some(scram),
        ..UserRequest::default()
    };
    if ctl.ask(routes::access())?.tenant.is_some() {
        return Ok(user);
    }
    users::hash_password(&mut user, false)?;
    Ok(UserRequest {
        password_hash: user.password_hash,
        ..UserRequest::default()
    })
}

/// Whether a first password has ended anonymous access.
pub(super) fn is_login_required(ctl: &Ctl<'_>) -> anyhow::Result<bool> {
    let query = ListQuery {
        limit: Some(1),
        ..ListQuery::default()
    };
    Ok(ctl.ask(routes::users(&query))?.enabled)
}

fn list(ctl: &Ctl<'_>, flags: &UserFlags) -> anyhow::Result<ExitCode> {
    let query = ListQuery {
        filter: flags.filter.clone().unwrap_or_default(),
        group: flags.group.clone().unwrap_or_default(),
        claim: flags.claim.clone().unwrap_or_default(),
        ..ListQuery::default()
    };
    fetch_all(ctl, routes::users(&query), flags.paging.limit)?.print(ctl, USER_COLUMNS)
}

fn show(ctl: &Ctl<'_>, name: &str) -> anyhow::Result<ExitCode> {
    ctl.show(routes::user(name), |user: &UserView| {
        let names = ["user", "password", "scram", "groups"];
        let cells = USER_COLUMNS.map(|(_, cell)| cell(user));
        let mut rows: Vec<_> = names.into_iter().zip(cells).collect();
        for (name, values) in &user.claims {
            let values: Vec<&str> = values.keys().map(String::as_str).collect();
            rows.push(("claim", plain(&format!("{name}={}", values.join(",")))));
        }
        facts(&rows)
    })?;
    Ok(ExitCode::SUCCESS)
}

fn list_groups(ctl: &Ctl<'_>, paging: &Paging) -> anyhow::Result<ExitCode> {
    let columns: [Column<GroupView>; _] = [
        ("GROUP", |one| cell(&one.name)),
        ("MEMBERS", |one| cell(&one.members)),
    ];
    fetch_all(ctl, routes::groups(&ListQuery::default()), paging.limit)?.print(ctl, columns)
}

fn add_members(ctl: &Ctl<'_>, members: &Members) -> anyhow::Result<ExitCode> {
    let change = UserRequest {
        add_groups: vec![members.group.clone()],
        ..UserRequest::default()
    };
    for name in &members.users {
        ctl.send(routes::change_user(name, &change))
            .with_context(|| format!("user {name:?}"))?;
    }
    ctl.done()
}

/// Removes the users that are members, and reports the others.
fn remove_members(ctl: &Ctl<'_>, members: &Members) -> anyhow::Result<ExitCode> {
    let group = &members.group;
    let change = UserRequest {
        remove_groups: vec![group.clone()],
        ..UserRequest::default()
    };
    let mut were_members = true;
    for name in &members.users {
        let context = || format!("user {name:?}");
        let UserView { groups, .. } = ctl.ask(routes::user(name)).with_context(context)?;
        // The node's copy may lag, so the removal does not depend on it.
        ctl.send(routes::change_user(name, &change))
            .with_context(context)?;
        if !groups.contains(group) {
            were_members = false;
            let known = if groups.is_empty() {
                "or in any other".to_owned()
            } else {
                format!("but in: {}", plain(&groups.join(", ")))
            };
            eprintln!("user {name:?} is not in the group {group:?}, {known}");
        }
    }
    if were_members {
        ctl.done()
    } else {
        Ok(ExitCode::from(EXIT_NOT_FOUND))
    }
}
