//! The target `kafka`, against Apache Kafka. `kcat` reads the records back.

mod apache;
mod consume;
mod fates;
mod login;
mod offsets;

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::{Result, ensure};
use harness::Message;
use rdkafka::mocking::MockCluster;
use rdkafka::producer::DefaultProducerContext;
use rdkafka::types::{RDKafkaApiKey::Produce, RDKafkaRespErr, RDKafkaRespErr::*};
use tokio::task::block_in_place;

use crate::common::*;
use crate::story::{self, Target};
use apache::ApacheKafka;

const BROKERS: i32 = 3;
const PARTITIONS: i32 = 12;

/// The mock cluster of librdkafka, for injected errors and for measurements.
pub(crate) struct Kafka(MockCluster<'static, DefaultProducerContext>);

impl Kafka {
    pub(crate) fn new() -> Result<Self> {
        let cluster = MockCluster::new(BROKERS)?;
        cluster.create_topic("t", PARTITIONS, BROKERS)?;
        Ok(Self(cluster))
    }

    pub(crate) fn keys_with(&self, more: &str) -> String {
        let servers: Vec<String> = self.0.bootstrap_servers().split(',').map(str::to_owned).collect();
        format!("kind = 'kafka'\nservers = {servers:?}\n{more}\n")
    }

    fn fail_next(&self, errors: &[RDKafkaRespErr]) {
        self.0.request_errors(Produce, errors);
    }
}

/// Runs a program within the limit, and returns its output, which may be larger than a pipe.
fn run(command: &Command) -> Result<Vec<u8>> {
    let mut limited = Command::new("timeout");
    limited.arg(LIMIT.as_secs().to_string());
    limited.arg(command.get_program()).args(command.get_args());
    if let Some(folder) = command.get_current_dir() {
        limited.current_dir(folder);
    }
    let output = block_in_place(|| limited.output())?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?}: {errors}");
    Ok(output.stdout)
}

/// All records of a topic, each in a format of `kcat`.
fn read(servers: &str, topic: &str, format: &str) -> Result<Vec<u8>> {
    let mut kcat = Command::new(test_tools::tool("kcat"));
    run(kcat.args(["-C", "-e", "-q", "-t", topic, "-f", format, "-b", servers]))
}

/// librdkafka goes on with later batches after a refused one, and Kafka cannot take them back.
/// Only their repetition restores the order, so the last copies count, as docs/guides/kafka.md says.
fn check_last_copies(lines: Vec<u8>, count: usize) -> Result<()> {
    let records = String::from_utf8(lines)?;
    let mut seen = BTreeSet::new();
    let last_copies = records.lines().rev().filter(|record| seen.insert(*record));
    ensure!(last_copies.eq(numbers(count).iter().rev()), "{records}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(
    any(missing = "apache-kafka", missing = "kcat"),
    ignore = "needs apache-kafka and kcat"
)]
async fn kafka_passes_the_story_with_sasl_and_tls() -> Result<()> {
    story::run(&mut ApacheKafka::new(1).await?).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(
    any(missing = "apache-kafka", missing = "kcat"),
    ignore = "needs apache-kafka and kcat"
)]
async fn a_change_of_leader_and_a_restart_store_each_message_once_and_in_order() -> Result<()> {
    let mut kafka = ApacheKafka::new(2).await?;
    // Only a timeout may cause duplicates.
    let node = node_with(&kafka.keys_with("topic = 't'\ntimeout = '300s'"))?;
    let mut messages = numbered("data/1", 400);
    publish(node.mqtt_addr(), "meter", messages.by_ref().take(100)).await?;
    ensure!(wait_drained(node.admin_addr()).await?.is_empty());
    publish(node.mqtt_addr(), "meter", messages.by_ref().take(100)).await?;
    kafka.kill(1);
    publish(node.mqtt_addr(), "meter", messages.by_ref().take(100)).await?;
    ensure!(wait_drained(node.admin_addr()).await?.is_empty());
    kafka.stop().await?;
    publish(node.mqtt_addr(), "meter", messages).await?;
    kafka.start().await?;
    ensure!(wait_drained(node.admin_addr()).await?.is_empty());
    let records = String::from_utf8(kafka.read("t", "%s\n")?)?;
    ensure!(records.lines().eq(numbers(400)), "{records}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(
    any(missing = "apache-kafka", missing = "kcat"),
    ignore = "needs apache-kafka and kcat"
)]
async fn a_record_that_is_too_large_for_its_topic_is_the_only_dead_letter() -> Result<()> {
    let kafka = ApacheKafka::new(1).await?;
    let node = node_with(&kafka.keys_with("topic = 't'"))?;
    let (poison, answer) = kafka.poison();
    // The others together are too large as well.
    let mut messages: Vec<_> = numbered("data/1", 400).collect();
    messages.insert(20, poison);
    ctl(node.admin_addr(), "integrations pause out")?;
    publish(node.mqtt_addr(), "meter", messages).await?;
    ctl(node.admin_addr(), "integrations resume out")?;
    let answers = wait_drained(node.admin_addr()).await?;
    ensure!(answers.len() == 1 && answers[0].contains(answer), "{answers:?}");
    check_last_copies(kafka.read("t", "%s\n")?, 400)
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(
    any(missing = "apache-kafka", missing = "kcat"),
    ignore = "needs apache-kafka and kcat"
)]
async fn a_record_has_the_partition_of_the_java_client_its_headers_and_its_bytes() -> Result<()> {
    let kafka = ApacheKafka::new(1).await?;
    let node = node_with(&kafka.keys_with("topic = 't'\nkey = '${topic[1]}'\ncompression = 'zstd'"))?;
    let payload = [0, 255, 10].repeat(100);
    let message = Message::new("data/foobar", &payload)
        .user_property("unit", "kW")
        .user_property("mqtt-client", "forged");
    publish(node.mqtt_addr(), "meter", [message]).await?;
    wait_drained(node.admin_addr()).await?;
    // The value of `Utils.murmur2` for this key, from the test of the Java client.
    let partition = (-790_332_482_i32 & i32::MAX) % PARTITIONS;
    let head = String::from_utf8(kafka.read("t", "%p %k %h")?)?;
    ensure!(
        head.starts_with(&format!("{partition} foobar mqtt-id=")),
        "{head}"
    );
    ensure!(
        head.ends_with(",mqtt-topic=data/foobar,mqtt-client=meter,unit=kW,mqtt-mqtt-client=forged"),
        "{head}"
    );
    ensure!(kafka.read("t", "%s")? == payload);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "kcat", ignore = "needs kcat")]
