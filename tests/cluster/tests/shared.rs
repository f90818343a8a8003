//! The members of a shared subscription on all nodes form one group: each message goes to one of
//! them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Client, Cluster, wait_for};
use mqtt_codec::{Acknowledgement, Packet, ReasonCode};
use test_cluster::*;
use tokio::task::block_in_place;
use tokio::time::timeout;

const MESSAGES: usize = 60;

#[tokio::test(flavor = "multi_thread")]
async fn shared_subscriptions_distribute_messages_across_nodes() -> Result<()> {
    let cluster = three()?;
    let mut members = Vec::new();
    for node in cluster.all() {
        let mut member = client(&cluster, node, &format!("member-{node}")).await?;
        subscribe(&mut member, "$share/group/jobs/#", 1).await?;
        members.push(member);
    }
    for node in cluster.all() {
        let mut publisher = client(&cluster, node, "publisher").await?;
        for number in 0..MESSAGES / 3 {
            publish(&mut publisher, "jobs/one", &format!("{node}/{number}"), 1).await?;
        }
    }
    let mut arrivals: BTreeMap<Vec<u8>, usize> = BTreeMap::new();
    for (node, member) in members.iter_mut().enumerate() {
        let mut own = 0;
        while let Ok(received) = timeout(Duration::from_secs(1), member.receive()).await {
            *arrivals
                .entry(received?.publication.payload().to_vec())
                .or_default() += 1;
            own += 1;
        }
        ensure!(own > 0, "the member on node {node} got nothing");
    }
    ensure!(
        arrivals.len() == MESSAGES,
        "{} of {MESSAGES} messages arrived",
        arrivals.len()
    );
    ensure!(arrivals.values().all(|times| *times == 1), "{arrivals:?}");
    Ok(())
}

/// Connects a persistent member on node 1, another one on node 0 that does not acknowledge the
/// messages it gets, and their publisher on node 2.
async fn two_with_messages(cluster: &Cluster, quiet: &str) -> Result<(Client, Client, Client)> {
    let mut stays = persistent(cluster, 1, "stays").await?;
    subscribe(&mut stays, "$share/group/jobs", 1).await?;
    let mut quiet = persistent(cluster, 0, quiet).await?;
    subscribe(&mut quiet, "$share/group/jobs", 1).await?;
    let mut publisher = client(cluster, 2, "publisher").await?;
    for number in 0..MESSAGES {
        publish(&mut publisher, "jobs", &number.to_string(), 1).await?;
    }
    quiet.expect_publish().await?;
    Ok((stays, quiet, publisher))
}

