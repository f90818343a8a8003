//! `flotilla ctl message`: shows one message, wherever it is stored.

use std::process::ExitCode;

use anyhow::ensure;
use api::{
    Call, Encoding, MessageView, OneTopic, Page, QueueQuery, StoredMessagesQuery, TimersQuery, routes,
};
use clap::Subcommand;
use serde_json::Value;
use terminal::{EXIT_NOT_FOUND, cell, facts, plain, span};

use super::streams::timestamp;
use super::{Ctl, parse, success, typed};

/// The labels and keys that only some kinds of messages have. Keys that end with `_ms` are times.
const DETAILS: [(&str, &str); 10] = [
    ("id", "id"),
    ("receipt id", "receipt_id"),
    ("key", "key"),
    ("published at", "published_at_ms"),
    ("stored at", "stored_at_ms"),
    ("due at", "due_at_ms"),
    ("failed at", "failed_at_ms"),
    ("deliveries", "deliveries"),
    ("last member", "member"),
    ("answer", "answer"),
];

#[derive(Debug, Subcommand)]
pub(crate) enum MessageCommand {
    /// Show a message in a client's queue.
    Queued {
        /// Client id.
        client: String,
        /// Number of the delivery, as `clients queue` shows it.
        delivery: u64,
    },
    /// Show the message of a timer.
    Timer {
        /// Id, as `timers` shows it.
        id: String,
    },
    /// Show a retained message.
    Retained {
        /// Topic of the message.
        topic: String,
    },
    /// Show a message of a stream, group or integration.
    Stored {
        /// Name of a stream, `$share/NAME/FILTER` or `$integration/NAME`.
        name: String,
        /// Id, as `streams messages` shows it.
        id: String,
    },
}

pub(super) fn run(ctl: &Ctl<'_>, command: &MessageCommand) -> anyhow::Result<ExitCode> {
    let body = match command {
        MessageCommand::Retained { topic } => {
            let topic = topic.clone();
            return show(ctl, routes::retained_message(&OneTopic { topic }));
        }
        MessageCommand::Queued { client, delivery } => ctl.send(routes::queue(&QueueQuery {
            client: client.clone(),
            id: Some(*delivery),
            ..QueueQuery::default()
        })),
        MessageCommand::Timer { id } => ctl.send(routes::timers(&TimersQuery {
            id: Some(id.clone()),
            ..TimersQuery::default()
        })),
        MessageCommand::Stored { name, id } => ctl.send(routes::stored_messages(&StoredMessagesQuery {
            name: name.clone(),
            id: Some(id.clone()),
            ..StoredMessagesQuery::default()
        })),
    };
    let Page::<Value> { items, covers, .. } = parse(&body?)?;
    let Some(message) = items.first() else {
        ensure!(
            covers.shards >= covers.of,
            "some shards did not respond: try again"
        );
        eprintln!("flotilla: there is no such message: it may have been delivered or deleted");
        return Ok(ExitCode::from(EXIT_NOT_FOUND));
    };
    print(ctl, message)
}

/// Prints the response of a route that returns one message.
pub(super) fn show<R>(ctl: &Ctl<'_>, call: Call<R>) -> anyhow::Result<ExitCode> {
    print(ctl, &ctl.ask_json(call)?.json)
}

fn print(ctl: &Ctl<'_>, json: &Value) -> anyhow::Result<ExitCode> {
    let message: MessageView = typed(json)?;
    let mut known = vec![
        ("topic", cell(&message.topic)),
        ("publisher", cell(&message.publisher)),
        ("qos", cell(&message.qos)),
        ("expires in", span(message.expires_in_s)),
    ];
    for (label, key) in DETAILS {
        match (json[key].as_u64(), json[key].as_str()) {
            (Some(time), _) if key.ends_with("_ms") => known.push((label, timestamp(time))),
            (Some(number), _) => known.push((label, number.to_string())),
            (_, Some(text)) if !text.is_empty() => known.push((label, text.to_owned())),
            _ => {}
        }
    }
    let properties = message.readable_properties.iter();
    known.extend(properties.map(|(name, value)| (name.as_str(), value.clone())));
    let (form, payload) = match api::encoding::decode(&message.payload, message.encoding) {
        Some(bytes) if message.encoding == Encoding::Base64 => ("binary, shown in hex", hex::encode(bytes)),
        _ => ("text", message.payload.clone()),
    };
    known.push(("payload", format!("{} bytes, {form}", message.bytes)));
    let lines: String = payload.lines().map(|line| plain(line) + "\n").collect();
    ctl.print(json, &format!("{}\n{lines}", facts(&known)))
        .map(success)
}
