//! Commands of `flotilla ctl` that show one object, such as the cluster overview, a node, a client
//! or the configuration.

use std::process::ExitCode;

use serde_json::{Value, json};

use super::http::escaped;
use super::table::{cell, facts, items, plain, span, table};
use super::{Ctl, exit_code, refusals, success_body};

pub(super) fn overview(ctl: &Ctl<'_>) -> anyhow::Result<ExitCode> {
    let overview = ctl.get("/api/v1/overview")?;
    if ctl.is_json() {
        ctl.write_json(&overview)?;
    } else if overview["node"]["membership"] != "left" {
        let (node, totals) = (&overview["node"], &overview["totals"]);
        let rows = items(&overview, "nodes").iter().map(|one| {
            let figure = |key: &str| {
                if one["answered"] == true {
                    cell(one, key)
                } else {
                    "?".to_owned()
                }
            };
            [
                cell(one, "name"),
                figure("connections"),
                figure("messages_received"),
                figure("messages_sent"),
                figure("messages_dropped"),
                if one["answered"] == true {
                    span(&one["uptime_s"])
                } else {
                    "?".to_owned()
                },
                cell(one, "dashboard_url"),
            ]
        });
        let head = [
            "NODE",
            "CONNECTIONS",
            "RECEIVED",
            "SENT",
            "DROPPED",
            "UP FOR",
            "DASHBOARD",
        ];
        ctl.write(&format!(
            "{} is {}, Flotilla {}\n{} sessions, {} subscriptions, {} queued messages, {} retained messages\n\n{}",
            cell(node, "name"),
            state_name(node),
            cell(node, "version"),
            cell(totals, "sessions"),
            subscription_total(&overview),
            cell(totals, "queued_messages"),
            cell(totals, "retained_messages"),
            table(head, rows.collect())
        ))?;
    }
    if !ctl.is_json() {
        for alarm in items(&overview, "alarms") {
            let [severity, title, text] = ["severity", "title", "text"].map(|key| cell(alarm, key));
            ctl.write(&format!("\n{severity}: {title}\n  {text}\n"))?;
            if let Some(path) = alarm["runbook_url"].as_str() {
                ctl.write(&format!("  runbook: {}{}\n", ctl.endpoint, plain(path)))?;
            }
        }
    }
    let mut alarms = items(&overview, "alarms").iter();
    Ok(exit_code(!alarms.any(|alarm| alarm["severity"] == "critical")))
}

/// The number of subscriptions. It is a lower bound if a node did not report its own.
fn subscription_total(overview: &Value) -> String {
    let total = cell(&overview["totals"], "subscriptions");
    match items(overview, "nodes")
        .iter()
        .any(|node| node["subscriptions"].is_null())
    {
        true => format!("at least {total}"),
        false => total,
    }
}

pub(super) fn node(ctl: &Ctl<'_>) -> anyhow::Result<ExitCode> {
    let node = ctl.get("/api/v1/node")?;
    if ctl.is_json() {
        return ctl.write_json(&node);
    }
    let rows = items(&node, "listeners")
        .iter()
        .map(|one| ["name", "protocol", "address"].map(|key| cell(one, key)));
    let facts = facts(&[
        ("name", cell(&node, "name")),
        ("id", cell(&node, "node_id")),
        ("state", state(&node)),
        (
            "version",
            format!("{} ({})", cell(&node, "version"), cell(&node, "commit")),
        ),
        ("up for", span(&node["uptime_s"])),
    ]);
    ctl.write(&format!(
        "{facts}\n{}",
        table(["LISTENER", "PROTOCOL", "ADDRESS"], rows.collect())
    ))
}

/// Triggers a reload, and prints the changed files and keys.
pub(super) fn reload(ctl: &Ctl<'_>) -> anyhow::Result<ExitCode> {
    let reloaded: Value = serde_json::from_str(&ctl.ask("POST", "/api/v1/config/reload")?)?;
    if ctl.is_json() {
        return ctl.write_json(&reloaded);
    }
    let lines = |key: &str, words: &str| -> String {
        let list = reloaded[key].as_array().map_or(&[][..], Vec::as_slice);
        list.iter()
            .map(|one| format!("{words}: {}\n", plain(one.as_str().unwrap_or_default())))
            .collect()
    };
    let text = lines("changed", "applied") + &lines("needs_restart", "requires a restart");
    ctl.write(if text.is_empty() { "no changes\n" } else { &text })
}

/// Leaving the cluster takes precedence over the drain that is part of it.
fn state_name(node: &Value) -> String {
    match node["membership"].as_str() {
        Some(name @ ("leaving" | "left")) => name.to_owned(),
        _ => cell(node, "state"),
    }
}

