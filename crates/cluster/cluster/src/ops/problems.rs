//! The faults of a cluster in words for its operator, each with its remedy.

use std::collections::{BTreeMap, BTreeSet};

use cluster_proto::NodeId;

use super::status::{MemberStatus, ShardStatus, Status};

impl Status {
    /// The present faults, the gravest first. Empty if the cluster is complete.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::from_iter(self.blocker.as_ref().map(|blocker| blocker.reason().to_owned()));
        let mut down: Vec<&MemberStatus> = self
            .members
            .iter()
            .filter(|member| self.is_down(member))
            .collect();
        if !self.silent.is_empty() {
            down.retain(|member| self.silent.contains(&member.node));
        }
        let mut names: Vec<&str> = down.iter().map(|member| member.name.as_str()).collect();
        names.sort_unstable();
        let names = names.join(", ");
        if !self.silent.is_empty() {
            problems.push(format!(
                "no majority: this node gets no answer from {names}, and serves no clients. Start them, or \
                 repair the network. If their disks are lost for good, see `flotilla recover --help`"
            ));
            return problems;
        }
        let stopped = self.lost_shards().len();
        if stopped > 0 {
            let remedy = if names.is_empty() {
                "most of their copies are lost. See `flotilla recover --help`".to_owned()
            } else {
                format!("start {names}. If their disks are lost for good, see `flotilla recover --help`")
            };
            problems.push(format!(
                "{stopped} of {} shards have no majority, and their clients are not served: {remedy}",
                self.shards.len()
            ));
            return problems;
        }
        problems.extend(down.into_iter().map(advice_for));
        problems
    }

    /// The shards of which half of the voters or more are down.
    pub fn lost_shards(&self) -> Vec<u16> {
        let up = self.members.iter().filter(|member| !self.is_down(member));
        let up: BTreeSet<NodeId> = up.map(|member| member.node).collect();
        let is_lost = |shard: &&ShardStatus| loses_majority(&shard.voters, |node| !up.contains(node));
        self.shards
            .iter()
            .filter(is_lost)
            .map(|shard| shard.shard)
            .collect()
    }

    fn shards_stopped_by(&self, is_lost: impl Fn(&NodeId) -> bool + Copy) -> usize {
        self.shards
            .iter()
            .filter(|shard| loses_majority(&shard.voters, is_lost))
            .count()
    }

    /// The named machines and zones whose loss would leave a group without a majority.
    pub fn warnings(&self) -> Vec<String> {
        if self.members.len() < 2 {
            return Vec::new();
        }
        let mut domains: BTreeMap<(&str, &str), Vec<NodeId>> = BTreeMap::new();
        for member in &self.members {
            for domain in [
                ("machine", member.machine.as_str()),
                ("zone", member.zone.as_str()),
            ] {
                domains.entry(domain).or_default().push(member.node);
            }
        }
        domains.retain(|(_, name), _| !name.is_empty());
        let mut warnings = Vec::new();
        for (&(kind, name), nodes) in &domains {
            let is_lost = |node: &NodeId| nodes.contains(node);
            let shards = self.shards_stopped_by(is_lost);
            let stopped = if loses_majority(&self.meta_voters, is_lost) {
                "the cluster".to_owned()
            } else if shards > 0 {
                format!("{shards} of {} shards", self.shards.len())
            } else {
                continue;
            };
            let count = domains.keys().filter(|(other, _)| *other == kind).count();
            let remedy = self.remedy_for_spread(kind, count);
            warnings.push(format!(
                "losing {kind} {name} would leave {stopped} without a majority: {remedy}"
            ));
        }
        warnings
    }

    /// The next step for a cluster that has `count` machines or zones, and depends on one of them.
    fn remedy_for_spread(&self, kind: &str, count: usize) -> String {
        if count < 3 {
            format!("use at least three {kind}s, and three copies of each shard")
        } else if self.shards.iter().all(|shard| shard.placed.len() < 3) {
            "use three copies of each shard".to_owned()
        } else {
            format!("copies may still be moving. If this lasts, run equally many nodes per {kind}")
        }
    }
}

fn loses_majority(voters: &[NodeId], is_lost: impl Fn(&NodeId) -> bool) -> bool {
    let lost = voters.iter().copied().filter(is_lost).count();
    lost > 0 && lost * 2 >= voters.len()
}

fn advice_for(down: &MemberStatus) -> String {
    let name = &down.name;
    if down.finding.is_some() {
        format!("{name} is out of service until it has recovered: see its log")
    } else {
        format!(
            "{name} is down: start it, or run `flotilla ctl cluster forget {name}` if it is gone for good"
        )
    }
}

#[cfg(test)]
mod tests {
    use cluster_proto::Incarnation;

    use super::*;
    use crate::ShardStatus;

    /// Members from 1 on, each named by its machine, and one shard with these voters.
    fn cluster(machines: &str, voters: &[u64]) -> Status {
        let member = |(node, machine): (u64, char)| MemberStatus {
            node: NodeId(node),
            name: format!("node-{node}"),
            address: String::new(),
            zone: String::new(),
            machine: machine.to_string(),
            incarnation: Incarnation(1),
            down: false,
            leaving: false,
            draining: false,
            finding: None,
            replicas: 1,
            clock_ahead_ms: None,
        };
        let members: Vec<MemberStatus> = (1..).zip(machines.chars()).map(member).collect();
        let shard = ShardStatus {
            shard: 0,
            placed: voters.iter().copied().map(NodeId).collect(),
            leader: None,
            voters: voters.iter().copied().map(NodeId).collect(),
            is_changing: false,
            applied: None,
        };
        Status {
            meta_voters: members.iter().map(|member| member.node).collect(),
            members,
            shards: vec![shard],
            ..Status::default()
        }
    }

    #[test]
    fn replaced_voters_do_not_count_towards_a_majority() {
        assert!(cluster("xyz", &[1, 2, 9]).problems().is_empty());
        let problem = cluster("xyz", &[1, 8, 9]).problems().concat();
        assert!(problem.starts_with("1 of 1 shards have no majority"), "{problem}");
    }

    #[test]
    fn a_warning_asks_for_machines_or_copies_only_if_they_are_missing() {
        for (machines, voters, remedy) in [
            ("xxy", &[1, 2, 3][..], ": use at least three machines"),
            ("xyz", &[1][..], ": use three copies"),
            ("xxyyz", &[1, 2, 3][..], ": copies may still be moving"),
        ] {
            let warning = cluster(machines, voters).warnings().concat();
            assert!(warning.contains(remedy), "{warning}");
        }
    }

    #[test]
    fn a_machine_or_zone_with_a_majority_causes_a_warning() {
        assert!(cluster("x", &[1]).warnings().is_empty());
        assert!(cluster("xxyyz", &[1, 3, 5]).warnings().is_empty());
        let mut status = cluster("xxyyz", &[1, 2, 3]);
        for member in &mut status.members[2..] {
            member.zone.push('a');
        }
        let warnings = status.warnings();
        assert_eq!(warnings.len(), 2);
        assert!(warnings[0].starts_with("losing machine x would leave 1 of 1 shards"));
        assert!(warnings[1].starts_with("losing zone a would leave the cluster"));
        assert!(status.problems().is_empty());
    }
}
