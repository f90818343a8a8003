//! Stores the users and rules of another broker in a cluster, for an import with `--to-cluster`.

use anyhow::{Context, ensure};
use api::{ImportQuery, List, NewRules, routes};
use clap::{Args, Command, FromArgMatches};
use serde_json::{Value, json};

use super::{Ctl, CtlArguments};

/// Users in one request.
const BATCH: usize = 1000;

/// Stores the lines of a rules file, and users as pairs of name and hash. The rules come first, so
/// that no user can log in before they apply.
///
/// # Errors
/// The cluster has other rules, or the node at `admin` does not accept a request.
pub fn store_access(admin: &str, users: &[(&str, &str)], rules: Option<&str>) -> anyhow::Result<()> {
    // Parsing a command line takes the token from the same variables as `flotilla ctl`.
    let command = CtlArguments::augment_args(Command::new("ctl"));
    let matches = command.try_get_matches_from(["ctl", "--admin", admin, "overview"])?;
    let arguments = CtlArguments::from_arg_matches(&matches)?;
    let ctl = Ctl::new(&arguments)?;
    if let Some(rules) = rules {
        store_rules(&ctl, rules).context("nothing was stored")?;
    }
    for (index, batch) in users.chunks(BATCH).enumerate() {
        let row = |(name, hash): &(&str, &str)| json!({"name": name, "password_hash": hash});
        let rows: Vec<Value> = batch.iter().map(row).collect();
        let call = routes::import_list(List::Users, &ImportQuery::default(), &rows);
        ctl.send(call).with_context(|| {
            let (stored, count) = (index * BATCH, users.len());
            format!("the import stopped after {stored} of {count} users, and can be repeated")
        })?;
    }
    Ok(())
}

fn store_rules(ctl: &Ctl<'_>, text: &str) -> anyhow::Result<()> {
    let items: Vec<String> = text.lines().map(str::to_owned).collect();
    let before = ctl.ask(routes::rules())?;
    if before.enabled && before.items == items {
        return Ok(());
    }
    // Replacing them could lift restrictions of the clients that the cluster has already.
    ensure!(
        !before.enabled,
        "the cluster has other rules: import without `--to-cluster`, and merge the new file `rules` \
         with `flotilla ctl rules export`"
    );
    let revision = Some(before.revision);
    ctl.send(routes::set_rules(&NewRules { items, revision }))?;
    super::transfer::warn_of_first_rules(&before);
    if let Some(file) = before.file {
        eprintln!("the imported rules are checked before those in {file}, and can allow what it denies");
    }
    Ok(())
}
