//! Tests the day for which denied messages wait, and the cost of holding many.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use access::rules::{Permissions, Rules};
use cluster::{Cluster, Fetch, SystemClock};
use futures_util::future::BoxFuture;
use mqtt_codec::ProtocolVersion;
use proptest::prelude::*;
use tempfile::TempDir;
use tokio::io::DuplexStream;

use super::*;
use crate::auth::{Anonymous, Authenticator, Exchange, Judgement, Login};
use crate::connection::Connection;
use crate::connection::testing::connect;
use crate::node::Node;
use crate::ops::observer::OutboxSignal;
use crate::testing::message;

/// Lets everybody in, to read only the topic `mark`.
struct OnlyMarks;

impl Authenticator for OnlyMarks {
    fn login(&self, login: Login) -> BoxFuture<'_, Judgement> {
        Anonymous.login(login)
    }

    fn exchange(&self, _: &str, _: &Login) -> Option<Box<dyn Exchange>> {
        None
    }

    fn permissions(&self, principal: &access::Principal) -> Option<Permissions> {
        let rules = Rules::parse("allow subscribe mark").unwrap();
        Some(rules.permissions(principal))
    }
}

/// A client whose subscription to `orders` is suspended.
struct Suspended {
    connection: Box<Connection<DuplexStream>>,
    _peer: DuplexStream,
    node: Arc<Node>,
    _files: TempDir,
}

impl Suspended {
    async fn start() -> Self {
        let files = TempDir::with_prefix("flotilla-test-").unwrap();
        let mut config = config::Config::default();
        config.node.data_dir = files.path().to_owned();
        config.storage.shards = Some(2);
        let clock = Arc::new(SystemClock::default());
        let outboxes = Arc::new(OutboxSignal::new(2));
        let start = Box::new(Cluster::start);
        let node = crate::open_node(config, Arc::new(OnlyMarks), clock, &outboxes, start);
        let node = node.await.unwrap();
        let (connection, peer) = connect(&node, "c", ProtocolVersion::V3_1_1, false).await;
        let subscription = |filter: &str| proto::Subscription {
            filter: filter.into(),
            qos: 1,
            ..proto::Subscription::default()
        };
        let subscribe = Command::Subscribe(proto::Subscribe {
            client: "c".into(),
            epoch: connection.client.handle.epoch.0,
            subscriptions: vec![subscription("orders"), subscription("mark")],
        });
        let this = Self {
            connection,
            _peer: peer,
            node,
            _files: files,
        };
        this.store(vec![subscribe]).await;
        this.reconnect().await
    }

    async fn reconnect(self) -> Self {
        drop(self.connection);
        let (connection, peer) = connect(&self.node, "c", ProtocolVersion::V3_1_1, false).await;
        Self {
            connection,
            _peer: peer,
            ..self
        }
    }

    async fn store(&self, commands: Vec<Command>) {
        let shard = self.connection.client.handle.shard;
        let request = |command| {
            self.node
                .cluster
                .shards()
                .request(shard, cluster::command(command))
        };
        let stored = futures_util::future::try_join_all(commands.into_iter().map(request));
        stored.await.unwrap();
    }

    async fn publish(&self, topic: &str, count: usize) {
        let append = Command::Append(proto::Append {
            publication: message("p", topic, "x", 1).publication,
            ..proto::Append::default()
        });
        self.store(vec![append; count]).await;
    }

    /// Runs the connection until a condition holds.
    async fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        let turns = async {
            loop {
                let turn = self.connection.poll(&mut Context::from_waker(Waker::noop()));
                assert!(turn.is_pending(), "{turn:?}");
                if is_done(self) {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), turns)
            .await
            .unwrap();
    }

    fn held(&self) -> u32 {
        let held = self.connection.delivering.work.held.iter();
        let words = held.flat_map(|held| held.words.values());
        words.map(|word| word.count_ones()).sum()
    }

    /// The time at which the day of the held messages began.
    fn held_since_ms(&self) -> u64 {
        let held = self.connection.delivering.work.held.as_ref().unwrap();
        held.drops_at_ms.unwrap() - HOLD_MS
    }

