//! The loads of the comparison.

/// One load.
pub(super) struct Case {
    pub(super) name: &'static str,
    /// Title in the document.
    pub(super) title: &'static str,
    /// Arguments of `flotilla bench`.
    pub(super) load: &'static str,
    pub(super) cost: Cost,
    /// The broker has TLS, users and rules.
    pub(super) is_secured: bool,
}

/// The part of a run whose CPU time counts.
#[derive(Clone, Copy)]
pub(super) enum Cost {
    Whole,
    FirstPhase,
}

/// All cases, in the order of the document.
pub(super) const CASES: &[Case] = &[
    Case {
        name: "offline",
        title: "Queue 50,000 messages for 100 absent clients",
        load: "offline --pairs 4 --devices 25 --messages 12500 --qos 1 --window 16",
        cost: Cost::FirstPhase,
        is_secured: false,
    },
    Case {
        name: "retained",
        title: "Store 10,000 retained messages",
        load: "retained --pairs 4 --messages 2500 --subscribers 1 --qos 1 --window 16",
        cost: Cost::FirstPhase,
        is_secured: false,
    },
    Case {
        name: "connects",
        title: "10,000 connects",
        load: "idle --connections 10000",
        cost: Cost::FirstPhase,
        is_secured: false,
    },
    Case {
        name: "visits",
        title: "Connect, subscribe, publish, disconnect",
        load: "connect-cycle --connections 10",
        cost: Cost::Whole,
        is_secured: false,
    },
    Case {
        name: "filters",
        title: "Changing topics among 100,000 filters",
        load: "pairs --pairs 10 --devices 10 --topics 1000 --window 200",
        cost: Cost::Whole,
        is_secured: false,
    },
    Case {
        name: "large",
        title: "QoS 1 with 64 KiB",
        load: "pairs --pairs 10 --qos 1 --window 4 --payload 65536",
        cost: Cost::Whole,
        is_secured: false,
    },
    Case {
        name: "rate",
        title: "5,000 messages/s, QoS 1",
        load: "pairs --pairs 10 --qos 1 --rate 5000",
        cost: Cost::Whole,
        is_secured: false,
    },
    Case {
        name: "many-pairs",
        title: "2,000 pairs, QoS 1, one message in flight each",
        load: "pairs --pairs 2000 --qos 1 --window 1",
        cost: Cost::Whole,
        is_secured: false,
    },
    Case {
        name: "fleet",
        title: "10,000 devices, a message a second each, to 8 workers",
        load: "workers --publishers 10000 --workers 8 --qos 1 --rate 10000",
        cost: Cost::Whole,
        is_secured: false,
    },
    Case {
        name: "workers",
        title: "10 publishers to 10 workers, QoS 1",
        load: "workers --publishers 10 --workers 10 --qos 1 --window 16",
        cost: Cost::Whole,
        is_secured: false,
    },
    Case {
        name: "qos1",
        title: "Ten pairs, QoS 1",
        load: "pairs --pairs 10 --qos 1 --window 16",
        cost: Cost::Whole,
        is_secured: false,
    },
    Case {
        name: "qos0",
        title: "Ten pairs, QoS 0",
        load: "pairs --pairs 10 --window 200",
        cost: Cost::Whole,
        is_secured: false,
    },
    Case {
        name: "fan-in",
        title: "Fan-in 100:1",
        load: "fan-in --publishers 100 --window 20",
        cost: Cost::Whole,
        is_secured: false,
    },
    Case {
        name: "fan-out",
        title: "Fan-out 1:100",
        load: "fan-out --subscribers 100 --window 200",
        cost: Cost::Whole,
        is_secured: false,
    },
    Case {
        name: "churn",
        title: "Ten publishers to 100 topics each, while subscriptions change",
        load: "pairs --pairs 10 --topics 100 --window 200 --churn 1000",
        cost: Cost::Whole,
        is_secured: false,
    },
    Case {
        name: "persistent",
        title: "64 pairs with persistent sessions, QoS 1",
        load: "pairs --pairs 64 --qos 1 --window 16 --persistent",
        cost: Cost::Whole,
        is_secured: false,
    },
    Case {
        name: "secured-connects",
        title: "2,000 connects with TLS and passwords",
        load: "idle --connections 2000",
        cost: Cost::FirstPhase,
        is_secured: true,
    },
    Case {
        name: "secured-fleet",
        title: "2,000 devices with TLS and rules, five messages a second each, to 8 workers",
        load: "workers --publishers 2000 --workers 8 --qos 1 --rate 10000",
        cost: Cost::Whole,
        is_secured: true,
    },
];
