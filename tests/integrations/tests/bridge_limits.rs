//! A bridge towards brokers with limits, and towards those that disconnect instead of refusing.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use harness::{Client, Message, resident_peak};
use mqtt_codec::{ConnAck, Connect, Packet, ProtocolVersion, ReasonCode, SubAck};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{Instant, timeout};

use crate::common::*;

#[tokio::test(flavor = "multi_thread")]
async fn the_limits_of_connack_are_obeyed() -> Result<()> {
    let remote =
        node("[limits]\nreceive_maximum = 2\npacket_size_max = '2KiB'\n[mqtt]\nretain_available = false")?;
    let mut there = connect(remote.mqtt_addr(), "there").await?;
    there.subscribe("#", 1).await?;
    let edge = node_with(&format!(
        "kind = 'mqtt'\nurl = '{}'\nfrom = ['#']",
        remote.mqtt_addr()
    ))?;
    ctl(edge.admin_addr(), "integrations pause out")?;
    let special = [
        Message::new("t", [b'x'; 3000]),
        Message::new("t", "kept").retain().expiry(3600),
    ];
    publish(edge.mqtt_addr(), "meter", numbered("t", 50).chain(special)).await?;
    ctl(edge.admin_addr(), "integrations resume out")?;
    for number in 0..50 {
        ensure!(next_message(&mut there).await?.1 == number.to_string());
    }
    ensure!(
        there
            .receive()
            .await?
            .publication
            .message_expiry_interval()
            .is_some_and(|rest| rest > 3500)
    );
    let answers = wait_drained(edge.admin_addr()).await?;
    ensure!(
        answers.len() == 1 && answers[0].ends_with("the remote broker takes 2048"),
        "{answers:?}"
    );
    Ok(())
}

