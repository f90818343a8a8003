//! Calls: order, deadlines, limits, and lost connections.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster_proto::{
    AdoptRequest, Barrier, HelloRequest, Introduction, NodeId, Propose, call_request, failed,
};
use memory_net::MemoryNet;
use transport::{CALLS_MAX, Channel, MESSAGE_BYTES_MAX, PeerError, Received};

use crate::fake::{
    AMPLE, Fake, Running, answer, in_memory, introduction, networks, pair, peers, question, wait_for,
};

#[tokio::test]
async fn calls_arrive_in_order_and_are_answered_in_any_order() {
    for network in networks() {
        let (fake, server, peers) = pair(network).await;
        fake.hold(true);
        // Calls are sent even before their futures are polled.
        let calls: Vec<_> = (0..100)
            .map(|number| peers.call(NodeId(2), Channel::Data, question(number), AMPLE))
            .collect();
        wait_for("all calls to arrive", || fake.held() == 100).await;
        assert_eq!(fake.calls(), (0..100).collect::<Vec<u64>>());
        for (number, reply) in fake.take_held().into_iter().rev() {
            reply.send(answer(number));
        }
        for (number, call) in calls.into_iter().enumerate() {
            assert_eq!(call.await, Ok(answer(number as u64)));
        }
        let stats = &peers.stats()[0];
        assert!(stats.data.connected && stats.data.rtt.is_some() && stats.data.calls == 0);
        assert!(!stats.raft.connected, "each channel has a connection of its own");
        server.stop().await;
    }
}

#[tokio::test]
async fn a_lost_connection_fails_waiting_calls_and_the_next_call_reconnects() {
    let net = MemoryNet::default();
    let (fake, _server, peers) = pair(in_memory(&net)).await;
    fake.hold(true);
    let call = peers.call(NodeId(2), Channel::Signals, question(1), AMPLE);
    wait_for("the call to arrive", || fake.held() == 1).await;
    net.cut("one:1", "two:1");
    let lost = call.await.unwrap_err();
    assert!(matches!(lost, PeerError::Lost(_)), "{lost}");
    net.heal("one:1", "two:1");
    fake.hold(false);
    let again = peers.call(NodeId(2), Channel::Signals, question(2), AMPLE).await;
    assert_eq!(again, Ok(answer(2)));
}

#[tokio::test]
async fn callers_reconnect_after_a_server_restart() {
    for (one, two, address) in networks() {
        let fake = Fake::new(NodeId(2));
        let server = Running::start(&*two, address, &fake, &Received::new()).await;
        let peers = peers(one);
        let address = server.address.clone();
        peers.set_address(NodeId(2), &address);
        fake.hold(true);
        let call = peers.call(NodeId(2), Channel::Data, question(1), AMPLE);
        wait_for("the call to arrive", || fake.held() == 1).await;
        server.stop().await;
        assert!(matches!(call.await, Err(PeerError::Lost(_))));
        fake.hold(false);
        let _server = Running::start(&*two, &address, &fake, &Received::new()).await;
        let again = peers.call(NodeId(2), Channel::Data, question(2), AMPLE).await;
        assert_eq!(again, Ok(answer(2)));
    }
}

#[tokio::test]
async fn a_call_to_a_silent_peer_ends_at_its_deadline() {
    for network in networks() {
        let (fake, _server, peers) = pair(network).await;
        fake.hold(true);
        let call = peers.call(
            NodeId(2),
            Channel::Signals,
            question(1),
            Duration::from_millis(50),
        );
        assert_eq!(call.await, Err(PeerError::Late));
        assert_eq!(peers.stats()[0].raft.calls, 0, "the call still counts");
    }
}

