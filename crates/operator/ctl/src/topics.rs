//! `flotilla ctl subscriptions`, `routes` and `explain`: where messages go.

use std::process::ExitCode;

use api::{
    AccessView, ExplainQuery, Explanation, RouteNode, RouteView, SubscriptionView, TopicQuery, routes,
};
use clap::Args;
use terminal::{cell, plain};

use super::arguments::{RouteFlags, SubscriptionFlags};
use super::columns::Column;
use super::list::fetch_all;
use super::{Ctl, success};

#[derive(Debug, Args)]
pub(crate) struct ExplainFlags {
    /// Topic of the message.
    topic: String,
    /// QoS of the message.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(0..=2))]
    qos: u8,
    /// Also check whether this client may publish the message, and which access rule decides.
    #[arg(long, value_name = "ID", conflicts_with = "user")]
    client: Option<String>,
    /// Also check whether this user may publish the message.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
}

pub(super) fn subscriptions(ctl: &Ctl<'_>, flags: &SubscriptionFlags) -> anyhow::Result<ExitCode> {
    let query = TopicQuery {
        filter: flags.filter.clone().unwrap_or_default(),
        client: flags.client.clone().unwrap_or_default(),
        ..TopicQuery::default()
    };
    let columns: [Column<SubscriptionView>; _] = [
        ("CLIENT", |one| cell(&one.client_id)),
        ("FILTER", |one| cell(&one.filter)),
        ("QOS", |one| cell(&one.qos)),
        ("PERSISTENT", |one| cell(&one.kept)),
        ("NODE", |one| cell(&one.node)),
    ];
    fetch_all(ctl, routes::subscriptions(&query), flags.paging.limit)?.print(ctl, columns)
}

pub(super) fn routes(ctl: &Ctl<'_>, flags: &RouteFlags) -> anyhow::Result<ExitCode> {
    let query = TopicQuery {
        filter: flags.filter.clone().unwrap_or_default(),
        ..TopicQuery::default()
    };
    let columns: [Column<RouteView>; _] = [
        ("FILTER", |one| cell(&one.filter)),
        ("NODES", |one| {
            let node = |node: &RouteNode| cell(&node.name) + if node.qos_0_only { "(QoS 0)" } else { "" };
            cell(&Vec::from_iter(one.nodes.iter().map(node)).join(","))
        }),
        ("SHARDS", |one| {
            cell(&Vec::from_iter(one.shards.iter().map(u32::to_string)).join(","))
        }),
        ("LOCAL", |one| cell(&one.connections_here)),
        ("MEMBERS", |one| cell(&one.members)),
        ("PATTERN", |one| cell(&one.pattern)),
    ];
    fetch_all(ctl, routes::routes(&query), flags.paging.limit)?.print(ctl, columns)
}

pub(super) fn explain(ctl: &Ctl<'_>, flags: &ExplainFlags) -> anyhow::Result<ExitCode> {
    let reply = ctl.ask_json(routes::explain(&ExplainQuery {
        topic: flags.topic.clone(),
        qos: flags.qos,
        client: flags.client.clone(),
        user: flags.user.clone(),
    }))?;
    if ctl.is_json() {
        return ctl.write_json(&reply.json).map(success);
    }
    let explained = reply.typed()?;
    if let Some(problem) = &explained.problem {
        anyhow::bail!("{problem}");
    }
    let mut lines = Vec::from_iter(explained.access.as_ref().map(access_line));
    if !explained.matched {
        lines.push("no subscription matches the topic".to_owned());
    }
    lines.extend(destination_lines(&explained));
    ctl.write(&(lines.join("\n") + "\n")).map(success)
}

/// The decision of the access rules on publishing a message.
fn access_line(access: &AccessView) -> String {
    let verdict = if access.allowed { "allowed" } else { "not allowed" };
    let caveat = if access.exact {
        ""
    } else {
        " (judged by the user name only: certificate, token and address are unknown)"
    };
    format!("{verdict}: {}{caveat}", cell(&access.reason))
}

/// One line for each destination of a message.
fn destination_lines(explained: &Explanation) -> Vec<String> {
    let mut lines = Vec::new();
    let here = &explained.here;
    if here.count > 0 {
        lines.push(format!(
            "directly to {} connections of {}: {}",
            cell(&here.count),
            cell(&explained.node),
            joined(here.items.iter().map(|one| cell(&one.client_id)))
        ));
    }
    for node in &explained.nodes {
        let name = cell(&node.name);
        lines.push(if node.skipped {
            format!("not to {name}: its sessions receive it through their shards")
        } else {
            format!("to {name}, for its connections")
        });
    }
    for shard in &explained.shards {
        let number = cell(&shard.shard);
        lines.push(if shard.skipped {
            format!("not to shard {number}: QoS 0 messages are not queued")
        } else {
            format!(
                "to shard {number}, for {} sessions: {}",
                cell(&shard.sessions),
                joined(shard.items.iter().map(|client| plain(client)))
            )
        });
    }
    for group in &explained.groups {
        let mut members = joined(group.members.iter().map(|one| cell(&one.client_id)));
        if members.is_empty() {
            members += "no member yet";
        }
        let way = if group.is_stored {
            "; it waits in the backlog"
        } else {
            ""
        };
        lines.push(format!(
            "to one member of {} ({}): {members}{way}",
            cell(&group.filter),
            cell(&group.strategy)
        ));
    }
    for stream in &explained.streams {
        lines.push(format!("to the stream {}", cell(stream)));
    }
    for integration in &explained.integrations {
        lines.push(format!("to the integration {}", cell(integration)));
    }
    lines
}

fn joined(names: impl Iterator<Item = String>) -> String {
    names.collect::<Vec<_>>().join(", ")
}
