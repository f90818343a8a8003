//! Alarms: conditions that need an operator's attention. Those in this file come from the state
//! of the cluster. For the others, each node checks its own metrics against `rules`.

#[cfg(test)]
mod comparison_tests;
mod fleet;
mod monitor;
mod room;
mod rules;
mod series;

use std::time::Duration;

use access_lists::some_of;
use api::{Alarm, DrainCause, DrainView, NodeNumbers, NodeView, Severity, ShardView};
use api::{ClusterStatus, LeaveState, MemberState, MemberStatus};
use cluster::proto::CertificateNotice;
use cluster::{Blocker, Comparison, GroupLimit, SettingDifference};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::node::MemberNames;
use crate::routes::comparison::difference_view;

pub(crate) use fleet::Fleet;
pub(crate) use monitor::Monitor;
pub(crate) use room::of_room;
pub(crate) use rules::{clients_of, of_conditions};

/// A difference between nodes raises an alarm when its rollout has stood still for this time.
const DIFFERENCE_PATIENCE: Duration = Duration::from_secs(10);
/// The keys that an alarm or a suggestion names.
pub(crate) const KEYS_SHOWN: usize = 3;

/// Returns the current alarms, the most severe first. They include those in `found`.
pub(crate) fn of(
    node: &NodeView,
    cluster: &ClusterStatus,
    shards: &[ShardView],
    numbers: &[NodeNumbers],
    found: Vec<Alarm>,
) -> Vec<Alarm> {
    // A node that has left gets no more updates, so its view of the others is stale.
    if node.membership == LeaveState::Left {
        return vec![left_alarm(node)];
    }
    let mut alarms = found;
    alarms.extend(node_alarm(node).map(|alarm| about_node(alarm, &node.name)));
    alarms.extend(leader_alarms(cluster, shards));
    alarms.extend(member_alarms(cluster, numbers));
    let others = numbers.iter().filter(|other| other.node_id != node.node_id);
    alarms.extend(others.filter_map(|other| drained_member_alarm(cluster, other)));
    alarms.sort_by_key(|alarm| alarm.severity);
    alarms
}

fn alarm(severity: Severity, name: &str, runbook: &str, title: String, text: String) -> Alarm {
    Alarm {
        severity,
        name: name.to_owned(),
        title,
        text,
        runbook_url: format!("/runbooks/{runbook}"),
        page_url: String::new(),
    }
}

/// Links an alarm to a page of the dashboard. The page may contain `{subject}`.
fn linked(alarm: Alarm, page: &str, subject: &str) -> Alarm {
    let subject = utf8_percent_encode(subject, NON_ALPHANUMERIC).to_string();
    Alarm {
        page_url: format!("/#/{}", page.replace("{subject}", &subject)),
        ..alarm
    }
}

fn about_node(alarm: Alarm, node: &str) -> Alarm {
    linked(alarm, "node?name={subject}", node)
}

/// The alarm about settings and files that differ between nodes. Keys that must agree have their
/// own.
pub(crate) fn of_comparison(
    comparison: &Comparison,
    must_agree: &[SettingDifference],
    names: &MemberNames,
) -> Option<Alarm> {
    let lasting = comparison.differences.iter().filter(|one| {
        !one.is_exempt
            && one.since.elapsed() >= DIFFERENCE_PATIENCE
            && must_agree.iter().all(|other| other.key != one.key)
    });
    let lasting: Vec<_> = lasting.collect();
    let first = difference_view(names, lasting.first()?);
    let groups: Vec<String> = first.values.iter().map(|value| value.nodes.join(", ")).collect();
    let keys = some_of(lasting.iter().map(|one| &one.key), KEYS_SHOWN);
    let title = format!("Nodes differ in {keys}");
    let text = format!(
        "{} is not the same on {} as on {}. A client's node decides what applies. `flotilla ctl config \
         compare` lists all differences.",
        first.key,
        groups[1..].join(" and "),
        groups[0]
    );
    let alarm = alarm(
        Severity::Warning,
        "nodes_differ",
        "FlotillaNodesDiffer",
        title,
        text,
    );
    Some(linked(alarm, "settings", ""))
}

