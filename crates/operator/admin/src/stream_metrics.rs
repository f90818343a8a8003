//! Metrics of streams and groups. They are rendered for each request, so that no series outlives
//! its stream or this node's leadership.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use broker::operator::Operator;
use cluster::proto::{Election, IntegrationState, NodeStreams, PartitionFacts, Stream};
use cluster::{Comparison, NodeId};

use crate::exposition::{Labels, head, labels, sample, series};

/// Members of one group that get a series of their own on this node.
const MEMBERS_MAX: usize = 32;

/// A partition that this node leads.
struct Partition<'a> {
    stream: &'a Stream,
    index: usize,
    facts: &'a PartitionFacts,
    now_ms: u64,
}

/// A metric with a series for each partition that has a value.
struct Family {
    name: &'static str,
    help: &'static str,
    value: fn(&Partition<'_>) -> Option<u64>,
}

const FAMILIES: [Family; 10] = [
    Family {
        name: "flotilla_stream_backlog_messages",
        help: "Unfinished messages in a partition of a group.",
        value: |partition| partition.of_group(partition.facts.backlog),
    },
    Family {
        name: "flotilla_stream_backlog_bytes",
        help: "Size of the unfinished messages in a partition of a group, estimated from the average.",
        value: |partition| partition.of_group(partition.facts.backlog_bytes()),
    },
    Family {
        name: "flotilla_stream_oldest_message_age_seconds",
        help: "Age of the oldest message in a partition; for a group, of the oldest unfinished one. 0: none.",
        value: |partition| Some(partition.oldest_age_s()),
    },
    Family {
        name: "flotilla_stream_stored_messages",
        help: "Messages stored in a partition, including finished ones that a group keeps.",
        value: |partition| Some(partition.facts.messages),
    },
    Family {
        name: "flotilla_stream_stored_bytes",
        help: "Size of the messages and dead letters in a partition.",
        value: |partition| Some(partition.facts.bytes),
    },
    Family {
        name: "flotilla_stream_limit_bytes",
        help: "`bytes_max` of a stream or group, divided by its partitions: the sum is the limit. Absent without one.",
        value: |partition| partition.limit_bytes(),
    },
    Family {
        name: "flotilla_stream_dead_letters",
        help: "Dead letters in a partition of a group.",
        value: |partition| partition.of_group(partition.facts.dead_letters),
    },
    Family {
        name: "flotilla_stream_messages_appended_total",
        help: "Messages appended to a partition since its creation.",
        value: |partition| Some(partition.facts.appended_total),
    },
    Family {
        name: "flotilla_stream_messages_finished_total",
        help: "Messages of a partition that its group has finished.",
        value: |partition| partition.of_group(partition.facts.finished_total),
    },
    Family {
        name: "flotilla_stream_messages_dropped_total",
        help: "Messages that a partition has lost or refused at a limit, or that have expired. Not those that `keep_for` ends, or that a group has finished.",
        value: |partition| Some(partition.facts.dropped_total),
    },
];

/// Appends the metrics of this node's partitions.
pub(crate) fn write(text: &mut String, operator: &Operator) {
    let streams = operator.cluster().streams();
    // A node without a lease may still believe that it leads, while another one has taken over.
    let known = if operator.cluster().is_ready() {
        streams.all()
    } else {
        Vec::new()
    };
    let comparison = operator.cluster().ops().comparison();
    render(
        text,
        &known,
        &streams.local_facts(),
        &comparison,
        operator.now_ms(),
    );
    let help = "Groups with persistent members that get no backlog, because the cluster or their tenant has too many.";
    let lacking = operator.groups_without_backlog().len() as u64;
    let name = "flotilla_stream_groups_without_backlog";
    sample(text, name, help, Some(lacking));
}

fn render(
    text: &mut String,
    streams: &[Arc<Stream>],
    local: &NodeStreams,
    comparison: &Comparison,
    now_ms: u64,
) {
    let used: u64 = local.partitions.iter().map(|facts| facts.bytes).sum();
    let help = "Size of all partitions of streams and groups that this node has a replica of.";
    sample(text, "flotilla_stream_disk_used_bytes", help, Some(used));
    let help = "Space for all streams and groups on this node, from `queues.disk_bytes_max`.";
    // 0: the node has not measured its volume yet.
    let limit = Some(local.bytes_max).filter(|bytes| *bytes > 0);
    sample(text, "flotilla_stream_disk_limit_bytes", help, limit);

    let partitions = led_partitions(streams, local, now_ms);
    let labels: Vec<Labels> = partitions.iter().map(Partition::labels).collect();
    for family in &FAMILIES {
        head(text, family.name, family.help);
        for (partition, labels) in partitions.iter().zip(&labels) {
            if let Some(value) = (family.value)(partition) {
                series(text, family.name, labels, value);
            }
        }
    }
    write_members(text, &partitions);
    write_integrations(text, &partitions, comparison);
}

/// The state of an integration, as the API names it.
pub(crate) fn integration_state(stream: &Stream, election: Option<&Election>) -> &'static str {
    match election {
        Some(election) if election.is_settled && election.candidates == 0 => "unconfigured",
        _ if stream.is_paused => "paused",
        None => "unknown",
        Some(election) => match election
            .report
            .as_ref()
            .map(|report| (report.state(), report.node))
        {
            Some((IntegrationState::Blocked, _)) => "blocked",
            Some((IntegrationState::Retrying, _)) => "retrying",
            Some((IntegrationState::Running, node)) if node == election.runner => "running",
            _ => "starting",
        },
    }
}

