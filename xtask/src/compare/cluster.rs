//! `cargo xtask compare --cluster`: measures three nodes on this machine, and compares them with
//! one node, with another version, and with their targets.

pub(super) mod nodes;

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use serde_json::Value;

use super::bench;
use super::broker::Running;
use super::peer::Peer;
use super::report::{self, Ratio};
use nodes::Nodes;

const NODES: usize = 3;
/// Bytes of each payload. The rest of the log is the overhead of replication.
const PAYLOAD: f64 = 100.0;

/// A load for three nodes, and its targets.
struct Case {
    title: &'static str,
    load: &'static str,
    yardsticks: &'static [(&'static str, Limit)],
}

enum Limit {
    /// Most CPU time per message for all nodes, as a multiple of one node's in the same run.
    CpuOfOneNode(f64),
    /// Most CPU time per message, as a multiple of the peer's in the same run.
    CpuOfPeer(f64),
    /// Least messages or rounds per second.
    PerSecond(f64),
    /// Highest 99th percentile of the latency in milliseconds.
    P99(f64),
    /// Most bytes of log per message and replica.
    LogBytes(f64),
    /// Most CPU time of all nodes, as a share of one core.
    Cpu(f64),
    /// No lost message, and the longest time in seconds from the end of a connection to the next
    /// message.
    Gap(f64),
}

/// The load during which the first node is killed.
const FAILOVER: &str = "failover";
/// Time from the start of the load until the node is killed.
const KILLED_AFTER: Duration = Duration::from_secs(3);
/// Clusters with a killed node in each round.
const KILLED_TIMES: usize = 3;

const CASES: [Case; 9] = [
    Case {
        title: "QoS 0, ten pairs, publisher and subscriber on different nodes",
        load: "pairs --pairs 10 --qos 0 --window 200",
        yardsticks: &[("CPU of all nodes ≤ 1.8 × one node's", Limit::CpuOfOneNode(1.8))],
    },
    Case {
        title: "QoS 1, the same",
        load: "pairs --pairs 10 --qos 1 --window 16",
        yardsticks: &[("CPU of all nodes ≤ 1.8 × one node's", Limit::CpuOfOneNode(1.8))],
    },
    Case {
        title: "Persistent QoS 1, 64 pairs, window 16, synced by a quorum of three",
        load: "pairs --pairs 64 --qos 1 --window 16 --persistent",
        yardsticks: &[
            ("≥ 8000 messages/s", Limit::PerSecond(8000.0)),
            (
                "log ≤ payload + 200 bytes per message and replica",
                Limit::LogBytes(PAYLOAD + 200.0),
            ),
        ],
    },
    Case {
        title: "Persistent QoS 1, ten pairs, 500 messages/s",
        load: "pairs --pairs 10 --qos 1 --rate 500 --persistent",
        yardsticks: &[
            ("p99 ≤ 20 ms", Limit::P99(20.0)),
            ("CPU ≤ 0.5 × that of 8e47c65 as the peer", Limit::CpuOfPeer(0.5)),
        ],
    },
    Case {
        title: "SUBACK of a new filter, 20/s",
        load: "subscribe --connections 3 --rate 20",
        yardsticks: &[("p99 ≤ 20 ms", Limit::P99(20.0))],
    },
    Case {
        title: "Takeover by another node, 20/s",
        load: "takeover --connections 20 --rate 20",
        yardsticks: &[("p99 ≤ 50 ms", Limit::P99(50.0))],
    },
    Case {
        title: "Takeover by another node, 64 clients at a time",
        load: "takeover --connections 64",
        yardsticks: &[("≥ 1000/s", Limit::PerSecond(1000.0))],
    },
    Case {
        title: "Nothing to do: ten connections that stay open",
        load: "idle --connections 10",
        yardsticks: &[("CPU of all nodes ≤ 5 % of one core", Limit::Cpu(0.05))],
    },
    Case {
        title: "`kill -9` of the node of a persistent subscriber, which comes back at the next one",
        load: FAILOVER,
        yardsticks: &[("next message within 5 s, none lost", Limit::Gap(5.0))],
    },
];