/// Alarms about other nodes that contradict this node's data directory, and about settings that
/// differ between nodes.
pub(crate) fn of_disagreements(blocker: Option<Blocker>, differences: &[SettingDifference]) -> Vec<Alarm> {
    let blocker = blocker.map(|blocker| {
        let (name, title) = match blocker {
            Blocker::OtherCluster(_) => (
                "other_cluster",
                "Another cluster has a member in this node's place",
            ),
            Blocker::OlderCopy(_) => ("older_volume", "This node runs on an older copy of its data"),
            Blocker::Upgrade(_) => (
                "unfinished_upgrade",
                "This node waits for the upgrade of a member",
            ),
        };
        let text = format!("It serves no clients: {}.", blocker.reason());
        alarm(
            Severity::Critical,
            name,
            "FlotillaNotReady",
            title.to_owned(),
            text,
        )
    });
    let settings = settings_alarm(differences).map(|alarm| linked(alarm, "settings", ""));
    blocker.into_iter().chain(settings).collect()
}

/// Alarms about the certificates, authorities and revocation lists of a member.
pub(crate) fn of_certificates(member: &str, notices: &[CertificateNotice]) -> Vec<Alarm> {
    let alarms = notices.iter().map(|notice| {
        let (severity, name, runbook) = if notice.is_unusable {
            (
                Severity::Critical,
                "certificate_unusable",
                "FlotillaCertificateUnusable",
            )
        } else {
            (
                Severity::Warning,
                "certificate_expires",
                "FlotillaCertificateExpiresSoon",
            )
        };
        let title = format!("{member}: {}", notice.title);
        about_node(
            alarm(severity, name, runbook, title, format!("{}.", notice.text)),
            member,
        )
    });
    alarms.collect()
}

/// The alarm about groups that get no backlog because of a limit. It names the first one.
pub(crate) fn of_groups_without_backlog(groups: &[(String, GroupLimit)]) -> Option<Alarm> {
    let (group, limit) = groups.first()?;
    let title = match groups.len() {
        1 => "A group has no backlog".to_owned(),
        count => format!("{count} groups have no backlog"),
    };
    let text = format!(
        "{group} gets none, because {}. Its messages wait in the sessions of its members, and end with them.",
        limit.as_str()
    );
    let (name, runbook) = ("group_without_backlog", "FlotillaGroupWithoutBacklog");
    Some(linked(
        alarm(Severity::Warning, name, runbook, title, text),
        "routes?filter={subject}",
        group,
    ))
}

fn settings_alarm(differences: &[SettingDifference]) -> Option<Alarm> {
    let keys: Vec<&str> = differences.iter().map(|difference| difference.key).collect();
    let sentences = differences.iter().map(|difference| {
        let values = difference.values.iter();
        let values: Vec<String> = values
            .map(|(value, nodes)| format!("{value} on {}", nodes.join(", ")))
            .collect();
        format!("{} is {}. ", difference.key, values.join(", but "))
    });
    (!keys.is_empty()).then(|| {
        alarm(
            Severity::Warning,
            "settings_differ",
            "FlotillaSettingsDiffer",
            format!("Nodes differ in {}", keys.join(", ")),
            sentences.collect::<String>()
                + "The safest combination is in use until all nodes have the same values.",
        )
    })
}

/// The alarm about the node that answers the request.
fn node_alarm(node: &NodeView) -> Option<Alarm> {
    if let Some(drain) = &node.drain {
        return drain_alarm(node, drain);
    }
    if node.state == "ready" || node.membership != LeaveState::Staying {
        return None;
    }
    Some(alarm(
        Severity::Critical,
        "node_not_ready",
        "FlotillaNotReady",
        format!("{} does not serve clients", node.name),
        "It is starting or stopping, or cannot reach a majority of the cluster.".to_owned(),
    ))
}

