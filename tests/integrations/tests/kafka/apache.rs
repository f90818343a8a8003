//! Servers of Apache Kafka in KRaft mode. The first one is also the controller.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use harness::{Daemon, Message, free_address, wait_for};
use rdkafka::admin::{AdminClient, AdminOptions, AlterConfig, NewTopic, ResourceSpecifier, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::producer::FutureProducer;
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use tempfile::TempDir;
use test_tools::tool;
use tokio::task::block_in_place;

use super::{PARTITIONS, read, run};
use crate::common::LIMIT;
use crate::story::{PASSWORD, Target};

const JAVA_OPTIONS: [&str; 3] = ["-Xmx256m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"];
const CLUSTER_ID: &str = "ZmxvdGlsbGEta2Fma2EtMQ";

pub(super) struct ApacheKafka {
    servers: Vec<Server>,
    files: TempDir,
}

struct Server {
    plain: SocketAddr,
    /// The listener with SASL and TLS.
    secure: SocketAddr,
    daemon: Option<Daemon>,
}

impl ApacheKafka {
    /// Starts this many servers, with the topic `t`.
    pub(super) async fn new(count: usize) -> Result<Self> {
        let files = tempfile::tempdir()?;
        write_certificate(files.path())?;
        let controller = free_address()?;
        let mut servers = Vec::new();
        for id in 0..count {
            servers.push(Server::format(files.path(), id, controller)?);
        }
        let mut kafka = Self { servers, files };
        kafka.start().await?;
        kafka.create_topic("t").await?;
        Ok(kafka)
    }

    pub(super) fn keys_with(&self, more: &str) -> String {
        let address = self.servers[0].plain;
        format!("kind = 'kafka'\nfrom = ['data/#']\nservers = ['{address}']\n{more}\n")
    }

    /// The keys for the listener without a login.
    pub(super) fn plain_keys(&self) -> String {
        format!("kind = 'kafka'\nservers = ['{}']\n", self.servers[0].plain)
    }

    /// The keys for the listener with SASL and TLS, without a login.
    pub(super) fn secure_keys(&self) -> String {
        let authority = self.files.path().join("cert.pem");
        format!(
            "kind = 'kafka'\nservers = ['{}']\ntls_ca = {authority:?}\n",
            self.servers[0].secure
        )
    }

    pub(super) fn producer(&self) -> Result<FutureProducer> {
        let address = self.servers[0].plain.to_string();
        Ok(ClientConfig::new().set("bootstrap.servers", address).create()?)
    }

    pub(super) fn transactional_producer(&self) -> Result<FutureProducer> {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", self.servers[0].plain.to_string());
        Ok(config.set("transactional.id", "test").create()?)
    }

    /// Sets the offset of a group that has no members.
    pub(super) async fn commit(&self, group: &str, offset: i64) -> Result<()> {
        let consumer: BaseConsumer = ClientConfig::new()
            .set("bootstrap.servers", self.servers[0].plain.to_string())
            .set("group.id", group)
            .create()?;
        let offsets = first_partition_at(offset)?;
        let commit = async || block_in_place(|| consumer.commit(&offsets, CommitMode::Sync)).is_ok();
        wait_for(commit, LIMIT).await
    }

    /// Deletes a group's offsets once it has no members, as Kafka does after a week.
    pub(super) async fn forget(&self, group: &str) -> Result<()> {
        let admin = self.admin()?;
        let is_deleted = async || {
            let results = admin.delete_groups(&[group], &AdminOptions::new()).await;
            results.is_ok_and(|results| results.iter().all(Result::is_ok))
        };
        wait_for(is_deleted, LIMIT).await
    }

    /// Deletes the records of the first partition before an offset, as retention does.
    pub(super) async fn delete_before(&self, offset: i64) -> Result<()> {
        let admin = self.admin()?;
        let deleted = admin
            .delete_records(&first_partition_at(offset)?, &AdminOptions::new())
            .await?;
        deleted.elements().iter().try_for_each(|one| Ok(one.error()?))
    }

    /// The first file of the first partition of the topic `t`.
    pub(super) fn segment(&self) -> PathBuf {
        self.files.path().join(format!("data-0/t-0/{:020}.log", 0))
    }

    /// Replaces a single server by one of another cluster, at the same address.
    pub(super) async fn replace(&mut self) -> Result<()> {
        self.kill(0);
        std::fs::remove_dir_all(self.files.path().join("data-0"))?;
        format_storage(self.files.path(), "0.properties", "ZmxvdGlsbGEta2Fma2EtMg")?;
        self.start().await?;
        self.create_topic("t").await
    }

    pub(super) fn kill(&mut self, id: usize) {
        self.servers[id].daemon = None;
    }

    pub(super) fn read(&self, topic: &str, format: &str) -> Result<Vec<u8>> {
        read(&self.servers[0].plain.to_string(), topic, format)
    }

    /// The topic takes 20,000 bytes at once. All servers have a replica, and the last one leads.
    pub(super) async fn create_topic(&self, name: &str) -> Result<()> {
        let replicas: Vec<i32> = (0..self.servers.len() as i32).rev().collect();
        let assignment = [replicas.as_slice(); PARTITIONS as usize];
        let topic = NewTopic::new(name, PARTITIONS, TopicReplication::Variable(&assignment))
            .set("max.message.bytes", "20000");
        let admin = self.admin()?;
        let results = admin.create_topics([&topic], &AdminOptions::new()).await?;
        ensure!(results.iter().all(Result::is_ok), "{results:?}");
        Ok(())
    }

    /// Deletes a topic, and creates it again at once.
    pub(super) async fn recreate_topic(&self, name: &str) -> Result<()> {
        let admin = self.admin()?;
        let results = admin.delete_topics(&[name], &AdminOptions::new()).await?;
        ensure!(results.iter().all(Result::is_ok), "{results:?}");
        self.create_topic(name).await
    }

    /// Replaces the settings of the topic `t` with this one.
    pub(super) async fn configure(&self, key: &str, value: &str) -> Result<()> {
        let change = AlterConfig::new(ResourceSpecifier::Topic("t")).set(key, value);
        let admin = self.admin()?;
        let results = admin.alter_configs([&change], &AdminOptions::new()).await?;
        ensure!(results.iter().all(Result::is_ok), "{results:?}");
        let daemon = self.servers[0].daemon.as_ref().context("not running")?;
        daemon.logged(&format!("{key} -> {value}"), 1).await
    }

    fn admin(&self) -> Result<AdminClient<DefaultClientContext>> {
        let address = self.servers[0].plain.to_string();
        Ok(ClientConfig::new().set("bootstrap.servers", address).create()?)
    }
}

impl Target for ApacheKafka {
    /// The producer refuses the poison itself. A refusal by the server may change the order.
    fn keys(&self, password_file: &Path) -> String {
        format!(
            "{}topic = 't'\nkey = '${{topic}}'\ntimeout = '6s'\nsasl = 'scram-sha-512'\nusername = 'flotilla'\n\
             password_file = {password_file:?}\noptions = {{ 'message.max.bytes' = '15000' }}",
            self.secure_keys()
        )
    }

    async fn stop(&mut self) -> Result<()> {
        for server in &mut self.servers {
            server.daemon = None;
        }
        Ok(())
    }

    async fn start(&mut self) -> Result<()> {
        let folder = self.files.path();
        for (id, server) in self.servers.iter_mut().enumerate() {
            let mut command = java(folder, "kafka.Kafka");
            command.arg(format!("{id}.properties"));
            server.daemon = Some(Daemon::start(&mut command, &folder.join(format!("{id}.log")))?);
        }
        for daemon in self.servers.iter().filter_map(|server| server.daemon.as_ref()) {
            let has_started = async || daemon.log().contains("Kafka Server started");
            wait_for(has_started, 3 * LIMIT)
                .await
                .with_context(|| daemon.log())?;
        }
        Ok(())
    }

    fn poison(&self) -> (Message, &'static str) {
        (Message::new("data/poison", [0; 30_000]), "too large")
    }

    async fn arrived(&mut self) -> Result<Vec<(String, String)>> {
        let records = String::from_utf8(self.read("t", "%k %s\n")?)?;
        let records = records.lines().filter_map(|line| line.split_once(' '));
        Ok(records
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect())
    }
}

impl Server {
    /// Writes its settings and its empty storage.
    fn format(folder: &Path, id: usize, controller: SocketAddr) -> Result<Self> {
        let plain = free_address()?;
        let secure = free_address()?;
        let mut roles = "broker";
        let mut listeners = format!("PLAINTEXT://{plain},SASL_SSL://{secure}");
        if id == 0 {
            roles = "broker,controller";
            listeners += &format!(",CONTROLLER://{controller}");
        }
        let shared = include_str!("server.properties");
        let settings = format!(
            "{shared}node.id={id}\nprocess.roles={roles}\nlisteners={listeners}\n\
             controller.quorum.voters=0@{controller}\nlog.dirs=data-{id}\nssl.keystore.location=store.pem\n"
        );
        let file = format!("{id}.properties");
        std::fs::write(folder.join(&file), settings)?;
        format_storage(folder, &file, CLUSTER_ID)?;
        Ok(Self {
            plain,
            secure,
            daemon: None,
        })
    }
}

fn format_storage(folder: &Path, settings: &str, cluster: &str) -> Result<()> {
    let user = format!("SCRAM-SHA-512=[name=flotilla,password={PASSWORD}]");
    let mut storage = java(folder, "kafka.tools.StorageTool");
    run(storage.args(["format", "-t", cluster, "-c", settings, "--add-scram", &user])).map(drop)
}

fn first_partition_at(offset: i64) -> Result<TopicPartitionList> {
    let mut list = TopicPartitionList::new();
    list.add_partition_offset("t", 0, Offset::Offset(offset))?;
    Ok(list)
}

fn java(folder: &Path, class: &str) -> Command {
    let mut java = Command::new(tool("javac").with_file_name("java"));
    java.current_dir(folder).args(JAVA_OPTIONS);
    java.arg("-cp").arg(tool("apache-kafka").join("*")).arg(class);
    java
}

/// Writes `cert.pem` for clients, and `store.pem` for servers.
fn write_certificate(folder: &Path) -> Result<()> {
    let request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=kafka -addext subjectAltName=IP:127.0.0.1 \
                   -keyout key.pem -out cert.pem";
    run(Command::new(tool("openssl"))
        .args(request.split(' '))
        .current_dir(folder))?;
    let key = std::fs::read_to_string(folder.join("key.pem"))?;
    let certificate = std::fs::read_to_string(folder.join("cert.pem"))?;
    Ok(std::fs::write(folder.join("store.pem"), key + &certificate)?)
}
