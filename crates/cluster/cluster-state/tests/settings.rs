//! Settings that must agree between nodes, and the recorded voters of the shards.

use cluster_proto::meta_command::Command;
use cluster_proto::{DeclareSettings, NodeSettings, RecordVoters, ShardVoters, TenantSettings};
use cluster_state::MetaEffect;

use crate::common::meta::{Meta, down, join, retire};

pub(crate) fn declare(node: u64, settings: NodeSettings) -> Command {
    Command::DeclareSettings(DeclareSettings {
        node,
        incarnation: 1,
        settings: Some(settings),
    })
}

/// Settings with tenants from this source. Empty: no tenants.
pub(crate) fn tenants_from(source: &str) -> NodeSettings {
    let tenants = TenantSettings {
        from: source.split_terminator(',').map(str::to_owned).collect(),
        ..TenantSettings::default()
    };
    NodeSettings {
        tenants: Some(tenants),
        ..NodeSettings::default()
    }
}

/// The source in use after each of three nodes has declared this one.
fn roll_out(meta: &mut Meta, source: &str) -> [String; 3] {
    [1, 2, 3].map(|node| {
        assert!(meta.apply(declare(node, tenants_from(source))));
        meta.restart();
        meta.state
            .tenants()
            .map_or("unknown".to_owned(), |tenants| tenants.from.join(","))
    })
}

#[test]
fn the_first_node_turns_tenants_on_and_every_other_change_needs_all() {
    let mut meta = Meta::new();
    assert_eq!(roll_out(&mut meta, ""), ["unknown", "unknown", ""]);
    assert_eq!(roll_out(&mut meta, "user"), ["user", "user", "user"]);
    assert_eq!(roll_out(&mut meta, "claim"), ["user", "user", "claim"]);
    assert_eq!(roll_out(&mut meta, ""), ["claim", "claim", ""]);
}

#[test]
fn a_node_that_is_down_holds_up_a_change_of_tenants_until_it_is_forgotten() {
    let mut meta = Meta::new();
    roll_out(&mut meta, "user");
    assert!(meta.apply(down(3, 1)));
    for node in [1, 2] {
        assert!(meta.apply(declare(node, tenants_from(""))) && meta.effects.is_empty());
    }
    assert!(meta.apply(retire(3)) && meta.effects.contains(&MetaEffect::AccessChanged));
    assert_eq!(meta.state.tenants(), Some(&TenantSettings::default()));
}

#[test]
fn the_highest_value_counts_until_its_node_declares_another() {
    let lease = |lease_ms| NodeSettings {
        lease_ms,
        ..NodeSettings::default()
    };
    let mut meta = Meta::new();
    for (node, lease_ms) in [(1, 3000), (2, 20_000), (3, 3000)] {
        assert!(meta.apply(declare(node, lease(lease_ms))));
    }
    assert!(meta.apply(join(2, 2)), "a restart keeps the declaration");
    assert!(!meta.apply(declare(2, lease(1500))), "its incarnation is over");
    meta.restart();

    assert_eq!(
        meta.state.highest(&lease(3000), |settings| settings.lease_ms),
        20_000
    );
    let differences = meta.state.setting_differences();
    assert_eq!(differences.len(), 1, "{differences:?}");
    assert_eq!(differences[0].key, "cluster.lease_timeout");
    assert_eq!(differences[0].values["\"3s\""], ["node-1", "node-3"]);
    assert_eq!(differences[0].values["\"20s\""], ["node-2"]);
}

#[test]
fn all_logs_are_synced_if_one_node_promises_it() {
    let ack = |ack: &str| NodeSettings {
        ack: ack.to_owned(),
        ..NodeSettings::default()
    };
    let mut meta = Meta::new();
    assert!(meta.apply(declare(1, ack("received"))));
    assert!(!meta.state.needs_synced_logs(&ack("quorum")));
    assert!(meta.apply(declare(2, ack("quorum-synced"))));
    assert!(meta.state.needs_synced_logs(&ack("quorum")));
}

#[test]
fn a_late_record_of_voters_does_not_replace_a_newer_one() {
    let record = |index, nodes: &[u64]| {
        let nodes = nodes.to_vec();
        Command::RecordVoters(RecordVoters {
            shard: 4,
            voters: Some(ShardVoters { nodes, index }),
        })
    };
    let mut meta = Meta::new();
    assert!(!meta.apply(record(0, &[1])), "the shard is not placed");
    assert!(meta.place(4, &[1, 2, 3]));
    assert!(meta.apply(record(9, &[1, 2])) && !meta.apply(record(0, &[1])));
    meta.restart();
    assert_eq!(meta.state.voters(4).unwrap().nodes, [1, 2]);
}
