//! `flotilla ctl clients`: lists and ranks clients, and shows, disconnects or retires one.

use std::process::ExitCode;

use api::{
    Behind, BehindQuery, ClientCertificate, ClientDetail, ClientQuery, ClientView, ConnectionView, Covers,
    DisconnectQuery, LastDisconnect, NewSubscription, OneSubscription, QueueQuery, QueuedMessage, QueuedView,
    RefusalQuery, Retire, SessionAction, SlowSubscriber, WillView, routes,
};
use serde_json::Value;
use terminal::{cell, facts, span, table};

use super::arguments::{ClientFlags, ClientsCommand, Noun};
use super::columns::{Column, table_of};
use super::list::{fetch_all, print_notes};
use super::search::preview;
use super::{Ctl, harm, parse, refusals, story, success, success_body, typed};

pub(super) fn run(ctl: &Ctl<'_>, noun: &Noun<ClientFlags, ClientsCommand>) -> anyhow::Result<ExitCode> {
    let Some(command) = noun.command() else {
        return list(ctl, &noun.flags);
    };

    match command {
        ClientsCommand::List(flags) => list(ctl, flags),
        ClientsCommand::Show { client } => show(ctl, client),
        ClientsCommand::Queue { client, paging } => queue(ctl, client, paging.limit),
        ClientsCommand::Story { client } => story::show(ctl, client),
        ClientsCommand::Disconnect { client, end_session } => {
            let session = if *end_session {
                SessionAction::End
            } else {
                SessionAction::Keep
            };
            let note = end_session.then(|| harm::of_session(ctl, client)).flatten();
            harm::change(
                ctl,
                note,
                routes::disconnect(client, &DisconnectQuery { session }),
            )
        }
        ClientsCommand::Subscribe { client, filter, qos } => {
            let request = NewSubscription {
                filter: filter.clone(),
                qos: Some(*qos),
            };
            ctl.change(routes::subscribe_client(client, &request))
        }
        ClientsCommand::Unsubscribe { client, filter } => {
            let filter = filter.clone();
            ctl.change(routes::unsubscribe_client(client, &OneSubscription { filter }))
        }
        ClientsCommand::Behind { limit } => behind(ctl, *limit),
        ClientsCommand::Retire {
            client,
            user,
            keep_user,
            retained,
        } => {
            let request = Retire {
                user: user.clone(),
                keep_user: *keep_user,
                retained: retained.clone(),
            };
            let note = harm::of_session(ctl, client);
            retire(ctl, client, &request).inspect(|_| harm::print(note))
        }
    }
}

fn behind(ctl: &Ctl<'_>, limit: u16) -> anyhow::Result<ExitCode> {
    let limit = Some(limit.into());
    let queues: [Column<ClientView>; _] = [
        ("LONGEST QUEUE", |one| cell(&one.client_id)),
        ("STATE", state),
        ("QUEUED", |one| cell(&one.queued_messages)),
        ("BYTES", |one| cell(&one.queued_bytes)),
        ("OFFLINE FOR", offline_for),
    ];
    let subscribers: [Column<SlowSubscriber>; _] = [
        ("SLOWEST SUBSCRIBER", |one| cell(&one.client_id)),
        ("NODE", |one| cell(&one.node)),
        ("BYTES WAITING", |one| cell(&one.waiting_bytes)),
        ("IN FLIGHT", |one| cell(&one.in_flight)),
        ("ADDRESS", |one| cell(&one.address)),
    ];
    let behind = ctl.show(routes::behind(&BehindQuery { limit }), |behind: &Behind| {
        table_of(&behind.queues, queues) + "\n" + &table_of(&behind.subscribers, subscribers)
    })?;
    let Covers { shards, of, .. } = behind.covers;
    if shards < of {
        eprintln!("incomplete: only the queues of {shards} of {of} shards are included");
    }
    print_notes(&behind.notes);
    Ok(ExitCode::SUCCESS)
}

