//! Smoke test of an installation: sends QoS 1 messages from one connection to another.

use std::time::Duration;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use bytestring::ByteString;
use flotilla_client::net::Target;
use mqtt_codec::{Packet, ProtocolVersion, Publication, QoS, ReasonCode};
use mqtt_topic::TopicName;
use rand::RngExt;

use crate::client::{Client, Identity};

/// Time limit for the acknowledgement, and for the message after it.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of attempts; several, since a load balancer spreads the connections over the nodes.
const ROUNDS: usize = 3;

/// Settings of a smoke test.
#[derive(Clone, Debug)]
pub struct SmokeTest {
    /// Address of a listener for MQTT over TCP, as HOST:PORT.
    pub address: String,
    /// Topic of the messages.
    pub topic: String,
    /// User name and password; `None` for an anonymous client.
    pub user: Option<(String, String)>,
}

/// Error for a request that the broker refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{packet} refused: {reason:?} (0x{:02X})", .reason.code())]
pub struct Refused {
    /// Type of the refused packet, such as `CONNECT`.
    pub packet: &'static str,
    /// Reason code from the broker.
    pub reason: ReasonCode,
}

impl Refused {
    /// Returns an error if the reason code is one.
    pub(crate) fn check(packet: &'static str, reason: ReasonCode) -> Result<(), Self> {
        match reason as u8 {
            0..0x80 => Ok(()),
            _ => Err(Self { packet, reason }),
        }
    }

    /// Whether the reason is missing authorization rather than the state of the broker.
    pub fn is_about_access(&self) -> bool {
        matches!(
            self.reason,
            ReasonCode::BadUserNameOrPassword | ReasonCode::NotAuthorized
        )
    }
}

impl SmokeTest {
    /// Sends several messages, each from a new connection to another new one. Returns their number
    /// if all arrive.
    ///
    /// # Errors
    /// The step that failed, with [`Refused`] as its cause if the broker refused a request.
    pub fn run(&self) -> anyhow::Result<usize> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(async {
            for _ in 0..ROUNDS {
                self.round().await?;
            }
            Ok(ROUNDS)
        })
    }

    async fn round(&self) -> anyhow::Result<()> {
        let name = format!("smoke-test-{:08x}", rand::rng().random::<u32>());
        let topic = TopicName::parse(ByteString::from(self.topic.as_str()))
            .with_context(|| format!("`{}` is not a valid topic name", self.topic))?;
        let mut subscriber = self.connect(&format!("{name}-subscriber")).await?;
        subscriber
            .subscribe(std::slice::from_ref(&self.topic), QoS::AtLeastOnce)
            .await?;
        let mut publisher = self.connect(&format!("{name}-publisher")).await?;
        let publication = Publication::new(topic, Bytes::from(name.clone()));
        publisher.publish(&publication, false).await?;
        publisher.await_puback(STEP_TIMEOUT).await?;
        tokio::time::timeout(STEP_TIMEOUT, await_message(&mut subscriber, name.as_bytes()))
            .await
            .context("the message was acknowledged but did not arrive")??;
        publisher.disconnect().await?;
        subscriber.disconnect().await
    }

    async fn connect(&self, client_id: &str) -> anyhow::Result<Client> {
        let target = Target {
            address: self.address.as_str().into(),
            bind: None,
            tls: None,
            websocket_path: None,
        };
        let (username, password) = self.user.clone().unzip();
        let identity = Identity {
            client_id: client_id.to_owned(),
            version: ProtocolVersion::V5,
            username,
            password,
            keep_alive: 60,
            persistent: false,
            read_size: 1024,
        };
        Client::connect(&target, &identity).await
    }
}

/// Waits for the message with this payload, and ignores messages of other clients.
async fn await_message(subscriber: &mut Client, payload: &[u8]) -> anyhow::Result<()> {
    loop {
        match subscriber.receive().await? {
            Packet::Publish(publish) if publish.publication.payload_slice() == payload => return Ok(()),
            Packet::Publish(_) => {}
            other => bail!("expected PUBLISH, received {other:?}"),
        }
    }
}
