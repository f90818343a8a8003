//! `flotilla ctl integrations`: bridges, HTTP endpoints, PostgreSQL tables and Kafka topics.

use std::process::ExitCode;

use anyhow::Context;
use api::{
    Encoding, IntegrationList, IntegrationView, IntegrationsQuery, OneIntegration, RetriedMessage,
    SkipRequest, TrialMessage, routes,
};
use clap::{Args, Subcommand};
use terminal::{cell, facts, span};

use super::columns::{Column, table_of};
use super::dead_letters::{self, DeadLettersCommand};
use super::search::{self, SearchFlags};
use super::streams::{self, rate, report_incomplete, storage_facts, timestamp, total};
use super::{Ctl, shares, success, typed};

#[derive(Debug, Subcommand)]
pub(crate) enum IntegrationsCommand {
    /// List integrations with their states, backlogs, rates and last errors.
    List,
    /// Show one integration.
    Show(IntegrationName),
    /// List or search the stored messages, newest first. Finished ones stay only for `keep_for`.
    #[command(visible_alias = "search")]
    Messages {
        #[command(flatten)]
        integration: IntegrationName,
        #[command(flatten)]
        search: SearchFlags,
    },
    /// Stop delivering, and go on collecting. A bridge disconnects.
    Pause(IntegrationName),
    /// Deliver again.
    Resume(IntegrationName),
    /// Send the messages from a time on again, which needs `keep_for` in its section. Or skip the
    /// backlog.
    Rewind {
        #[command(flatten)]
        integration: IntegrationName,
        #[command(flatten)]
        flags: shares::RewindFlags,
    },
    /// Make a dead letter of the message that is being retried, so that the later ones of its
    /// publisher go on. `show` names the message.
    Skip {
        #[command(flatten)]
        integration: IntegrationName,
        /// Skip it only if it has this id.
        #[arg(long)]
        id: Option<String>,
    },
    /// Send one message straight to the target, and show what was sent and the answer. The message
    /// really arrives there. Exits with 1 if it does not.
    Try {
        #[command(flatten)]
        integration: IntegrationName,
        /// Topic of the message.
        #[arg(short, long)]
        topic: String,
        /// Payload of the message.
        #[arg(
            short,
            long,
            value_name = "TEXT",
            default_value = "",
            allow_hyphen_values = true
        )]
        message: String,
        /// Client id of its publisher.
        #[arg(long, value_name = "ID", default_value = "flotilla-ctl")]
        client_id: String,
    },
    /// Delete the backlog and the dead letters of an integration that no node has any more. This
    /// cannot be undone.
    Delete(IntegrationName),
    /// List, show, requeue and discard the messages that the target has rejected.
    DeadLetters {
        #[command(subcommand)]
        command: DeadLettersCommand<IntegrationName>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct IntegrationName {
    /// Name of the integration, as in `[integrations.NAME]`.
    name: String,
}

impl IntegrationName {
    fn request(&self) -> OneIntegration {
        OneIntegration {
            name: self.name.clone(),
        }
    }
}

impl dead_letters::DeadLetterOwner for IntegrationName {
    fn group(&self) -> String {
        format!("$integration/{}", self.name)
    }
}

pub(super) fn run(ctl: &Ctl<'_>, command: Option<&IntegrationsCommand>) -> anyhow::Result<ExitCode> {
    use dead_letters::DeadLetterOwner;
    match command.unwrap_or(&IntegrationsCommand::List) {
        IntegrationsCommand::List => {
            ctl.show(routes::integrations(&IntegrationsQuery::default()), list)?;
            Ok(ExitCode::SUCCESS)
        }
        IntegrationsCommand::Show(one) => show(ctl, &one.name),
        IntegrationsCommand::Messages { integration, search } => {
            search::messages(ctl, &integration.group(), search)
        }
        IntegrationsCommand::Pause(one) => ctl.change(routes::pause_integration(&one.request())),
        IntegrationsCommand::Resume(one) => ctl.change(routes::resume_integration(&one.request())),
        IntegrationsCommand::Rewind { integration, flags } => {
            shares::rewind(ctl, &integration.group(), flags)
        }
        IntegrationsCommand::Skip { integration, id } => skip(ctl, &integration.name, id.clone()),
        IntegrationsCommand::Try {
            integration,
            topic,
            message,
            client_id,
        } => {
            let message = TrialMessage {
                name: integration.name.clone(),
                topic: topic.clone(),
                payload: message.clone(),
                encoding: Encoding::Utf8,
                client_id: client_id.clone(),
            };
            try_message(ctl, &message)
        }
        IntegrationsCommand::Delete(one) => streams::delete(ctl, &one.group()),
        IntegrationsCommand::DeadLetters { command } => dead_letters::run(ctl, command),
    }
}

fn list(all: &IntegrationList) -> String {
    report_incomplete(all.integrations.iter().map(|one| &one.stream));
    let columns: [Column<IntegrationView>; _] = [
        ("NAME", |one| cell(&one.name)),
        ("KIND", |one| cell(&one.kind)),
        ("STATE", |one| cell(&one.state)),
        ("NODE", |one| cell(&one.node)),
        ("BACKLOG", |one| {
            cell(&(one.stream.backlog + one.lag_records.unwrap_or(0)))
        }),
        ("LAG", |one| span(one.stream.oldest_age_seconds)),
        ("OUT/S", |one| {
            rate(one.stream.finished_per_second + one.received_per_second)
        }),
        ("DEAD LETTERS", |one| cell(&one.stream.dead_letters)),
        ("LAST ERROR", last_error),
    ];
    table_of(&all.integrations, columns)
}

fn last_error(one: &IntegrationView) -> String {
    match one.last_error_at_ms {
        Some(at_ms) => format!("{} {}", timestamp(at_ms), cell(&one.last_error)),
        None => cell(&one.last_error),
    }
}

fn show(ctl: &Ctl<'_>, name: &str) -> anyhow::Result<ExitCode> {
    let name = Some(name.to_owned());
    let list = ctl.ask_json(routes::integrations(&IntegrationsQuery { name }))?;
    let json = list.json["integrations"]
        .get(0)
        .context("the node's response has no integration")?;
    if ctl.is_json() {
        return ctl.write_json(json).map(success);
    }
    let one: IntegrationView = typed(json)?;
    let stream = &one.stream;
    report_incomplete([stream]);
    let mut known = vec![
        ("integration", cell(&one.name)),
        ("kind", cell(&one.kind)),
        ("target", cell(&one.target)),
        ("state", cell(&one.state)),
        ("node", cell(&one.node)),
        ("last error", last_error(&one)),
    ];
    known.extend(
        one.retried
            .iter()
            .flat_map(|message| message_facts("retried message", message)),
    );
    known.extend(
        one.differing_nodes
            .iter()
            .map(|node| ("other entry on", cell(node))),
    );
    if one.received + one.refused > 0 {
        let counts = format!(
            "{} published, {} skipped, since its last start; {} a second",
            one.received,
            one.refused,
            rate(one.received_per_second)
        );
        known.push(("incoming", counts));
    }
    known.extend(one.lag_records.map(|lag| ("waiting in Kafka", cell(&lag))));
    known.extend(stream.filters.iter().map(|filter| ("from", cell(filter))));
    known.extend([
        ("backlog", cell(&stream.backlog)),
        ("lag", span(stream.oldest_age_seconds)),
        ("dead letters", cell(&stream.dead_letters)),
        (
            "appended",
            total(stream.appended_total, stream.appended_per_second),
        ),
        (
            "delivered",
            total(stream.finished_total, stream.finished_per_second),
        ),
    ]);
    known.extend(storage_facts(stream));
    known.extend(one.hints.iter().map(|hint| ("hint", cell(hint))));
    ctl.write(&facts(&known)).map(success)
}

fn message_facts(title: &'static str, message: &RetriedMessage) -> [(&'static str, String); 5] {
    [
        (title, cell(&message.id)),
        ("its topic", cell(&message.topic)),
        ("its client", cell(&message.client_id)),
        ("its attempts", message.attempts.to_string()),
        ("its answer", cell(&message.answer)),
    ]
}

fn skip(ctl: &Ctl<'_>, name: &str, id: Option<String>) -> anyhow::Result<ExitCode> {
    let request = SkipRequest {
        name: name.to_owned(),
        id,
    };
    let text = |message: &RetriedMessage| facts(&message_facts("skipped message", message));
    ctl.show(routes::skip_message(&request), text)?;
    Ok(ExitCode::SUCCESS)
}

fn try_message(ctl: &Ctl<'_>, message: &TrialMessage) -> anyhow::Result<ExitCode> {
    let reply = ctl.ask_json(routes::try_integration(message))?;
    let result = reply.typed()?;
    let hints = result
        .hints
        .iter()
        .map(|hint| format!("hint: {}\n", terminal::plain(hint)));
    let sent: String = result
        .sent
        .lines()
        .map(|line| format!("> {}\n", terminal::plain(line)))
        .chain(hints)
        .collect();
    match &result.error {
        _ if ctl.is_json() => ctl.write_json(&reply.json)?,
        None => ctl.write(&format!("delivered with the id {}\n{sent}", cell(&result.id)))?,
        Some(error) => {
            ctl.write(&sent)?;
            anyhow::bail!("not delivered: {}", cell(error))
        }
    };
    Ok(if result.is_delivered {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}