    /// Holds one more message, and returns a time after the shard has learnt of it.
    async fn hold_one(&mut self) -> u64 {
        let before = self.held();
        self.publish("orders", 1).await;
        self.run_until(|client| client.held() > before).await;
        // This commit follows the report to the shard.
        self.publish("nobody", 1).await;
        let reported_ms = self.node.clock.now_ms();
        self.run_until(|client| client.node.clock.now_ms() > reported_ms)
            .await;
        reported_ms + 1
    }

    fn has_empty_queue(&self) -> bool {
        let handle = &self.connection.client.handle;
        let fetched = handle.shards().fetch("c", handle.epoch, 0, 1, 1000);
        matches!(fetched, Fetch::Ready { messages, .. } if messages.is_empty())
    }

    fn dropped(&self) -> u64 {
        let drops = self.node.metrics.drops.refusals(0, |_| String::new());
        drops.iter().map(|drop| drop.count).sum()
    }
}

#[tokio::test]
async fn the_day_outlasts_a_reconnect_and_ends_with_counted_drops() {
    let mut client = Suspended::start().await;
    let first_ms = client.hold_one().await;
    client = client.reconnect().await;
    client.run_until(|client| client.held() == 1).await;
    client.hold_one().await;
    assert!(client.held_since_ms() < first_ms);
    assert_eq!(client.dropped(), 0);

    let connection = &mut *client.connection;
    let held = connection.delivering.work.held.as_mut().unwrap();
    held.drops_at_ms = Some(connection.client.now() + 50);
    let deadline = connection.delivering.deadline(&connection.client, false);
    assert!(deadline.unwrap() <= connection.client.steady + 50);
    client.run_until(Suspended::has_empty_queue).await;
    assert_eq!(client.dropped(), 2);
    assert_eq!(client.connection.client.session.in_flight(), 0);

    client.hold_one().await;
    client = client.reconnect().await;
    client.run_until(|client| client.held() == 1).await;
    assert!(client.held_since_ms() >= first_ms, "a new day begins");
}

#[tokio::test]
async fn a_client_that_returns_after_the_day_loses_only_denied_messages() {
    let mut client = Suspended::start().await;
    client.publish("orders", 3).await;
    client.publish("mark", 1).await;
    let connected = proto::Connected {
        denied_since_ms: Some(client.node.clock.now_ms() - HOLD_MS),
        ..proto::Connected::default()
    };
    let connection = &mut *client.connection;
    let subscriptions = &mut connection.attachment.subscriptions;
    subscriptions
        .resume(&connection.client.handle, &connection.client.access, &connected)
        .await;
    client
        .run_until(|client| client.connection.client.session.in_flight() == 1)
        .await;
    assert_eq!((client.held(), client.dropped()), (0, 3));
}

#[tokio::test]
async fn many_held_messages_are_passed_in_several_turns() {
    let mut client = Suspended::start().await;
    client.publish("orders", 1000).await;
    client.publish("mark", 1).await;
    let Connection {
        client: own,
        delivering,
        attachment,
        operation,
        ..
    } = &mut *client.connection;
    let has_more = delivering.pull(own, &mut attachment.subscriptions, operation);
    assert!(has_more.unwrap() && (1..=256).contains(&client.held()));
    client
        .run_until(|client| client.connection.client.session.in_flight() == 1)
        .await;
    assert_eq!(client.held(), 1000);
}

proptest! {
    #[test]
    fn a_check_forgets_exactly_the_numbers_that_it_passes(
        numbers in prop::collection::btree_set(0..300_u64, 0..200),
        from in 0..300_u64,
        end in 0..400_u64,
    ) {
        let mut held = HeldMessages { checked_to: from, ..HeldMessages::default() };
        numbers.iter().for_each(|number| held.insert(*number));
        held.check_to(end);
        let left: BTreeSet<u64> = (0..400).filter(|number| held.contains(*number)).collect();
        prop_assert_eq!(held.first(), left.first().copied());
        prop_assert_eq!(left, &numbers - &(from..end).collect());
    }
}
