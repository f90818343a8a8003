//! List commands of `flotilla ctl`. Fetches all pages and prints them as one table.

use std::process::ExitCode;

use serde_json::{Value, json};

use super::arguments::{ClientFlags, RetainedFlags, RouteFlags, SubscriptionFlags};
use super::http::query_string;
use super::table::{cell, items, plain, span, table};
use super::{Ctl, refusals};

/// Largest page that the API returns.
const PAGE: usize = 1000;

/// The items of all pages, with the information on the whole list.
pub(super) struct Listed {
    items: Vec<Value>,
    /// Whether the list has more items than the limit.
    more: bool,
    covers: Value,
    notes: Vec<String>,
    /// Refusals that match a search for clients.
    refusals: Vec<Value>,
}

pub(super) fn fetch_all(
    ctl: &Ctl<'_>,
    path: &str,
    query: &[(&str, Option<&str>)],
    limit: usize,
) -> anyhow::Result<Listed> {
    let limit = if limit == 0 { usize::MAX } else { limit };
    let mut listed = Listed {
        items: Vec::new(),
        more: false,
        covers: Value::Null,
        notes: Vec::new(),
        refusals: Vec::new(),
    };
    let mut after: Option<String> = None;
    loop {
        let wanted = (limit - listed.items.len()).min(PAGE).to_string();
        let paging = [("limit", Some(wanted.as_str())), ("after", after.as_deref())];
        let parameters = query_string(&[query, &paging].concat());
        let mut page = ctl.get(&format!("/api/v1/{path}?{parameters}"))?;
        if let Value::Array(found) = page["items"].take() {
            listed.items.extend(found);
        }
        listed.covers = page["covers"].take();
        for note in items(&page, "notes").iter().filter_map(Value::as_str) {
            if !listed.notes.iter().any(|known| known == note) {
                listed.notes.push(note.to_owned());
            }
        }
        after = page["next"].as_str().map(str::to_owned);
        if after.is_none() || listed.items.len() >= limit {
            listed.more = after.is_some();
            return Ok(listed);
        }
    }
}

impl Listed {
    pub(super) fn print<const COLUMNS: usize>(
        self,
        ctl: &Ctl<'_>,
        head: [&str; COLUMNS],
        row: impl Fn(&Value) -> [String; COLUMNS],
    ) -> anyhow::Result<ExitCode> {
        if ctl.is_json() {
            let Self {
                items,
                more,
                covers,
                notes,
                refusals,
            } = self;
            let mut list = json!({"items": items, "more": more, "covers": covers, "notes": notes});
            if !refusals.is_empty() {
                list["refusals"] = refusals.into();
            }
            return ctl.write_json(&list);
        }
        ctl.write(&table(head, self.items.iter().map(row).collect()))?;
        // On standard error, so that scripts can count the lines of the table.
        let number = |key: &str| self.covers[key].as_u64();
        if let (Some(held), Some(all)) = (number("shards"), number("of"))
            && held < all
        {
            eprintln!(
                "incomplete: only {held} of {all} shards are included, since no node with a \
                 replica of the others responded"
            );
        }
        for note in self.notes {
            eprintln!("{}", plain(&note));
        }
        if self.more {
            eprintln!("list shortened: use --limit 0 to show all");
        }
        eprint!("{}", refusals::section(&self.refusals));
        Ok(ExitCode::SUCCESS)
    }
}

pub(super) fn clients(ctl: &Ctl<'_>, flags: &ClientFlags) -> anyhow::Result<ExitCode> {
    let connected = match (flags.connected, flags.offline) {
        (true, _) => Some("true"),
        (false, true) => Some("false"),
        (false, false) => None,
    };
    let search = [
        ("filter", flags.filter.as_deref()),
        ("user", flags.user.as_deref()),
    ];
    let state = [("connected", connected), ("node", flags.node.as_deref())];
    let mut listed = fetch_all(ctl, "clients", &[search, state].concat(), flags.paging.limit)?;
    if flags.filter.is_some() || flags.user.is_some() {
        listed.refusals = refusals::recent(ctl, &search);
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
    listed.print(ctl, head, |one| {
        [
            cell(one, "client_id"),
            if one["connected"] == true {
                "connected"
            } else {
                "offline"
            }
            .to_owned(),
            cell(one, "node"),
            cell(one, "user"),
            cell(one, "subscriptions"),
            cell(one, "queued_messages"),
            cell(one, "queued_bytes"),
            span(&one["expires_in_s"]),
            cell(one, "address"),
        ]
    })
}

pub(super) fn subscriptions(ctl: &Ctl<'_>, flags: &SubscriptionFlags) -> anyhow::Result<ExitCode> {
    let query = [
        ("filter", flags.filter.as_deref()),
        ("client", flags.client.as_deref()),
    ];
    fetch_all(ctl, "subscriptions", &query, flags.paging.limit)?.print(
        ctl,
        ["CLIENT", "FILTER", "QOS", "PERSISTENT", "NODE"],
        |one| {
            [
                cell(one, "client_id"),
                cell(one, "filter"),
                cell(one, "qos"),
                cell(one, "kept"),
                cell(one, "node"),
            ]
        },
    )
}

pub(super) fn routes(ctl: &Ctl<'_>, flags: &RouteFlags) -> anyhow::Result<ExitCode> {
    let head = ["FILTER", "NODES", "SHARDS", "LOCAL", "MEMBERS"];
    let query = [("filter", flags.filter.as_deref())];
    fetch_all(ctl, "routes", &query, flags.paging.limit)?.print(ctl, head, |one| {
        let node = |node: &Value| {
            let only = if node["qos_0_only"] == true { "(QoS 0)" } else { "" };
            cell(node, "name") + only
        };
        let nodes: Vec<String> = items(one, "nodes").iter().map(node).collect();
        let shards: Vec<String> = items(one, "shards").iter().map(Value::to_string).collect();
        let joined = |parts: Vec<String>| {
            if parts.is_empty() {
                "-".to_owned()
            } else {
                parts.join(",")
            }
        };
        [
            cell(one, "filter"),
            joined(nodes),
            joined(shards),
            cell(one, "connections_here"),
            cell(one, "members"),
        ]
    })
}

pub(super) fn retained(ctl: &Ctl<'_>, flags: &RetainedFlags) -> anyhow::Result<ExitCode> {
    let head = ["TOPIC", "QOS", "BYTES", "EXPIRES IN", "PUBLISHER", "MESSAGE"];
    let query = [("filter", flags.filter.as_deref().or(Some("#")))];
    fetch_all(ctl, "retained", &query, flags.paging.limit)?.print(ctl, head, |one| {
        let text = match one["encoding"].as_str() {
            Some("utf8") => cell(one, "payload"),
            _ => "(binary)".to_owned(),
        };
        let mut message: String = text.chars().take(60).collect();
        if message.len() < text.len() || one["truncated"] == true {
            message.push('…');
        }
        let ends = span(&one["expires_in_s"]);
        [
            cell(one, "topic"),
            cell(one, "qos"),
            cell(one, "bytes"),
            ends,
            cell(one, "publisher"),
            message,
        ]
    })
}
