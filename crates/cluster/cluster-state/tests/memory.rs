//! The memory of a device on one replica, and the estimate of a broadcast's work.

use cluster_proto::shard_command::Command;
use cluster_proto::{
    Announce, Author, Connect, Publication, Retain, RetainedCursor, RetainedPosition, TrackRetained, Will,
};

use crate::common::{Shard, message, persistent, subscription};

const DEVICES: u64 = 1000;

fn client_id(number: u64) -> String {
    format!("device-{number:07}")
}

fn status(client: &str, payload: &str) -> Publication {
    Publication {
        retain: true,
        publisher: client.into(),
        ..message(&format!("status/{client}"), payload, 1)
    }
}

/// Connects a device with a will, two filters and a retained status.
fn add_device(shard: &mut Shard, client: &str) {
    let will = Will {
        publication: Some(status(client, "offline")),
        author: Some(Box::new(Author {
            client_id: client.into(),
            address: "10.0.0.1".into(),
            ..Author::default()
        })),
        ..Will::default()
    };
    let connect = Connect {
        will: Some(will),
        ..persistent(client)
    };
    let epoch = shard.connect_with(connect).epoch;
    for filter in [format!("devices/{client}/commands"), "fleet/all".into()] {
        shard.subscribe(client, epoch, subscription(&filter, 1));
        for next in [Some(RetainedPosition::default()), None] {
            let filter = filter.clone();
            shard.apply(Command::TrackRetained(TrackRetained {
                client: client.into(),
                epoch,
                cursors: vec![RetainedCursor { filter, next }],
            }));
        }
        shard.apply(Command::Announce(Announce {
            filters: vec![filter],
            version: shard.index,
        }));
    }
    shard.apply(Command::Retain(Retain {
        publication: Some(status(client, "online")),
        ..Retain::default()
    }));
}

#[test]
fn a_device_at_rest_takes_less_than_1800_bytes() {
    let mut shard = Shard::new();
    shard.skips_checks = true;
    let counted = allocation_counter::measure(|| {
        for number in 0..DEVICES {
            add_device(&mut shard, &client_id(number));
        }
        shard.append(message("fleet/all", "update", 1));
        assert_eq!(shard.state.totals().queued_messages, DEVICES);
        for number in 0..DEVICES {
            shard.acknowledge(&client_id(number), number + 1, 0, 0);
        }
        shard.effects = Vec::new();
        shard.state.take_dirty();
    });
    assert_eq!(shard.state.totals().queued_messages, 0);
    shard.state.check().unwrap();
    let bytes = counted.bytes_current as u64 / DEVICES;
    println!("{bytes} bytes for each device");
    assert!(bytes < 1800);
}

#[test]
fn the_fan_out_of_a_topic_counts_its_subscribers() {
    let mut shard = Shard::new();
    for number in 0..20 {
        add_device(&mut shard, &client_id(number));
    }
    shard.subscriber("observer", "fleet/#", 1);
    let fan_outs = ["fleet/all", "fleet/one", "other"].map(|topic| shard.state.fan_out(topic));
    assert_eq!(fan_outs, [21, 1, 0]);
}