fn retire(ctl: &Ctl<'_>, client: &str, parts: &Retire) -> anyhow::Result<ExitCode> {
    let reply = ctl.ask_json(routes::retire(client, parts))?;
    if ctl.is_json() {
        return ctl.write_json(&reply.json).map(success);
    }
    let retired = reply.typed()?;
    ctl.write(&facts(&[
        ("user removed", cell(&retired.user)),
        ("session deleted", cell(&retired.session)),
        ("timers cancelled", retired.timers.to_string()),
        ("retained messages deleted", retired.retained.len().to_string()),
    ]))?;
    print_notes(&retired.notes);
    Ok(ExitCode::SUCCESS)
}

fn state(client: &ClientView) -> String {
    let state = if client.connected { "connected" } else { "offline" };
    if client.is_last_known {
        format!("last known: {state}")
    } else {
        state.to_owned()
    }
}

fn offline_for(client: &ClientView) -> String {
    let last = client.last_disconnect.as_ref().filter(|_| !client.connected);
    span(last.map(|last| last.ago_s))
}

pub(super) fn disconnect_text(last: &LastDisconnect) -> String {
    let code = last.reason_code.map(|code| format!(" (0x{code:02X})"));
    format!(
        "{} ago: {}{} [{}]",
        span(Some(last.ago_s)),
        cell(&last.text),
        code.unwrap_or_default(),
        cell(&last.reason)
    )
}

pub(super) fn list(ctl: &Ctl<'_>, flags: &ClientFlags) -> anyhow::Result<ExitCode> {
    let query = ClientQuery {
        filter: flags.filter.clone().unwrap_or_default(),
        user: flags.user.clone(),
        connected: (flags.connected || flags.offline).then_some(flags.connected),
        node: flags.node.clone(),
        address: flags.address.clone(),
        ..ClientQuery::default()
    };
    let mut listed = fetch_all(ctl, routes::clients(&query), flags.paging.limit)?;
    if flags.filter.is_some() || flags.user.is_some() || flags.address.is_some() {
        let search = RefusalQuery {
            filter: query.filter,
            user: query.user,
            address: query.address,
            ..RefusalQuery::default()
        };
        listed.refusals = refusals::recent(ctl, search);
    }
    let columns: [Column<ClientView>; _] = [
        ("CLIENT", |one| cell(&one.client_id)),
        ("STATE", state),
        ("NODE", |one| cell(&one.node)),
        ("USER", |one| cell(&one.user)),
        ("SUBSCRIPTIONS", |one| cell(&one.subscriptions)),
        ("QUEUED", |one| cell(&one.queued_messages)),
        ("BYTES", |one| cell(&one.queued_bytes)),
        ("EXPIRES IN", |one| span(one.expires_in_s)),
        ("ADDRESS", |one| cell(&one.address)),
    ];
    listed.print(ctl, columns)
}

fn show(ctl: &Ctl<'_>, client: &str) -> anyhow::Result<ExitCode> {
    let mut answer = ctl.answer(routes::client(client))?;
    let search = RefusalQuery {
        client: Some(client.to_owned()),
        ..RefusalQuery::default()
    };
    let refused = refusals::recent(ctl, search);
    let (story, story_section) = story::section(ctl, client);
    if answer.status == 404 {
        answer.body += &story_section;
        answer.body += &refusals::section(&refused)?;
    }
    let mut json: Value = parse(&success_body(answer)?)?;
    let detail: ClientDetail = typed(&json)?;
    if ctl.is_json() {
        json["refusals"] = refused.into();
        json["story"] = story;
        return ctl.write_json(&json).map(success);
    }
    let mut known = client_facts(&detail.session, detail.connection.as_ref());
    known.extend(detail.will.as_ref().map(|will| ("will", will_text(will))));
    known.extend(detail.certificate.into_iter().flat_map(certificate_facts));
    ctl.write(&facts(&known))?;
    let rows = detail
        .subscriptions
        .iter()
        .map(|one| [cell(&one.filter), cell(&one.qos), cell(&one.kept)]);
    ctl.write(&format!(
        "\n{}",
        table(["SUBSCRIPTION", "QOS", "PERSISTENT"], rows.collect())
    ))?;
    if !detail.queue.is_empty() {
        ctl.write(&format!("\n{}", queue_table(&detail.queue)))?;
    }
    ctl.write(&story_section)?;
    ctl.write(&refusals::section(&refused)?)?;
    print_notes(&detail.notes);
    Ok(ExitCode::SUCCESS)
}

