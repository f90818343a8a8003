//! Sections 3.8 and 3.9: SUBSCRIBE and SUBACK.

use anyhow::{Result, ensure};
use harness::{Client, ConnectOptions, Message, subscription_options};
use mqtt_codec::{ReasonCode, RetainHandling, SubscriptionOptions};

use crate::common::*;

const REASONS: [u8; 12] = [
    0x00, 0x01, 0x02, 0x80, 0x83, 0x87, 0x8f, 0x91, 0x97, 0x9e, 0xa1, 0xa2,
];

/// The flags of SUBSCRIBE are 0010; anything else is malformed and ends the connection.
#[tokio::test]
async fn mqtt_3_8_1_1_the_flags_of_subscribe_are_checked() -> Result<()> {
    for flags in [0x0, 0x1, 0x3, 0x6, 0xa, 0xf] {
        let mut packet = subscribe_frame(1, &[], b"a", 0);
        packet[0] = 0x80 | flags;
        expect_fatal(&packet, ReasonCode::MalformedPacket).await?;
    }
    Ok(())
}

/// A topic filter is a UTF-8 string.
#[tokio::test]
async fn mqtt_3_8_3_1_the_filter_is_utf8() -> Result<()> {
    expect_fatal(
        &subscribe_frame(1, &[], b"a/\xff/b", 0),
        ReasonCode::MalformedPacket,
    )
    .await
}

/// A SUBSCRIBE has at least one filter.
#[tokio::test]
async fn mqtt_3_8_3_2_a_subscribe_without_filters_is_a_protocol_error() -> Result<()> {
    expect_fatal(&frame(0x82, [0, 1, 0]), ReasonCode::ProtocolError).await
}

/// The no local option keeps a client from receiving its own messages.
#[tokio::test]
async fn mqtt_3_8_3_3_no_local_keeps_own_messages_away() -> Result<()> {
    for persistent in [false, true] {
        let topic = unique("local");
        let options = ConnectOptions::v5(unique("local"));
        let mut client = connected(options.persistent_if(persistent)).await?;
        let no_local = SubscriptionOptions {
            no_local: true,
            ..subscription_options(1)
        };
        client.subscribe_with(&topic, no_local, None).await?;
        client.publish(Message::new(&topic, "own").qos(1)).await?;
        client.publish(Message::new(&topic, "own")).await?;
        publish(Message::new(&topic, "of another").qos(1)).await?;
        expect_text(&mut client, "of another").await?;
        client.expect_no_publish(MOMENT).await?;
    }
    Ok(())
}

/// The no local option on a shared subscription is a protocol error.
#[tokio::test]
async fn mqtt_3_8_3_4_no_local_on_a_shared_subscription_is_a_protocol_error() -> Result<()> {
    expect_fatal(
        &subscribe_frame(1, &[], b"$share/group/topic", 0x04),
        ReasonCode::ProtocolError,
    )
    .await
}

/// Reserved bits in the subscription options make the packet malformed.
#[tokio::test]
async fn mqtt_3_8_3_5_reserved_option_bits_are_malformed() -> Result<()> {
    for options in [0x40, 0x80, 0xc1] {
        expect_fatal(
            &subscribe_frame(1, &[], b"a", options),
            ReasonCode::MalformedPacket,
        )
        .await?;
    }
    Ok(())
}

/// Each SUBSCRIBE is answered by a SUBACK.
#[tokio::test]
async fn mqtt_3_8_4_1_subscribe_is_answered_by_suback() -> Result<()> {
    let mut client = client("suback").await?;
    for filter in ["a", "a/#", "+/b", "#", "$SYS/#", "$share/group/a", "/", "//"] {
        let granted = client.subscribe(filter, 1).await?;
        ensure!(granted == ReasonCode::GrantedQoS1, "{filter}: {granted:?}");
    }
    Ok(())
}

