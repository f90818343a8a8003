//! Session ownership, the end of sessions, and wills.

use crate::common::{
    Shard, clean, disconnect, message, persistent, reason, subscription, will, will_with_author,
};
use cluster_proto::shard_command::Command;
use cluster_proto::shard_response::Response;
use cluster_proto::{
    Acknowledge, Connect, DiscardWill, Disconnect, DisconnectReason, EndSession, Inbound, NodeDown, Receive,
    Release, Subscribe, Unsubscribe, rejected::Reason,
};
use cluster_state::{Effect, EndReason};

fn lost(epoch: u64) -> impl Fn(&Effect) -> bool {
    move |effect| matches!(effect, Effect::OwnerLost { epoch: lost, .. } if *lost == epoch)
}

fn ended(reason: EndReason) -> impl Fn(&Effect) -> bool {
    move |effect| matches!(effect, Effect::SessionEnded { reason: why, .. } if *why == reason)
}

#[test]
fn second_connect_with_the_same_client_id_takes_over_the_session() {
    let mut shard = Shard::new();
    let first = shard.connect("c");
    shard.subscribe("c", first.epoch, subscription("a", 1));
    shard.append(message("a", "1", 1));
    let second = shard.connect_with(Connect {
        node: 2,
        ..persistent("c")
    });

    assert!(second.session_present && second.epoch > first.epoch);
    assert_eq!(
        second.previous.map(|owner| (owner.node, owner.epoch)),
        Some((1, first.epoch))
    );
    assert_eq!(
        (second.first_sequence, second.next_sequence, second.sent_before),
        (0, 1, 1)
    );
    assert_eq!(second.subscriptions, [subscription("a", 1)]);
    assert!(shard.has(lost(first.epoch)));
    assert!(!shard.state.is_owner("c", first.epoch) && shard.state.is_owner("c", second.epoch));
}

#[test]
fn the_largest_window_counts_while_deliveries_may_be_in_flight() {
    let mut shard = Shard::new();
    let connect = |shard: &mut Shard, window| {
        shard.connect_with(Connect {
            window,
            ..persistent("c")
        })
    };
    let first = connect(&mut shard, 10);
    shard.subscribe("c", first.epoch, subscription("a", 1));
    shard.append(message("a", "1", 1));
    assert_eq!(connect(&mut shard, 1).window_before, 10);
    shard.restart();
    let third = connect(&mut shard, 1);
    assert_eq!(third.window_before, 10);
    shard.acknowledge("c", third.epoch, 0, 0);
    connect(&mut shard, 1);
    shard.append(message("a", "2", 1));
    assert_eq!(connect(&mut shard, 1).window_before, 1);
    connect(&mut shard, 0);
    assert_eq!(connect(&mut shard, 1).window_before, 0, "one window was unknown");
}

#[test]
fn takeover_from_another_node_waits_until_its_connection_was_asked_to_close() {
    let mut shard = Shard::new();
    let first = shard.subscriber("c", "a", 1);
    let connect = |node, closed_epoch| {
        Command::Connect(Connect {
            node,
            closed_epoch: Some(closed_epoch),
            ..persistent("c")
        })
    };

    let response = shard.apply(connect(2, first - 1));

    let Response::Owned(owner) = response else {
        panic!("taken: {response:?}");
    };
    assert_eq!((owner.node, owner.epoch), (1, first));
    assert!(shard.state.is_owner("c", first) && !shard.has(lost(first)));

    let taken = |shard: &mut Shard, command| match shard.apply(command) {
        Response::Connected(connected) => connected.epoch,
        other => panic!("not taken: {other:?}"),
    };
    let second = taken(&mut shard, connect(2, first));
    let third = taken(&mut shard, connect(2, 0));
    shard.apply(Command::Disconnect(disconnect("c", third)));
    let fourth = taken(&mut shard, connect(1, 0));
    assert!(first < second && second < third && third < fourth);
}