/// Names and values that describe a client. `connection` is `None` while it is offline.
fn client_facts(session: &ClientView, connection: Option<&ConnectionView>) -> Vec<(&'static str, String)> {
    let queued = format!(
        "{} messages, {} bytes",
        cell(&session.queued_messages),
        cell(&session.queued_bytes)
    );
    let mut known = vec![
        ("client", cell(&session.client_id)),
        ("state", state(session)),
        ("node", cell(&session.node)),
        ("user", cell(&session.user)),
        ("epoch", cell(&session.epoch)),
        ("shard", cell(&session.shard)),
        ("queued", queued),
        ("expires in", span(session.expires_in_s)),
    ];
    let last = session.last_disconnect.as_ref();
    known.extend(last.map(|last| ("last disconnect", disconnect_text(last))));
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
    if let Some(traffic) = connection.and_then(|connection| connection.traffic.as_ref()) {
        let amount = |messages: u64, bytes: u64| format!("{messages} messages, {bytes} bytes");
        let ago = |seconds: u64| format!("{} ago", span(Some(seconds)));
        known.extend([
            (
                "from the client",
                amount(traffic.messages_received, traffic.bytes_received),
            ),
            ("to the client", amount(traffic.messages_sent, traffic.bytes_sent)),
            ("last packet", ago(traffic.last_packet_ago_s)),
            ("last publish", cell(&traffic.last_publish_ago_s.map(ago))),
        ]);
    }
    known
}

fn will_text(will: &WillView) -> String {
    let mut text = format!("{}: QoS {}, {} bytes", will.topic, will.qos, will.bytes);
    if will.retain {
        text += ", retained";
    }
    if will.delay_s > 0 {
        text += &format!(", delay {}", span(Some(will.delay_s)));
    }
    if will.grace_s > 0 {
        text += &format!(", grace {}", span(Some(will.grace_s)));
    }
    if will.due_in_s.is_some() {
        text += &format!(", due in {}", span(will.due_in_s));
    }
    text
}

fn certificate_facts(certificate: ClientCertificate) -> [(&'static str, String); 3] {
    let alternatives = [certificate.dns, certificate.emails, certificate.uris].concat();
    [
        ("certificate", cell(&certificate.common_names.join(", "))),
        ("alternative names", cell(&alternatives.join(", "))),
        ("fingerprint", cell(&certificate.fingerprint)),
    ]
}

fn queue(ctl: &Ctl<'_>, client: &str, limit: usize) -> anyhow::Result<ExitCode> {
    let query = QueueQuery {
        client: client.to_owned(),
        ..QueueQuery::default()
    };
    let columns: [Column<QueuedMessage>; _] = [
        ("DELIVERY", |one| cell(&one.id)),
        ("ID", |one| cell(&one.receipt_id)),
        ("PUBLISHER", |one| cell(&one.message.publisher)),
        ("TOPIC", |one| cell(&one.message.topic)),
        ("MESSAGE", |one| preview(&one.message)),
    ];
    fetch_all(ctl, routes::queue(&query), limit)?.print(ctl, columns)
}

fn queue_table(queue: &[QueuedView]) -> String {
    let columns: [Column<QueuedView>; _] = [
        ("DELIVERY", |one| cell(&one.sequence)),
        ("QOS", |one| cell(&one.qos)),
        ("STATE", |one| match (one.received, one.sent_before) {
            // QoS 2: the client has sent PUBREC.
            (true, _) => "received".to_owned(),
            (false, true) => "maybe sent".to_owned(),
            (false, false) => "queued".to_owned(),
        }),
        ("EXPIRES IN", |one| span(one.expires_in_s)),
        ("BYTES", |one| cell(&one.bytes)),
        ("TOPIC", |one| cell(&one.topic)),
        ("ID", |one| cell(&one.receipt_id)),
    ];
    table_of(queue, columns)
}
