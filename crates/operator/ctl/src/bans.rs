//! `flotilla ctl bans`: keeps client ids, users and addresses out of the cluster.

use std::process::ExitCode;

use api::{BanQuery, BanRequest, BanView, List, ListQuery, routes};
use clap::{Args, Subcommand};
use config::TimeSpan;

use super::arguments::{Noun, Paging};
use super::columns::Column;
use super::list::fetch_all;
use super::transfer::{self, ExportFlags, ImportFlags};
use super::{Ctl, harm};
use terminal::{cell, span};

#[derive(Debug, Default, PartialEq, Args)]
pub(crate) struct BanFlags {
    /// Text that the banned name or the reason contains.
    #[arg(long, value_name = "TEXT")]
    filter: Option<String>,
    #[command(flatten)]
    paging: Paging,
}

#[derive(Debug, Subcommand)]
pub(crate) enum BansCommand {
    /// List the bans in force.
    List(BanFlags),
    /// Disconnect the clients of a target and refuse them. An earlier ban of the target stays if it
    /// ends later.
    Add {
        #[command(flatten)]
        target: Target,
        /// Duration, such as `30m` or `7d`. Default: until the ban is removed.
        #[arg(long = "for", value_name = "TIME")]
        duration: Option<TimeSpan>,
        /// The reason, for operators. Clients do not get it.
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
        /// Replace an earlier ban of the target even if that ends later.
        #[arg(long)]
        replace: bool,
    },
    /// Lift a ban.
    #[command(visible_alias = "delete")]
    Remove(Target),
    /// Add bans from CSV or JSON with the columns `kind`, `value`, `reason` and `duration`.
    Import(ImportFlags),
    /// Write the bans in force.
    Export(ExportFlags),
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct Target {
    /// Exact client id, as `flotilla ctl clients` shows it.
    #[arg(long, value_name = "ID")]
    client: Option<String>,
    /// Exact user name.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// IP address or CIDR block.
    #[arg(long, value_name = "ADDRESS")]
    address: Option<String>,
    /// SHA-256 of a client certificate, as `flotilla ctl clients show` prints it.
    #[arg(long, value_name = "HEX")]
    fingerprint: Option<String>,
    /// Tokens of a deleted tenant, as `flotilla ctl bans` lists them.
    #[arg(long, value_name = "TENANT/TOKEN")]
    revoked: Option<String>,
}

impl Target {
    /// A ban without a reason or an end.
    fn request(&self) -> BanRequest {
        let all = [
            ("client", &self.client),
            ("user", &self.user),
            ("address", &self.address),
            ("fingerprint", &self.fingerprint),
            ("token", &self.revoked),
        ];
        let given = all
            .into_iter()
            .find_map(|(kind, value)| Some((kind, value.as_deref()?)));
        let (kind, value) = given.expect("the command line requires one");
        BanRequest {
            kind: kind.to_owned(),
            value: value.to_owned(),
            ..BanRequest::default()
        }
    }
}

pub(super) fn run(ctl: &Ctl<'_>, noun: &Noun<BanFlags, BansCommand>) -> anyhow::Result<ExitCode> {
    match noun.command() {
        None => list(ctl, &noun.flags),
        Some(BansCommand::List(flags)) => list(ctl, flags),
        Some(BansCommand::Add {
            target,
            duration,
            reason,
            replace,
        }) => {
            let ban = BanRequest {
                reason: reason.clone().unwrap_or_default(),
                duration_s: duration.map(|duration| duration.get().as_secs()),
                ..target.request()
            };
            let (user, address) = (target.user.as_deref(), target.address.as_deref());
            let note = user.or(address).and_then(|_| harm::connected(ctl, user, address));
            let note = note.or_else(|| harm::of_client(ctl, target.client.as_deref()?));
            ctl.send(routes::ban(&BanQuery { replace: *replace }, &ban))?;
            harm::print(note);
            if let Some(name) = target.client.as_deref().or(target.user.as_deref()) {
                warn_of_unlikely_name(name);
            }
            ctl.done()
        }
        Some(BansCommand::Remove(target)) => ctl.change(routes::lift_ban(&target.request())),
        Some(BansCommand::Import(flags)) => transfer::import_bans(ctl, flags),
        Some(BansCommand::Export(flags)) => transfer::export(ctl, List::Bans, flags),
    }
}

/// Warns of a name that is probably a mistake. It is no error, since clients can have any name.
fn warn_of_unlikely_name(name: &str) {
    let reason = if name.trim() != name {
        "it begins or ends with a blank"
    } else if name.contains(['*', '?']) || name.ends_with('#') || name.ends_with("/+") {
        "bans have no wildcards"
    } else if name.contains(',') {
        "several names need one ban each"
    } else {
        return;
    };
    eprintln!("only the exact name {name:?} is banned: {reason}");
}

fn list(ctl: &Ctl<'_>, flags: &BanFlags) -> anyhow::Result<ExitCode> {
    let columns: [Column<BanView>; _] = [
        ("KIND", |one| cell(&one.kind)),
        ("BANNED", |one| cell(&one.value)),
        ("ENDS IN", |one| span(one.expires_in_s)),
        ("REASON", |one| cell(&one.reason)),
    ];
    let query = ListQuery {
        filter: flags.filter.clone().unwrap_or_default(),
        ..ListQuery::default()
    };
    fetch_all(ctl, routes::bans(&query), flags.paging.limit)?.print(ctl, columns)
}