fn left_alarm(node: &NodeView) -> Alarm {
    alarm(
        Severity::Critical,
        "node_left",
        "FlotillaDrainStuck",
        format!("{} has left the cluster", node.name),
        "It serves no clients and cannot return. Stop it, and ask another node about the cluster. To \
         add its machine again, start it with an empty data directory."
            .to_owned(),
    )
}

/// The alarm about a drain. `None` for a node that is leaving, which `member_alarms` reports.
fn drain_alarm(node: &NodeView, drain: &DrainView) -> Option<Alarm> {
    let (name, state, outlook) = match drain.cause {
        DrainCause::Leave => return None,
        DrainCause::Shutdown => (
            "node_stopping",
            "is shutting down",
            "The process ends when they are gone.",
        ),
        DrainCause::Operator => (
            "node_draining",
            "is out of service",
            "It stays a member and keeps its replicas. `flotilla ctl undrain` puts it back into service.",
        ),
    };
    let title = format!("{} {state}", node.name);
    Some(draining(name, title, drain.remaining_connections, outlook))
}

fn draining(name: &str, title: String, connections: impl std::fmt::Display, outlook: &str) -> Alarm {
    let text = format!("It has {connections} connections left. {outlook}");
    alarm(Severity::Warning, name, "FlotillaDrainStuck", title, text)
}

/// The alarm about another node that is drained or stopping.
fn drained_member_alarm(cluster: &ClusterStatus, other: &NodeNumbers) -> Option<Alarm> {
    let member = cluster.members.iter().find(|one| one.node_id == other.node_id)?;
    if member.state != MemberState::Draining || !other.answered {
        return None;
    }
    let title = format!("{} is out of service", other.name);
    let outlook = "Unless it is stopping, `flotilla ctl undrain` on it ends the drain.";
    let alarm = draining("node_draining", title, other.connections, outlook);
    Some(about_node(alarm, &other.name))
}

/// Alarms about missing leaders and replicas.
fn leader_alarms(cluster: &ClusterStatus, shards: &[ShardView]) -> Vec<Alarm> {
    let mut alarms = Vec::new();
    if !cluster.members.is_empty() && !cluster.members.iter().any(|member| member.leader) {
        alarms.push(alarm(
            Severity::Critical,
            "no_cluster_leader",
            "FlotillaNoMajority",
            "The cluster has no leader".to_owned(),
            "Subscriptions and membership changes wait until a majority of the voters is available again."
                .to_owned(),
        ));
    }
    if let Some((count, list)) = count_and_list(shards.iter().filter(|shard| shard.leader.is_none())) {
        alarms.push(alarm(
            Severity::Critical,
            "shard_without_leader",
            "FlotillaNoMajority",
            format!("{count} of {} shards have no leader", shards.len()),
            format!(
                "Operations on the sessions and retained messages of {list} wait. This is normal for a \
                 moment, during an election. If it lasts, start the nodes that are down."
            ),
        ));
    }
    let incomplete = shards
        .iter()
        .filter(|shard| shard.leader.is_some() && !shard.complete);
    if let Some((count, list)) = count_and_list(incomplete) {
        alarms.push(alarm(
            Severity::Warning,
            "shard_incomplete",
            "FlotillaNodeDown",
            format!("{count} of {} shards lack replicas", shards.len()),
            format!("Some replicas of {list} are not in use yet: they are being copied, or a node is down."),
        ));
    }
    alarms
}

