//! Metrics that have a member's name as a label. They are written at each scrape, because the
//! recorder would keep the series of a member that has left.

use cluster::proto::Symptom;
use cluster::{LeaveState, MemberStatus, Ops, PeerStats, symptom_name};

use crate::exposition::{head, labels, sample, series};

/// A gauge with a series for each other member.
struct PeerGauge {
    name: &'static str,
    help: &'static str,
    value: fn(&MemberStatus, &PeerStats) -> f64,
}

const PEER_GAUGES: [PeerGauge; 4] = [
    PeerGauge {
        name: "flotilla_cluster_peer_connected",
        help: "1 while the stream of Raft calls to the peer is open",
        value: |_, link| f64::from(link.raft.connected),
    },
    PeerGauge {
        name: "flotilla_cluster_peer_rtt_seconds",
        help: "Round-trip time of the last Raft call to the peer, including the peer's disk sync",
        value: |_, link| link.raft.rtt.unwrap_or_default().as_secs_f64(),
    },
    PeerGauge {
        name: "flotilla_cluster_peer_queue_bytes",
        help: "Bytes of calls and messages sent to the peer and not yet answered",
        value: |_, link| {
            let lanes: usize = link.lanes.iter().map(|lane| lane.bytes).sum();
            (link.raft.bytes + link.entries.bytes + link.data.bytes + link.bulk.bytes + lanes) as f64
        },
    },
    PeerGauge {
        name: "flotilla_cluster_peer_clock_skew_seconds",
        help: "Difference between the peer's clock and the time of most nodes. Positive if the peer's clock is ahead",
        value: |member, _| member.clock_ahead_ms.unwrap_or(0) as f64 / 1000.0,
    },
];

const SYMPTOMS: [Symptom; 5] = [
    Symptom::Disk,
    Symptom::Apply,
    Symptom::Unreachable,
    Symptom::SlowLinks,
    Symptom::Damage,
];

/// Appends the metrics of the present members. A node that has left knows none.
pub(crate) fn write(text: &mut String, ops: &Ops) {
    if ops.leaving() == LeaveState::Left {
        return;
    }
    write_difference_age(text, ops);
    let status = ops.status();
    let mut members = status.members;
    // Prometheus takes each series once.
    members.sort_by(|one, other| (&one.name, one.down).cmp(&(&other.name, other.down)));
    members.dedup_by(|one, other| one.name == other.name);
    write_symptoms(text, &members);
    members.retain(|member| member.node != status.node);
    if !members.is_empty() {
        write_links(text, &members, &ops.links());
    }
}

fn write_difference_age(text: &mut String, ops: &Ops) {
    let comparison = ops.comparison();
    let differences = comparison.differences.iter().filter(|one| !one.is_exempt);
    let age_s = differences.map(|one| one.since.elapsed().as_secs()).max();
    let help =
        "Time for which a setting or access file has differed between nodes without a change on any of them";
    let name = "flotilla_config_difference_age_seconds";
    sample(text, name, help, Some(age_s.unwrap_or(0)));
}

fn write_links(text: &mut String, peers: &[MemberStatus], links: &[PeerStats]) {
    for gauge in &PEER_GAUGES {
        head(text, gauge.name, gauge.help);
        for peer in peers {
            let link = links.iter().find(|link| link.node == peer.node);
            let value = link.map_or(0.0, |link| (gauge.value)(peer, link));
            series(text, gauge.name, &labels(&[("peer", &peer.name)]), value);
        }
    }
}

fn write_symptoms(text: &mut String, members: &[MemberStatus]) {
    const NAME: &str = "flotilla_cluster_member_sick";
    let help = "1 while the member has the symptom (disk, apply, unreachable, slow_links, damage), or has not \
                been free of it for long enough";
    head(text, NAME, help);
    for member in members {
        for symptom in SYMPTOMS {
            let value = u8::from(member.finding.is_some_and(|finding| finding.symptom() == symptom));
            let labels = labels(&[("member", &member.name), ("symptom", symptom_name(symptom))]);
            series(text, NAME, &labels, value);
        }
    }
}
