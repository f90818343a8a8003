//! An application sends commands with receipts to a device that comes and goes, and sets timers.
//! The broker subscribes for the device, and names the sender of each message. An operator cancels
//! some of the commands.

mod ledger;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use broker::config::Mqtt;
use cluster::Cluster;
use cluster::proto::{Cancellation, CommandQuery};
use harness::{Client, ConnectOptions, Message};
use mqtt_codec::{Acknowledgement, Packet, QoS, ReasonCode};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use crate::{World, connect, connect_at_last, wait_until};
use ledger::{CommandKind, DELAY, Ledger, SENDER};

const DEVICE: &str = "commanded";
const DEVICE_PACKET_BYTES_MAX: u32 = 500;
/// The times for which the device is connected, and away. Some commands expire meanwhile.
const STAY: Duration = Duration::from_secs(2);
const ABSENCE: Duration = Duration::from_millis(1500);
/// The device leaves the commands of this last part of its stay unacknowledged.
const FAREWELL: Duration = Duration::from_millis(300);
const CANCEL_INTERVAL: Duration = Duration::from_millis(800);
/// The part of the queue from which the operator picks a command.
const QUEUE_VIEW_MAX: usize = 20;
const RETRY_DELAY: Duration = Duration::from_millis(200);
const SETTLED_TIMEOUT: Duration = Duration::from_secs(60);
/// These many rounds have every kind of command and timer.
const ROUNDS_MIN: u64 = 4;

/// Turns on the features that this load needs.
pub(crate) fn configure_commands(mqtt: &mut Mqtt) {
    mqtt.receipts = vec!["commands/#".to_owned()];
    mqtt.delayed_messages = true;
    mqtt.sender_properties = vec!["commands/#".to_owned(), "timers/#".to_owned()];
    mqtt.auto_subscribe = vec![format!("commands/# qos=2 client={DEVICE}")];
}

pub(super) struct Commands {
    ledger: Arc<Mutex<Ledger>>,
    sender: JoinSet<()>,
    _receivers: JoinSet<()>,
}

#[derive(Clone)]
struct CommandClients {
    world: Arc<World>,
    name: u64,
    ledger: Arc<Mutex<Ledger>>,
}

impl Commands {
    pub(super) async fn start(world: &Arc<World>, name: u64) -> Result<Self> {
        let clients = CommandClients {
            world: world.clone(),
            name,
            ledger: Arc::default(),
        };
        // The clean start ends the session of an earlier load.
        let device = ConnectOptions::v5(DEVICE).session_expiry(3600);
        connect_at_last(world.any_node(), device)
            .await?
            .disconnect()
            .await?;
        let mut watcher = connect_at_last(world.any_node(), clients.watcher()).await?;
        for filter in [
            format!("$SYS/receipts/+/commands/{name}"),
            format!("timers/{name}/+"),
        ] {
            let reason = watcher.subscribe(&filter, 1).await?;
            ensure!(!reason.is_error(), "{filter}: {reason:?}");
        }
        watcher.disconnect().await?;
        let mut receivers = JoinSet::new();
        receivers.spawn(clients.clone().keep_watching());
        receivers.spawn(clients.clone().come_and_go());
        let mut sender = JoinSet::new();
        sender.spawn(clients.clone().keep_sending());
        sender.spawn(clients.clone().keep_cancelling());
        Ok(Self {
            ledger: clients.ledger,
            sender,
            _receivers: receivers,
        })
    }

    pub(super) async fn judge(mut self) -> Result<()> {
        let ledger = &self.ledger;
        ledger.lock().check_safety()?;
        wait_until("commands and timers are accepted", SETTLED_TIMEOUT, || {
            ledger.lock().rounds >= ROUNDS_MIN
        })
        .await?;
        let cancelled = wait_until("a command is cancelled", SETTLED_TIMEOUT, || {
            ledger.lock().has_cancelled()
        })
        .await;
        self.sender.shutdown().await;
        // The last cancelled timer would fire in this time.
        sleep(DELAY).await;
        let settled = wait_until("all outcomes and timers arrive", SETTLED_TIMEOUT, || {
            ledger.lock().missing().is_none()
        })
        .await;
        ledger.lock().check_safety()?;
        settled.with_context(|| ledger.lock().missing().unwrap_or_default())?;
        cancelled
    }
}

impl CommandClients {
    fn watcher(&self) -> ConnectOptions {
        ConnectOptions::v5(format!("receipts {}", self.name)).persistent()
    }

    fn topic(&self) -> String {
        format!("commands/{}", self.name)
    }

    async fn keep_sending(self) {
        while self.send_rounds().await.is_err() {
            sleep(RETRY_DELAY).await;
        }
    }

    /// Never repeats a message, since that would be a second one. The session is persistent, so
    /// that QoS 2 messages pass through an outbox.
    async fn send_rounds(&self) -> Result<()> {
        let options = ConnectOptions::v5(SENDER).session_expiry(60);
        let (mut client, _) = connect(self.world.any_node(), options).await?;
        loop {
            let round = self.ledger.lock().rounds;
            self.send_command(&mut client).await?;
            self.send_timer(&mut client, round).await?;
            self.ledger.lock().rounds += 1;
            sleep(3 * self.world.options.pause).await;
        }
    }