async fn a_refused_batch_and_a_fatal_error_lose_nothing_and_a_lone_refusal_rejects() -> Result<()> {
    let kafka = Kafka::new()?;
    let node = node_with(&kafka.keys_with("from = ['data/#']\ntopic = 't'"))?;
    let (admin, too_large) = (node.admin_addr(), RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE);
    let mut messages = numbered("data/1", 40);
    for errors in [
        &[too_large, too_large][..],
        &[RD_KAFKA_RESP_ERR_OUT_OF_ORDER_SEQUENCE_NUMBER],
    ] {
        ctl(admin, "integrations pause out")?;
        publish(node.mqtt_addr(), "meter", messages.by_ref().take(20)).await?;
        kafka.fail_next(errors);
        ctl(admin, "integrations resume out")?;
        ensure!(wait_drained(admin).await?.is_empty());
    }
    check_last_copies(read(&kafka.0.bootstrap_servers(), "t", "%s\n")?, 40)?;
    kafka.fail_next(&[too_large, too_large]);
    publish(node.mqtt_addr(), "meter", numbered("data/1", 1)).await?;
    ensure!(wait_drained(admin).await?.len() == 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(
    any(missing = "apache-kafka", missing = "kcat"),
    ignore = "needs apache-kafka and kcat"
)]
async fn a_topic_from_a_device_s_text_is_checked_and_not_created() -> Result<()> {
    let kafka = ApacheKafka::new(1).await?;
    let node = node_with(&kafka.keys_with("topic = '${topic[1]}'\ntimeout = '6s'"))?;
    publish(
        node.mqtt_addr(),
        "meter",
        ["data/a b", "data/unknown", "data/t"].map(|topic| Message::new(topic, "x")),
    )
    .await?;
    let answers = wait_drained(node.admin_addr()).await?;
    ensure!(
        answers.len() == 2 && answers[0].contains("is no topic") && answers[1].contains("Unknown"),
        "{answers:?}"
    );
    ensure!(kafka.read("t", "%s")?.starts_with(b"x"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(
    any(missing = "apache-kafka", missing = "kcat"),
    ignore = "needs apache-kafka and kcat"
)]
async fn a_missing_topic_blocks_until_it_exists() -> Result<()> {
    let kafka = ApacheKafka::new(1).await?;
    let keys = "topic = 'late'\ntimeout = '9s'\noptions = { 'allow.auto.create.topics' = 'false' }";
    let node = node_with(&kafka.keys_with(keys))?;
    publish(node.mqtt_addr(), "meter", numbered("data/1", 3)).await?;
    let error = wait_state(node.admin_addr(), "blocked").await?;
    ensure!(error.contains("Unknown"), "{error}");
    kafka.create_topic("late").await?;
    ensure!(wait_drained(node.admin_addr()).await?.is_empty());
    check_last_copies(kafka.read("late", "%s\n")?, 3)
}

/// librdkafka reports several old records as invalid. Only a lone one shows the cause.
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(
    any(missing = "apache-kafka", missing = "kcat"),
    ignore = "needs apache-kafka and kcat"
)]
async fn a_backlog_that_is_too_old_for_its_topic_blocks_and_makes_no_dead_letter() -> Result<()> {
    let kafka = ApacheKafka::new(1).await?;
    kafka.configure("message.timestamp.before.max.ms", "0").await?;
    let node = node_with(&kafka.keys_with("topic = 't'"))?;
    ctl(node.admin_addr(), "integrations pause out")?;
    publish(node.mqtt_addr(), "meter", numbered("data/1", 3)).await?;
    ctl(node.admin_addr(), "integrations resume out")?;
    let error = wait_state(node.admin_addr(), "blocked").await?;
    ensure!(error.contains("InvalidTimestamp"), "{error}");
    kafka.configure("message.timestamp.type", "LogAppendTime").await?;
    ensure!(wait_drained(node.admin_addr()).await?.is_empty());
    check_last_copies(kafka.read("t", "%s\n")?, 3)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forbidden_topic_blocks_until_it_is_allowed() -> Result<()> {
    let kafka = Kafka::new()?;
    let node = node_with(&kafka.keys_with("from = ['data/#']\ntopic = 't'"))?;
    kafka.fail_next(&[RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED; 1000]);
    publish(node.mqtt_addr(), "meter", numbered("data/1", 3)).await?;
    wait_state(node.admin_addr(), "blocked").await?;
    kafka.0.clear_request_errors(Produce);
    ensure!(wait_drained(node.admin_addr()).await?.is_empty());
    Ok(())
}