/// The leader of an integration's first partition reports it.
fn write_integrations(text: &mut String, partitions: &[Partition<'_>], comparison: &Comparison) {
    let integrations = partitions.iter().filter_map(|Partition { stream, facts, .. }| {
        Some((stream.integration()?, *stream, facts.election.as_ref()?))
    });
    let integrations: Vec<_> = integrations.collect();
    let name = "flotilla_integration_state";
    let help = "1 for the present state of an integration, and 0 for the others.";
    head(text, name, help);
    for (integration, stream, election) in &integrations {
        for state in api::INTEGRATION_STATES
            .into_iter()
            .filter(|state| *state != "unknown")
        {
            let value = u8::from(state == integration_state(stream, Some(election)));
            let labels = labels(&[("integration", integration), ("state", state)]);
            series(text, name, &labels, value);
        }
    }
    let name = "flotilla_integration_lag_records";
    let help = "Records in Kafka that a consumer has yet to publish, by the label integration.";
    head(text, name, help);
    for (integration, _, election) in &integrations {
        if let Some(lag) = election.report.as_ref().and_then(|report| report.lag_records) {
            series(text, name, &labels(&[("integration", integration)]), lag);
        }
    }
    let name = "flotilla_integration_differing_nodes";
    let help = "Nodes whose entry for an integration differs from that of the node that runs it.";
    head(text, name, help);
    for (integration, _, election) in &integrations {
        let unlike = comparison.nodes_unlike(NodeId(election.runner), integration);
        series(text, name, &labels(&[("integration", integration)]), unlike.len());
    }
}

/// The partitions that this node leads, ordered by stream. Those of deleted streams are left out.
fn led_partitions<'a>(streams: &'a [Arc<Stream>], local: &'a NodeStreams, now_ms: u64) -> Vec<Partition<'a>> {
    let led = local.partitions.iter().filter(|facts| facts.leads);
    let led: HashMap<_, _> = led.map(|facts| ((facts.stream, facts.shard), facts)).collect();
    let mut partitions = Vec::new();
    for stream in streams {
        for (index, shard) in stream.shards.iter().enumerate() {
            partitions.extend(led.get(&(stream.id, *shard)).map(|facts| Partition {
                stream,
                index,
                facts,
                now_ms,
            }));
        }
    }
    partitions
}

fn write_members(text: &mut String, partitions: &[Partition<'_>]) {
    let name = "flotilla_stream_member_unfinished_messages";
    let help = "Messages that a connected member of a group holds, from the partitions that this node leads.";
    head(text, name, help);
    for group in partitions.chunk_by(|one, other| one.stream.id == other.stream.id) {
        let stream = &group[0].stream.name;
        for (member, unfinished) in members(group) {
            let labels = labels(&[("stream", stream), ("member", member)]);
            series(text, name, &labels, unfinished);
        }
    }
}

/// The members with the most unfinished messages in these partitions. The sum of all others has an
/// empty client id.
fn members<'a>(group: &[Partition<'a>]) -> Vec<(&'a str, u64)> {
    let mut sums = BTreeMap::<&str, u64>::new();
    for partition in group {
        for member in &partition.facts.members {
            *sums.entry(member.client.as_str()).or_default() += member.unfinished;
        }
    }
    let mut members = Vec::from_iter(sums);
    members.sort_by_key(|(_, unfinished)| Reverse(*unfinished));
    if members.len() > MEMBERS_MAX {
        let others = members
            .drain(MEMBERS_MAX..)
            .map(|(_, unfinished)| unfinished)
            .sum();
        members.push(("", others));
    }
    members
}

