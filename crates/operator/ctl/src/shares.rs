//! `flotilla ctl shares`: the groups of shared subscriptions that have a backlog.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::process::ExitCode;

use api::{Rewind, StreamDeclaration, StreamKind, StreamView, TopicQuery, routes};
use clap::Subcommand;
use terminal::{cell, facts, span, table};

use super::Ctl;
use super::arguments::Noun;
use super::columns::Column;
use super::dead_letters::{self, DeadLettersCommand};
use super::list::fetch_all;
use super::search::{self, SearchFlags};
use super::streams::{self, GroupName, StorageFlags, StreamFlags};
use super::streams::{rate, storage_facts, timestamp, total, whole_seconds};

#[derive(Debug, Subcommand)]
pub(crate) enum SharesCommand {
    /// List groups, sorted by name.
    List(StreamFlags),
    /// Show one group: backlog, rates, settings, and its members, with the oldest unfinished
    /// message first.
    Show(GroupName),
    /// List or search the stored messages, newest first. Finished ones stay only for `keep_for`.
    #[command(visible_alias = "search")]
    Messages {
        #[command(flatten)]
        group: GroupName,
        #[command(flatten)]
        search: SearchFlags,
    },
    /// Create a group that collects messages without any member, or change a group. An existing
    /// group keeps its backlog and the settings that are omitted.
    Declare {
        #[command(flatten)]
        group: GroupName,
        /// Keep finished messages up to this age, such as `1d`, for `rewind`. Unfinished ones never
        /// go by age. Default: `0s`.
        #[arg(long, value_name = "TIME", value_parser = whole_seconds, allow_hyphen_values = true)]
        keep_for: Option<u64>,
        /// Failed deliveries after which a message becomes a dead letter, from 3 to 1000. Default:
        /// 20.
        #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(3..=1000))]
        deliveries_max: Option<u32>,
        /// Give stored QoS 0 messages with QoS 1 to members that have subscribed with QoS 1 or 2.
        /// Default: `true`, unless the group was declared before all nodes ran version 0.3.0.
        #[arg(long, value_name = "BOOL")]
        raise_qos_0: Option<bool>,
        /// The most unacknowledged messages of each member, for jobs that take long. Default: 0,
        /// which leaves it to the client's own window.
        #[arg(long, value_name = "COUNT")]
        in_flight_max: Option<u16>,
        #[command(flatten)]
        storage: StorageFlags,
    },
    /// Delete a group with its backlog and dead letters. This cannot be undone. If it has
    /// persistent members, it starts again, empty and undeclared.
    Delete(GroupName),
    /// Let a group get its messages from a time on again, which needs `declare --keep-for`. Or skip
    /// its backlog.
    Rewind {
        #[command(flatten)]
        group: GroupName,
        #[command(flatten)]
        flags: RewindFlags,
    },
    /// List, show, requeue and discard the messages that a member has refused, or that have failed too often.
    DeadLetters {
        #[command(subcommand)]
        command: DeadLettersCommand<GroupName>,
    },
}

pub(super) fn run(ctl: &Ctl<'_>, noun: &Noun<StreamFlags, SharesCommand>) -> anyhow::Result<ExitCode> {
    let Some(command) = noun.command() else {
        return list(ctl, &noun.flags);
    };
    match command {
        SharesCommand::List(flags) => list(ctl, flags),
        SharesCommand::Show(group) => streams::show(ctl, &group.name, |group| {
            Ok(format!("{}\n{}", details(group), members(ctl, group)?))
        }),
        SharesCommand::Messages { group, search } => search::messages(ctl, &group.name, search),
        SharesCommand::Declare {
            group,
            keep_for,
            deliveries_max,
            raise_qos_0,
            in_flight_max,
            storage,
        } => {
            let declaration = StreamDeclaration {
                deliveries_max: *deliveries_max,
                raise_qos_0: *raise_qos_0,
                in_flight_max: in_flight_max.map(u32::from),
                ..storage.declaration(&group.name, *keep_for)
            };
            streams::declare(ctl, &declaration)
        }
        SharesCommand::Delete(group) => streams::delete(ctl, &group.name),
        SharesCommand::Rewind { group, flags } => rewind(ctl, &group.name, flags),
        SharesCommand::DeadLetters { command } => dead_letters::run(ctl, command),
    }
}