/// Measures every case once per round, each on a new cluster. Returns the tables of the medians.
pub(super) fn run(flotilla: &Path, peer: Option<&Peer>, seconds: u64, rounds: u64) -> Result<String> {
    let mut measured: Vec<Measured> = CASES.iter().map(|_| Measured::default()).collect();
    let mut forming = Vec::new();
    for round in 1..=rounds {
        for (case, measured) in CASES.iter().zip(&mut measured) {
            println!("round {round}/{rounds}: {}", case.title);
            if case.load == FAILOVER {
                for _ in 0..KILLED_TIMES {
                    measured.add(&while_one_is_killed(flotilla, seconds)?, 0.0);
                    println!("    {}", measured.row("", false));
                }
                continue;
            }
            let nodes = Nodes::start(flotilla, NODES)?;
            forming.push(nodes.formed_in.as_secs_f64());
            let (report, written) = on_cluster(flotilla, seconds, case.load, nodes)?;
            measured.add(&report, written);
            let mut limits = case.yardsticks.iter().map(|(_, limit)| limit);
            if limits.any(|limit| matches!(limit, Limit::CpuOfOneNode(_))) {
                let one = on_one_node(flotilla, seconds, case.load)?;
                measured.beside_one.push((cpu_of(&report), cpu_of(&one)));
            }
            if let Some(peer) = peer {
                let nodes = Nodes::start(Path::new(&peer.command[0]), NODES)?;
                let (other, _) = on_cluster(flotilla, seconds, case.load, nodes)?;
                measured.beside_peer.push((cpu_of(&report), cpu_of(&other)));
            }
            println!("    {}", measured.row("", false));
        }
    }
    Ok(generated(&measured, &forming))
}

/// Runs a load, and stops the nodes. Returns the report, and the bytes that their logs have grown.
fn on_cluster(flotilla: &Path, seconds: u64, load: &str, nodes: Nodes) -> Result<(Value, f64)> {
    let (before, load) = (nodes.log_bytes()?, load.split_whitespace());
    let report = bench(flotilla, seconds, load, &nodes.addresses(), &nodes.pids())?;
    let written = nodes.log_bytes()? - before;
    nodes.stop()?;
    Ok((report, written))
}

fn cpu_of(report: &Value) -> Option<f64> {
    report.pointer("/broker/cpu_us_per_message")?.as_f64()
}

/// Kills the first node while the subscriber is connected to it.
fn while_one_is_killed(flotilla: &Path, seconds: u64) -> Result<Value> {
    let mut nodes = Nodes::start(flotilla, NODES)?;
    let (addresses, survivor) = (nodes.addresses(), nodes.last_pid());
    let report = std::thread::scope(|scope| {
        let load = scope.spawn(|| bench(flotilla, seconds, [FAILOVER], &addresses, &survivor));
        std::thread::sleep(KILLED_AFTER);
        nodes.kill_first();
        load.join()
    });
    let report = report.map_err(|_| anyhow::anyhow!("the load panicked"))??;
    nodes.stop()?;
    Ok(report)
}

fn on_one_node(flotilla: &Path, seconds: u64, load: &str) -> Result<Value> {
    let broker = Running::start(&Peer::flotilla(flotilla), false)?;
    let report = bench(
        flotilla,
        seconds,
        load.split_whitespace(),
        broker.address(),
        &broker.pid().to_string(),
    );
    broker.stop();
    report
}

/// Results of all rounds. A load may lack some of the figures.
#[derive(Default)]
struct Measured {
    cpu: Vec<f64>,
    /// The CPU time of each round, with that of one node.
    beside_one: Vec<(Option<f64>, Option<f64>)>,
    /// The same with that of the peer's three nodes.
    beside_peer: Vec<(Option<f64>, Option<f64>)>,
    core: Vec<f64>,
    per_second: Vec<f64>,
    p50: Vec<f64>,
    p99: Vec<f64>,
    log_bytes: Vec<f64>,
    lost: Vec<f64>,
    /// Longest time without a message after the end of a connection, in seconds.
    gaps: Vec<f64>,
    failures: Vec<String>,
}