impl Partition<'_> {
    fn labels(&self) -> Labels {
        let kind = if self.stream.is_group() { "group" } else { "stream" };
        let index = self.index.to_string();
        labels(&[
            ("stream", &self.stream.name),
            ("kind", kind),
            ("partition", &index),
        ])
    }

    fn of_group(&self, value: u64) -> Option<u64> {
        self.stream.is_group().then_some(value)
    }

    fn oldest_age_s(&self) -> u64 {
        match self.facts.oldest_ms {
            0 => 0,
            oldest_ms => self.now_ms.saturating_sub(oldest_ms) / 1000,
        }
    }

    fn limit_bytes(&self) -> Option<u64> {
        let bytes_max = self.stream.bytes_max;
        (bytes_max > 0).then(|| bytes_max / self.stream.shards.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use broker::Broker;
    use broker::auth::Anonymous;
    use broker::config::Config;
    use broker::operator::{NewMessage, Outcome};
    use cluster::proto::{DeclareStream, MemberLoans};
    use cluster::{Clock, Cluster, SystemClock};

    use super::*;

    fn stream(name: &str) -> Stream {
        Stream {
            id: 7,
            name: name.to_owned(),
            shards: vec![5, 2],
            ..Stream::default()
        }
    }

    fn led(shard: u32) -> PartitionFacts {
        PartitionFacts {
            stream: 7,
            shard,
            leads: true,
            messages: 10,
            bytes: 1000,
            backlog: 4,
            dead_letters: 6,
            dropped_total: 3,
            oldest_ms: 7500,
            ..PartitionFacts::default()
        }
    }

    /// The lines of the metric `flotilla_stream_NAME`, without that name.
    fn series(name: &str, stream: Stream, partitions: Vec<PartitionFacts>) -> Vec<String> {
        let local = NodeStreams {
            bytes_max: 1 << 20,
            shrunk_bytes_max: None,
            partitions,
        };
        let mut text = String::new();
        render(
            &mut text,
            &[Arc::new(stream)],
            &local,
            &Comparison::default(),
            10_000,
        );
        let name = format!("flotilla_stream_{name}");
        let lines = text.lines().filter_map(|line| line.strip_prefix(&name));
        lines.map(str::to_owned).collect()
    }

    #[test]
    fn followers_and_deleted_streams_count_only_for_the_disk() {
        let follower = PartitionFacts {
            leads: false,
            ..led(5)
        };
        let deleted = PartitionFacts { stream: 6, ..led(5) };
        let partitions = vec![follower, deleted, led(2)];
        let of = |name| series(name, stream("$share/a/b"), partitions.clone());
        let labels = r#"{stream="$share/a/b",kind="group",partition="1"}"#;
        assert_eq!(of("backlog_messages"), [format!("{labels} 4")]);
        assert_eq!(of("backlog_bytes"), [format!("{labels} 250")]);
        assert_eq!(of("dead_letters"), [format!("{labels} 6")]);
        assert_eq!(of("messages_dropped_total"), [format!("{labels} 3")]);
        assert_eq!(of("oldest_message_age_seconds"), [format!("{labels} 2")]);
        assert_eq!(of("limit_bytes"), [""; 0]);
        assert_eq!(of("disk_used_bytes"), [" 3000"]);
    }

    /// A wall clock that a test can set ahead.
    #[derive(Default)]
    struct WallClock {
        system: SystemClock,
        ahead_ms: AtomicU64,
    }

    impl Clock for WallClock {
        fn now_ms(&self) -> u64 {
            self.system.now_ms() + self.ahead_ms.load(Relaxed)
        }
    }

    #[tokio::test]
    async fn setting_the_wall_clock_does_not_age_messages() {
        let folder = tempfile::tempdir().unwrap();
        let mut config = Config::default();
        config.node.data_dir = folder.path().to_owned();
        config.storage.shards = Some(1);
        config.listeners.clear();
        let clock = Arc::new(WallClock::default());
        let starting = Broker::start_on(
            config,
            Arc::new(Anonymous),
            clock.clone(),
            Box::new(Cluster::start),
        );
        let broker = starting.await.unwrap();
        let operator = broker.operator();
        let declaration = DeclareStream {
            filters: vec!["a".to_owned()],
            ..DeclareStream::default()
        };
        operator
            .cluster()
            .streams()
            .declare("kept", declaration)
            .await
            .unwrap();
        let message = NewMessage {
            topic: "a".to_owned(),
            qos: 1,
            ..NewMessage::default()
        };
        assert_eq!(
            operator.publish(vec![message], None).await[0].outcome,
            Outcome::Done(true)
        );
        assert!(operator.cluster().streams().local_facts().partitions[0].oldest_ms > 0);

        clock.ahead_ms.store(3_600_000, Relaxed);
        let mut text = String::new();
        write(&mut text, &operator);
        let line = text
            .lines()
            .find(|line| line.starts_with("flotilla_stream_oldest_message_age_seconds{"));
        let (_, age_s) = line.unwrap().rsplit_once(' ').unwrap();
        assert!(age_s.parse::<u64>().unwrap() < 1800, "{text}");
        broker.shutdown().await;
    }

    #[test]
    fn stream_has_an_escaped_name_and_no_backlog() {
        let limited = Stream {
            bytes_max: 8000,
            ..stream("a\"b\\c\nd")
        };
        assert_eq!(
            series("limit_bytes", limited.clone(), vec![led(5)]),
            [r#"{stream="a\"b\\c\nd",kind="stream",partition="0"} 4000"#]
        );
        assert_eq!(series("backlog_messages", limited, vec![led(5)]), [""; 0]);
    }

    #[test]
    fn members_beyond_the_limit_share_one_series() {
        let member = |number: u64| MemberLoans {
            client: format!("w\"{number}"),
            unfinished: number,
            ..MemberLoans::default()
        };
        let partitions = [5, 2].map(|shard| PartitionFacts {
            members: (1..=35).map(member).collect(),
            ..led(shard)
        });
        let lines = series(
            "member_unfinished_messages",
            stream("$share/a/b"),
            partitions.into(),
        );
        assert_eq!(lines.len(), MEMBERS_MAX + 1);
        assert_eq!(lines[0], r#"{stream="$share/a/b",member="w\"35"} 70"#);
        assert_eq!(lines[MEMBERS_MAX], r#"{stream="$share/a/b",member=""} 12"#);
    }
}
