//! A broker with users and rules, and clients that log in to it.

use anyhow::{Context, Result, ensure};
pub(crate) use harness::passwd;
use harness::{Broker, BrokerOptions, Client, ConnectOptions, Message};
use mqtt_codec::{ConnAck, ReasonCode};
use tempfile::TempDir;

/// Password hashes made by `mosquitto_passwd` 2.0.11: anna (`secret-a`), and carl (`secret-c`, with
/// `-H sha512`).
pub(crate) const MADE_BY_MOSQUITTO: &str = "\
anna:$7$101$/evfF8eWboPjHHTX$kZe1ssrM3EWuYAc8NF9uohrDuohuslz60oGvw4nGESDJ7C0y6s1Hjk5jtgPYgOjbqJh1C0dQftq7mE35BCXRjw==
carl:$6$EtOKQG+hLfdaUgA7$Uxa74lkshBw6Xa970ujLqXd64f/TZ5+u1MJQ/H2APzDb8yVXLabPqO/FyVxS3rbzCtaev0wpWnAxojbrwvP1lg==
";
pub(crate) const ANNA: (&str, &str) = ("anna", "secret-a");
pub(crate) const CARL: (&str, &str) = ("carl", "secret-c");

/// A broker and the files of its configuration.
pub(crate) struct World {
    pub(crate) broker: Broker,
    pub(crate) files: TempDir,
}

/// Writes these files and starts a broker. `FILES` in the configuration stands for their directory.
pub(crate) fn world(files: &[(&str, &str)], config: &str) -> Result<World> {
    start(written(files)?, config, BrokerOptions::default())
}

/// Like `world`, for a test that depends on a single process.
pub(crate) fn world_alone(files: &[(&str, &str)], config: &str) -> Result<World> {
    start(written(files)?, config, BrokerOptions::alone())
}

fn written(files: &[(&str, &str)]) -> Result<TempDir> {
    let folder = TempDir::with_prefix("flotilla-access-")?;
    for (name, text) in files {
        std::fs::write(folder.path().join(name), text)?;
    }
    Ok(folder)
}

/// Starts a broker with files that already exist.
pub(crate) fn start(files: TempDir, config: &str, options: BrokerOptions) -> Result<World> {
    let place = files.path().to_str().context("a path in UTF-8")?;
    let broker = Broker::start(BrokerOptions {
        config: Some(config.replace("FILES", place)),
        ..options
    })?;
    Ok(World { broker, files })
}

/// Starts a broker with users and no rules.
pub(crate) fn with_users() -> Result<World> {
    world(
        &[("users", MADE_BY_MOSQUITTO)],
        "[auth]\npassword_file = 'FILES/users'\n",
    )
}

/// Starts a broker with users and these rules.
pub(crate) fn with_rules(rules: &str) -> Result<World> {
    let files = [("users", MADE_BY_MOSQUITTO), ("rules", rules)];
    world(
        &files,
        "[auth]\npassword_file = 'FILES/users'\n[access]\nrules = 'FILES/rules'\n",
    )
}

impl World {
    pub(crate) fn write(&self, name: &str, text: &str) -> Result<()> {
        Ok(std::fs::write(self.files.path().join(name), text)?)
    }

    /// Connects a client that must be accepted.
    pub(crate) async fn client(
        &self,
        (user, password): (&str, &str),
        options: ConnectOptions,
    ) -> Result<Client> {
        Client::connect(
            self.broker.mqtt_addr(),
            options.credentials(user, password.as_bytes()),
        )
        .await
    }

    /// Returns the CONNACK, which may refuse the client.
    pub(crate) async fn connack(&self, options: ConnectOptions) -> Result<ConnAck> {
        let mut client = Client::open(self.broker.mqtt_addr()).await?;
        client.send_connect(options).await?;
        client.expect_connack().await
    }

    pub(crate) async fn refusal(&self, options: ConnectOptions) -> Result<ReasonCode> {
        let connack = self.connack(options).await?;
        ensure!(connack.reason_code != ReasonCode::Success, "was accepted");
        Ok(connack.reason_code)
    }

    /// Expects the connection to be closed without a CONNACK, and a refusal with this text.
    pub(crate) async fn turns_away(&self, options: ConnectOptions, reason: &str) -> Result<()> {
        Client::expect_turned_away(self.broker.mqtt_addr(), options).await?;
        self.refused_for(reason).await
    }

    /// Waits until the recent refusals, as JSON, contain a text.
    pub(crate) async fn refused_for(&self, text: &str) -> Result<()> {
        let refusals = || self.broker.admin_get("/api/v1/refusals").unwrap_or_default();
        let listed = harness::wait_for(async || refusals().contains(text), harness::LIMIT).await;
        listed.with_context(|| format!("{text} is not in {}", refusals()))
    }

    /// Waits until the end of a client's connection is stored in its session.
    pub(crate) async fn wait_offline(&self, client: &str) -> Result<()> {
        let path = format!("/api/v1/clients/{}", client.replace('#', "%23"));
        let is_offline = async || {
            self.broker
                .admin_get(&path)
                .is_ok_and(|page| page.contains(r#""connected":false"#))
        };
        harness::wait_for(is_offline, harness::LIMIT).await
    }

    /// Value of a counter in the broker's metrics.
    pub(crate) fn counter(&self, name: &str) -> Result<u64> {
        counter_of(&self.broker, name)
    }

    /// Number of wills that the rules have denied. The leader of the session's shard counts them.
    pub(crate) fn denied_wills(&self) -> Result<u64> {
        let denied = |node| counter_of(node, "flotilla_access_denied_total{action=\"will\"}");
        self.broker.nodes().map(denied).sum()
    }
}

/// Publishes a message with QoS 1. Returns false if it is denied, and fails on other errors.
pub(crate) async fn may_send(client: &mut Client, topic: &str) -> Result<bool> {
    let code = client.publish(Message::new(topic, "x").qos(1)).await?;
    ensure!(
        (code as u8) < 0x80 || code == ReasonCode::NotAuthorized,
        "{topic}: {code:?}"
    );
    Ok(code != ReasonCode::NotAuthorized)
}

/// Receives one message for each topic, in this order.
pub(crate) async fn expect_topics(client: &mut Client, topics: &[&str]) -> Result<()> {
    for expected in topics {
        let publish = client
            .receive()
            .await
            .with_context(|| format!("waiting for {expected}"))?;
        let topic = publish.publication.topic().as_str();
        ensure!(topic == *expected, "{topic}, not {expected}");
    }
    Ok(())
}

fn counter_of(broker: &Broker, name: &str) -> Result<u64> {
    Ok(broker.metric(name)? as u64)
}
