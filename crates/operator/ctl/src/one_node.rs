//! Detects a load balancer in front of commands that take one node out of service, or bring it back.

use anyhow::ensure;
use api::{NodeView, routes};

use super::Ctl;

/// Requests that the same node has to answer. A balancer with sticky sessions passes this check.
const PROBES: usize = 6;

/// The node at `--admin`. Fails if several nodes answer there.
pub(super) fn identify(ctl: &Ctl<'_>) -> anyhow::Result<NodeView> {
    probe(|| ctl.ask(routes::node()))
}

fn probe(mut ask: impl FnMut() -> anyhow::Result<NodeView>) -> anyhow::Result<NodeView> {
    let first = ask()?;
    for _ in 1..PROBES {
        check_same(&first, &ask()?)?;
    }
    Ok(first)
}

/// Fails if two responses are from different nodes. A stopping node no longer reports its id.
pub(super) fn check_same(first: &NodeView, later: &NodeView) -> anyhow::Result<()> {
    ensure!(
        first.node_id == later.node_id || later.state == "stopping",
        "both {} and {} answer at this address, but the command concerns one node: set --admin to that \
         node's own address",
        first.name,
        later.name
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Probes an address at which these nodes answer in turn.
    fn probe_in_turn(names: &str) -> anyhow::Result<NodeView> {
        let mut names = names.chars().cycle();
        probe(|| {
            let name = names.next();
            crate::typed(&json!({
                "name": name, "node_id": name, "version": "", "commit": "", "uptime_s": 0,
                "state": "ready", "overload_level": 0, "drain": null, "listeners": [],
                "pid": 1, "membership": api::LeaveState::default(),
            }))
        })
    }

    #[test]
    fn an_address_of_several_nodes_is_refused() {
        assert_eq!(probe_in_turn("a").unwrap().name, "a");
        for names in ["abc", "aaab"] {
            let error = probe_in_turn(names).unwrap_err().to_string();
            assert!(error.starts_with("both a and b answer"), "{error}");
        }
    }
}
