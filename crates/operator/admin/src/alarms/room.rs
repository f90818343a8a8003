//! Alarms about the disk space and memory for stored data.

use api::{Alarm, NodeNumbers, RoomState, RoomView, Severity};
use cluster::{Room, Verdict};

use super::{about_node, alarm};

/// The number of kinds of data that an alarm names.
const USES_NAMED: usize = 3;

/// The alarms about what the cluster refuses, about each node that fills, and about missing copies.
pub(crate) fn of_room(room: &Room, nodes: &[NodeNumbers]) -> Vec<Alarm> {
    let mut alarms = Vec::from_iter(refusal_alarm(&room.verdict()));
    for node in nodes {
        let Some(resources) = &node.resources else {
            alarms.extend(silent_node_alarm(room, node));
            continue;
        };
        for (resource, view) in [("disk", &resources.disk), ("memory", &resources.memory)] {
            alarms.extend(
                view.as_ref()
                    .and_then(|view| filling_alarm(&node.name, resource, view))
                    .map(|alarm| about_node(alarm, &node.name)),
            );
        }
    }
    let (for_copies, after_a_loss) = (room.missing_for_copies(), room.missing_after_a_loss());
    let (name, title, lack) = if !for_copies.is_zero() {
        (
            "no_room_for_copies",
            "Shards lack copies, and no node has room",
            format!("lack {for_copies}"),
        )
    } else if !after_a_loss.is_zero() {
        let lack = format!("would lack up to {after_a_loss} for the copies of a node that fails");
        (
            "no_room_to_lose_a_node",
            "The cluster has no room to lose a node",
            lack,
        )
    } else {
        return alarms;
    };
    let text = format!("The nodes {lack}. Delete stored data, enlarge the nodes, or add one.");
    alarms.push(alarm(
        Severity::Warning,
        name,
        "FlotillaRoomMissing",
        title.to_owned(),
        text,
    ));
    alarms
}

/// The alarm about a node that does not answer, and has last reported a full disk.
fn silent_node_alarm(room: &Room, node: &NodeNumbers) -> Option<Alarm> {
    let mut full = room.full_disks().into_iter();
    let (_, foreign_bytes) = full.find(|(id, _)| id.to_string() == node.node_id)?;
    Some(alarm(
        Severity::Critical,
        "disk_was_full",
        "FlotillaDiskShort",
        format!("The disk of {} was full when it last reported", node.name),
        format!(
            "Other files took {} MiB of it. Free some space.",
            foreign_bytes >> 20
        ),
    ))
}

fn refusal_alarm(verdict: &Verdict) -> Option<Alarm> {
    let (name, title, text) = match (verdict.refuses_state, verdict.refuses_messages) {
        (_, Some(lacking)) => (
            "cluster_full",
            format!("The cluster is full: no {} is left", lacking.as_str()),
            "It refuses all data that it would have to store. Deliveries and deletions go on.",
        ),
        (Some(lacking), None) => (
            "cluster_full",
            format!("The cluster is full: no {} is left", lacking.as_str()),
            "It refuses new sessions, subscriptions, retained messages, timers and users.",
        ),
        (None, None) if verdict.fair_share.is_some() => (
            "room_tight",
            "Room is tight".to_owned(),
            "Absent sessions above their fair share get no more messages. `flotilla ctl clients behind` lists them.",
        ),
        (None, None) => return None,
    };
    Some(alarm(
        Severity::Critical,
        name,
        "FlotillaRoomRefusing",
        title,
        text.to_owned(),
    ))
}

fn filling_alarm(node: &str, resource: &str, view: &RoomView) -> Option<Alarm> {
    let is_setting = view.limit.contains('.');
    let (title, outlook) = match view.state {
        RoomState::Fine => return None,
        RoomState::Full => {
            let hint = match view.limit.as_str() {
                "file_system" => "The file system takes less than it shows: check its inodes and quotas. ",
                _ => "",
            };
            let title = format!("The {resource} of {node} has no room for more data");
            (title, hint.to_owned())
        }
        RoomState::Filling if let Some(receiver) = &view.receiver => (
            format!("Messages for {receiver} fill the {resource} of {node}"),
            match view.left_bytes {
                0 => "It takes no more. Let it fetch them, delete it, or add room. ".to_owned(),
                _ => room_left(view),
            },
        ),
        RoomState::Filling if is_setting && view.left_bytes == 0 => (
            format!("{node} has reached {}", view.limit),
            "Raise that limit, or delete stored data. ".to_owned(),
        ),
        state => (
            format!("The {resource} of {node} is {}", state.as_str()),
            room_left(view),
        ),
    };
    let text = format!("{outlook}The largest uses: {}.", view.largest_uses(USES_NAMED));
    Some(alarm(
        Severity::Warning,
        "room_filling",
        "FlotillaRoomFilling",
        title,
        text,
    ))
}

fn room_left(view: &RoomView) -> String {
    let until = match view.limit.as_str() {
        "" => String::new(),
        mark @ ("tight" | "full") => format!(" until it is {mark}"),
        "queue" => " until it takes no more".to_owned(),
        "file_system" => " until a quota of the file system".to_owned(),
        key => format!(" until {key}"),
    };
    let time = view.left_s.map_or(String::new(), |left_s| {
        format!(": about {} at the present rate", in_words(left_s))
    });
    let left = match view.left_bytes >> 20 {
        0 => format!("{} KiB", view.left_bytes >> 10),
        mib => format!("{mib} MiB"),
    };
    format!("{left} are left{until}{time}. ")
}

fn in_words(seconds: u64) -> String {
    match seconds {
        ..120 => format!("{seconds} seconds"),
        120..7200 => format!("{} minutes", seconds / 60),
        7200..172_800 => format!("{} hours", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use api::RoomUse;

    use super::*;

    #[test]
    fn the_warning_names_the_time_that_is_left_and_what_takes_the_room() {
        let used = |(kind, mib): (&str, u64)| RoomUse {
            kind: kind.to_owned(),
            bytes: mib << 20,
        };
        let mut view = RoomView {
            receiver: None,
            state: RoomState::Filling,
            limit: "queues.disk_bytes_max".to_owned(),
            left_bytes: 900 << 20,
            left_s: Some(3 * 3600),
            uses: [("queues", 700), ("log", 64), ("timers", 0)].map(used).into(),
        };
        let alarm = filling_alarm("n-1", "disk", &view).unwrap();
        assert_eq!(alarm.title, "The disk of n-1 is filling");
        assert_eq!(
            alarm.text,
            "900 MiB are left until queues.disk_bytes_max: about 3 hours at the present rate. \
             The largest uses: queues 700 MiB, log 64 MiB."
        );
        view.left_bytes = 99 << 10;
        assert!(room_left(&view).starts_with("99 KiB are left"));
        view.left_bytes = 0;
        let alarm = filling_alarm("n-1", "disk", &view).unwrap();
        assert_eq!(alarm.title, "n-1 has reached queues.disk_bytes_max");
        view.state = RoomState::Fine;
        assert!(filling_alarm("n-1", "disk", &view).is_none());
    }
}