    async fn send_command(&self, client: &mut Client) -> Result<()> {
        let number = self.ledger.lock().new_command();
        let topic = self.topic();
        let message = match CommandKind::of(number) {
            CommandKind::Plain | CommandKind::Refused => Message::new(&topic, "open"),
            CommandKind::Expiring => Message::new(&topic, "open").expiry(1),
            CommandKind::TooLarge => Message::new(&topic, [b'x'; DEVICE_PACKET_BYTES_MAX as usize]),
        };
        publish(client, message.qos([1, 1, 2][number % 3]), number).await?;
        self.ledger.lock().promise_command(number);
        Ok(())
    }

    /// Sets a timer, and leaves, cancels or replaces it.
    async fn send_timer(&self, client: &mut Client, round: u64) -> Result<()> {
        let topic = format!("$delayed/{}/timers/{}/{}", DELAY.as_secs(), self.name, round % 8);
        let first = self.ledger.lock().new_timer();
        if round.is_multiple_of(3) {
            publish(client, Message::new(&topic, "ring").qos(2), first).await?;
            self.ledger.lock().promise_timer(first);
            return Ok(());
        }
        let keyed = |payload: &str| {
            Message::new(&topic, payload)
                .qos(1)
                .user_property("timer-key", &first.to_string())
        };
        publish(client, keyed("ring"), first).await?;
        if round % 3 == 1 {
            publish(client, keyed(""), first).await?;
        } else {
            let second = self.ledger.lock().new_timer();
            publish(client, keyed("ring later"), second).await?;
            self.ledger.lock().promise_timer(second);
        }
        self.ledger.lock().revoke_timer(first);
        Ok(())
    }

    /// Cancels the oldest queued command, which the device may have got, and the newest.
    async fn keep_cancelling(self) {
        for is_oldest in [true, false].into_iter().cycle() {
            if is_oldest {
                sleep(CANCEL_INTERVAL).await;
            }
            let topic = self.topic();
            let cancelling = move |cluster| cancel(cluster, topic, is_oldest);
            // A request that gets no answer promises nothing.
            if let Ok(Some(id)) = self.world.command(self.world.any_node(), cancelling).await {
                self.ledger.lock().promise_cancellation(id);
            }
        }
    }

    async fn come_and_go(self) {
        loop {
            // The device returns, however its connection has ended.
            let _ = self.take_commands().await;
            sleep(ABSENCE).await;
        }
    }

    async fn take_commands(&self) -> Result<()> {
        let options = ConnectOptions::v5(DEVICE)
            .persistent()
            .maximum_packet_size(DEVICE_PACKET_BYTES_MAX);
        let (mut client, _) = connect(self.world.any_node(), options).await?;
        let end = Instant::now() + STAY;
        while let Ok(packet) = timeout_at(end, client.receive_packet()).await {
            let command = match packet? {
                Packet::Publish(command) => command,
                Packet::PubRel(release) => {
                    client.send_pubcomp(release.packet_id).await?;
                    continue;
                }
                _ => continue,
            };
            // A restored outbox may still have a command of an earlier load.
            let is_current = command.publication.topic().as_str() == self.topic();
            let mut reason = ReasonCode::Success;
            if is_current && self.ledger.lock().device_got(&command) == Some(CommandKind::Refused) {
                reason = ReasonCode::PayloadFormatInvalid;
            }
            if Instant::now() + FAREWELL > end {
                continue;
            }
            let answer = Acknowledgement::new(command.packet_id.context("a command has QoS 0")?, reason);
            if command.qos == QoS::ExactlyOnce {
                client.send(&Packet::PubRec(answer)).await?;
            } else {
                client.send(&Packet::PubAck(answer)).await?;
            }
        }
        Ok(())
    }

    async fn keep_watching(self) {
        while self.watch().await.is_err() {
            sleep(RETRY_DELAY).await;
        }
    }

    async fn watch(&self) -> Result<()> {
        let (mut client, _) = connect(self.world.any_node(), self.watcher()).await?;
        loop {
            let message = client.expect_publish().await?;
            self.ledger.lock().watcher_got(&message);
            client.acknowledge(&message).await?;
        }
    }
}

/// Cancels the oldest or newest command of a topic. Returns its id if that succeeds.
async fn cancel(cluster: Cluster, topic: String, is_oldest: bool) -> Option<String> {
    let queue = cluster.ops().session(DEVICE, QUEUE_VIEW_MAX).await.ok()??.queue;
    let mut commands = queue
        .into_iter()
        .filter(|queued| queued.topic.as_ref() == Some(&topic));
    let command = if is_oldest {
        commands.next()
    } else {
        commands.next_back()
    };
    let query = CommandQuery {
        id: command?.receipt_id?,
        ..CommandQuery::default()
    };
    let result = Mutex::new(Cancellation::NotQueued);
    let report = |_: &str, cancellation| *result.lock() = cancellation;
    // A shard that does not answer reports nothing.
    let _ = cluster.ops().cancel_command(&query, &report).await;
    (result.into_inner() == Cancellation::Cancelled).then_some(query.id)
}

/// Publishes a message with its number, and with a wrong sender that the broker has to replace.
async fn publish(client: &mut Client, message: Message, number: usize) -> Result<()> {
    let message = message
        .correlation_data(number.to_string().as_bytes())
        .user_property("sender-client-id", "another");
    let reason = client.publish(message).await?;
    ensure!(!reason.is_error(), "{reason:?}");
    Ok(())
}