/// SUBACK has the packet identifier of its SUBSCRIBE, even if several requests are in progress.
#[tokio::test]
async fn mqtt_3_8_4_2_suback_carries_the_identifier_of_its_subscribe() -> Result<()> {
    let mut client = client("ids").await?;
    let mut bytes = Vec::new();
    for id in [300, 7, 65_535] {
        bytes.extend(subscribe_frame(id, &[], format!("ids/{id}").as_bytes(), 0));
    }
    client.send_raw(&bytes).await?;
    let mut ids = Vec::new();
    for _ in 0..3 {
        let suback = client.receive_frame().await?.expect("a SUBACK");
        ensure!(suback[0] == 0x90, "{suback:?}");
        ids.push(u16::from_be_bytes([suback[2], suback[3]]));
    }
    ids.sort_unstable();
    ensure!(ids == [7, 300, 65_535], "{ids:?}");
    Ok(())
}

/// Subscribing to the same filter again replaces the subscription.
#[tokio::test]
async fn mqtt_3_8_4_3_subscribing_again_replaces_the_subscription() -> Result<()> {
    for persistent in [false, true] {
        let topic = unique("replace");
        let options = ConnectOptions::v5(unique("replace"));
        let mut client = connected(options.persistent_if(persistent)).await?;
        client
            .subscribe_with(&topic, subscription_options(2), Some(1))
            .await?;
        client
            .subscribe_with(&topic, subscription_options(1), Some(2))
            .await?;
        publish(Message::new(&topic, "x").qos(2)).await?;
        let received = client.receive().await?;
        ensure!(
            received.qos as u8 == 1 && received.subscription_ids[..] == [2],
            "{received:?}"
        );
        client
            .subscribe_with(&topic, subscription_options(0), None)
            .await?;
        publish(Message::new(&topic, "y").qos(2)).await?;
        let received = expect_text(&mut client, "y").await?;
        ensure!(
            received.qos as u8 == 0 && received.subscription_ids.is_empty(),
            "{received:?}"
        );
        client.expect_no_publish(MOMENT).await?;
    }
    Ok(())
}

/// Replacing a subscription with retain handling 0 sends the retained messages again, and loses no
/// message published meanwhile.
#[tokio::test]
async fn mqtt_3_8_4_4_replacing_sends_retained_messages_again_and_loses_nothing() -> Result<()> {
    let topic = unique("replace");
    publish(Message::new(&format!("{topic}/kept"), "kept").qos(1).retain()).await?;
    let mut client = subscriber(&format!("{topic}/#"), 1).await?;
    expect_text(&mut client, "kept").await?;
    client.subscribe(&format!("{topic}/#"), 1).await?;
    expect_text(&mut client, "kept").await?;

    let stream = format!("{topic}/stream");
    let publisher = tokio::spawn(async move {
        let mut publisher = crate::common::client("stream").await?;
        for number in 0..100 {
            publisher
                .publish(Message::new(&stream, number.to_string()).qos(1))
                .await?;
        }
        anyhow::Ok(())
    });
    let again = SubscriptionOptions {
        retain_handling: RetainHandling::DoNotSend,
        ..subscription_options(1)
    };
    let mut next = 0;
    while next < 100 {
        if next % 10 == 0 {
            client.subscribe_with(&format!("{topic}/#"), again, None).await?;
        }
        expect_text(&mut client, &next.to_string()).await?;
        next += 1;
    }
    publisher.await?
}

/// A SUBSCRIBE with several filters has the effect of several packets, and one answer.
#[tokio::test]
async fn mqtt_3_8_4_5_several_filters_are_answered_once() -> Result<()> {
    let topic = unique("many");
    let mut client = client("many").await?;
    let names: Vec<String> = (0..20).map(|number| format!("{topic}/{number}")).collect();
    let filters: Vec<_> = names
        .iter()
        .map(|name| (name.as_str(), subscription_options(1)))
        .collect();
    let suback = client.subscribe_many(&filters, None).await?;
    ensure!(suback.reason_codes.len() == 20, "{suback:?}");
    client.expect_silence(MOMENT).await?;
    for name in &names {
        publish(Message::new(name, name).qos(1)).await?;
        expect_text(&mut client, name).await?;
    }
    // If a packet has the same filter twice, the second one counts, as in two packets.
    let twice = [
        (topic.as_str(), subscription_options(2)),
        (topic.as_str(), subscription_options(0)),
    ];
    client.subscribe_many(&twice, None).await?;
    publish(Message::new(&topic, "x").qos(2)).await?;
    let received = client.receive().await?;
    ensure!(received.qos as u8 == 0, "{received:?}");
    client.expect_no_publish(MOMENT).await
}

