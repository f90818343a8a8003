//! Decides the next step of the hook from the answers of the pods. An upgrade that removes no pod
//! passes in a broken cluster, because it may be the repair.

use anyhow::bail;
use cluster::is_surplus_pod;
use cluster::proto::{Introduction, Member};

use super::pods::{PodAnswer, Survey};

/// The release after the upgrade.
pub(super) struct Target {
    pub(super) pods: u32,
    /// The number of pods before it, if the installed release records that.
    pub(super) previous_pods: Option<u32>,
    pub(super) shards: Option<u16>,
}

/// The next step, with its text for the operator.
#[derive(Debug)]
pub(super) enum Step {
    /// The upgrade can go on.
    Done(&'static str),
    /// This node has to leave, or to finish leaving.
    Leave { node: u64, name: String },
    /// An obstacle that may pass.
    Blocked(String),
    /// An obstacle that will not pass.
    Refuse(String),
}

/// Refuses fewer pods while none is running. The removed ones may hold the majority of a shard.
pub(super) fn check_stopped(previous_pods: Option<u32>, pods: u32) -> anyhow::Result<()> {
    if let Some(previous) = previous_pods
        && previous > pods
    {
        bail!(
            "replicaCount: no data can be moved, since the cluster is stopped: start it with its {previous} \
             pods first. If it has no data to keep, set upgradeHook.enabled=false"
        );
    }
    Ok(())
}

/// Refuses to close an open listener by default. A release of 0.7.0 does not record its open
/// listeners, so all of them count. The chart makes the same check where it can see the release.
pub(super) fn check_lockout(previous_open: Option<&str>, closed_by_default: &[String]) -> anyhow::Result<()> {
    let values: Vec<String> = closed_by_default
        .iter()
        .filter(|name| previous_open.is_none_or(|open| open.split(',').any(|open| open == name.as_str())))
        .map(|name| format!("listeners.{name}.allowAnonymous"))
        .collect();
    if !values.is_empty() {
        bail!(
            "{}: not set, so this upgrade would lock out clients without a password. Set true to admit \
             them, or false if all clients log in with users of `flotilla ctl users` \
             (docs/operation/kubernetes.md)",
            values.join(", ")
        );
    }
    Ok(())
}

pub(super) fn next_step(survey: &Survey, target: &Target) -> Step {
    let founded = survey.answers.iter().filter(|answer| answer.node.founded);
    if let Some(reason) = founded.clone().find_map(|answer| mismatch(&answer.node, target)) {
        return Step::Refuse(reason);
    }
    // After an election, the former leader may claim the lead for a moment.
    let leaders: Vec<&PodAnswer> = founded
        .filter(|answer| answer.hello.meta_leader == answer.node.node)
        .collect();
    match leaders[..] {
        [leader] if !leader.hello.members.is_empty() => shrink(&leader.hello.members, survey, target),
        _ => without_leader(survey, target),
    }
}

/// The reason why new pods could not work with this node.
fn mismatch(node: &Introduction, target: &Target) -> Option<String> {
    if node.protocol_min > cluster::PROTOCOL {
        return Some(format!(
            "the cluster uses protocol {}, which this image does not know: keep the later version",
            node.protocol_min
        ));
    }
    let shards = target.shards.filter(|shards| u32::from(*shards) != node.shards)?;
    Some(format!(
        "config.storage.shards: the cluster has {} shards, and no pod would start with {shards}: remove the value",
        node.shards
    ))
}

fn shrink(members: &[Member], survey: &Survey, target: &Target) -> Step {
    let (surplus, kept): (Vec<&Member>, Vec<&Member>) = members
        .iter()
        .partition(|member| is_surplus_pod(&member.name, target.pods));
    let next = surplus
        .iter()
        .max_by_key(|member| (member.leaving, member.name.len(), &member.name));
    let Some(next) = next else {
        return Step::Done("no member of the cluster loses its pod: the upgrade can go on");
    };
    let settings = members.iter().filter_map(|member| member.settings.as_ref());
    let copies = settings
        .map(|settings| settings.replication_factor)
        .max()
        .unwrap_or(1);
    let staying = kept.iter().filter(|member| !member.leaving).count();
    if staying < copies as usize {
        return Step::Refuse(format!(
            "replicaCount: each shard has up to {copies} copies, but only {staying} of the members would stay: keep \
             more pods, or lower config.cluster.replication_factor in an earlier upgrade"
        ));
    }
    let is_silent = |member: &&Member| member.down || answer_of(survey, member.node).is_none();
    if let Some(silent) = members.iter().find(is_silent) {
        return Step::Blocked(format!(
            "replicaCount: no node can leave while {0} does not answer: bring it back with the previous \
             replicaCount, or run `flotilla ctl cluster forget {0}` if it is gone for good",
            silent.name
        ));
    }
    Step::Leave {
        node: next.node,
        name: next.name.clone(),
    }
}

fn without_leader(survey: &Survey, target: &Target) -> Step {
    if let Some(error) = &survey.rejection
        && survey.answers.is_empty()
    {
        return Step::Blocked(format!(
            "cluster.tls: new pods could not connect to the running nodes ({error}): change certificates one \
             step at a time, or stop all nodes first (docs/operation/kubernetes.md)"
        ));
    }
    let Some(pods) = survey.pods else {
        return Step::Blocked("DNS does not answer: check clusterDomain and the network policies".to_owned());
    };
    let have_all_answered = pods > 0 && pods == survey.answers.len();
    if have_all_answered && survey.answers.iter().all(|answer| !answer.node.founded) {
        return Step::Done("the cluster has not formed yet: the upgrade can go on");
    }
    let mut members = survey.answers.iter().flat_map(|answer| &answer.hello.members);
    let has_surplus_member = members.any(|member| is_surplus_pod(&member.name, target.pods));
    let had_more_pods = target
        .previous_pods
        .is_some_and(|previous| previous > target.pods);
    if has_surplus_member || had_more_pods || survey.has_surplus_name || pods > target.pods as usize {
        return Step::Blocked(
            "replicaCount: no data can be moved, since the cluster has no leader or cannot be reached: \
             upgrade with the previous replicaCount first"
                .to_owned(),
        );
    }
    Step::Done("the cluster has no leader or cannot be reached, but no pod is removed: the upgrade can go on")
}

/// The obstacle in the answer of the node that was told to leave.
pub(super) fn refusal_to_leave(survey: &Survey, node: u64) -> Option<Step> {
    let answer = answer_of(survey, node)?;
    let name = &answer.node.name;
    match answer.hello.resize_refusal.as_deref() {
        Some("") => None,
        Some(reason) => Some(Step::Blocked(format!("{name} cannot leave: {reason}"))),
        None => Some(Step::Refuse(format!(
            "replicaCount: {name} runs a version that the chart cannot scale down: upgrade with the previous \
             replicaCount first"
        ))),
    }
}

fn answer_of(survey: &Survey, node: u64) -> Option<&PodAnswer> {
    survey.answers.iter().find(|answer| answer.node.node == node)
}

#[cfg(test)]
mod tests {
    use cluster::proto::{HelloResponse, NodeSettings};