/// The state of a node. During a drain, with the number of clients that are still connected.
fn state(node: &Value) -> String {
    match node["drain"]["remaining_connections"].as_u64() {
        _ if node["membership"] == "left" => "left the cluster for good: stop this node".to_owned(),
        Some(left) => format!("{}, {left} connections left", state_name(node)),
        None => state_name(node),
    }
}

pub(super) fn client(ctl: &Ctl<'_>, client: &str) -> anyhow::Result<ExitCode> {
    let path = format!("/api/v1/clients/{}", escaped(client));
    let mut answer = ctl.answer(&ctl.request("GET", &path))?;
    let refused = refusals::recent(ctl, &[("client", Some(client))]);
    if answer.status == 404 {
        answer.body += &refusals::section(&refused);
    }
    let mut detail: Value = serde_json::from_str(&success_body(answer)?)?;
    if ctl.is_json() {
        if let Some(fields) = detail.as_object_mut() {
            fields.insert("refusals".to_owned(), refused.into());
        }
        return ctl.write_json(&detail);
    }
    ctl.write(&facts(&client_facts(&detail["session"], &detail["connection"])))?;
    let rows = items(&detail, "subscriptions")
        .iter()
        .map(|one| ["filter", "qos", "kept"].map(|key| cell(one, key)));
    ctl.write(&format!(
        "\n{}",
        table(["SUBSCRIPTION", "QOS", "PERSISTENT"], rows.collect())
    ))?;
    let queue = items(&detail, "queue");
    if !queue.is_empty() {
        let rows = queue.iter().map(queue_row).collect();
        let head = ["DELIVERY", "QOS", "STATE", "EXPIRES IN", "BYTES", "TOPIC"];
        ctl.write(&format!("\n{}", table(head, rows)))?;
    }
    ctl.write(&refusals::section(&refused))?;
    print_notes(&detail);
    Ok(ExitCode::SUCCESS)
}

/// Names and values that describe a client. `connection` is null while it is offline.
fn client_facts(session: &Value, connection: &Value) -> Vec<(&'static str, String)> {
    let state = match session["connected"] == true {
        true => "connected",
        false => "offline",
    };
    let queued = format!(
        "{} messages, {} bytes",
        cell(session, "queued_messages"),
        cell(session, "queued_bytes")
    );
    let mut known = vec![
        ("client", cell(session, "client_id")),
        ("state", state.to_owned()),
        ("node", cell(session, "node")),
        ("user", cell(session, "user")),
        ("epoch", cell(session, "epoch")),
        ("shard", cell(session, "shard")),
        ("queued", queued),
        ("expires in", span(&session["expires_in_s"])),
    ];
    if !connection.is_null() {
        known.extend([
            ("address", cell(connection, "address")),
            ("listener", cell(connection, "listener")),
            ("protocol", cell(connection, "protocol")),
            ("keep alive", format!("{}s", cell(connection, "keep_alive_s"))),
            ("connected for", span(&connection["connected_for_s"])),
            ("persistent", cell(connection, "persistent")),
            ("in flight", cell(connection, "in_flight")),
        ]);
    }
    known
}

fn queue_row(message: &Value) -> [String; 6] {
    let state = match (message["received"] == true, message["sent_before"] == true) {
        // QoS 2: the client has sent PUBREC.
        (true, _) => "received",
        (false, true) => "maybe sent",
        (false, false) => "queued",
    };
    [
        cell(message, "sequence"),
        cell(message, "qos"),
        state.to_owned(),
        span(&message["expires_in_s"]),
        cell(message, "bytes"),
        cell(message, "topic"),
    ]
}

/// Prints the notes of a response on standard error, so that scripts can count the lines of the
/// table.
pub(super) fn print_notes(answer: &Value) {
    for note in items(answer, "notes").iter().filter_map(Value::as_str) {
        eprintln!("{}", plain(note));
    }
}

pub(super) fn explain(
    ctl: &Ctl<'_>,
    topic: &str,
    qos: u8,
    who: &[(&str, &Option<String>)],
) -> anyhow::Result<ExitCode> {
    let mut path = format!("/api/v1/explain?topic={}&qos={qos}", escaped(topic));
    for (name, value) in who {
        if let Some(value) = value {
            path += &format!("&{name}={}", escaped(value));
        }
    }
    let explained = ctl.get(&path)?;
    if ctl.is_json() {
        return ctl.write_json(&explained);
    }
    if let Some(problem) = explained["problem"].as_str() {
        anyhow::bail!("{problem}");
    }
    let mut lines = Vec::new();
    let access = &explained["access"];
    if access.is_object() {
        lines.push(access_line(access));
    }
    if explained["matched"] != true {
        lines.push("no subscription matches the topic".to_owned());
    }
    lines.extend(destination_lines(&explained));
    ctl.write(&(lines.join("\n") + "\n"))
}

