//! `flotilla ctl claims`: the values that a user has, such as the devices that she owns.

use std::process::ExitCode;

use api::{ClaimValues, UserRequest, routes};
use clap::{Args, Subcommand};

use super::Ctl;

#[derive(Debug, Subcommand)]
pub(crate) enum ClaimsCommand {
    /// Add values to a claim of a stored user. From then on, the claim replaces that of the user's
    /// tokens, even without values.
    Add(Values),
    /// Remove values from a claim. When the command returns, they allow nothing on any node.
    #[command(mut_arg("values", |values| values.required(true)))]
    Remove(Values),
    /// Stop storing a claim, so that the claim of the user's tokens counts again.
    Unset {
        /// User name.
        user: String,
        /// Name of the claim.
        claim: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Values {
    /// User name.
    user: String,
    /// Name of the claim, as in `${claim.NAME}`.
    claim: String,
    /// Values, each of which is one topic level.
    values: Vec<String>,
}

pub(super) fn run(ctl: &Ctl<'_>, command: &ClaimsCommand) -> anyhow::Result<ExitCode> {
    let mut change = UserRequest::default();
    let user = match command {
        ClaimsCommand::Add(Values { user, claim, values }) => {
            let values = ClaimValues::List(values.clone());
            change.add_claims.insert(claim.clone(), values);
            user
        }
        ClaimsCommand::Remove(Values { user, claim, values }) => {
            change.remove_claims.insert(claim.clone(), values.clone());
            user
        }
        ClaimsCommand::Unset { user, claim } => {
            change.delete_claims.push(claim.clone());
            user
        }
    };
    ctl.change(routes::change_user(user, &change))
}