/// SUBACK has a reason code for each filter.
#[tokio::test]
async fn mqtt_3_8_4_6_suback_has_a_reason_for_each_filter() -> Result<()> {
    let mut client = client("reasons").await?;
    let refused = too_deep();
    for count in [1, 2, 7] {
        let filters = vec![(refused.as_str(), subscription_options(0)); count];
        let suback = client.subscribe_many(&filters, None).await?;
        ensure!(suback.reason_codes.len() == count, "{suback:?}");
    }
    Ok(())
}

/// The reason code is the granted QoS, or says that the subscription failed.
#[tokio::test]
async fn mqtt_3_8_4_7_the_reason_is_the_granted_qos_or_a_failure() -> Result<()> {
    let mut client = client("granted").await?;
    for qos in 0..=2 {
        let granted = client.subscribe(&unique("granted"), qos).await?;
        ensure!(granted as u8 == qos, "{granted:?}");
    }
    let failed = client.subscribe(&too_deep(), 1).await?;
    ensure!(failed == ReasonCode::TopicFilterInvalid, "{failed:?}");
    Ok(())
}

/// A message is delivered with its own QoS or the granted one, whichever is lower.
#[tokio::test]
async fn mqtt_3_8_4_8_the_lower_qos_counts() -> Result<()> {
    for granted in 0..=2 {
        let topic = unique("lower");
        let mut client = subscriber(&topic, granted).await?;
        for published in 0..=2 {
            publish(Message::new(&topic, published.to_string()).qos(published)).await?;
            let received = expect_text(&mut client, &published.to_string()).await?;
            ensure!(
                received.qos as u8 == granted.min(published),
                "granted {granted}: {received:?}"
            );
        }
    }
    Ok(())
}

/// The server omits a reason string that would make SUBACK larger than the client accepts.
#[tokio::test]
async fn mqtt_3_9_2_1_a_reason_string_does_not_make_suback_too_large() -> Result<()> {
    let mut client = connected(ConnectOptions::v5(unique("small")).maximum_packet_size(10)).await?;
    client
        .send_raw(&subscribe_frame(1, &[], too_deep().as_bytes(), 0))
        .await?;
    let suback = client.receive_frame().await?.expect("a SUBACK");
    ensure!(
        suback[0] == 0x90 && suback.len() <= 10 && suback[suback.len() - 1] == 0x8f,
        "{suback:?}"
    );
    Ok(())
}

/// The server omits user properties that would make SUBACK larger than the client accepts.
#[tokio::test]
async fn mqtt_3_9_2_2_user_properties_do_not_make_suback_too_large() -> Result<()> {
    let mut client = connected(ConnectOptions::v5(unique("small")).maximum_packet_size(10)).await?;
    let property = [&[0x26][..], &string("name"), &string("value")].concat();
    client.send_raw(&subscribe_frame(1, &property, b"a/b", 0)).await?;
    let suback = client.receive_frame().await?.expect("a SUBACK");
    ensure!(suback[0] == 0x90 && suback.len() <= 10, "{suback:?}");
    Ok(())
}

/// Reason codes are in the order of the filters.
#[tokio::test]
async fn mqtt_3_9_3_1_reasons_are_in_the_order_of_the_filters() -> Result<()> {
    let topic = unique("order");
    let [a, b, empty, c] = ["a", "b", "", "c"].map(|tail| format!("{topic}/{tail}"));
    let refused = too_deep();
    let mut client = client("order").await?;
    let suback = client
        .subscribe_many(
            &[
                (&a, subscription_options(2)),
                (&refused, subscription_options(2)),
                (&b, subscription_options(0)),
                (&empty, subscription_options(1)),
                (&c, subscription_options(1)),
            ],
            None,
        )
        .await?;
    let codes: Vec<u8> = suback.reason_codes.iter().map(|code| *code as u8).collect();
    ensure!(codes == [2, 0x8f, 0, 1, 1], "{codes:02x?}");
    Ok(())
}