/// Alarms about members that are down, do not respond, are leaving, or have a wrong clock.
fn member_alarms(cluster: &ClusterStatus, numbers: &[NodeNumbers]) -> Vec<Alarm> {
    let mut alarms = Vec::new();
    let is_down = |member: &&MemberStatus| member.state == MemberState::Down;
    let down: Vec<&MemberStatus> = cluster.members.iter().filter(is_down).collect();
    for member in down.iter().filter(|member| member.symptom.is_none()) {
        let what_to_do = match cluster.members.len() {
            1 => "",
            _ => " Restart it, or remove it with `flotilla ctl cluster forget` if it is gone for good.",
        };
        alarms.push(alarm(
            Severity::Critical,
            "member_down",
            "FlotillaNodeDown",
            format!("{} is down", member.name),
            format!(
                "It has not been heard from for longer than cluster.down_after. Other nodes serve its \
                 shards, as far as those have a majority.{what_to_do}"
            ),
        ));
    }
    let is_silent = |numbers: &&NodeNumbers| {
        !numbers.answered && !down.iter().any(|member| member.node_id == numbers.node_id)
    };
    for silent in numbers.iter().filter(is_silent) {
        alarms.push(alarm(
            Severity::Warning,
            "member_silent",
            "FlotillaPeerLinkDown",
            format!("{} does not respond", silent.name),
            "It did not return its counters within one second. The totals do not include them.".to_owned(),
        ));
    }
    let is_leaving = |member: &&MemberStatus| member.state == MemberState::Leaving;
    for leaving in cluster.members.iter().filter(is_leaving) {
        alarms.push(alarm(
            Severity::Warning,
            "member_leaving",
            "FlotillaDrainStuck",
            format!("{} is leaving the cluster", leaving.name),
            format!(
                "It still holds {} shards, and is removed once it holds none.",
                leaving.shards_held
            ),
        ));
    }
    for member in &cluster.members {
        let own = sick_alarm(member).into_iter().chain(clock_alarm(member));
        alarms.extend(own.map(|alarm| about_node(alarm, &member.name)));
    }
    alarms
}

fn sick_alarm(member: &MemberStatus) -> Option<Alarm> {
    let cause = match member.symptom.as_deref()? {
        "disk" => "Its disk does not complete writes.",
        "apply" => "Its replicas fall behind.",
        "damage" => "Its files are damaged. It replaces them as soon as the cluster can do without it.",
        "slow_links" => "Its links are much slower than those of the other nodes.",
        _ => "It does not reach another node, or is not reached by one.",
    };
    Some(alarm(
        Severity::Warning,
        "member_sick",
        "FlotillaNodeSick",
        format!("{} is sick", member.name),
        cause.to_owned(),
    ))
}

fn clock_alarm(member: &MemberStatus) -> Option<Alarm> {
    let off_s = member.clock_off_s()?;
    let direction = if off_s > 0 { "ahead of" } else { "behind" };
    Some(alarm(
        Severity::Warning,
        "clock_off",
        "FlotillaClockSkew",
        format!("The clock of {} is off by {} s", member.name, off_s.abs()),
        format!(
            "It is {direction} the cluster's time, which determines the expiry of sessions and \
             messages. Correct the clock, and check NTP on that node."
        ),
    ))
}

