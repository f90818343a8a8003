//! `flotilla ctl publish` and `flotilla ctl watch`.

use std::io::Read as _;
use std::process::ExitCode;

use anyhow::Context;
use api::{Call, Message, Messages, Outcome, Receipts, WAIT_MS_MAX, WatchQuery, Watched, encoding, routes};
use clap::Args;
use config::TimeSpan;

use super::{Ctl, Reply, exit_code, parse, success_body, typed};
use terminal::{cell, plain};

#[derive(Debug, Args)]
pub(crate) struct PublishFlags {
    /// Topic of the message.
    topic: String,
    /// Payload. Default: read from standard input.
    message: Option<String>,
    /// QoS of the message.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(0..=2))]
    qos: u8,
    /// Publish as a retained message.
    #[arg(long)]
    retain: bool,
    /// Message expiry interval in seconds.
    #[arg(long, value_name = "SECONDS")]
    expires_in: Option<u32>,
    /// A user property, such as `timer-key=heartbeat`. Can be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_property)]
    user_property: Vec<(String, String)>,
    /// Wait up to this time, at most 60s, until the persistent subscribers have acknowledged the
    /// message. Needs `mqtt.receipts`. Exit code 3: not all of them have, or there are none.
    #[arg(long = "wait", value_name = "TIME", value_parser = parse_wait_ms)]
    wait_ms: Option<u32>,
    /// Wait only for the subscriber with this client id. The others still get the message.
    #[arg(long, value_name = "CLIENT", requires = "wait_ms")]
    wait_for: Option<String>,
    /// Repeats with this key are one message for 24 hours, and show the same id.
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
    /// The topic on which the receiver is asked to reply.
    #[arg(long, value_name = "TOPIC")]
    response_topic: Option<String>,
    /// Wait up to this time, at most 60s, for a reply on the response topic, and print it. Exit
    /// code 3: there is none.
    #[arg(long, value_name = "TIME", value_parser = parse_wait_ms, requires = "response_topic")]
    wait_reply: Option<u32>,
}

fn parse_property(text: &str) -> anyhow::Result<(String, String)> {
    let (name, value) = text.split_once('=').context("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

fn parse_wait_ms(text: &str) -> anyhow::Result<u32> {
    let wait_ms = text.parse::<TimeSpan>()?.get().as_millis();
    anyhow::ensure!(
        wait_ms <= u128::from(WAIT_MS_MAX),
        "expected at most {}s",
        WAIT_MS_MAX / 1000
    );
    Ok(wait_ms as u32)
}

pub(super) fn run(ctl: &Ctl<'_>, flags: &PublishFlags) -> anyhow::Result<ExitCode> {
    let payload = match &flags.message {
        Some(message) => message.as_bytes().to_vec(),
        None => {
            let mut payload = Vec::new();
            std::io::stdin()
                .read_to_end(&mut payload)
                .context("reading the message")?;
            payload
        }
    };
    let (payload, encoding) = encoding::encode(&payload);
    let message = Message {
        topic: flags.topic.clone(),
        payload,
        encoding,
        qos: flags.qos,
        retain: flags.retain,
        expires_in_s: flags.expires_in,
        user_properties: flags.user_property.clone(),
        wait_ms: flags.wait_ms,
        wait_for: flags.wait_for.clone(),
        idempotency_key: flags.idempotency_key.clone(),
        response_topic: flags.response_topic.clone(),
        reply_wait_ms: flags.wait_reply,
        ..Message::default()
    };
    let outcomes = send(ctl, routes::publish(&Messages::One(message.into())))?.json;
    let json = &outcomes["items"][0];
    let outcome: Outcome = typed(json)?;
    let has_waited = flags.wait_ms.is_some();
    if ctl.is_json() {
        ctl.write_json(json)?;
    } else if outcome.done {
        ctl.write(&describe(&outcome, flags))?;
    } else {
        eprintln!(
            "flotilla: {}",
            plain(outcome.reason.as_deref().unwrap_or("publishing failed"))
        );
    }
    let is_delivered = outcome
        .receipts
        .is_some_and(|all| all.delivered > 0 && all.dropped + all.waiting == 0);
    let lacks_reply = flags.wait_reply.is_some() && outcome.reply.is_none();
    Ok(exit_code(
        outcome.done && (is_delivered || !has_waited) && !lacks_reply,
    ))
}

fn describe(outcome: &Outcome, flags: &PublishFlags) -> String {
    let mut text = match &outcome.receipts {
        Some(receipts) => describe_receipts(receipts, flags.wait_for.as_deref()),
        None if flags.wait_ms.is_some() && flags.idempotency_key.is_some() => {
            "published, but the outcome is unknown: this is a repeat, or a shard did not answer\n".to_owned()
        }
        None if flags.wait_ms.is_some() => {
            "published, but the outcome is unknown: a shard did not answer\n".to_owned()
        }
        None if outcome.matched || outcome.timer.is_some() => "done\n".to_owned(),
        None => "done, but no subscription matches the topic\n".to_owned(),
    };
    text.extend(outcome.id.as_ref().map(|id| format!("id: {id}\n")));
    text.extend(outcome.timer.as_ref().map(|id| format!("timer: {id}\n")));
    match &outcome.reply {
        Some(reply) => text += &format!("reply: {}\n", plain(&reply.payload)),
        None if flags.wait_reply.is_some() => text += "no reply in time\n",
        None => {}
    }
    text
}

fn describe_receipts(receipts: &Receipts, wait_for: Option<&str>) -> String {
    let mut text = match (receipts.delivered, receipts.dropped, receipts.waiting) {
        (0, 0, 0) => match wait_for {
            Some(client) => format!(
                "published, but {} has no persistent session that subscribes with QoS 1 or 2\n",
                plain(client)
            ),
            None => "published, but no persistent session subscribes with QoS 1 or 2\n".to_owned(),
        },
        (delivered, dropped, waiting) => {
            format!("{delivered} delivered, {dropped} dropped, {waiting} still waiting\n")
        }
    };
    for receiver in &receipts.receivers {
        let state = match (receiver.state.as_str(), &receiver.reason) {
            ("waiting", _) => "still waiting".to_owned(),
            (state, Some(reason)) => format!("{state} ({reason})"),
            (state, None) => state.to_owned(),
        };
        text += &format!("  {}: {state}\n", plain(&receiver.client_id));
    }
    text
}

/// Sends messages to the API. Returns the result of each one, also if some of them failed.
pub(super) fn send<R>(ctl: &Ctl<'_>, call: Call<R>) -> anyhow::Result<Reply<R>> {
    let answer = ctl.answer(call)?;
    // A partial failure has the same body as a success, but another status.
    match Reply::parse(&answer.body) {
        Ok(outcomes) if outcomes.json["items"].is_array() => Ok(outcomes),
        _ => Reply::parse(&success_body(answer)?),
    }
}

pub(super) fn watch(ctl: &Ctl<'_>, filter: &str, client: Option<&str>) -> anyhow::Result<ExitCode> {
    let query = WatchQuery {
        filter: filter.to_owned(),
        client: client.map(str::to_owned),
    };
    ctl.follow(routes::watch(&query), |json| {
        if ctl.is_json() {
            return ctl.write(&format!("{json}\n"));
        }
        let message: Watched = parse(json)?;
        ctl.write(&format!(
            "{}  {}  {}  {}\n",
            super::trace::time(message.at_ms),
            cell(&message.client_id),
            plain(&message.topic),
            plain(&message.payload)
        ))
    })?;
    anyhow::bail!(
        "the watch has ended: the node has stopped, the token is no longer valid, or another tenant needed its place"
    )
}