#[tokio::test(start_paused = true)]
async fn calls_fail_fast_until_the_peer_is_running() {
    let net = MemoryNet::default();
    let peers = peers(Arc::new(net.at("one:1")));
    peers.set_address(NodeId(2), "two:1");
    let failed = peers
        .call(NodeId(2), Channel::Signals, question(1), AMPLE)
        .await
        .unwrap_err();
    assert!(matches!(failed, PeerError::NotRunning(_)), "{failed}");
    assert!(failed.is_harmless());
    assert!(peers.has_exited(NodeId(2)).await);
    let fake = Fake::new(NodeId(2));
    let _server = Running::start(&net.at("two:1"), "two:1", &fake, &Received::new()).await;
    let repeated = peers.call(NodeId(2), Channel::Signals, question(1), AMPLE).await;
    assert_eq!(repeated, Err(failed));
    assert!(!peers.has_exited(NodeId(2)).await, "the refusal is out of date");
    let answered = tokio::time::timeout(AMPLE, async {
        loop {
            if let Ok(answered) = peers.call(NodeId(2), Channel::Signals, question(2), AMPLE).await {
                return answered;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    assert_eq!(answered.await.unwrap(), answer(2));
}

#[tokio::test]
async fn a_call_for_another_node_is_refused() {
    for (one, two, address) in networks() {
        let fake = Fake::new(NodeId(2));
        let server = Running::start(&*two, address, &fake, &Received::new()).await;
        let peers = peers(one);
        peers.set_address(NodeId(3), &server.address);
        let refused = peers.call(NodeId(3), Channel::Data, question(1), AMPLE).await;
        let Err(PeerError::Failed(refused)) = refused else {
            panic!("not refused: {refused:?}")
        };
        assert_eq!(refused.reason(), failed::Reason::Refused);
        assert!(fake.calls().is_empty());
    }
}

#[tokio::test]
async fn calls_to_a_removed_node_fail_with_gone() {
    let (fake, _server, peers) = pair(in_memory(&MemoryNet::default())).await;
    fake.hold(true);
    let call = peers.call(NodeId(2), Channel::Data, question(1), AMPLE);
    wait_for("the call to arrive", || fake.held() == 1).await;
    peers.forget(NodeId(2));
    assert_eq!(call.await, Err(PeerError::Gone));
    let later = peers.call(NodeId(2), Channel::Data, question(2), AMPLE).await;
    assert_eq!(later, Err(PeerError::Gone));
}

#[tokio::test]
async fn oversized_messages_are_refused_without_ending_the_stream() {
    for network in networks() {
        let (fake, _server, peers) = pair(network).await;
        fake.hold(true);
        let other = peers.call(NodeId(2), Channel::Data, question(1), AMPLE);
        let large = 6 << 20;
        let too_large = MESSAGE_BYTES_MAX + 1;
        let call = |request, answer| peers.call(NodeId(2), Channel::Data, propose(request, answer), AMPLE);

        assert!(call(large, large).await.is_ok());
        let refused = call(too_large, 0).await;
        assert!(matches!(refused, Err(PeerError::TooLarge(_))), "{refused:?}");
        let refused = call(0, too_large).await;
        assert!(matches!(refused, Err(PeerError::Failed(_))), "{refused:?}");

        for (number, reply) in fake.take_held() {
            reply.send(answer(number));
        }
        assert_eq!(other.await, Ok(answer(1)), "the stream ended");
    }
}

#[tokio::test]
async fn a_dropped_reply_fails_the_call_as_stopping() {
    let (_, _server, peers) = pair(in_memory(&MemoryNet::default())).await;
    let dropped = call_request::Body::Barrier(Barrier::default());
    let stopping = peers.call(NodeId(2), Channel::Data, dropped, AMPLE).await;
    let Err(PeerError::Failed(stopping)) = stopping else {
        panic!("not failed: {stopping:?}")
    };
    assert_eq!(stopping.reason(), failed::Reason::Stopping);
}

#[tokio::test]
async fn calls_beyond_the_limit_fail_with_busy() {
    let (fake, _server, peers) = pair(in_memory(&MemoryNet::default())).await;
    fake.hold(true);
    let calls: Vec<_> = (0..CALLS_MAX as u64)
        .map(|number| peers.call(NodeId(2), Channel::Data, question(number), AMPLE))
        .collect();
    let busy = peers.call(NodeId(2), Channel::Data, question(0), AMPLE).await;
    assert_eq!(busy, Err(PeerError::Busy));
    wait_for("all other calls to arrive", || fake.held() == CALLS_MAX).await;
    let probe = call_request::Body::Barrier(Barrier::default());
    let probe = peers.call(NodeId(2), Channel::Data, probe, AMPLE).await;
    assert!(
        matches!(probe, Err(PeerError::Failed(_))),
        "a probe arrives: {probe:?}"
    );
    drop(calls);
    fake.hold(false);
    let other = peers.call(NodeId(2), Channel::Signals, question(7), AMPLE).await;
    assert_eq!(other, Ok(answer(7)), "the limit affects the other channel");
    drop(fake.take_held());
    let free = peers.call(NodeId(2), Channel::Data, question(8), AMPLE).await;
    assert_eq!(free, Ok(answer(8)));
}

#[tokio::test]
async fn calls_of_clients_wait_for_their_turn_and_leave_room_for_others() {
    let (fake, _server, peers) = pair(in_memory(&MemoryNet::default())).await;
    fake.hold(true);
    let numbers = 0..2 * CALLS_MAX as u64;
    let call = |number| peers.call_in_turn(NodeId(2), Channel::Data, question(number), AMPLE);
    let other = async {
        wait_for("the first calls to arrive", || fake.held() == CALLS_MAX / 2).await;
        fake.hold(false);
        let other = peers.call(NodeId(2), Channel::Data, question(7), AMPLE).await;
        assert_eq!(other, Ok(answer(7)));
        for (number, reply) in fake.take_held() {
            reply.send(answer(number));
        }
    };
    let (answers, ()) = tokio::join!(futures_util::future::join_all(numbers.clone().map(call)), other);
    assert!(answers.into_iter().eq(numbers.map(answer).map(Ok)));
}

#[tokio::test]
async fn hello_and_adopt_need_only_an_address() {
    for (one, two, address) in networks() {
        let fake = Fake::new(NodeId(2));
        let server = Running::start(&*two, address, &fake, &Received::new()).await;
        let peers = peers(one);
        let hello = HelloRequest {
            asks_to_refill: false,
            resize: None,
            introduction: Some(Introduction {
                seeds: "a,b".to_owned(),
                ..introduction(NodeId(1))
            }),
        };
        let hello = peers.hello(&server.address, hello, AMPLE).await.unwrap();
        let who = hello.introduction.unwrap();
        assert_eq!((who.node, who.seeds.as_str()), (2, "a,b"));
        let adopt = AdoptRequest {
            cluster_id: "c".to_owned(),
            ..AdoptRequest::default()
        };
        assert!(peers.adopt(&server.address, adopt, AMPLE).await.unwrap().accepted);
        server.stop().await;
        let nobody = peers.hello("nowhere:1", HelloRequest::default(), AMPLE).await;
        assert!(nobody.is_err());
    }
}

fn propose(request: usize, answer: usize) -> call_request::Body {
    call_request::Body::Propose(Propose {
        group: answer as u64,
        entry: Bytes::from(vec![1; request]),
        ..Propose::default()
    })
}