fn list(ctl: &Ctl<'_>, flags: &StreamFlags) -> anyhow::Result<ExitCode> {
    let columns: [Column<StreamView>; _] = [
        ("GROUP", |one| cell(&one.name)),
        ("BACKLOG", |one| cell(&one.backlog)),
        ("OLDEST", |one| span(one.oldest_age_seconds)),
        ("IN/S", |one| rate(one.appended_per_second)),
        ("OUT/S", |one| rate(one.finished_per_second)),
        ("CONNECTED", |one| cell(&one.members.len())),
        ("DEAD LETTERS", |one| cell(&one.dead_letters)),
        ("DECLARED", |one| cell(&one.is_declared)),
    ];
    streams::list(ctl, StreamKind::Group, flags, columns)
}

fn details(group: &StreamView) -> String {
    let mut known = vec![
        ("group", cell(&group.name)),
        ("declared", cell(&group.is_declared)),
        ("backlog", cell(&group.backlog)),
        ("oldest", span(group.oldest_age_seconds)),
        ("dead letters", cell(&group.dead_letters)),
        ("appended", total(group.appended_total, group.appended_per_second)),
        ("finished", total(group.finished_total, group.finished_per_second)),
    ];
    known.extend(storage_facts(group));
    known.push(("deliveries max", cell(&group.deliveries_max)));
    known.push(("raise QoS 0", cell(&group.raise_qos_0)));
    let in_flight_max = match group.in_flight_max {
        0 => "no limit".to_owned(),
        count => cell(&count),
    };
    known.push(("in flight max", in_flight_max));
    known.extend(streams::difference_facts(group));
    known.extend(group.suggestion.iter().map(|text| ("suggestion", cell(text))));
    facts(&known)
}

/// The table of a group's members. The partitions know only those that are connected.
fn members(ctl: &Ctl<'_>, group: &StreamView) -> anyhow::Result<String> {
    let query = TopicQuery {
        filter: group.name.clone(),
        ..TopicQuery::default()
    };
    let subscriptions = fetch_all(ctl, routes::subscriptions(&query), 0)?.typed(ctl)?;
    let subscribed = subscriptions.iter().filter(|one| one.filter == group.name);
    let mut members: BTreeMap<_, _> = subscribed.map(|one| (&one.client_id, None)).collect();
    members.extend(group.members.iter().map(|one| (&one.client_id, Some(one))));
    let mut members = Vec::from_iter(members);
    members.sort_by_key(|(_, member)| Reverse(member.map(|member| member.oldest_unfinished_seconds)));
    let rows = members.into_iter().map(|(client, member)| {
        let state = member.map_or("offline", |_| "connected");
        let unfinished = member.map(|member| member.unfinished);
        let declined = member.map(|member| member.declined);
        let rate = member.map(|member| format!("{:.1}", member.finished_per_second));
        let oldest = span(member.and_then(|member| member.oldest_unfinished_seconds));
        [
            cell(client),
            state.to_owned(),
            cell(&unfinished),
            cell(&declined),
            cell(&rate),
            oldest,
        ]
    });
    Ok(table(
        ["MEMBER", "STATE", "UNFINISHED", "DECLINED", "DONE/S", "OLDEST"],
        rows.collect(),
    ))
}

#[derive(Debug, clap::Args)]
pub(crate) struct RewindFlags {
    /// A time such as `2026-03-01T08:00:00Z`, a duration ago such as `2h`, or `now` to skip the
    /// backlog.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    to: String,
    /// Also skip the unfinished messages from before that time.
    #[arg(long)]
    skip_earlier: bool,
}

pub(super) fn rewind(ctl: &Ctl<'_>, name: &str, flags: &RewindFlags) -> anyhow::Result<ExitCode> {
    let request = Rewind {
        name: name.to_owned(),
        to: flags.to.clone(),
        // A node of 0.7.0 refuses the field. Without it, it would skip messages unasked.
        skip_earlier: (flags.to.trim() != "now").then_some(flags.skip_earlier),
    };
    ctl.show(routes::rewind_group(&request), |rewound| {
        let time = timestamp(rewound.to_ms);
        let skipped = match rewound.skipped {
            Some(0) => "nothing".to_owned(),
            Some(count) => format!("a backlog of {count} messages"),
            None => "any unfinished messages before that time".to_owned(),
        };
        format!("the group gets the messages from {time} on\nskipped: {skipped}\n")
    })?;
    Ok(ExitCode::SUCCESS)
}