    use super::*;

    /// A healthy cluster of the pods with these ordinals. Pod 0 leads.
    fn cluster(ordinals: &[u64]) -> Survey {
        let member = |ordinal: &u64| Member {
            node: ordinal + 1,
            name: format!("pod-{ordinal}"),
            settings: Some(NodeSettings {
                replication_factor: 3,
                ..NodeSettings::default()
            }),
            ..Member::default()
        };
        let members: Vec<Member> = ordinals.iter().map(member).collect();
        let answer = |member: &Member| PodAnswer {
            address: ([127, 0, 0, 1], 1).into(),
            node: Introduction {
                node: member.node,
                founded: true,
                shards: 16,
                ..Introduction::default()
            },
            hello: HelloResponse {
                meta_leader: 1,
                members: members.clone(),
                ..HelloResponse::default()
            },
        };
        Survey {
            answers: members.iter().map(answer).collect(),
            pods: Some(members.len()),
            ..Survey::default()
        }
    }

    fn step(survey: &Survey, pods: u32) -> Step {
        next_step(
            survey,
            &Target {
                pods,
                previous_pods: None,
                shards: None,
            },
        )
    }

    #[test]
    fn members_leave_by_their_ordinals_and_one_at_a_time() {
        let mut survey = cluster(&[0, 1, 2, 9, 10]);
        assert!(matches!(step(&survey, 11), Step::Done(_)));
        assert!(matches!(step(&survey, 5), Step::Leave { node: 11, .. }));
        survey.answers[0].hello.members[3].leaving = true;
        assert!(matches!(step(&survey, 5), Step::Leave { node: 10, .. }));
    }

    #[test]
    fn no_node_leaves_if_the_last_one_would_take_a_copy_with_it() {
        assert!(matches!(step(&cluster(&[0, 1, 2, 3, 4]), 2), Step::Refuse(_)));
        assert!(matches!(step(&cluster(&[0, 1, 3, 4]), 3), Step::Refuse(_)));
        assert!(matches!(step(&cluster(&[0]), 1), Step::Done(_)));
    }

    #[test]
    fn a_broken_cluster_can_be_upgraded_but_not_shrunk() {
        for silent in [0..1, 1..2, 4..5, 0..5] {
            let mut survey = cluster(&[0, 1, 2, 3, 4]);
            survey.answers.drain(silent);
            assert!(matches!(step(&survey, 5), Step::Done(_)));
            assert!(matches!(step(&survey, 4), Step::Blocked(_)));
        }
    }

    #[test]
    fn a_stopped_cluster_can_be_started_but_not_shrunk() {
        let partly_stopped = Survey {
            pods: Some(1),
            ..Survey::default()
        };
        for (previous_pods, passes) in [(None, true), (Some(1), true), (Some(3), true), (Some(4), false)] {
            assert_eq!(check_stopped(previous_pods, 3).is_ok(), passes);
            let target = Target {
                pods: 3,
                previous_pods,
                shards: None,
            };
            assert_eq!(
                matches!(next_step(&partly_stopped, &target), Step::Done(_)),
                passes
            );
        }
    }

    #[test]
    fn pods_that_never_formed_a_cluster_can_be_removed() {
        let mut survey = cluster(&[0, 1, 2]);
        survey
            .answers
            .iter_mut()
            .for_each(|answer| answer.node.founded = false);
        assert!(matches!(step(&survey, 1), Step::Done(_)));
    }

    #[test]
    fn a_failure_of_dns_is_not_taken_for_an_empty_cluster() {
        assert!(matches!(step(&Survey::default(), 3), Step::Blocked(_)));
    }

    #[test]
    fn pods_that_could_not_join_are_refused() {
        let mut survey = cluster(&[0, 1, 2]);
        let with = |shards| {
            next_step(
                &survey,
                &Target {
                    pods: 3,
                    previous_pods: None,
                    shards,
                },
            )
        };
        assert!(matches!(with(Some(16)), Step::Done(_)));
        assert!(matches!(with(Some(64)), Step::Refuse(_)));
        survey.answers[1].node.protocol_min = cluster::PROTOCOL + 1;
        assert!(matches!(step(&survey, 3), Step::Refuse(_)));
        survey.answers.clear();
        survey.rejection = Some("unknown issuer".to_owned());
        assert!(matches!(step(&survey, 3), Step::Blocked(_)));
    }
}