/// The decision of the access rules on publishing a message.
fn access_line(access: &Value) -> String {
    let verdict = match access["allowed"] == true {
        true => "allowed",
        false => "not allowed",
    };
    let caveat = match access["exact"] == true {
        true => "",
        false => " (judged by the user name only: certificate, token and address are unknown)",
    };
    format!("{verdict}: {}{caveat}", cell(access, "reason"))
}

/// One line for each connection, node, shard and shared subscription that would receive a message.
fn destination_lines(explained: &Value) -> Vec<String> {
    let client_ids = |list: &[Value]| {
        let names: Vec<String> = list.iter().map(|one| cell(one, "client_id")).collect();
        names.join(", ")
    };
    let mut lines = Vec::new();
    let here = &explained["here"];
    if here["count"].as_u64() > Some(0) {
        lines.push(format!(
            "directly to {} connections of {}: {}",
            cell(here, "count"),
            cell(explained, "node"),
            client_ids(items(here, "items"))
        ));
    }
    for node in items(explained, "nodes") {
        let name = cell(node, "name");
        lines.push(match node["skipped"] == true {
            true => format!("not to {name}: its sessions receive it through their shards"),
            false => format!("to {name}, for its connections"),
        });
    }
    for shard in items(explained, "shards") {
        let number = cell(shard, "shard");
        let sessions = items(shard, "items").iter().filter_map(Value::as_str);
        let sessions: Vec<String> = sessions.map(plain).collect();
        lines.push(match shard["skipped"] == true {
            true => format!("not to shard {number}: QoS 0 messages are not queued"),
            false => format!(
                "to shard {number}, for {} sessions: {}",
                cell(shard, "sessions"),
                sessions.join(", ")
            ),
        });
    }
    for group in items(explained, "groups") {
        lines.push(format!(
            "to one member of {} ({}): {}",
            cell(group, "filter"),
            cell(group, "strategy"),
            client_ids(items(group, "members"))
        ));
    }
    lines
}

pub(super) fn retained(ctl: &Ctl<'_>, topic: &str) -> anyhow::Result<ExitCode> {
    let message = ctl.get(&format!("/api/v1/retained/message?topic={}", escaped(topic)))?;
    if ctl.is_json() {
        return ctl.write_json(&message);
    }
    let text = message["payload"].as_str().unwrap_or("");
    if message["encoding"] != "utf8" {
        eprintln!("binary payload, encoded as base64:");
    }
    ctl.write(&format!("{text}\n"))
}

pub(super) fn log(ctl: &Ctl<'_>, level: Option<&str>) -> anyhow::Result<ExitCode> {
    let Some(level) = level else {
        let log = ctl.get("/api/v1/log")?;
        return match ctl.is_json() {
            true => ctl.write_json(&log),
            false => ctl.write(&format!("{}\n", cell(&log, "level"))),
        };
    };
    let mut request = ctl.request("PUT", "/api/v1/log");
    request.body = Some(json!({"level": level}).to_string());
    success_body(ctl.answer(&request)?)?;
    ctl.done()
}

pub(super) fn config(ctl: &Ctl<'_>, set: bool) -> anyhow::Result<ExitCode> {
    let config = ctl.get("/api/v1/config")?;
    let wanted = |one: &&Value| !set || one["origin"] != "default";
    let wanted: Vec<&Value> = items(&config, "items").iter().filter(wanted).collect();
    if ctl.is_json() {
        return ctl.write_json(&json!({ "items": wanted }));
    }
    let rows = wanted.into_iter().map(|one| {
        let key = format!("{}.{}", cell(one, "section"), cell(one, "key"));
        [key, cell(one, "value"), cell(one, "origin")]
    });
    ctl.write(&table(["KEY", "VALUE", "SOURCE"], rows.collect()))
}

pub(super) fn certificates(ctl: &Ctl<'_>) -> anyhow::Result<ExitCode> {
    let certificates = ctl.get("/api/v1/certificates")?;
    let known = items(&certificates, "items");
    if ctl.is_json() {
        ctl.write_json(&certificates)?;
    } else {
        let rows = known.iter().map(|one| {
            let ends = match &one["problem"] {
                Value::String(problem) => plain(problem),
                _ => span(&one["expires_in_s"]),
            };
            [
                cell(one, "used_by"),
                cell(one, "subject"),
                ends,
                cell(one, "file"),
            ]
        });
        ctl.write(&table(
            ["USED BY", "SUBJECT", "EXPIRES IN", "FILE"],
            rows.collect(),
        ))?;
    }
    let bad = |one: &Value| !one["problem"].is_null() || one["expires_in_s"].as_i64() < Some(0);
    Ok(exit_code(!known.iter().any(bad)))
}
