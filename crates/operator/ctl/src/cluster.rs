//! `flotilla ctl cluster`: the members of the cluster, and whether it can do
//! without one.

use std::process::ExitCode;

use api::{CanStop, ClusterStatus, LeaveState, MemberState, MemberStatus, routes};

use super::arguments::ClusterCommand;
use super::columns::{Column, table_of};
use super::{Ctl, exit_code, leave, scale_in};

pub(super) fn run(ctl: &Ctl<'_>, command: &ClusterCommand) -> anyhow::Result<ExitCode> {
    match command {
        ClusterCommand::Status => status(ctl),
        ClusterCommand::Open(flags) => super::backup::opening::run(ctl, flags),
        ClusterCommand::CanStop { node } => can_stop(ctl, node),
        ClusterCommand::Leave(flags) => leave::run(ctl, flags),
        ClusterCommand::ScaleIn(flags) => scale_in::run(ctl, flags),
        ClusterCommand::Forget { node } => ctl.change(routes::forget(node)),
    }
}

fn status(ctl: &Ctl<'_>) -> anyhow::Result<ExitCode> {
    let status = ctl.ask(routes::cluster())?;
    ctl.print(&status, &shown(&status))?;
    let leave = ctl.ask(routes::leaving());
    let has_left = leave.is_ok_and(|leave| leave.state == LeaveState::Left);
    if has_left {
        eprintln!(
            "{} has left the cluster, so this list is out of date: ask another node",
            status.node
        );
    }
    let mut members = status.members.iter();
    let down = members.any(|member| member.state == MemberState::Down);
    Ok(exit_code(
        status.ready && status.problems.is_empty() && !down && !has_left,
    ))
}

fn can_stop(ctl: &Ctl<'_>, node: &str) -> anyhow::Result<ExitCode> {
    let found = ctl.show(routes::can_stop(node), |found: &CanStop| {
        if found.can_stop {
            format!("{} can be stopped\n", found.node)
        } else {
            format!("do not stop {}: {}\n", found.node, found.reason)
        }
    })?;
    Ok(exit_code(found.can_stop))
}

/// The members. The last column is left out if none names its machine.
fn member_table(status: &ClusterStatus) -> String {
    let columns: [Column<MemberStatus>; _] = [
        ("NAME", |one| one.name.clone()),
        ("STATE", |one| one.state.as_str().to_owned()),
        ("ROLE", |one| match (one.leader, one.voter) {
            (true, _) => "leader".to_owned(),
            (false, true) => "follower".to_owned(),
            (false, false) => "learner".to_owned(),
        }),
        ("HELD", |one| one.shards_held.to_string()),
        ("LED", |one| one.shards_led.to_string()),
        ("ADDRESS", |one| or_dash(&one.address)),
        ("ZONE", |one| or_dash(&one.zone)),
        ("ID", |one| one.node_id.clone()),
        ("MACHINE", |one| or_dash(&one.machine)),
    ];
    if status.members.iter().any(|member| !member.machine.is_empty()) {
        return table_of(&status.members, columns);
    }
    let [columns @ .., _] = columns;
    table_of(&status.members, columns)
}

fn shown(status: &ClusterStatus) -> String {
    let ready = if status.ready { "ready" } else { "not ready" };
    let clocks = status.members.iter().filter_map(|member| {
        let off_s = member.clock_off_s()?;
        let direction = if off_s > 0 { "ahead of" } else { "behind" };
        Some(format!(
            "the clock of {} is {} s {direction} the cluster's time: correct it, and check NTP on \
             that node\n",
            member.name,
            off_s.abs()
        ))
    });
    let sick = status
        .members
        .iter()
        .filter_map(|member| Some(format!("{} is sick: {}\n", member.name, member.symptom.as_ref()?)));
    let problems = status.problems.iter().map(|problem| format!("{problem}\n"));
    let warnings = status
        .warnings
        .iter()
        .map(|warning| format!("warning: {warning}\n"));
    let notes: String = problems.chain(sick).chain(clocks).chain(warnings).collect();
    let notes = if notes.is_empty() {
        notes
    } else {
        format!("{notes}\n")
    };
    format!(
        "{notes}cluster {}, {} shards; {} is {ready}\n\n{}",
        or_dash(&status.cluster_id),
        status.shards,
        status.node,
        member_table(status)
    )
}

fn or_dash(text: &str) -> String {
    if text.is_empty() { "-" } else { text }.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, state: MemberState, leader: bool) -> MemberStatus {
        MemberStatus {
            name: name.to_owned(),
            node_id: "00000000000000aa".to_owned(),
            address: String::new(),
            zone: "east".to_owned(),
            machine: String::new(),
            state,
            voter: true,
            leader,
            shards_held: 16,
            shards_led: 5,
            clock_ahead_ms: None,
            symptom: None,
        }
    }

    #[test]
    fn status_lists_each_member() {
        let shown = shown(&ClusterStatus {
            cluster_id: "c".to_owned(),
            node: "first".to_owned(),
            ready: true,
            shards: 16,
            problems: Vec::new(),
            warnings: Vec::new(),
            members: vec![
                member("first", MemberState::Up, true),
                member("second-one", MemberState::Leaving, false),
            ],
            ..ClusterStatus::default()
        });
        let expected = "\
cluster c, 16 shards; first is ready

NAME        STATE    ROLE      HELD  LED  ADDRESS  ZONE  ID
first       up       leader    16    5    -        east  00000000000000aa
second-one  leaving  follower  16    5    -        east  00000000000000aa
";
        assert_eq!(shown, expected);
    }

    #[test]
    fn wrong_clocks_are_reported_above_the_table() {
        let member = |name: &str, clock_ahead_ms| MemberStatus {
            clock_ahead_ms,
            ..member(name, MemberState::Up, false)
        };
        let shown = shown(&ClusterStatus {
            members: vec![
                member("right", Some(1_900)),
                member("fast", Some(3_600_400)),
                member("slow", Some(-7_300)),
                member("unknown", None),
            ],
            ..ClusterStatus::default()
        });
        let (above, _) = shown.split_once("\n\n").unwrap();
        let expected = "\
the clock of fast is 3600 s ahead of the cluster's time: correct it, and check NTP on that node
the clock of slow is 7 s behind the cluster's time: correct it, and check NTP on that node
";
        assert_eq!(above, expected.trim_end());
    }
}