#[test]
fn commands_of_a_replaced_connection_are_rejected() {
    let mut shard = Shard::new();
    let old = shard.subscriber("c", "a", 2);
    shard.append(message("a", "1", 2));
    shard.apply(Command::Inbound(inbound("c", old, 5, "kept")));
    shard.connect("c");
    let client = || "c".to_owned();
    let commands = [
        Command::Disconnect(Disconnect {
            publish_will: true,
            ..disconnect("c", old)
        }),
        Command::Subscribe(Subscribe {
            client: client(),
            epoch: old,
            subscriptions: vec![subscription("b", 1)],
        }),
        Command::Unsubscribe(Unsubscribe {
            client: client(),
            epoch: old,
            filters: vec!["a".into()],
            ..Unsubscribe::default()
        }),
        Command::Acknowledge(Acknowledge {
            holds_denied: None,
            outcomes: Vec::new(),
            client: client(),
            epoch: old,
            ranges: vec![range(0, 9)],
        }),
        Command::Receive(Receive {
            client: client(),
            epoch: old,
            sequences: vec![0],
        }),
        Command::Inbound(inbound("c", old, 6, "late")),
        Command::Release(Release {
            client: client(),
            epoch: old,
            packet_id: 5,
        }),
    ];
    let before = sessions_only(&shard);
    for command in commands {
        assert_eq!(reason(&shard.apply(command)), Some(Reason::StaleEpoch));
        assert!(shard.effects.is_empty());
    }
    assert_eq!(sessions_only(&shard), before);
}

#[test]
fn commands_for_a_client_without_a_session_are_rejected() {
    let mut shard = Shard::new();
    assert_eq!(reason(&shard.disconnect("nobody", 1)), Some(Reason::NoSession));
    assert_eq!(
        reason(&shard.acknowledge("nobody", 1, 0, 5)),
        Some(Reason::NoSession)
    );
    let end = Command::EndSession(EndSession {
        only_if_forgotten: false,
        client: "nobody".into(),
        release_max: 0,
        only_if_offline: false,
    });
    assert_eq!(reason(&shard.apply(end)), Some(Reason::NoSession));
    assert_eq!(
        reason(&shard.apply(Command::Connect(Connect::default()))),
        Some(Reason::Malformed)
    );
}

#[test]
fn session_present_is_set_until_the_session_expires() {
    let mut shard = Shard::new();
    let connect = || Connect {
        session_expiry_s: 10,
        ..persistent("c")
    };
    let first = shard.connect_with(connect());
    assert!(!first.session_present);
    shard.disconnect("c", first.epoch);
    shard.tick_after_s(9);
    let second = shard.connect_with(connect());
    assert!(second.session_present);
    shard.disconnect("c", second.epoch);
    // The session is expired for a CONNECT, even before the next tick.
    shard.now_ms += 10_000;
    assert!(!shard.connect_with(connect()).session_present);
    assert!(shard.has(ended(EndReason::Expired)));
}

#[test]
fn ticks_end_expired_sessions() {
    let mut shard = Shard::new();
    let epoch = shard
        .connect_with(Connect {
            session_expiry_s: 10,
            ..persistent("c")
        })
        .epoch;
    shard.subscribe("c", epoch, subscription("a", 1));
    shard.disconnect("c", epoch);
    assert_eq!(shard.state.next_deadline_ms(), Some(shard.now_ms + 10_000));
    shard.append(message("a", "1", 1));
    shard.tick_after_s(10);
    assert!(shard.has(ended(EndReason::Expired)));
    assert!(shard.has(|effect| matches!(effect, Effect::RoutesChanged { added: false, .. })));
    assert!(shard.state.session("c").is_none() && shard.bodies.is_empty());
}

#[test]
fn a_session_that_never_expires_has_no_deadline() {
    let mut shard = Shard::new();
    let epoch = shard.connect("c").epoch;
    shard.disconnect("c", epoch);
    assert_eq!(shard.state.next_deadline_ms(), None);
    shard.tick_after_s(1 << 40);
    assert!(shard.connect("c").session_present);
}

#[test]
fn a_session_with_expiry_0_has_an_owner_and_ends_with_its_connection() {
    let mut shard = Shard::new();
    let epoch = shard.connect_with(clean("c")).epoch;
    assert!(shard.state.is_owner("c", epoch));
    // A DISCONNECT cannot make the session persistent. [MQTT5 3.14.2.2.2]
    shard.apply(Command::Disconnect(Disconnect {
        session_expiry_s: Some(100),
        ..disconnect("c", epoch)
    }));
    assert!(shard.has(ended(EndReason::Disconnected)));
    assert!(shard.state.session("c").is_none());
}

