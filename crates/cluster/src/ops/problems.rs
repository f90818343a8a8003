//! The faults of a cluster in words for its operator, each with its remedy.

use super::status::{MemberStatus, Status};

impl Status {
    /// The present faults, the gravest first. Empty if the cluster is complete.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::from_iter(self.hold.as_ref().map(|hold| hold.reason().to_owned()));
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
        let lacks_majority = |voters: &[_]| {
            let missing = down.iter().filter(|member| voters.contains(&member.node)).count();
            missing > 0 && missing * 2 >= voters.len()
        };
        let stopped = self
            .shards
            .iter()
            .filter(|shard| lacks_majority(&shard.voters))
            .count();
        if stopped > 0 {
            problems.push(format!(
                "{stopped} of {} shards have no majority, and their clients are not served: start {names}",
                self.shards.len()
            ));
            return problems;
        }
        problems.extend(down.into_iter().map(advice_for));
        problems
    }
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