/// The number of these shards, and a list such as `shards 1, 7`. `None` if there are none.
fn count_and_list<'a>(shards: impl Iterator<Item = &'a ShardView>) -> Option<(usize, String)> {
    let numbers: Vec<String> = shards.map(|shard| shard.shard.to_string()).collect();
    let word = if numbers.len() == 1 { "shard" } else { "shards" };
    (!numbers.is_empty()).then(|| (numbers.len(), format!("{word} {}", numbers.join(", "))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, state: MemberState, leader: bool) -> MemberStatus {
        MemberStatus {
            name: name.to_owned(),
            node_id: name.to_owned(),
            address: String::new(),
            zone: String::new(),
            machine: String::new(),
            state,
            voter: true,
            leader,
            shards_held: 2,
            shards_led: 1,
            clock_ahead_ms: None,
            symptom: None,
        }
    }

    fn shard(number: u32, leader: Option<&str>, complete: bool) -> ShardView {
        ShardView {
            shard: number,
            leader: leader.map(str::to_owned),
            replicas: Vec::new(),
            complete,
        }
    }

    fn names(state: &str, members: Vec<MemberStatus>, shards: &[ShardView], silent: &[&str]) -> Vec<String> {
        let node = NodeView {
            name: "a".to_owned(),
            node_id: "a".to_owned(),
            pid: 1,
            version: String::new(),
            commit: String::new(),
            uptime_s: 1,
            state: state.to_owned(),
            membership: match state {
                "left" => LeaveState::Left,
                _ => LeaveState::Staying,
            },
            overload_level: 0,
            drain: (state == "draining").then(|| DrainView {
                phase: "asking".to_owned(),
                remaining_connections: 7,
                cause: DrainCause::Operator,
            }),
            listeners: Vec::new(),
        };
        let numbers = members.iter().map(|member| NodeNumbers {
            name: member.name.clone(),
            node_id: member.node_id.clone(),
            answered: !silent.contains(&member.name.as_str()),
            ..NodeNumbers::default()
        });
        let numbers: Vec<_> = numbers.collect();
        let cluster = ClusterStatus {
            members,
            ..ClusterStatus::default()
        };
        let alarms = of(&node, &cluster, shards, &numbers, Vec::new());
        for alarm in &alarms {
            let page = format!(
                "{}/../../../docs{}.md",
                env!("CARGO_MANIFEST_DIR"),
                alarm.runbook_url
            );
            assert!(std::fs::exists(&page).unwrap(), "{page}");
        }
        alarms.into_iter().map(|alarm| alarm.name).collect()
    }

    #[test]
    fn node_that_has_left_reports_only_that() {
        let members = vec![member("b", MemberState::Up, false)];
        assert_eq!(
            names("left", members, &[shard(0, None, true)], &["b"]),
            ["node_left"]
        );
    }

    #[test]
    fn healthy_cluster_has_no_alarms() {
        let members = vec![
            member("a", MemberState::Up, true),
            member("b", MemberState::Up, false),
        ];
        assert!(names("ready", members, &[shard(0, Some("a"), true)], &[]).is_empty());
    }

    #[test]
    fn drained_node_is_only_a_warning() {
        let members = vec![member("a", MemberState::Draining, true)];
        let raised = names("draining", members, &[shard(0, Some("a"), true)], &[]);
        assert_eq!(raised, ["node_draining"]);
    }

    #[test]
    fn drains_of_other_nodes_raise_alarms() {
        let members = vec![
            member("a", MemberState::Up, true),
            member("b", MemberState::Draining, false),
            member("c", MemberState::Draining, false),
        ];
        let raised = names("ready", members, &[shard(0, Some("a"), true)], &[]);
        assert_eq!(raised, ["node_draining", "node_draining"]);
    }

    #[test]
    fn wrong_clock_raises_an_alarm() {
        let mut members = vec![
            member("a", MemberState::Up, true),
            member("b", MemberState::Up, false),
        ];
        members[0].clock_ahead_ms = Some(150);
        members[1].clock_ahead_ms = Some(-3_600_000);
        let raised = names("ready", members, &[shard(0, Some("a"), true)], &[]);
        assert_eq!(raised, ["clock_off"]);
    }

    #[test]
    fn down_node_is_not_reported_as_silent() {
        let members = vec![
            member("a", MemberState::Up, true),
            member("b", MemberState::Down, false),
        ];
        let shards = [shard(0, Some("a"), false), shard(1, None, true)];
        let raised = names("ready", members, &shards, &["b"]);
        assert_eq!(
            raised,
            ["shard_without_leader", "member_down", "shard_incomplete"]
        );
    }

    #[test]
    fn isolated_node_reports_itself_first() {
        let members = vec![
            member("a", MemberState::Up, false),
            member("b", MemberState::Leaving, false),
        ];
        let raised = names("not ready", members, &[], &["b"]);
        assert_eq!(
            raised,
            [
                "node_not_ready",
                "no_cluster_leader",
                "member_silent",
                "member_leaving"
            ]
        );
    }
}