#[tokio::test(flavor = "multi_thread")]
async fn unacknowledged_shared_messages_survive_the_members_node() -> Result<()> {
    let mut cluster = three()?;
    let (mut stays, _moves, mut publisher) = two_with_messages(&cluster, "moves").await?;

    block_in_place(|| cluster.kill9(0));

    let mut arrived = BTreeSet::new();
    let mut moves = persistent(&cluster, 2, "moves").await?;
    while arrived.len() < MESSAGES {
        let received = tokio::select! {
            received = stays.receive() => received?,
            received = moves.receive() => received?,
        };
        arrived.insert(received.publication.payload().to_vec());
    }
    // New messages reach the remaining member, whether or not the node has been declared down.
    for number in MESSAGES..2 * MESSAGES {
        publish(&mut publisher, "jobs", &number.to_string(), 1).await?;
    }
    while arrived.len() < 2 * MESSAGES {
        let received = tokio::select! {
            received = stays.receive() => received?,
            received = moves.receive() => received?,
        };
        arrived.insert(received.publication.payload().to_vec());
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn undelivered_shared_messages_of_a_dead_node_go_to_a_connected_member() -> Result<()> {
    let mut cluster = three()?;
    // The member acknowledges nothing and never returns.
    let (mut stays, _dies, _publisher) = two_with_messages(&cluster, "dies").await?;

    block_in_place(|| cluster.kill9(0));

    wait_member(&cluster, 2, 0, RECOVERY, |member| member.state == "down").await?;
    let mut arrived = BTreeSet::new();
    while arrived.len() < MESSAGES {
        let received = stays.receive().await;
        let received =
            received.with_context(|| format!("{} of {MESSAGES} messages arrived", arrived.len()))?;
        arrived.insert(received.publication.payload().to_vec());
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn members_without_a_session_get_no_messages_after_their_node_died() -> Result<()> {
    let mut cluster = three()?;
    let mut stays = client(&cluster, 1, "stays").await?;
    subscribe(&mut stays, "$share/group/jobs", 1).await?;
    let mut goes = client(&cluster, 0, "goes").await?;
    subscribe(&mut goes, "$share/group/jobs", 1).await?;

    block_in_place(|| cluster.kill9(0));
    wait_member(&cluster, 2, 0, RECOVERY, |member| member.state == "down").await?;

    let mut publisher = client(&cluster, 2, "publisher").await?;
    for number in 0..MESSAGES {
        publish(&mut publisher, "jobs", &number.to_string(), 1).await?;
        expect_text(&mut stays, &number.to_string()).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_qos_2_message_without_a_group_is_counted() -> Result<()> {
    let cluster = three()?;
    let mut member = persistent(&cluster, 0, "member").await?;
    subscribe(&mut member, "jobs", 2).await?;
    publish(&mut client(&cluster, 1, "publisher").await?, "jobs", "bad", 2).await?;
    let packet_id = member.expect_publish().await?.packet_id.expect("it has QoS 2");
    let refusal = Acknowledgement::new(packet_id, ReasonCode::UnspecifiedError);
    member.send(&Packet::PubRec(refusal)).await?;
    let declined = |node| {
        metric(
            &cluster,
            node,
            "flotilla_messages_dropped_total{reason=\"declined\"}",
        )
    };
    let is_counted = async || (0..3).flat_map(declined).sum::<f64>() == 1.0;
    wait_for(is_counted, RECOVERY).await
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_qos_2_jobs_become_dead_letters_once_although_their_node_dies() -> Result<()> {
    let mut cluster = three()?;
    let mut member = persistent(&cluster, 0, "member").await?;
    subscribe(&mut member, "$share/picky/jobs", 2).await?;
    let mut publisher = client(&cluster, 1, "publisher").await?;
    for number in 0..MESSAGES {
        publish(&mut publisher, "jobs", &number.to_string(), 2).await?;
    }
    for _ in 0..MESSAGES / 2 {
        refuse_next(&mut member).await?;
    }
    block_in_place(|| cluster.kill9(0));
    wait_member(&cluster, 2, 0, RECOVERY, |member| member.state == "down").await?;

    let mut member = persistent(&cluster, 1, "member").await?;
    let refusing = async {
        while refuse_next(&mut member).await.is_ok() {}
        std::future::pending().await
    };
    let are_stored = async || {
        let groups = cluster.admin_get(1, "/api/v1/streams").unwrap_or_default();
        groups.contains(&format!("\"dead_letters\":{MESSAGES},")) && groups.contains("\"backlog\":0,")
    };
    tokio::select! {
        stored = wait_for(are_stored, RECOVERY) => stored?,
        () = refusing => {}
    }
    let requeue = "shares dead-letters requeue $share/picky/jobs --all";
    block_in_place(|| harness::ctl(cluster.admin_addr(1), requeue, ""))?;
    for number in 0..MESSAGES {
        expect_text(&mut member, &number.to_string()).await?;
    }
    Ok(())
}

async fn refuse_next(member: &mut Client) -> Result<()> {
    let packet_id = member.expect_publish().await?.packet_id.context("QoS 0")?;
    let refusal = Acknowledgement::new(packet_id, ReasonCode::UnspecifiedError);
    member.send(&Packet::PubRec(refusal)).await
}