impl Measured {
    fn add(&mut self, report: &Value, written: f64) {
        let number = |report: &Value, pointer: &str| report.pointer(pointer).and_then(Value::as_f64);
        self.cpu.extend(cpu_of(report));
        let (cpu, seconds) = (number(report, "/broker/cpu_seconds"), number(report, "/seconds"));
        self.core
            .extend(cpu.zip(seconds).map(|(cpu, seconds)| cpu / seconds));
        self.per_second.extend(number(report, "/delivered_per_second"));
        self.p50
            .extend(number(report, "/latency_us/p50").map(|micros| micros / 1e3));
        self.p99
            .extend(number(report, "/latency_us/p99").map(|micros| micros / 1e3));
        self.lost.extend(number(report, "/lost"));
        if report.get("scenario").and_then(Value::as_str) == Some(FAILOVER) {
            self.gaps
                .extend(number(report, "/latency_us/max").map(|micros| micros / 1e6));
        }
        self.log_bytes.extend(
            number(report, "/delivered_in_all")
                .filter(|all| *all > 0.0)
                .map(|all| written / all / NODES as f64),
        );
        let failures = report.pointer("/failures").and_then(Value::as_array);
        self.failures.extend(
            failures
                .into_iter()
                .flatten()
                .filter_map(|text| text.as_str().map(str::to_owned)),
        );
    }

    fn ratio(&self, limit: &Limit) -> Option<Ratio> {
        match limit {
            Limit::CpuOfOneNode(_) => Ratio::of(self.beside_one.iter().copied()),
            _ => Ratio::of(self.beside_peer.iter().copied()),
        }
    }

    fn reached(&self, limit: &Limit) -> Option<f64> {
        match limit {
            Limit::CpuOfOneNode(_) | Limit::CpuOfPeer(_) => self.ratio(limit).map(|ratio| ratio.median),
            Limit::PerSecond(_) => report::median(&self.per_second),
            Limit::P99(_) => report::median(&self.p99),
            Limit::LogBytes(_) => report::median(&self.log_bytes),
            Limit::Cpu(_) => report::median(&self.core),
            // There must be one gap for each killed node. If one is missing, the subscriber was not
            // disconnected.
            Limit::Gap(_) if self.gaps.len() < self.lost.len() => None,
            Limit::Gap(_) => self.gaps.iter().copied().reduce(f64::max),
        }
    }

    fn row(&self, title: &str, as_table: bool) -> String {
        let cells = [
            ("µs CPU", report::shown(report::median(&self.cpu), 3)),
            (
                "× the peer's",
                report::with_spread(Ratio::of(self.beside_peer.iter().copied())),
            ),
            ("per second", report::shown(report::median(&self.per_second), 0)),
            ("p50 ms", report::shown(report::median(&self.p50), 3)),
            ("p99 ms", report::shown(report::median(&self.p99), 3)),
            ("log bytes", report::shown(report::median(&self.log_bytes), 0)),
            ("lost", report::shown(report::median(&self.lost), 0)),
        ];
        if as_table {
            let cells: Vec<_> = cells.into_iter().map(|(_, cell)| cell).collect();
            let failure = self.failures.first().map_or(String::new(), |failure| {
                format!(" ({})", report::one_line(failure))
            });
            return format!("| {title}{failure} | {} |", cells.join(" | "));
        }
        let cells: Vec<_> = cells
            .into_iter()
            .map(|(name, cell)| format!("{cell} {name}"))
            .collect();
        format!("{}{}", cells.join(", "), self.failures.join("; "))
    }
}

