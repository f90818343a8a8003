//! The metrics about room, and the log lines about changes of the verdict.

use cluster_proto::{RoomOutlook, Size};
use metrics::{Gauge, describe_gauge, gauge};
use storage::DiskSpace;
use tracing::{info, warn};

use crate::room::{Resource, Room};

pub(super) struct RoomMetrics {
    free: Gauge,
    is_short: Gauge,
    refusing: Gauge,
    /// The last value of `refusing`.
    was_refusing: u8,
}

impl RoomMetrics {
    pub(super) fn new() -> Self {
        describe();
        Self {
            free: gauge!("flotilla_storage_free_bytes"),
            is_short: gauge!("flotilla_storage_is_short"),
            refusing: gauge!("flotilla_room_refusing"),
            was_refusing: 0,
        }
    }

    pub(super) fn set_disk(&self, space: DiskSpace, is_short: bool) {
        self.free.set(space.free_bytes as f64);
        self.is_short.set(f64::from(u8::from(is_short)));
    }

    /// `is_thorough`: also calculates whether the cluster has room to lose a node.
    pub(super) fn update(&mut self, room: &Room, is_thorough: bool) {
        let (disk, memory) = room.outlooks();
        for (resource, outlook) in [(Resource::Disk, disk), (Resource::Memory, memory)] {
            if let Some(outlook) = outlook {
                set_outlook(resource, outlook);
            }
        }
        set_missing("copies", room.missing_for_copies());
        if is_thorough {
            set_missing("node_loss", room.missing_after_a_loss());
        }
        let verdict = **room.verdict();
        let refusing = match (verdict.refuses_state, verdict.fair_share) {
            (Some(_), _) => 2,
            (None, Some(_)) => 1,
            (None, None) => 0,
        };
        self.refusing.set(f64::from(refusing));
        if std::mem::replace(&mut self.was_refusing, refusing) == refusing {
            return;
        }
        match (verdict.refuses_state, refusing) {
            (Some(lacking), _) => warn!(
                lacking = lacking.as_str(),
                "the cluster is full: it refuses new data"
            ),
            (None, 1) => warn!("room is tight: absent sessions above their fair share get no more messages"),
            (None, _) => info!("the cluster has room again"),
        }
    }
}

fn set_outlook(resource: Resource, outlook: RoomOutlook) {
    let resource = resource.as_str();
    gauge!("flotilla_room_state", "resource" => resource).set(f64::from(outlook.state));
    gauge!("flotilla_room_left_bytes", "resource" => resource).set(outlook.left_bytes as f64);
    let left_s = outlook.left_s.map_or(-1.0, |seconds| seconds as f64);
    gauge!("flotilla_room_left_seconds", "resource" => resource).set(left_s);
    for used in outlook.uses {
        gauge!("flotilla_room_used_bytes", "resource" => resource, "kind" => used.kind)
            .set(used.bytes as f64);
    }
}

fn set_missing(purpose: &'static str, missing: Size) {
    for resource in [Resource::Disk, Resource::Memory] {
        gauge!("flotilla_room_missing_bytes", "resource" => resource.as_str(), "purpose" => purpose)
            .set(resource.bytes(missing) as f64);
    }
}

fn describe() {
    describe_gauge!(
        "flotilla_storage_free_bytes",
        "Free bytes on the disk of the data directory"
    );
    describe_gauge!(
        "flotilla_storage_is_short",
        "1 while the disk of the data directory is nearly full"
    );
    describe_gauge!(
        "flotilla_room_state",
        "State of this node's disk or memory: 0 fine, 1 filling, 2 tight, 3 full"
    );
    describe_gauge!(
        "flotilla_room_used_bytes",
        "Bytes of this node's disk or memory, by the kind of data that takes them"
    );
    describe_gauge!(
        "flotilla_room_left_bytes",
        "Bytes of this node's disk or memory that are left until the first limit that refuses or drops data"
    );
    describe_gauge!(
        "flotilla_room_left_seconds",
        "Time until this node's disk or memory reaches its first limit at the present rate. -1 if the use does not grow"
    );
    describe_gauge!(
        "flotilla_room_refusing",
        "What the cluster refuses for lack of room: 0 nothing, 1 messages for absent sessions above their share, 2 new data"
    );
    describe_gauge!(
        "flotilla_room_missing_bytes",
        "Room that the nodes lack for the copies that shards are missing, or would lack after the loss of a node"
    );
}