#[test]
fn taking_over_a_session_with_expiry_0_ends_it() {
    let mut shard = Shard::new();
    let first = shard.connect_with(clean("c")).epoch;
    let second = shard.connect("c");
    assert!(!second.session_present);
    assert_eq!(second.previous.map(|owner| owner.epoch), Some(first));
    assert!(shard.has(lost(first)) && shard.has(ended(EndReason::Disconnected)));
}

#[test]
fn clean_start_ends_the_old_session_and_counts_dropped_messages() {
    let mut shard = Shard::new();
    let epoch = shard.subscriber("c", "a", 1);
    shard.append(message("a", "1", 1));
    shard.disconnect("c", epoch);
    let fresh = shard.connect_with(Connect {
        clean_start: true,
        ..persistent("c")
    });
    assert!(!fresh.session_present && fresh.subscriptions.is_empty() && fresh.previous.is_none());
    assert!(shard.has(ended(EndReason::CleanStart)));
    assert!(shard.has(|effect| matches!(effect, Effect::Dropped { count: 1, .. })));
    assert!(shard.bodies.is_empty());
}

#[test]
fn disconnect_may_set_the_expiry_to_0() {
    let mut shard = Shard::new();
    let epoch = shard.connect("c").epoch;
    shard.apply(Command::Disconnect(Disconnect {
        session_expiry_s: Some(0),
        ..disconnect("c", epoch)
    }));
    assert!(shard.state.session("c").is_none());
}

#[test]
fn a_will_without_delay_is_published_when_the_connection_is_lost() {
    let mut shard = Shard::new();
    let epoch = with_will(&mut shard, 0);
    shard.lose_connection("c", epoch);
    assert_eq!(shard.outbox(), ["bye"]);
    assert!(shard.has(|effect| *effect == Effect::OutboxReady));
    assert_eq!(
        reason(&shard.lose_connection("c", epoch)),
        Some(Reason::StaleEpoch)
    );
    assert_eq!(shard.outbox(), ["bye"], "once per connection");
}

#[test]
fn a_normal_disconnect_discards_the_will() {
    let mut shard = Shard::new();
    let epoch = with_will(&mut shard, 0);
    shard.disconnect("c", epoch);
    shard.tick_after_s(1_000_000);
    assert!(shard.outbox().is_empty());
}

#[test]
fn reconnecting_before_the_delay_cancels_a_delayed_will() {
    let mut shard = Shard::new();
    let epoch = with_will(&mut shard, 30);
    shard.lose_connection("c", epoch);
    shard.tick_after_s(29);
    assert!(shard.outbox().is_empty());
    let epoch = with_will(&mut shard, 30);
    shard.tick_after_s(100);
    assert!(shard.outbox().is_empty(), "cancelled");
    shard.lose_connection("c", epoch);
    shard.tick_after_s(30);
    assert_eq!(shard.outbox(), ["bye"]);
    shard.tick_after_s(30);
    assert_eq!(shard.outbox(), ["bye"]);
}

#[test]
fn reconnecting_after_the_delay_does_not_cancel_the_will() {
    let mut shard = Shard::new();
    let epoch = with_will(&mut shard, 30);
    shard.lose_connection("c", epoch);
    shard.now_ms += 30_000;
    shard.connect("c");
    assert_eq!(shard.outbox(), ["bye"]);
}

#[test]
fn a_delayed_will_is_published_when_its_session_ends_early() {
    let mut shard = Shard::new();
    let connect = Connect {
        session_expiry_s: 10,
        will: Some(will("bye", 60)),
        ..persistent("c")
    };
    let epoch = shard.connect_with(connect).epoch;
    shard.lose_connection("c", epoch);
    shard.tick_after_s(10);
    assert_eq!(shard.outbox(), ["bye"]);
    shard.tick_after_s(60);
    assert_eq!(shard.outbox(), ["bye"]);
}

#[test]
fn clean_start_publishes_the_will_of_the_session_it_ends() {
    let mut shard = Shard::new();
    let epoch = with_will(&mut shard, 60);
    shard.lose_connection("c", epoch);
    shard.connect_with(Connect {
        clean_start: true,
        ..persistent("c")
    });
    assert_eq!(shard.outbox(), ["bye"]);
}

