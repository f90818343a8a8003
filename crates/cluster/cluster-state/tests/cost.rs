//! Measures the time of commands and the memory of queues: `cargo test -p cluster-state --test
//! cluster-state -- --ignored --nocapture cost`.

use std::time::Instant;

use bytes::Bytes;
use cluster_proto::shard_command::Command;
use cluster_proto::{
    Acknowledge, Append, Connect, Publication, SequenceRange, ShardCommand, Subscribe, Subscription,
};
use cluster_state::{ApplyContext, ShardState};

const CLIENTS: u32 = 10_000;
const MESSAGES: u32 = 200_000;

struct Log {
    state: ShardState,
    index: u64,
}

impl Log {
    fn apply(&mut self, command: Command) {
        self.index += 1;
        let context = ApplyContext {
            index: self.index,
            now_ms: 1,
            protocol: cluster_state::protocol::LATEST,
            ..ApplyContext::default()
        };
        let mut effects = Vec::new();
        self.state.apply(
            &context,
            ShardCommand {
                fence: None,
                command: Some(command),
            },
            &mut effects,
        );
    }

    fn measure(&mut self, what: &str, commands: Vec<Command>) {
        let count = commands.len();
        let start = Instant::now();
        for command in commands {
            self.apply(command);
        }
        println!("{what}: {} ns", start.elapsed().as_nanos() as usize / count);
    }

    fn measure_checkpoint(&mut self) {
        let start = Instant::now();
        let records = self.state.take_dirty().len();
        println!("checkpoint: {records} records in {:?}", start.elapsed());
    }
}

#[test]
#[ignore = "a measurement"]
fn time_of_commands() {
    let mut log = Log {
        state: ShardState::new(),
        index: 0,
    };
    log.measure("connect", (0..CLIENTS).map(connect).collect());
    let own_topic = |number: u32| format!("devices/{}/in", number % CLIENTS);
    log.measure(
        "subscribe",
        (0..CLIENTS)
            .map(|number| subscribe(number, own_topic(number)))
            .collect(),
    );
    log.measure(
        "subscribe to one filter",
        (0..1000).map(|number| subscribe(number, "all".into())).collect(),
    );
    log.measure(
        "append to one subscriber",
        (0..MESSAGES).map(|number| append(own_topic(number))).collect(),
    );
    log.measure(
        "append without a subscriber",
        (0..MESSAGES).map(|_| append("no/subscriber".into())).collect(),
    );
    log.measure(
        "append to 1000 subscribers",
        (0..200).map(|_| append("all".into())).collect(),
    );
    log.measure_checkpoint();
    log.measure(
        "acknowledge 10 of one session",
        (0..CLIENTS).map(acknowledge_ten).collect(),
    );
    log.measure_checkpoint();
}

fn client_id(number: u32) -> String {
    format!("client-{number}")
}

fn connect(number: u32) -> Command {
    Command::Connect(Connect {
        client: client_id(number),
        session_expiry_s: 100,
        ..Connect::default()
    })
}

fn subscribe(number: u32, filter: String) -> Command {
    let subscriptions = vec![Subscription {
        filter,
        qos: 1,
        ..Subscription::default()
    }];
    Command::Subscribe(Subscribe {
        client: client_id(number),
        epoch: u64::from(number) + 1,
        subscriptions,
    })
}

fn append(topic: String) -> Command {
    let publication = Some(Publication {
        topic,
        payload: Bytes::from_static(&[0; 200]),
        qos: 1,
        ..Publication::default()
    });
    Command::Append(Append {
        publication,
        ..Append::default()
    })
}

fn acknowledge_ten(number: u32) -> Command {
    Command::Acknowledge(Acknowledge {
        holds_denied: None,
        outcomes: Vec::new(),
        client: client_id(number),
        epoch: u64::from(number) + 1,
        ranges: vec![SequenceRange { first: 0, last: 9 }],
    })
}

fn resident_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() * 1024
}

#[test]
#[ignore = "a measurement"]
fn memory_of_queued_deliveries() {
    const READERS: u32 = 500;
    const EACH: u32 = 10_000;
    let mut log = Log {
        state: ShardState::new(),
        index: 0,
    };
    for number in 0..READERS {
        log.apply(connect(number));
        log.apply(subscribe(number, "all".into()));
    }
    let before = resident_bytes();
    for _ in 0..EACH {
        log.apply(append("all".into()));
    }
    let references = u64::from(READERS * EACH);
    assert_eq!(log.state.totals().queued_messages, references);
    let bytes = resident_bytes() - before;
    println!(
        "{references} deliveries: {:.1} resident bytes each, {:.1} by the state's own estimate",
        bytes as f64 / references as f64,
        log.state.index_bytes() as f64 / references as f64
    );
}
