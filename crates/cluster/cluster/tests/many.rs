//! Tests of a cluster of several nodes: formation, leadership, partitions, growing and shrinking.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster::proto::{
    Append, Barrier, DeclareStream, ForwardMessage, HelloRequest, Introduction, Owner, Retain, ShardCommand,
    call_request, call_response, failed::Reason, shard_command::Command, shard_response::Response,
};
use cluster::{
    Cluster, Epoch, Fetch, KickedBy, LeaveTerms, LogIndex, NodeId, PeerConfig, PreviousConnection,
    ProposeError, ShardId, StartError, Unannounced,
};
use transport::{Channel, PeerError, Peers};

use crate::common::{
    self, Fleet, WITHIN, address, connect, destinations,
    names::{StaleNames, first_address},
    publication, ready, request, subscribe, wait_for,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_form_one_cluster_in_any_start_order() {
    let fleet = Fleet::new(3);
    let last = fleet.start(3).await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(!last.cluster.is_ready(), "the node waits for the others");
    let second = fleet.start(2).await;
    let first = fleet.start(1).await;
    for node in [&first, &second, &last] {
        ready(&node.cluster).await;
    }

    assert_eq!(first.cluster.protocol(), cluster::PROTOCOL);
    assert!(!first.cluster.cluster_id().is_empty());
    assert_eq!(first.cluster.cluster_id(), second.cluster.cluster_id());
    assert_eq!(first.cluster.cluster_id(), last.cluster.cluster_id());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_moves_between_nodes_with_its_queue() {
    let nodes = Fleet::new(3).form().await;
    for (number, client) in (0..12).map(|number| (number, format!("client-{number}"))) {
        let (here, there) = (&nodes[number % 3].cluster, &nodes[(number + 1) % 3].cluster);
        let (shard, topic) = (here.shards().shard_of_client(&client), format!("to/{client}"));
        let first = connect(here, &client).await;
        let subscribed = subscribe(here, &client, Epoch(first.epoch), &topic).await;
        assert_eq!(subscribed.unannounced, [topic.as_str()]);
        let unannounced = Unannounced {
            shard,
            filters: subscribed.unannounced,
            version: LogIndex(subscribed.index),
        };
        here.routes().announced(&[], Some(unannounced)).await.unwrap();
        for node in &nodes {
            assert_eq!(
                destinations(&node.cluster, &topic).1,
                [shard],
                "routed everywhere"
            );
        }
        let append = Append {
            publication: Some(publication(&topic, "hello")),
            ..Append::default()
        };
        let appended = request(&nodes[(number + 2) % 3].cluster, &client, Command::Append(append)).await;
        assert!(matches!(appended, Response::Appended(appended) if appended.sessions == 1));

        let second = connect(there, &client).await;

        assert!(second.session_present && second.epoch > first.epoch);
        assert_eq!(second.previous.unwrap().node_id(), here.node_id());
        assert_eq!(second.subscriptions.len(), 1);
        let mut fetched = Vec::new();
        let mut fetch = || match there.shards().fetch(&client, Epoch(second.epoch), 0, 10, 1 << 20) {
            Fetch::Ready { messages, .. } => {
                fetched = messages;
                !fetched.is_empty()
            }
            _ => false,
        };
        wait_for("the queue can be read on the new node", &mut fetch).await;
        assert_eq!(&fetched[0].publication.payload[..], b"hello");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_are_forwarded_to_nodes_with_subscribers() {
    let nodes = Fleet::new(3).form().await;
    let [one, two, three] = [&nodes[0], &nodes[1], &nodes[2]];
    one.cluster.routes().add_subscriber("a/+", false);
    one.cluster.routes().add_subscriber("b", true);
    one.cluster.routes().announced(&[], None).await.unwrap();

    for (topic, qos_0_only) in [("a/x", false), ("b", true)] {
        let (routes, shards) = destinations(&two.cluster, topic);
        assert_eq!((routes.len(), shards.len()), (1, 0), "{topic}");
        assert_eq!(
            (routes[0].node, routes[0].qos_0_only),
            (one.cluster.node_id(), qos_0_only)
        );
    }
    let (done, received) = tokio::sync::oneshot::channel();
    let message = |number: i32| ForwardMessage {
        publication: Some(publication("a/x", &number.to_string())),
        ..ForwardMessage::default()
    };
    let done = Box::new(move |result| done.send(result).unwrap());
    let messages = (0..100).map(message).collect();
    let sent = three
        .cluster
        .routes()
        .forward(one.cluster.node_id(), "publisher", messages, done);
    sent.unwrap();
    received.await.unwrap().unwrap();
    let text = |message: &ForwardMessage| {
        let payload = message.publication.as_ref().unwrap().payload.to_vec();
        String::from_utf8(payload).unwrap()
    };
    let arrived: Vec<String> = one.notes.forwarded.lock().iter().map(text).collect();
    let expected: Vec<String> = (0..100).map(|number| number.to_string()).collect();
    assert_eq!(arrived, expected);

    one.cluster.routes().remove_subscriber("a/+", false);
    wait_for("the route is removed", || {
        destinations(&two.cluster, "a/x").0.is_empty()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retained_message_is_the_same_from_every_node() {
    let nodes = Fleet::new(3).form().await;
    for round in 0..20 {
        let topic = format!("state/{round}");
        let writer = &nodes[round % 3].cluster;
        let retain = Retain {
            publication: Some(publication(&topic, &round.to_string())),
            ..Retain::default()
        };
        let command = ShardCommand {
            fence: None,
            command: Some(Command::Retain(retain)),
        };
        writer
            .shards()
            .request(writer.shards().shard_of_topic(&topic), command)
            .await
            .unwrap();

        for node in &nodes {
            let found = node.cluster.shards().retained(&topic, 10).await.unwrap();
            assert_eq!(&found[0].payload[..], round.to_string().as_bytes());
            let all = node.cluster.shards().retained("state/#", 1000).await.unwrap();
            assert_eq!(all.len(), round + 1);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_off_node_stops_serving_and_rejoins() {
    let fleet = Fleet::new(3);
    let nodes = fleet.form().await;
    let incarnation = nodes[0].cluster.incarnation();
    let session = connect(&nodes[0].cluster, "cut-off").await;

    fleet.isolate(1, &[2, 3]);
    let cut_off = || !nodes[0].cluster.is_ready() && nodes[0].notes.fenced.load(Ordering::Relaxed) > 0;
    wait_for("the cut-off node stops serving", cut_off).await;
    assert!(!nodes[0].cluster.may_acknowledge());
    // It cannot tell whether a node has joined meanwhile.
    let unknown = NodeId(u64::MAX);
    let previous = kick(&nodes[0].cluster, unknown).await;
    assert_eq!(previous, PreviousConnection::MayBeOpen);

    // The other nodes continue, and take over the session.
    let taken = connect(&nodes[1].cluster, "cut-off").await;
    assert!(taken.session_present && taken.epoch > session.epoch);
    for number in 0..16 {
        connect(&nodes[2].cluster, &format!("client-{number}")).await;
    }
    // Wait until the others declare the node down.
    let declared_down = || destinations_know_it_is_down(&nodes[1].cluster, &nodes[0].cluster);
    wait_for("it is declared down", declared_down).await;

    fleet.heal(1, &[2, 3]);
    ready(&nodes[0].cluster).await;
    assert!(
        nodes[0].cluster.incarnation() > incarnation,
        "the node has a new incarnation"
    );
    let back = connect(&nodes[0].cluster, "cut-off").await;
    assert!(back.epoch > taken.epoch);
    let previous = kick(&nodes[0].cluster, unknown).await;
    assert_eq!(previous, PreviousConnection::NodeDown);
}

async fn kick(cluster: &Cluster, node: NodeId) -> PreviousConnection {
    let owner = Owner {
        node: node.0,
        ..Owner::default()
    };
    let sessions = cluster.sessions();
    sessions.kick(&owner, "client", KickedBy::Operator).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_has_just_restarted_is_asked_to_close_its_connection() {
    let fleet = Fleet::new(3);
    let mut nodes = fleet.form().await;
    let stopped = nodes.remove(0);
    let id = stopped.cluster.node_id();
    stopped.cluster.shutdown().await;
    drop(stopped.cluster);
    let asking = &nodes[0].cluster;
    assert_ne!(kick(asking, id).await, PreviousConnection::MayBeOpen);

    // These calls keep the transport in its back-off, in which it repeats the refusal.
    let calling = async {
        loop {
            kick(asking, id).await;
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let back = tokio::select! {
        back = fleet.start_in(1, stopped.dir) => back,
        () = calling => unreachable!(),
    };
    back.notes.kicked.lock().clear();
    let previous = kick(asking, id).await;
    let is_asked = !back.notes.kicked.lock().is_empty();
    assert!(
        is_asked || previous == PreviousConnection::NodeDown,
        "{previous:?}"
    );
}

fn destinations_know_it_is_down(one: &cluster::Cluster, other: &cluster::Cluster) -> bool {
    one.ops()
        .status()
        .members
        .iter()
        .any(|member| member.node == other.node_id() && member.down)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pending_commands_of_a_cut_off_node_are_not_applied_later() {
    let fleet = Fleet::new(3);
    let nodes = fleet.form().await;
    let [alone, other] = [&nodes[0], &nodes[1]];
    let command = |command| ShardCommand {
        fence: None,
        command: Some(command),
    };
    let retain = |value: &str| {
        let retain = Retain {
            publication: Some(publication("state", value)),
            ..Retain::default()
        };
        command(Command::Retain(retain))
    };
    let shard = other.cluster.shards().shard_of_topic("state");
    fleet.isolate(1, &[2, 3]);
    let lost = alone.cluster.shards().request(shard, retain("old"));
    let (lost, newer) = tokio::join!(lost, async {
        wait_for("it is cut off", || alone.notes.fenced.load(Ordering::Relaxed) > 0).await;
        let newer = other.cluster.shards().request(shard, retain("new")).await;
        fleet.heal(1, &[2, 3]);
        newer
    });
    assert!(lost.is_err() && newer.is_ok());
    ready(&alone.cluster).await;
    // Wait for an entry that this node proposes now. Its earlier entries have been applied by then,
    // if ever.
    let tick = command(Command::Tick(cluster::proto::Tick::default()));
    alone.cluster.shards().request(shard, tick).await.unwrap();
    let found = other.cluster.shards().retained("state", 10).await.unwrap();
    assert_eq!(&found[0].payload[..], b"new");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proposals_fail_without_a_quorum_and_work_again_afterwards() {
    let fleet = Fleet::new(3);
    let nodes = fleet.form().await;
    fleet.isolate(1, &[2, 3]);
    fleet.isolate(2, &[1, 3]);
    wait_for("nobody is ready", || {
        nodes.iter().all(|node| !node.cluster.is_ready())
    })
    .await;

    let append = ShardCommand {
        fence: None,
        command: Some(Command::Append(Append {
            publication: Some(publication("t", "lost?")),
            ..Append::default()
        })),
    };
    let refused = nodes[0].cluster.shards().request(ShardId(0), append).await;
    assert_eq!(refused.unwrap_err(), ProposeError::NoQuorum);

    fleet.heal(1, &[2, 3]);
    fleet.heal(2, &[1, 3]);
    for node in &nodes {
        ready(&node.cluster).await;
    }
    connect(&nodes[0].cluster, "after").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaders_are_spread_and_a_restarted_node_keeps_its_id() {
    let fleet = Fleet::new(3);
    let mut nodes = fleet.form().await;
    let spread = || nodes.iter().all(|node| node.cluster.shards().leads_count() >= 1);
    wait_for("every node leads a shard", spread).await;

    let stopped = nodes.remove(0);
    let id = stopped.cluster.node_id();
    let epoch = connect(&stopped.cluster, "wanderer").await.epoch;
    stopped.cluster.shutdown().await;
    drop(stopped.cluster);
    let moved = connect(&nodes[0].cluster, "wanderer").await;
    assert!(moved.session_present && moved.epoch > epoch);

    let back = fleet.start_in(1, stopped.dir).await;
    ready(&back.cluster).await;
    assert_eq!(back.cluster.node_id(), id);
    let home = connect(&back.cluster, "wanderer").await;
    assert!(home.session_present && home.epoch > moved.epoch);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_an_empty_disk_replaces_its_former_id() {
    let fleet = Fleet::new(3);
    let mut nodes = fleet.form().await;
    let lost = nodes.remove(2);
    let former = lost.cluster.node_id();
    lost.cluster.shutdown().await;
    drop(lost);
    let session = connect(&nodes[0].cluster, "keeper").await;

    let fresh = fleet.start(3).await;
    ready(&fresh.cluster).await;

    assert_ne!(fresh.cluster.node_id(), former);
    assert_eq!(fresh.cluster.cluster_id(), nodes[0].cluster.cluster_id());
    let taken = connect(&fresh.cluster, "keeper").await;
    assert!(taken.session_present && taken.epoch > session.epoch);
    // The node has full replicas again: the cluster survives the loss of another one.
    let replaced = || {
        let status = fresh.cluster.ops().status();
        status.is_settled() && status.meta_voters.contains(&status.node)
    };
    wait_for("the node's former id is replaced everywhere", replaced).await;
    nodes.remove(0).cluster.shutdown().await;
    let after = connect(&fresh.cluster, "keeper").await;
    assert!(after.session_present && after.epoch > taken.epoch);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn growing_from_one_node_to_three_keeps_all_data() {
    let fleet = Fleet::new(0);
    let first = fleet.start(1).await;
    assert!(first.cluster.is_ready() && first.cluster.is_alone());
    let session = connect(&first.cluster, "early-bird").await;
    subscribe(&first.cluster, "early-bird", Epoch(session.epoch), "news").await;
    first.cluster.routes().add_subscriber("live/#", false);

    let joining = Fleet {
        seeds: vec![address(1)],
        net: fleet.net.clone(),
    };
    let second = joining.start(2).await;
    let third = joining.start(3).await;
    for node in [&second, &third] {
        ready(&node.cluster).await;
    }

    assert!(!first.cluster.is_alone() && first.cluster.is_ready());
    let (routes, _) = destinations(&third.cluster, "live/1");
    assert_eq!(
        routes.len(),
        1,
        "the subscriptions of the first node's clients are routed"
    );
    let routed = || !destinations(&second.cluster, "news").1.is_empty();
    wait_for("the durable subscription is routed", routed).await;
    let moved = connect(&third.cluster, "early-bird").await;
    assert!(moved.session_present && moved.epoch > session.epoch);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn adding_and_removing_a_fourth_node_loses_nothing() {
    let fleet = Fleet::new(3);
    let nodes = fleet.form().await;
    let mut epochs = Vec::new();
    for number in 0..20 {
        let client = format!("client-{number}");
        let session = connect(&nodes[number % 3].cluster, &client).await;
        subscribe(&nodes[number % 3].cluster, &client, Epoch(session.epoch), &client).await;
        epochs.push(session.epoch);
    }

    let fourth = fleet.start(4).await;
    ready(&fourth.cluster).await;
    let taken_over = || {
        let status = fourth.cluster.ops().status();
        let has_some = status
            .shards
            .iter()
            .any(|shard| shard.placed.contains(&status.node));
        has_some && nodes.iter().all(|node| node.cluster.ops().status().is_settled())
    };
    wait_for("the new node has its share of the replicas", taken_over).await;
    // Some of these clients are connected to a node without a replica of their shard.
    for (number, epoch) in epochs.iter().enumerate() {
        let client = format!("client-{number}");
        let session = connect(&fourth.cluster, &client).await;
        assert!(session.session_present && session.epoch > *epoch);
        let append = Append {
            publication: Some(publication(&client, "far away")),
            ..Append::default()
        };
        request(&nodes[0].cluster, &client, Command::Append(append)).await;
        let waker = std::sync::Arc::new(common::Waker::default());
        fourth
            .cluster
            .shards()
            .attach(&client, Epoch(session.epoch), waker.clone());
        let mut found = Vec::new();
        let mut fetch = || match fourth
            .cluster
            .shards()
            .fetch(&client, Epoch(session.epoch), 0, 10, 1 << 20)
        {
            Fetch::Ready { messages, .. } => {
                found = messages;
                !found.is_empty()
            }
            _ => false,
        };
        wait_for("the queue is read from the shard's leader", &mut fetch).await;
        assert_eq!(&found[0].publication.payload[..], b"far away");
    }

    let id = fourth.cluster.node_id();
    fourth
        .cluster
        .ops()
        .leave(id, LeaveTerms::default())
        .await
        .unwrap();
    let gone = || {
        let status = nodes[0].cluster.ops().status();
        status.members.iter().all(|member| member.node != id) && status.is_settled()
    };
    wait_for("the node has left", gone).await;
    wait_for("the node itself knows that it has left", || {
        let members = fourth.cluster.ops().status().members;
        members.iter().all(|member| member.node != id)
    })
    .await;
    for number in 0..20 {
        let session = connect(&nodes[2].cluster, &format!("client-{number}")).await;
        assert!(session.session_present);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_down_is_missing_only_from_questions_about_the_past() {
    let mut nodes = Fleet::new(3).form().await;
    let dead = nodes.pop().unwrap();
    dead.cluster.shutdown().await;
    let down = || destinations_know_it_is_down(&nodes[0].cluster, &dead.cluster);
    wait_for("it is declared down", down).await;

    let ops = nodes[0].cluster.ops();
    let gone = [dead.cluster.node_id()];
    assert_eq!(ops.refusals(&Default::default()).await.missing, gone);
    assert_eq!(ops.stories("client").await.missing, gone);
    assert_eq!(ops.tops(1).await.missing, gone);
    assert_eq!(ops.slowest(1).await.missing, []);
    assert_eq!(ops.forget_answers().await, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_node_that_is_down_can_be_forgotten() {
    let fleet = Fleet::new(3);
    let mut nodes = fleet.form().await;
    let dead = nodes.remove(2);
    let id = dead.cluster.node_id();
    let refused = nodes[0].cluster.ops().forget(id).await.unwrap_err();
    assert!(refused.to_string().contains("not down"), "{refused}");

    dead.cluster.shutdown().await;
    let down = || destinations_know_it_is_down(&nodes[0].cluster, &dead.cluster);
    wait_for("it is declared down", down).await;
    nodes[0].cluster.ops().forget(id).await.unwrap();

    let settled = || nodes.iter().all(|node| node.cluster.ops().status().is_settled());
    wait_for("the shards have two replicas", settled).await;
    connect(&nodes[1].cluster, "goes-on").await;
}

const STRANGER: &str = "stranger:7883";

/// An introduction as another node of this cluster would send it.
async fn introduction(fleet: &Fleet) -> Introduction {
    let net = Arc::new(fleet.net.at(STRANGER));
    let nobody = Peers::new(net, Arc::new(Introduction::default));
    let hello = nobody.hello(&address(1), HelloRequest::default(), WITHIN).await;
    Introduction {
        node: 77,
        address: STRANGER.to_owned(),
        ..hello.unwrap().introduction.unwrap()
    }
}

/// Sends a request to the first node with this introduction.
async fn ask_as(
    fleet: &Fleet,
    introduction: Introduction,
    first: &Cluster,
) -> Result<call_response::Body, PeerError> {
    let net = Arc::new(fleet.net.at(STRANGER));
    let peers = Peers::new(net, Arc::new(move || introduction.clone()));
    peers.set_address(first.node_id(), &address(1));
    let question = call_request::Body::Barrier(Barrier::default());
    peers.call(first.node_id(), Channel::Data, question, WITHIN).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_of_other_versions_or_clusters_are_refused_with_a_reason() {
    let fleet = Fleet::new(3);
    let nodes = fleet.form().await;
    let known = introduction(&fleet).await;
    let newer = Introduction {
        protocol_min: known.protocol_max + 1,
        protocol_max: known.protocol_max + 2,
        ..known.clone()
    };
    let foreign = Introduction {
        cluster_id: "another".to_owned(),
        ..known.clone()
    };
    let ask = async |introduction: Introduction| ask_as(&fleet, introduction, &nodes[0].cluster).await;

    for (introduction, words) in [(newer, "version"), (foreign, "cluster")] {
        match ask(introduction).await {
            Err(PeerError::Failed(failed)) => {
                assert_eq!(failed.reason(), Reason::Refused);
                assert!(failed.detail.contains(words), "{}", failed.detail);
            }
            other => panic!("it was not refused: {other:?}"),
        }
    }

    let answered = ask(known).await;
    assert!(answered.is_ok(), "a node with a supported version: {answered:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_list_the_tokens_of_a_tenant_and_forget_it_with_each_protocol() {
    for protocol in cluster::protocol::OLDEST..=cluster::PROTOCOL {
        let fleet = Fleet::new(3);
        let mut nodes = Vec::new();
        for number in 1..=3 {
            let dir = tempfile::tempdir().unwrap();
            nodes.push(fleet.start_as(protocol, number, dir).await.unwrap());
        }
        let ops = nodes[0].cluster.ops();
        let serves = |cluster: &Cluster| cluster.is_ready() && cluster.protocol() == protocol;
        let is_formed = || ops.member_count() == 3 && nodes.iter().all(|node| serves(&node.cluster));
        wait_for("all nodes serve", is_formed).await;

        let tokens = ops.bound_tokens("listed").await.found;
        let bans: Vec<&str> = tokens.iter().map(|token| token.ban.as_str()).collect();
        assert_eq!(bans, ["listed"; 3], "protocol {protocol}");
        ops.forget_tenant("deleted").await;
        for node in &nodes {
            assert_eq!(
                *node.notes.forgotten_tenants.lock(),
                ["deleted"],
                "protocol {protocol}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_protocol_version_is_used_once_all_nodes_support_it() {
    const OLD: u32 = cluster::PROTOCOL;
    const NEW: u32 = OLD + 1;
    let fleet = Fleet::new(3);
    let mut nodes = Vec::new();
    for (number, protocol) in [(1, NEW), (2, NEW), (3, OLD)] {
        let dir = tempfile::tempdir().unwrap();
        nodes.push(fleet.start_as(protocol, number, dir).await.unwrap());
    }
    for node in &nodes {
        ready(&node.cluster).await;
    }
    // The leader has heard from all three nodes.
    assert!(nodes.iter().all(|node| node.cluster.protocol() == OLD));

    let last = nodes.pop().unwrap();
    last.cluster.shutdown().await;
    drop(last.cluster);
    nodes.push(fleet.start_as(NEW, 3, last.dir).await.unwrap());
    let raised = || nodes.iter().all(|node| node.cluster.protocol() == NEW);
    wait_for("all nodes use the new version", raised).await;

    let last = nodes.pop().unwrap();
    last.cluster.shutdown().await;
    drop(last.cluster);
    let back = fleet.start_as(OLD, 3, last.dir).await;
    assert!(matches!(
        back,
        Err(StartError::TooOld {
            used: NEW,
            known: OLD
        })
    ));
    let older = Introduction {
        protocol_max: OLD,
        ..introduction(&fleet).await
    };
    let refused = ask_as(&fleet, older, &nodes[0].cluster).await.unwrap_err();
    assert!(refused.to_string().contains("version"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_first_declaration_of_a_group_raises_qos_0_by_default() {
    let fleet = Fleet::new(3);
    let nodes = [fleet.start(1).await, fleet.start(2).await, fleet.start(3).await];
    for node in &nodes {
        ready(&node.cluster).await;
    }
    let streams = Arc::clone(nodes[0].cluster.streams());
    let raises = async |name: &str, raises_qos_0| {
        let declare = DeclareStream {
            raises_qos_0,
            ..DeclareStream::default()
        };
        let declared = streams.declare(name, declare).await;
        declared.map(|group| group.raises_qos_0)
    };
    assert!(!raises("$share/old/a", Some(false)).await.unwrap());
    assert!(!raises("$share/old/a", None).await.unwrap());
    assert!(raises("$share/old/a", Some(true)).await.unwrap());
    assert!(raises("$share/new/a", None).await.unwrap());
    assert!(!raises("$integration/a", None).await.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_moved_node_is_found_despite_outdated_name_resolution() {
    let fleet = Fleet::new(3);
    let start = |number: usize, at: String, dir| {
        let peers = PeerConfig {
            seeds: fleet.seeds.clone(),
            expect: 3,
            listen: at.clone(),
            ..PeerConfig::new(Arc::new(StaleNames(fleet.net.at(&at))), &address(number))
        };
        fleet.start_with(number, dir, peers)
    };
    let mut nodes = Vec::new();
    for number in 1..=3 {
        nodes.push(start(number, first_address(number), tempfile::tempdir().unwrap()).await);
    }
    for node in &nodes {
        ready(&node.cluster).await;
    }

    let moved = nodes.pop().unwrap();
    moved.cluster.shutdown().await;
    drop(moved.cluster);
    let moved = start(3, "10.0.0.33:7883".to_owned(), moved.dir).await;

    ready(&moved.cluster).await;
    // The remaining nodes need the moved one for a majority.
    nodes.remove(0).cluster.shutdown().await;
    let shards = 0..4;
    for client in shards.map(|number| format!("client-{number}")) {
        connect(&nodes[0].cluster, &client).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_cluster_is_founded_until_an_outdated_seed_is_upgraded() {
    let protocol = cluster::protocol::OLDEST - 1;
    let fleet = Fleet::new(3);
    let nodes = [fleet.start(1).await, fleet.start(2).await];
    let old = fleet
        .start_as(protocol, 3, tempfile::tempdir().unwrap())
        .await
        .unwrap();
    let is_named = |node: &common::Node| {
        let blocker = node.cluster.blocker();
        blocker.is_some_and(|blocker| {
            blocker
                .reason()
                .starts_with("node-3 runs a version of Flotilla that is too old")
        })
    };
    wait_for("both name the old node", || nodes.iter().all(is_named)).await;
    assert!(nodes.iter().all(|node| node.cluster.cluster_id().is_empty()));

    old.cluster.shutdown().await;
    drop(old.cluster);
    let upgraded = fleet.start_in(3, old.dir).await;
    for node in nodes.iter().chain([&upgraded]) {
        ready(&node.cluster).await;
        assert_eq!(node.cluster.blocker(), None);
    }
}