/// SUBACK has only reason codes that the standard allows for it.
#[tokio::test]
async fn mqtt_3_9_3_2_each_reason_is_one_of_suback() -> Result<()> {
    let mut client = client("reasons").await?;
    let (deep, long) = (too_deep(), "x".repeat(2000));
    let shared = format!("$share/g/{deep}");
    for filter in ["a", "$thing/#", "$queue/a", &deep, &long, &shared] {
        client
            .send_raw(&subscribe_frame(5, &[], filter.as_bytes(), 0))
            .await?;
        let suback = client.receive_frame().await?.expect("a SUBACK");
        ensure!(
            suback[0] == 0x90 && suback.last().is_some_and(|code| REASONS.contains(code)),
            "{filter}: {suback:?}"
        );
    }
    Ok(())
}

/// Home automation hubs and gateways subscribe to all their topics with one packet after every
/// reconnect.
#[tokio::test]
async fn thousands_of_filters_in_one_packet_are_served() -> Result<()> {
    const FILTERS: usize = 20_000;
    for options in [
        ConnectOptions::v311(unique("hub")),
        ConnectOptions::v5(unique("hub")).persistent(),
    ] {
        let (prefix, kept) = (unique("hub"), unique("kept"));
        publish(Message::new(&kept, "kept").qos(1).retain()).await?;
        let mut names: Vec<String> = (0..FILTERS - 1)
            .map(|number| format!("{prefix}/{number}/state"))
            .collect();
        names.push(kept);
        // Five nodes need seconds of CPU time for these filters, which they share with other tests.
        let mut hub = connected(options).await?.with_answer_limit(3 * harness::LIMIT);
        let filters: Vec<_> = names
            .iter()
            .map(|name| (name.as_str(), subscription_options(1)))
            .collect();
        let suback = hub.subscribe_many(&filters, None).await?;
        ensure!(suback.reason_codes == [ReasonCode::GrantedQoS1; FILTERS]);
        expect_text(&mut hub, "kept").await?;
        for number in [0, 7, FILTERS - 2] {
            publish(Message::new(&names[number], number.to_string()).qos(1)).await?;
            expect_text(&mut hub, &number.to_string()).await?;
        }
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        hub.unsubscribe(&names).await?;
        publish(Message::new(names[7], "to nobody").qos(1)).await?;
        hub.expect_no_publish(MOMENT).await?;
        hub.disconnect().await?;
    }
    Ok(())
}

#[tokio::test]
async fn filters_above_the_configured_limit_are_refused_individually() -> Result<()> {
    let broker = with_config("[limits]\nfilters_per_packet_max = 3")?;
    let filters = ["a", "b", "c", "d", "e"].map(|filter| (filter, subscription_options(0)));
    let mut client = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("c")).await?;
    let suback = client.subscribe_many(&filters, None).await?;
    let codes: Vec<u8> = suback.reason_codes.iter().map(|code| *code as u8).collect();
    ensure!(codes == [0, 0, 0, 0x97, 0x97], "{codes:02x?}");
    let unsuback = client.unsubscribe(&["e", "d", "c", "b", "a"]).await?;
    let codes: Vec<u8> = unsuback.reason_codes.iter().map(|code| *code as u8).collect();
    ensure!(codes == [0x11, 0x11, 0, 0, 0], "{codes:02x?}");
    Ok(())
}

#[tokio::test]
async fn subscription_options_out_of_range_are_refused() -> Result<()> {
    expect_fatal(&subscribe_frame(1, &[], b"a", 0x03), ReasonCode::ProtocolError).await?;
    expect_fatal(&subscribe_frame(1, &[], b"a", 0x30), ReasonCode::ProtocolError).await
}

#[tokio::test]
async fn subscription_identifier_zero_or_twice_is_a_protocol_error() -> Result<()> {
    expect_fatal(
        &subscribe_frame(1, &[0x0b, 0], b"a", 0),
        ReasonCode::ProtocolError,
    )
    .await?;
    expect_fatal(
        &subscribe_frame(1, &[0x0b, 1, 0x0b, 2], b"a", 0),
        ReasonCode::ProtocolError,
    )
    .await
}