#[test]
fn a_takeover_publishes_a_will_without_delay_and_cancels_a_delayed_one() {
    for (delay_s, clean_start, sent) in [(0, false, 1), (60, false, 0), (0, true, 1), (60, true, 1)] {
        let mut shard = Shard::new();
        with_will(&mut shard, delay_s);
        shard.connect_with(Connect {
            clean_start,
            ..persistent("c")
        });
        shard.tick_after_s(1000);
        assert_eq!(
            shard.outbox().len(),
            sent,
            "delay {delay_s}, clean start {clean_start}"
        );
    }
}

#[test]
fn the_message_expiry_of_a_will_starts_when_it_is_published() {
    let mut shard = Shard::new();
    let mut will = will("bye", 60);
    will.message_expiry_s = 5;
    let epoch = shard
        .connect_with(Connect {
            will: Some(will),
            ..persistent("c")
        })
        .epoch;
    shard.lose_connection("c", epoch);
    shard.tick_after_s(61);
    let items: Vec<_> = shard.state.outbox().collect();
    let cluster_state::OutboxBody::Will(publication, _) = &items[0].body else {
        panic!("{items:?}")
    };
    assert_eq!(publication.expires_at_ms, shard.now_ms + 5000);
}

/// Entries of protocol 4 have no positions, and must be applied without them.
#[test]
fn only_a_will_with_a_position_gets_the_epoch_of_its_connection() {
    for qos_switches in [0, u32::MAX] {
        let mut shard = Shard::new();
        let mut will = will("bye", 0);
        will.publication.as_mut().unwrap().qos_switches = qos_switches;
        let connect = Connect {
            will: Some(will),
            ..persistent("c")
        };
        let epoch = shard.connect_with(connect).epoch;
        shard.restart();
        shard.lose_connection("c", epoch);
        let items: Vec<_> = shard.state.outbox().collect();
        let cluster_state::OutboxBody::Will(published, _) = &items[0].body else {
            panic!("{items:?}")
        };
        let expected = if qos_switches == 0 { 0 } else { epoch };
        assert_eq!(published.publisher_epoch, expected);
    }
}

#[test]
fn a_will_keeps_the_attributes_of_its_publisher() {
    let mut shard = Shard::new();
    let will = will_with_author("bye", 60);
    let author = will.author.clone();
    let epoch = shard
        .connect_with(Connect {
            will: Some(will),
            ..persistent("c")
        })
        .epoch;
    shard.restart();
    shard.lose_connection("c", epoch);
    shard.tick_after_s(61);
    shard.restart();
    let items: Vec<_> = shard.state.outbox().collect();
    let cluster_state::OutboxBody::Will(_, kept) = &items[0].body else {
        panic!("{items:?}")
    };
    assert_eq!(*kept, author);
}

#[test]
fn node_down_ends_only_connections_of_that_incarnation() {
    let mut shard = Shard::new();
    for (client, node, incarnation) in [("a", 1, 1), ("b", 1, 2), ("c", 2, 1), ("d", 1, 1)] {
        let will = Some(will(client, 0));
        shard.connect_with(Connect {
            node,
            incarnation,
            will,
            ..persistent(client)
        });
    }
    shard.connect_with(Connect {
        clean_start: true,
        session_expiry_s: 0,
        ..persistent("e")
    });
    shard.apply(Command::NodeDown(NodeDown {
        hand_over: Vec::new(),
        node: 1,
        incarnation: 1,
        is_recorded: false,
    }));
    assert_eq!(shard.outbox(), ["a", "d"]);
    assert!(shard.state.session("e").is_none());
    let connected = |client| {
        shard
            .state
            .session(client)
            .is_some_and(|session| session.connected)
    };
    assert!(!connected("a") && connected("b") && connected("c") && !connected("d"));
    assert!(shard.state.connected_nodes().eq([(1, 2), (2, 1)]));
}

#[test]
fn an_operator_can_end_a_session_in_any_state() {
    let mut shard = Shard::new();
    let epoch = with_will(&mut shard, 60);
    shard.apply(Command::EndSession(EndSession {
        only_if_forgotten: false,
        client: "c".into(),
        release_max: 0,
        only_if_offline: false,
    }));
    assert!(shard.has(lost(epoch)) && shard.has(ended(EndReason::Requested)));
    assert_eq!(shard.outbox(), ["bye"]);
    assert!(shard.state.session("c").is_none());
}

