//! `flotilla ctl cancel`: takes a queued command back.

use std::process::ExitCode;

use api::{CancelCommand, routes};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use serde_json::json;
use terminal::{EXIT_NOT_FOUND, plain};

use super::{Ctl, exit_code};

#[derive(Debug, Args)]
pub(crate) struct CancelCommandFlags {
    /// The command's id, as shown by `publish`, `clients show` and its receipts.
    #[arg(required_unless_present = "idempotency_key")]
    id: Option<String>,
    /// The key with which it was published, in place of the id. This also cancels its timer.
    #[arg(long, value_name = "KEY", conflicts_with_all = ["id", "client"])]
    idempotency_key: Option<String>,
    /// The owner of the key, if that is not you: `token:NAME`, `user:NAME` or `client:ID`. With
    /// tenants, an operator puts `TENANT/` in front, or `/` for none.
    #[arg(long, requires = "idempotency_key")]
    sender: Option<String>,
    /// Cancel it only for the device with this client id.
    #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    client: Option<String>,
}

pub(super) fn run(ctl: &Ctl<'_>, flags: &CancelCommandFlags) -> anyhow::Result<ExitCode> {
    let request = CancelCommand {
        id: flags.id.clone().unwrap_or_default(),
        idempotency_key: flags.idempotency_key.clone(),
        sender: flags.sender.clone(),
        client_id: flags.client.clone(),
    };
    let answer = ctl.ask(routes::cancel_command(&request))?;
    let mut text = format!(
        "{} cancelled, {} may have been sent\n",
        answer.cancelled, answer.may_have_been_sent
    );
    for client in &answer.may_have_been_sent_to {
        text += &format!("  {}: may have been sent, and stays queued\n", plain(client));
    }
    ctl.print(&json!(answer), &text)?;
    if answer.key_was_unused {
        eprintln!(
            "flotilla: this sender has not used the key: a message that arrives with it later is refused"
        );
        return Ok(ExitCode::from(EXIT_NOT_FOUND));
    }
    if answer.cancelled + answer.may_have_been_sent == 0 {
        eprintln!(
            "flotilla: no queue has this command: it may have been delivered, dropped or cancelled, as its \
             receipts say. For a delayed one, use `flotilla ctl timers cancel`"
        );
        return Ok(ExitCode::from(EXIT_NOT_FOUND));
    }
    Ok(exit_code(answer.may_have_been_sent == 0))
}
