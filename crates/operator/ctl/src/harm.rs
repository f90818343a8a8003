//! Says how many clients a change locks out, and how many messages it deletes.
//!
//! Each function counts before the change, and returns a note for [`change`]. A count that fails
//! gives no note, and does not hold the change up.

use std::process::ExitCode;

use api::{Call, ClientQuery, LIMIT_MAX, ProposedRules, StreamKind, StreamsQuery, routes};

use super::Ctl;
use super::users::is_login_required;

/// Sends a change, and prints the note if it has succeeded.
pub(super) fn change(ctl: &Ctl<'_>, note: Option<String>, call: Call) -> anyhow::Result<ExitCode> {
    ctl.change(call).inspect(|_| print(note))
}

pub(super) fn print(note: Option<String>) {
    if let Some(note) = note {
        eprintln!("{note}");
    }
}

/// Counts the connected clients of a user or an address. With neither, it counts all.
pub(super) fn connected(ctl: &Ctl<'_>, user: Option<&str>, address: Option<&str>) -> Option<String> {
    let query = ClientQuery {
        user: user.map(str::to_owned),
        address: address.map(str::to_owned),
        connected: Some(true),
        limit: Some(LIMIT_MAX),
        ..ClientQuery::default()
    };
    let page = ctl.ask(routes::clients(&query)).ok()?;
    affected(page.items.len() as u64, page.next.map_or("", |_| " or more"))
}

/// The note about connected clients, unless there are none.
fn affected(count: u64, more: &str) -> Option<String> {
    (count > 0).then(|| format!("connected clients that this affects: {count}{more}"))
}

/// Counts the connection of a client id.
pub(super) fn of_client(ctl: &Ctl<'_>, client: &str) -> Option<String> {
    let is_connected = ctl.ask(routes::client(client)).ok()?.session.connected;
    affected(is_connected.into(), "")
}

/// Counts the clients that a new password affects: all for the first one, which ends anonymous access.
pub(super) fn of_password(ctl: &Ctl<'_>, user: &str) -> Option<String> {
    connected(ctl, is_login_required(ctl).ok()?.then_some(user), None)
}

/// Counts the connected clients of a tenant. The request also prints the node's warnings about it.
pub(super) fn of_tenant(ctl: &Ctl<'_>, name: &str) -> Option<String> {
    affected(ctl.ask(routes::tenant(name)).ok()?.connections, "")
}

/// Counts the sessions that lose rights under these rules.
pub(super) fn of_rules(ctl: &Ctl<'_>, lines: &[String]) -> Option<String> {
    let items = Some(lines.to_vec());
    let preview = ctl.ask(routes::preview_rules(&ProposedRules { items })).ok()?;
    let (losing, checked) = (preview.sessions.losing, preview.sessions.checked);
    let forbidden = preview.subscriptions;
    (losing > 0).then(|| {
        format!("sessions that lose rights: {losing} of {checked}, forbidden subscriptions: {forbidden}")
    })
}

/// Estimates the messages of a stream or group that exceed this size or age in seconds.
/// A size of 0 stands for its deletion.
pub(super) fn of_stream(ctl: &Ctl<'_>, name: &str, bytes_max: u64, age: Option<u64>) -> Option<String> {
    let query = StreamsQuery {
        name: Some(name.to_owned()),
        ..StreamsQuery::default()
    };
    let stream = ctl.ask(routes::streams(&query)).ok()?.streams.pop()?;
    let stored = stream.messages + stream.dead_letters;
    let share = stream.bytes.saturating_sub(bytes_max) as f64 / stream.bytes.max(1) as f64;
    let deleted = (stored as f64 * share).ceil() as u64;
    // Unfinished messages go last.
    let unfinished = (deleted + stream.backlog).saturating_sub(stored);
    let about = if bytes_max > 0 { "about " } else { "" };
    let loss = format!("{about}{deleted} of {stored}, unfinished: {unfinished}");
    let kept_for = match stream.kind {
        StreamKind::Group => stream.keep_for_seconds,
        StreamKind::Stream if age == Some(0) || age == Some(stream.keep_for_seconds) => 0,
        StreamKind::Stream => stream.oldest_age_seconds.unwrap_or(0),
    };
    let finished = stream.messages.saturating_sub(stream.backlog);
    let is_shorter = finished > 0 && age.is_some_and(|age| age < kept_for);
    let by_size = (deleted > 0).then(|| format!("messages that this deletes: {loss}"));
    let by_age = is_shorter.then(|| format!("messages that this deletes by age: up to {finished}"));
    by_size.into_iter().chain(by_age).reduce(|a, b| a + "\n" + &b)
}

/// Counts the queued messages of a session.
pub(super) fn of_session(ctl: &Ctl<'_>, client: &str) -> Option<String> {
    let queued = ctl.ask(routes::client(client)).ok()?.session.queued_messages;
    (queued > 0).then(|| format!("queued messages that this deletes: {queued}"))
}