#[test]
fn epochs_increase_across_sessions() {
    let mut shard = Shard::new();
    let mut last = 0;
    for _ in 0..5 {
        let epoch = shard.connect_with(clean("c")).epoch;
        assert!(epoch > last);
        last = epoch;
        shard.disconnect("c", epoch);
        shard.restart();
    }
}

fn with_will(shard: &mut Shard, delay_s: u32) -> u64 {
    shard
        .connect_with(Connect {
            will: Some(will("bye", delay_s)),
            ..persistent("c")
        })
        .epoch
}

fn inbound(client: &str, epoch: u64, packet_id: u32, payload: &str) -> Inbound {
    Inbound {
        client: client.into(),
        epoch,
        packet_id,
        publication: Some(message("in", payload, 2)),
    }
}

fn range(first: u64, last: u64) -> cluster_proto::SequenceRange {
    cluster_proto::SequenceRange { first, last }
}

/// All records except the shard's own, which has the position of the last command.
fn sessions_only(shard: &Shard) -> Vec<(Vec<u8>, Vec<u8>)> {
    shard
        .state
        .records()
        .into_iter()
        .filter(|(key, _)| key != b"c")
        .collect()
}

#[test]
fn existing_only_rejects_clients_without_a_live_session() {
    let mut shard = Shard::new();
    let only = |connect| Connect {
        existing_only: true,
        ..connect
    };
    let acquire = |shard: &mut Shard, connect| match shard.apply(Command::Connect(only(connect))) {
        Response::Connected(connected) => Some(connected.session_present),
        Response::Rejected(rejected) => {
            assert_eq!(rejected.reason(), Reason::NoSession);
            None
        }
        other => panic!("{other:?}"),
    };
    assert_eq!(acquire(&mut shard, persistent("t/new")), None);
    assert_eq!(shard.state.sessions_in("t"), 0);

    let resuming = Connect {
        session_expiry_s: 60,
        ..persistent("t/persistent")
    };
    let first = shard.connect_with(resuming.clone());
    assert!(!first.session_present);
    shard.connect("t/other");
    shard.connect("u/other");
    shard.connect("other");
    assert_eq!(
        [shard.state.sessions_in("t"), shard.state.sessions_in("u")],
        [2, 1]
    );
    assert_eq!(acquire(&mut shard, resuming.clone()), Some(true));
    // Clean Start replaces an existing session.
    assert_eq!(acquire(&mut shard, clean("t/persistent")), Some(false));
    let again = shard.connect_with(resuming.clone());
    shard.apply(Command::Disconnect(disconnect("t/persistent", again.epoch)));
    shard.now_ms += 61_000;
    assert_eq!(
        acquire(&mut shard, resuming.clone()),
        None,
        "the session has expired"
    );
    shard.tick_after_s(0);
    assert_eq!(shard.state.sessions_in("t"), 1);
    shard.connect_with(resuming);
    assert_eq!(shard.state.sessions_in("t"), 2);
}

#[test]
fn bound_session_is_closed_to_other_users_until_it_ends() {
    let mut shard = Shard::new();
    let of = |user: &str, connect: Connect| Connect {
        user: user.to_owned(),
        is_bound_to_user: true,
        session_expiry_s: 10,
        ..connect
    };
    shard.connect_with(of("", persistent("c")));
    let first = shard.connect_with(of("ida", persistent("c")));
    assert!(first.session_present, "an anonymous session belongs to nobody");
    for is_connected in [true, false] {
        let remote = Connect {
            node: 2,
            closed_epoch: Some(0),
            ..persistent("c")
        };
        for other in [of("max", remote), of("max", clean("c")), of("", persistent("c"))] {
            let before = shard.state.session("c");
            assert_eq!(
                reason(&shard.apply(Command::Connect(other))),
                Some(Reason::OtherUser)
            );
            assert_eq!(shard.state.session("c"), before);
        }
        if is_connected {
            shard.disconnect("c", first.epoch);
            shard.restart();
        }
    }
    shard.tick_after_s(10);
    assert!(!shard.connect_with(of("max", persistent("c"))).session_present);
}

