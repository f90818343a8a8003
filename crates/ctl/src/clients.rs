//! `flotilla ctl clients`: lists clients, shows one, and disconnects one.

use std::process::ExitCode;

use api::{ClientDetail, ClientQuery, ClientView, ConnectionView, QueuedView, RefusalQuery};
use serde_json::Value;
use terminal::{cell, facts, span, table};

use super::arguments::{ClientFlags, ClientsCommand, Noun};
use super::http::escaped;
use super::list::{fetch_all, print_notes};
use super::{Ctl, parse, refusals, success_body, typed};

pub(super) fn run(ctl: &Ctl<'_>, noun: &Noun<ClientFlags, ClientsCommand>) -> anyhow::Result<ExitCode> {
    let Some(command) = noun.command() else {
        return list(ctl, &noun.flags);
    };
    match command {
        ClientsCommand::List(flags) => list(ctl, flags),
        ClientsCommand::Show { client } => show(ctl, client),
        ClientsCommand::Disconnect { client, end_session } => {
            let session = if *end_session { "end" } else { "keep" };
            let path = format!("/api/v1/clients/{}/disconnect?session={session}", escaped(client));
            ctl.change("POST", &path)
        }
    }
}

pub(super) fn list(ctl: &Ctl<'_>, flags: &ClientFlags) -> anyhow::Result<ExitCode> {
    let query = ClientQuery {
        filter: flags.filter.clone().unwrap_or_default(),
        user: flags.user.clone(),
        connected: (flags.connected || flags.offline).then_some(flags.connected),
        node: flags.node.clone(),
        ..ClientQuery::default()
    };
    let mut listed = fetch_all(ctl, "clients", &query, flags.paging.limit)?;
    if flags.filter.is_some() || flags.user.is_some() {
        let search = RefusalQuery {
            filter: query.filter,
            user: query.user,
            ..RefusalQuery::default()
        };
        listed.refusals = refusals::recent(ctl, search);
    }
    let head = [
        "CLIENT",
        "STATE",
        "NODE",
        "USER",
        "SUBSCRIPTIONS",
        "QUEUED",
        "BYTES",
        "EXPIRES IN",
        "ADDRESS",
    ];
    listed.print(ctl, head, |one: &ClientView| {
        [
            cell(&one.client_id),
            if one.connected { "connected" } else { "offline" }.to_owned(),
            cell(&one.node),
            cell(&one.user),
            cell(&one.subscriptions),
            cell(&one.queued_messages),
            cell(&one.queued_bytes),
            span(one.expires_in_s),
            cell(&one.address),
        ]
    })
}

fn show(ctl: &Ctl<'_>, client: &str) -> anyhow::Result<ExitCode> {
    let path = format!("/api/v1/clients/{}", escaped(client));
    let mut answer = ctl.answer(&ctl.request("GET", &path))?;
    let search = RefusalQuery {
        client: Some(client.to_owned()),
        ..RefusalQuery::default()
    };
    let refused = refusals::recent(ctl, search);
    if answer.status == 404 {
        answer.body += &refusals::section(&refused)?;
    }
    let mut json: Value = parse(&success_body(answer)?)?;
    let detail: ClientDetail = typed(&json)?;
    if ctl.is_json() {
        json["refusals"] = refused.into();
        return ctl.write_json(&json);
    }
    ctl.write(&facts(&client_facts(&detail.session, detail.connection.as_ref())))?;
    let rows = detail
        .subscriptions
        .iter()
        .map(|one| [cell(&one.filter), cell(&one.qos), cell(&one.kept)]);
    ctl.write(&format!(
        "\n{}",
        table(["SUBSCRIPTION", "QOS", "PERSISTENT"], rows.collect())
    ))?;
    if !detail.queue.is_empty() {
        let rows = detail.queue.iter().map(queue_row).collect();
        let head = ["DELIVERY", "QOS", "STATE", "EXPIRES IN", "BYTES", "TOPIC"];
        ctl.write(&format!("\n{}", table(head, rows)))?;
    }
    ctl.write(&refusals::section(&refused)?)?;
    print_notes(&detail.notes);
    Ok(ExitCode::SUCCESS)
}

/// Names and values that describe a client. `connection` is `None` while it is offline.
fn client_facts(session: &ClientView, connection: Option<&ConnectionView>) -> Vec<(&'static str, String)> {
    let state = match session.connected {
        true => "connected",
        false => "offline",
    };
    let queued = format!(
        "{} messages, {} bytes",
        cell(&session.queued_messages),
        cell(&session.queued_bytes)
    );
    let mut known = vec![
        ("client", cell(&session.client_id)),
        ("state", state.to_owned()),
        ("node", cell(&session.node)),
        ("user", cell(&session.user)),
        ("epoch", cell(&session.epoch)),
        ("shard", cell(&session.shard)),
        ("queued", queued),
        ("expires in", span(session.expires_in_s)),
    ];
    if let Some(connection) = connection {
        known.extend([
            ("address", cell(&connection.address)),
            ("listener", cell(&connection.listener)),
            ("protocol", cell(&connection.protocol)),
            ("keep alive", format!("{}s", cell(&connection.keep_alive_s))),
            ("connected for", span(Some(connection.connected_for_s))),
            ("persistent", cell(&connection.persistent)),
            ("in flight", cell(&connection.in_flight)),
        ]);
    }
    known
}

fn queue_row(message: &QueuedView) -> [String; 6] {
    let state = match (message.received, message.sent_before) {
        // QoS 2: the client has sent PUBREC.
        (true, _) => "received",
        (false, true) => "maybe sent",
        (false, false) => "queued",
    };
    [
        cell(&message.sequence),
        cell(&message.qos),
        state.to_owned(),
        span(message.expires_in_s),
        cell(&message.bytes),
        cell(&message.topic),
    ]
}
