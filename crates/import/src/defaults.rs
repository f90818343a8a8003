//! Defaults of the other brokers that differ from ours, where a device would notice. No line of an
//! imported file mentions them.

use crate::findings::{Findings, SourceLine};
use crate::output::Output;

/// A default that the import does not convert.
pub(crate) struct Difference {
    /// Our section and key. The difference is gone if the import has set it.
    setting: Option<(&'static str, &'static str)>,
    text: &'static str,
}

const OF_BOTH: &[Difference] = &[
    Difference {
        setting: Some(("queues", "messages_max")),
        text: "a queue holds 100,000 messages instead of 1,000, and then drops its oldest ones",
    },
    Difference {
        setting: Some(("limits", "topic_bytes_max")),
        text: "topics and filters of over 1,024 bytes are refused",
    },
    Difference {
        setting: Some(("limits", "client_id_bytes_max")),
        text: "client ids of over 256 bytes are refused",
    },
    Difference {
        setting: Some(("limits", "user_properties_max")),
        text: "packets with over 64 user properties are refused",
    },
    Difference {
        setting: Some(("limits", "will_delay_max")),
        text: "a will is delayed by at most a day",
    },
    Difference {
        setting: Some(("limits", "connect_timeout")),
        text: "a client has only 10 s for its CONNECT",
    },
];

pub(crate) const OF_MOSQUITTO: &[Difference] = &[
    Difference {
        setting: Some(("limits", "topic_levels_max")),
        text: "topics and filters of over 128 levels are refused",
    },
    Difference {
        setting: None,
        text: "no packet can exceed 16 MiB",
    },
    Difference {
        setting: None,
        text: "a retained message is still delivered after its publisher has lost its permission",
    },
];

pub(crate) const OF_EMQX: &[Difference] = &[
    Difference {
        setting: None,
        text: "QoS 0 messages are not kept for absent sessions: publish and subscribe with QoS 1",
    },
    Difference {
        setting: None,
        text: "an unacknowledged message is sent again only after a reconnect",
    },
    Difference {
        setting: Some(("limits", "session_expiry_max")),
        text: "sessions of MQTT 3 last for 7 days instead of 2 hours, and none lasts longer",
    },
    Difference {
        setting: Some(("limits", "topic_alias_maximum")),
        text: "a client can use 32 topic aliases",
    },
    Difference {
        setting: Some(("mqtt", "presence_events")),
        text: "connects and disconnects are not published below `$SYS/brokers/`",
    },
];

/// Notes the differences that remain after the conversion of a main file.
pub(crate) fn report(of_broker: &[Difference], main: &SourceLine, output: &Output, findings: &mut Findings) {
    for Difference { setting, text } in of_broker.iter().chain(OF_BOTH) {
        match setting {
            Some((section, key)) if output.has(section, key) => {}
            Some((section, key)) => {
                findings.note(main, "", format!("by default, {text}: see `{section}.{key}`"))
            }
            None => findings.note(main, "", format!("in Flotilla, {text}")),
        }
    }
}