#[test]
fn session_remembers_the_end_of_its_last_connection() {
    let mut shard = Shard::new();
    let last = |shard: &Shard| shard.state.session("c").unwrap().last_disconnect;
    let why = |shard: &Shard| last(shard).map(|last| (last.reason(), last.reason_code));
    shard.connect("c");
    assert_eq!(why(&shard), None);
    let taking_over = || Connect {
        records_takeover: true,
        ..persistent("c")
    };
    let second = shard.connect_with(taking_over());
    assert_eq!(why(&shard), Some((DisconnectReason::Takeover, None)));
    shard.apply(Command::Disconnect(Disconnect {
        reason: DisconnectReason::ProtocolError.into(),
        reason_code: Some(0x81),
        ..disconnect("c", second.epoch)
    }));
    let before = last(&shard);
    assert_eq!(why(&shard), Some((DisconnectReason::ProtocolError, Some(0x81))));
    shard.tick_after_s(5);
    shard.restart();
    shard.connect_with(taking_over());
    assert_eq!(last(&shard), before);
    shard.apply(Command::NodeDown(NodeDown {
        is_recorded: true,
        hand_over: Vec::new(),
        node: 1,
        incarnation: 1,
    }));
    assert_eq!(why(&shard), Some((DisconnectReason::NodeDown, None)));
    assert!(last(&shard).unwrap().at_ms >= before.unwrap().at_ms + 5000);
}

#[test]
fn discarded_will_is_never_published() {
    for is_waiting in [false, true] {
        let mut shard = Shard::new();
        let connected = shard.connect_with(Connect {
            will: Some(will("gone", 5)),
            ..persistent("c")
        });
        if is_waiting {
            shard.lose_connection("c", connected.epoch);
        }
        // A shard stores the answer "no will", so entries from before protocol 10 must not get it.
        for (protocol, existed) in [(10, vec![]), (0, vec![]), (10, vec![false])] {
            shard.protocol = protocol;
            let answer = shard.apply(Command::DiscardWill(DiscardWill { client: "c".into() }));
            assert!(matches!(answer, Response::Done(done) if done.existed == existed));
        }
        shard.restart();
        shard.lose_connection("c", connected.epoch);
        shard.tick_after_s(10);
        assert!(shard.outbox().is_empty());
    }
}

#[test]
fn deletion_of_offline_sessions_spares_a_connected_one() {
    let mut shard = Shard::new();
    let epoch = shard.connect("c").epoch;
    let end = Command::EndSession(EndSession {
        only_if_forgotten: false,
        client: "c".into(),
        release_max: 0,
        only_if_offline: true,
    });
    assert_eq!(reason(&shard.apply(end.clone())), Some(Reason::SessionExists));
    assert!(shard.effects.is_empty());
    shard.disconnect("c", epoch);
    shard.apply(end);
    assert!(shard.has(ended(EndReason::Requested)));
}

#[test]
fn a_renewal_opens_only_the_session_that_was_checked() {
    let mut shard = Shard::new();
    let of = |user: &str, renewed_epoch: u64| Connect {
        user: user.to_owned(),
        is_bound_to_user: true,
        renewed_epoch,
        ..persistent("c")
    };
    let checked = shard.connect_with(of("first", 0)).epoch;
    assert!(shard.connect_with(of("second", checked)).session_present);
    let late = shard.apply(Command::Connect(of("third", checked)));
    assert_eq!(reason(&late), Some(Reason::OtherUser));
}

#[test]
fn a_session_records_its_last_kind_of_login_once_all_nodes_can() {
    let mut shard = Shard::new();
    for (protocol, sent, recorded) in [(9, true, None), (10, true, Some(true)), (10, false, Some(false))] {
        shard.protocol = protocol;
        shard.connect_with(Connect {
            has_password: Some(sent),
            ..persistent("c")
        });
        shard.restart();
        assert_eq!(shard.state.session("c").unwrap().has_password, recorded);
    }
}

#[test]
fn a_freed_id_ends_only_the_session_that_was_checked() {
    let mut shard = Shard::new();
    let of = |user: &str, renewed_epoch: u64| Connect {
        user: user.to_owned(),
        is_bound_to_user: true,
        clean_start: renewed_epoch != 0,
        renewed_epoch,
        ..persistent("c")
    };
    let checked = shard.connect_with(of("ida", 0)).epoch;
    let returned = shard.connect_with(of("ida", 0)).epoch;
    let late = shard.apply(Command::Connect(of("max", checked)));
    assert_eq!(reason(&late), Some(Reason::OtherUser));
    assert!(!shard.connect_with(of("max", returned)).session_present);
}