fn verdict(title: &str, (yardstick, limit): &(&str, Limit), measured: &Measured) -> String {
    let reached = measured.reached(limit);
    let (shown, holds) = match *limit {
        Limit::CpuOfOneNode(most) | Limit::CpuOfPeer(most) => (
            report::with_spread(measured.ratio(limit)),
            reached.map(|reached| reached <= most),
        ),
        Limit::PerSecond(least) => (report::shown(reached, 0), reached.map(|reached| reached >= least)),
        Limit::P99(most) => (
            report::with_unit(reached, "ms"),
            reached.map(|reached| reached <= most),
        ),
        Limit::LogBytes(most) => (report::shown(reached, 0), reached.map(|reached| reached <= most)),
        Limit::Cpu(most) => (
            report::with_unit(reached.map(|core| core * 100.0), "%"),
            reached.map(|reached| reached <= most),
        ),
        Limit::Gap(most) => (
            format!(
                "{} at worst of {}",
                report::with_unit(reached, "s"),
                measured.gaps.len()
            ),
            reached.map(|reached| reached <= most && measured.lost.iter().all(|lost| *lost == 0.0)),
        ),
    };
    let holds = match holds {
        Some(true) => "yes",
        Some(false) => "no",
        None => "not measured",
    };
    format!("| {title} | {yardstick} | {shown} | {holds} |")
}

fn generated(measured: &[Measured], forming: &[f64]) -> String {
    let mut text = "\n| load on three nodes | target | reached | |\n|---|---|---|---|\n".to_owned();
    for (case, measured) in CASES.iter().zip(measured) {
        for yardstick in case.yardsticks {
            let _ = writeln!(text, "{}", verdict(case.title, yardstick, measured));
        }
    }
    let longest = forming.iter().copied().reduce(f64::max);
    let holds = match longest {
        Some(longest) if longest <= 10.0 => "yes",
        Some(_) => "no",
        None => "not measured",
    };
    let _ = writeln!(
        text,
        "| Three empty nodes form a cluster, {} times | all ready within 10 s | {} at worst | {holds} |",
        forming.len(),
        report::with_unit(longest, "s")
    );
    let _ = writeln!(
        text,
        "\n| `flotilla bench` on three nodes | CPU µs per message | ÷ the peer | messages/s | p50 ms | p99 ms | log bytes per message and replica | lost |\n\
         |---|---|---|---|---|---|---|---|"
    );
    for (case, measured) in CASES.iter().zip(measured) {
        let _ = writeln!(text, "{}", measured.row(&format!("`{}`", case.load), true));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(cpu: f64) -> Value {
        serde_json::json!({
            "broker": {"cpu_us_per_message": cpu, "cpu_seconds": 1.0}, "seconds": 10.0,
            "delivered_per_second": 9000.0, "latency_us": {"p50": 1000.0, "p99": 25_000.0}, "lost": 0, "failures": [],
        })
    }

    #[test]
    fn a_missed_yardstick_is_reported() {
        let mut measured = Measured::default();
        measured.add(&report(3.0), 0.0);
        measured.beside_one.push((Some(3.0), Some(1.0)));
        measured.beside_peer.push((Some(3.0), Some(7.0)));
        let says = |(case, yardstick): (usize, usize), holds: &str| {
            let case = &CASES[case];
            let text = verdict(case.title, &case.yardsticks[yardstick], &measured);
            assert!(text.ends_with(&format!("| {holds} |")), "{text}");
        };
        says((0, 0), "no");
        says((2, 0), "yes");
        says((2, 1), "not measured");
        says((3, 0), "no");
        says((3, 1), "yes");
        says((7, 0), "no");
        says((8, 0), "not measured");
    }

    #[test]
    fn a_lost_message_misses_the_failover_yardstick() {
        let of = |lost: u64, gap_us: f64| serde_json::json!({"scenario": FAILOVER, "lost": lost, "latency_us": {"max": gap_us}});
        let case = &CASES[8];
        for (reports, holds) in [
            (vec![of(0, 2e6), of(0, 4e6)], "yes"),
            (vec![of(0, 2e6), of(0, 6e6)], "no"),
            (vec![of(0, 2e6), of(1, 2e6)], "no"),
            (
                vec![of(0, 2e6), serde_json::json!({"scenario": FAILOVER, "lost": 0})],
                "not measured",
            ),
        ] {
            let mut measured = Measured::default();
            for report in &reports {
                measured.add(report, 0.0);
            }
            let text = verdict(case.title, &case.yardsticks[0], &measured);
            assert!(text.ends_with(&format!("| {holds} |")), "{text}");
        }
    }
}
