//! Each connection with events gets one for its start and one for its end, in order.

use cluster_proto::{Connect, Disconnect, DisconnectReason, EndSession, NodeDown, shard_command::Command};

use crate::common::{NODE, Shard, disconnect, persistent};

fn watched(client: &str, clean_start: bool) -> Connect {
    Connect {
        presence: Some(Box::default()),
        clean_start,
        ..persistent(client)
    }
}

#[test]
fn a_takeover_ends_the_old_connection_before_the_new_one_starts() {
    let mut shard = Shard::new();
    let first = shard.connect_with(watched("a", false));
    shard.connect_with(watched("a", false));
    // The late end of the first connection must not make the client look absent.
    shard.lose_connection("a", first.epoch);
    shard.connect_with(watched("a", true));
    assert_eq!(
        shard.outbox(),
        [
            "a connected",
            "a takeover",
            "a connected",
            "a discarded",
            "a connected"
        ]
    );
}

#[test]
fn every_kind_of_end_has_one_event_with_its_reason() {
    let mut shard = Shard::new();
    let left = shard.connect_with(watched("left", false));
    shard.connect_with(watched("ended", false));
    shard.connect_with(watched("orphan", false));
    shard.connect("unwatched");
    shard.apply(Command::Disconnect(Disconnect {
        reason: DisconnectReason::KeepaliveTimeout.into(),
        ..disconnect("left", left.epoch)
    }));
    for client in ["ended", "left"] {
        shard.apply(Command::EndSession(EndSession {
            only_if_forgotten: false,
            client: client.into(),
            release_max: 0,
            only_if_offline: false,
        }));
    }
    shard.apply(Command::NodeDown(NodeDown {
        node: NODE,
        incarnation: u64::MAX,
        ..NodeDown::default()
    }));
    assert_eq!(
        shard.outbox()[3..],
        [
            "left keepalive_timeout",
            "ended administrative",
            "orphan node_down"
        ]
    );
}