/// MQTT 3.1.1 has no way to announce a limit, or to refuse a message.
#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_ends_each_connection_is_rejected_and_the_others_arrive() -> Result<()> {
    let remote = node("[limits]\ntopic_levels_max = 8")?;
    let mut there = connect(remote.mqtt_addr(), "there").await?;
    there.subscribe("#", 1).await?;
    let edge = node_with(&format!(
        "kind = 'mqtt'\nurl = '{}'\nversion = '3.1.1'\nfrom = ['#']",
        remote.mqtt_addr()
    ))?;
    ctl(edge.admin_addr(), "integrations pause out")?;
    let deep = Message::new("1/2/3/4/5/6/7/8/9", "deep");
    publish(
        edge.mqtt_addr(),
        "meter",
        numbered("before", 10).chain([deep]).chain(numbered("after", 10)),
    )
    .await?;
    ctl(edge.admin_addr(), "integrations resume out")?;
    ensure!(wait_drained(edge.admin_addr()).await?.len() == 1);
    let mut arrived = std::collections::BTreeSet::new();
    while arrived.len() < 20 {
        arrived.insert(next_message(&mut there).await?);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rate_limit_spreads_a_backlog() -> Result<()> {
    let remote = node("")?;
    let edge = node_with(&format!(
        "kind = 'mqtt'\nurl = '{}'\nfrom = ['#']\nqos = 0\nmessages_per_second_max = 100",
        remote.mqtt_addr()
    ))?;
    let mut there = connect(remote.mqtt_addr(), "there").await?;
    there.subscribe("#", 1).await?;
    let began = Instant::now();
    publish(edge.mqtt_addr(), "meter", numbered("t", 201)).await?;
    for number in 0..201 {
        ensure!(next_message(&mut there).await?.1 == number.to_string());
    }
    ensure!(began.elapsed() >= Duration::from_secs(2), "{:?}", began.elapsed());
    Ok(())
}

/// Accepts a connection of MQTT 3.1.1 as its server, without a session.
async fn accept(listener: &TcpListener, reason_code: ReasonCode) -> Result<(Client, Box<Connect>)> {
    accept_with(listener, Some(ConnAck::new(false, reason_code))).await
}

async fn accept_with(listener: &TcpListener, answer: Option<ConnAck>) -> Result<(Client, Box<Connect>)> {
    let mut peer = Client::on(timeout(LIMIT, listener.accept()).await??.0);
    peer.speak(ProtocolVersion::V3_1_1);
    let Packet::Connect(connect) = from_client(&mut peer).await? else {
        bail!("no CONNECT")
    };
    if let Some(answer) = answer {
        peer.send(&Packet::ConnAck(Box::new(answer))).await?;
    }
    Ok((peer, connect))
}

async fn from_client(peer: &mut Client) -> Result<Packet> {
    let limits = mqtt_codec::DecodeLimits {
        packet_size_max: 4096,
        user_properties_max: 16,
    };
    let mut frame = peer.receive_frame().await?.unwrap_or_default();
    let mut decoder = mqtt_codec::Decoder::server(limits);
    if frame.first() != Some(&0x10) {
        decoder.set_version(ProtocolVersion::V3_1_1);
    }
    decoder
        .decode(&mut frame)?
        .ok_or_else(|| anyhow::anyhow!("no packet"))
}

#[tokio::test(flavor = "multi_thread")]
async fn without_the_bridge_bit_topics_are_subscribed_eight_filters_at_a_time() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let filters = Vec::from_iter((0..10).map(|number| format!("down/{number}")));
    let keys = format!(
        "kind = 'mqtt'\nurl = '{}'\nversion = '3.1.1'\nsubscribe = {filters:?}",
        listener.local_addr()?
    );
    let separate = node_with(&format!("{keys}\nfrom = ['up/#']"))?;
    ensure!(
        accept(&listener, ReasonCode::UnsupportedProtocolVersion)
            .await?
            .1
            .is_bridge
    );
    let (mut peer, connect) = accept(&listener, ReasonCode::Success).await?;
    ensure!(!connect.is_bridge && !connect.clean_start);
    for count in [8, 2] {
        let Packet::Subscribe(subscribe) = from_client(&mut peer).await? else {
            bail!("no SUBSCRIBE")
        };
        ensure!(subscribe.filters.len() == count);
        let code = if count == 8 {
            ReasonCode::Success
        } else {
            ReasonCode::UnspecifiedError
        };
        peer.send(&Packet::SubAck(SubAck::new(
            subscribe.packet_id,
            vec![code; count],
        )))
        .await?;
    }
    ensure!(
        wait_state(separate.admin_addr(), "blocked")
            .await?
            .contains("refused the filter \"down/9\"")
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn without_the_bridge_bit_a_two_way_topic_has_no_echo_and_no_loop() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let keys = "kind = 'mqtt'\nversion = '3.1.1'\nfrom = ['lamp']\nsubscribe = ['lamp']";
    let edge = node_with(&format!("{keys}\nurl = '{}'", listener.local_addr()?))?;
    let mut here = connect(edge.mqtt_addr(), "here").await?;
    here.subscribe("lamp", 1).await?;
    accept(&listener, ReasonCode::UnsupportedProtocolVersion).await?;
    let mut peer = subscribed_peer(&listener).await?;
    for own in ["toggle", "dim"] {
        publish(edge.mqtt_addr(), "switch", [Message::new("lamp", own)]).await?;
        let packet = from_client(&mut peer).await?;
        ensure!(
            matches!(&packet, Packet::Publish(sent) if sent.publication.payload() == own),
            "{packet:?}"
        );
        peer.send_raw(b"\x40\x02\0\x01").await?;
        // Only the first is the echo.
        let payloads = [own, own, "other"];
        send_down(
            &mut peer,
            payloads.into_iter().map(|payload| Message::new("lamp", payload)),
        )
        .await?;
        for payload in payloads {
            ensure!(next_message(&mut here).await?.1 == payload);
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn qos_2_messages_of_a_session_that_was_taken_over_are_completed() -> Result<()> {
    let (edge, mut peer) = edge_with_peer("[mqtt]\nmaximum_qos = 1").await?;
    let mut here = connect(edge.mqtt_addr(), "here").await?;
    here.subscribe("down/#", 1).await?;
    peer.send_publish(Message::new("down/pump", "on").qos(2).packet_id(1))
        .await?;
    // Packet id 2, with a wildcard as its topic.
    peer.send_raw(b"\x34\x05\0\x01#\0\x02").await?;
    for id in 1..=2 {
        let packet = from_client(&mut peer).await?;
        ensure!(
            matches!(&packet, Packet::PubRec(ack) if ack.packet_id.get() == id),
            "{packet:?}"
        );
    }
    // The earlier bridge has received the third.
    for id in 1..=3 {
        peer.send_raw(&[0x62, 2, 0, id]).await?;
        let packet = from_client(&mut peer).await?;
        ensure!(
            matches!(&packet, Packet::PubComp(ack) if ack.packet_id.get() == u16::from(id)),
            "{packet:?}"
        );
    }
    ensure!(next_message(&mut here).await?.1 == "on");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_that_an_unanswered_connect_may_have_made_is_subscribed_again() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let keys = "kind = 'mqtt'\nversion = '3.1.1'\nsubscribe = ['down']\ntimeout = '2s'\nkeep_alive = '1s'";
    let _edge = node_with(&format!("{keys}\nurl = '{}'", listener.local_addr()?))?;
    for has_session in [false, true] {
        let _unanswered = accept_with(&listener, None).await?;
        let (mut peer, _) =
            accept_with(&listener, Some(ConnAck::new(has_session, ReasonCode::Success))).await?;
        let Packet::Subscribe(subscribe) = from_client(&mut peer).await? else {
            bail!("no SUBSCRIBE")
        };
        peer.send(&Packet::SubAck(SubAck::new(
            subscribe.packet_id,
            vec![ReasonCode::Success],
        )))
        .await?;
        ensure!(from_client(&mut peer).await? == Packet::PingReq);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broken_connection_keeps_the_order_of_different_publishers() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let keys = "kind = 'mqtt'\nversion = '3.1.1'\nfrom = ['lamp']\nin_flight_max = 1";
    let edge = node_with(&format!("{keys}\nurl = '{}'", listener.local_addr()?))?;
    for client in ["first", "second"] {
        publish(edge.mqtt_addr(), client, [Message::new("lamp", client)]).await?;
    }
    for _ in 0..3 {
        let packet = from_client(&mut accept(&listener, ReasonCode::Success).await?.0).await?;
        ensure!(
            matches!(&packet, Packet::Publish(sent) if sent.publication.payload() == "first"),
            "{packet:?}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filter_that_ends_the_connection_is_named_and_no_message_gets_the_blame() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let keys = "kind = 'mqtt'\nversion = '3.1.1'\nfrom = ['up']\nsubscribe = ['down']\nkeep_alive = '1s'";
    let edge = node_with(&format!("{keys}\nurl = '{}'", listener.local_addr()?))?;
    publish(edge.mqtt_addr(), "meter", numbered("up", 1)).await?;
    let (mut peer, _) = accept(&listener, ReasonCode::Success).await?;
    ensure!(matches!(from_client(&mut peer).await?, Packet::Subscribe(_)));
    ensure!(from_client(&mut peer).await? == Packet::PingReq);
    drop(peer);
    wait_error(edge.admin_addr(), "the filters [\"down\"] were unanswered").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_huge_or_invalid_incoming_message_is_acknowledged_in_order_and_never_buffered() -> Result<()> {
    const HUGE_BYTES: usize = 128 << 20;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let keys = "kind = 'mqtt'\nversion = '3.1.1'\nsubscribe = ['down']";
    let edge = node_with(&format!("{keys}\nurl = '{}'", listener.local_addr()?))?;
    let mut here = connect(edge.mqtt_addr(), "here").await?;
    here.subscribe("#", 1).await?;
    let (mut peer, _) = accept(&listener, ReasonCode::Success).await?;
    ensure!(matches!(from_client(&mut peer).await?, Packet::Subscribe(_)));
    let before = resident_peak(edge.pid())?;
    let message = |id, payload: &[u8]| Message::new("down", payload).qos(1).packet_id(id);
    peer.send_publish(message(1, b"first")).await?;
    peer.send_publish(message(2, &vec![0; HUGE_BYTES])).await?;
    // Packet id 3, with a wildcard as its topic.
    peer.send_raw(b"\x32\x05\0\x01#\0\x03").await?;
    peer.send_publish(message(4, b"last")).await?;
    for id in 1..=4 {
        let packet = from_client(&mut peer).await?;
        ensure!(
            matches!(&packet, Packet::PubAck(ack) if ack.packet_id.get() == id),
            "{packet:?}"
        );
    }
    for payload in ["first", "last"] {
        ensure!(next_message(&mut here).await?.1 == payload);
    }
    let growth = resident_peak(edge.pid())?.saturating_sub(before);
    ensure!(growth < HUGE_BYTES as u64 / 2, "{growth} bytes more memory");
    ensure!(
        edge.admin_get("/metrics")?
            .contains("{integration=\"out\",result=\"refused\"} 2\n")
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ignored_subscribe_holds_up_outgoing_messages_only_for_the_timeout() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let keys = "kind = 'mqtt'\nversion = '3.1.1'\nfrom = ['up']\nsubscribe = ['down']";
    let url = listener.local_addr()?;
    let edge = node_with(&format!(
        "{keys}\nurl = '{url}'\nkeep_alive = '1s'\ntimeout = '5s'"
    ))?;
    let (mut peer, _) = accept(&listener, ReasonCode::Success).await?;
    publish(edge.mqtt_addr(), "meter", numbered("up", 1)).await?;
    let answering = async {
        loop {
            match from_client(&mut peer).await? {
                Packet::Publish(_) => return Ok(()),
                Packet::PingReq => peer.send(&Packet::PingResp).await?,
                _ => {}
            }
        }
    };
    timeout(LIMIT, answering).await?
}

/// Copies about `rate` bytes a second.
async fn trickle(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin, rate: u32) -> Result<()> {
    let mut bytes = [0; 8192];
    while let count @ 1.. = from.read(&mut bytes).await? {
        to.write_all(&bytes[..count]).await?;
        tokio::time::sleep(Duration::from_secs(count as u64) / rate).await;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_takes_longer_than_the_timeout_crosses_a_slow_line_on_one_connection() -> Result<()> {
    crosses_in_five_seconds(160_000).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_fits_into_the_buffers_of_a_socket_crosses_a_slow_line() -> Result<()> {
    crosses_in_five_seconds(14_000).await
}

/// Sends a message in each direction of a line with this many bytes a second.
async fn crosses_in_five_seconds(rate: u32) -> Result<()> {
    let size = 5 * rate as usize;
    let remote = node("")?;
    let socket = TcpSocket::new_v4()?;
    socket.set_recv_buffer_size(rate / 10)?;
    socket.bind("127.0.0.1:0".parse()?)?;
    let listener = socket.listen(1)?;
    let keys = "kind = 'mqtt'\nfrom = ['up']\nsubscribe = ['down']\ntimeout = '3s'";
    let url = listener.local_addr()?;
    let address = remote.mqtt_addr();
    tokio::spawn(async move {
        let (from_edge, to_edge) = listener.accept().await?.0.into_split();
        let (from_remote, to_remote) = TcpStream::connect(address).await?.into_split();
        tokio::try_join!(
            trickle(from_edge, to_remote, rate),
            trickle(from_remote, to_edge, rate)
        )
    });
    let edge = node_with(&format!("{keys}\nurl = '{url}'"))?;
    // Messages go out only after the subscription.
    publish(edge.mqtt_addr(), "camera", [Message::new("up", vec![0; size])]).await?;
    wait_drained(edge.admin_addr()).await?;
    let mut here = connect(edge.mqtt_addr(), "here").await?;
    here.subscribe("down", 1).await?;
    publish(address, "cloud", [Message::new("down", vec![0; size])]).await?;
    publish(edge.mqtt_addr(), "camera", numbered("up", 1)).await?;
    wait_drained(edge.admin_addr()).await?;
    ensure!(next_message(&mut here).await?.1.len() == size);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bridge_keeps_its_session_when_the_broker_closes_without_a_connack() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let keys = "kind = 'mqtt'\nversion = '3.1.1'\nfrom = ['up']\nretain = true";
    let edge = node_with(&format!("{keys}\nurl = '{}'", listener.local_addr()?))?;
    let (mut peer, _) = accept(&listener, ReasonCode::Success).await?;
    publish(edge.mqtt_addr(), "meter", [Message::new("up", "1")]).await?;
    from_client(&mut peer).await?;
    drop(peer);
    for _ in 0..2 {
        let (_closed, connect) = accept_with(&listener, None).await?;
        ensure!(!connect.clean_start);
    }
    Ok(())
}

/// A bridge whose remote broker is played by the test. It has subscribed to `down/#`.
async fn edge_with_peer(config: &str) -> Result<(harness::Broker, Client)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let keys = "kind = 'mqtt'\nversion = '3.1.1'\nfrom = ['up']\nsubscribe = ['down/#']\nretain = false";
    let edge = node_with(&format!("{keys}\nurl = '{}'\n{config}", listener.local_addr()?))?;
    Ok((edge, subscribed_peer(&listener).await?))
}

/// Accepts a bridge's connection, and its only filter.
async fn subscribed_peer(listener: &TcpListener) -> Result<Client> {
    let (mut peer, _) = accept(listener, ReasonCode::Success).await?;
    let Packet::Subscribe(subscribe) = from_client(&mut peer).await? else {
        bail!("no SUBSCRIBE")
    };
    let suback = SubAck::new(subscribe.packet_id, vec![ReasonCode::Success]);
    peer.send(&Packet::SubAck(suback)).await?;
    Ok(peer)
}

/// Sends messages to the bridge, and waits for each acknowledgement.
async fn send_down(peer: &mut Client, messages: impl Iterator<Item = Message>) -> Result<()> {
    for (id, message) in (1..).zip(messages) {
        peer.send_publish(message.qos(1).packet_id(id)).await?;
        let packet = from_client(peer).await?;
        ensure!(
            matches!(&packet, Packet::PubAck(ack) if ack.packet_id.get() == id),
            "{packet:?}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_incoming_messages_are_dead_letters_that_a_requeue_publishes_here() -> Result<()> {
    let config = "age_max = '0s'\n[queues]\nmessages_max = 2\nwhen_full = 'drop-new'";
    let (edge, mut peer) = edge_with_peer(config).await?;
    let admin = edge.admin_addr();
    let mut device = resume(&edge, "device").await?;
    device.subscribe("down/#", 1).await?;
    device.disconnect().await?;
    send_down(&mut peer, numbered("down/1", 4)).await?;
    // They were stored before they were acknowledged.
    let answers = wait_drained(admin).await?;
    ensure!(
        answers.len() == 2 && answers[0].starts_with("cannot publish it here"),
        "{answers:?}"
    );

    // The queue is still full, so they return to the dead letters.
    ctl(admin, "integrations dead-letters requeue out --all")?;
    wait_view(admin, |view| {
        view["stream"]["dead_letters"] == 2 && view["stream"]["backlog"] == 0
    })
    .await?;

    let mut device = resume(&edge, "device").await?;
    expect_numbers(&mut device, 2).await?;
    device.disconnect().await?;
    let mut device = resume(&edge, "device").await?;
    ctl(admin, "integrations dead-letters requeue out --all")?;
    for payload in ["2", "3"] {
        ensure!(next_message(&mut device).await? == ("down/1".to_owned(), payload.to_owned(), false));
    }
    ensure!(wait_drained(admin).await?.is_empty());
    publish(edge.mqtt_addr(), "meter", [Message::new("up", "own")]).await?;
    let packet = from_client(&mut peer).await?;
    ensure!(
        matches!(&packet, Packet::Publish(sent) if sent.publication.payload() == "own"),
        "a dead letter was sent back: {packet:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_illegal_incoming_message_is_a_dead_letter_and_later_ones_pass() -> Result<()> {
    let (edge, mut peer) = edge_with_peer("[limits]\npacket_size_max = '2KiB'").await?;
    let mut here = connect(edge.mqtt_addr(), "here").await?;
    here.subscribe("down/#", 1).await?;
    let messages = [
        Message::new("down/1", [b'x'; 3000]),
        Message::new("down/1", "small"),
    ];
    send_down(&mut peer, messages.into_iter()).await?;
    ensure!(next_message(&mut here).await?.1 == "small");
    let answers = wait_drained(edge.admin_addr()).await?;
    ensure!(
        answers.len() == 1 && answers[0].contains("limits.packet_size_max"),
        "{answers:?}"
    );
    Ok(())
}
