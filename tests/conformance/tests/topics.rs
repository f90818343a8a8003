//! Section 4.7: topic names, topic filters, and matching.

use anyhow::{Result, ensure};
use harness::{Client, ConnectOptions, Message};
use mqtt_codec::{Packet, ReasonCode};

use crate::common::*;

/// Topic names contain no wildcards.
#[tokio::test]
async fn mqtt_4_7_0_1_wildcards_do_not_belong_in_topic_names() -> Result<()> {
    for topic in [&b"a/#"[..], b"+/b", b"a+b", b"#a"] {
        expect_fatal(
            &publish_frame(0, topic, None, &[], b"x"),
            ReasonCode::TopicNameInvalid,
        )
        .await?;
    }
    Ok(())
}

/// `#` is the last level of a filter and fills it. It matches the parent level and everything
/// below.
#[tokio::test]
async fn mqtt_4_7_1_1_the_multi_level_wildcard_is_last_and_alone() -> Result<()> {
    expect_malformed_filters(&["a#", "a/#/b", "a/b#", "##", "#/", "a/+#"]).await?;
    matching(
        "sport/tennis/#",
        &["sport/tennis", "sport/tennis/", "sport/tennis/a/b"],
        &["sport", "sport/tennisx"],
    )
    .await
}

/// `+` fills a whole level, at any position.
#[tokio::test]
async fn mqtt_4_7_1_2_the_single_level_wildcard_takes_a_whole_level() -> Result<()> {
    expect_malformed_filters(&["a+", "a/+b", "a/b+/c", "++"]).await?;
    matching("+/x", &["a/x", "/x"], &["x", "a/b/x", "a/x/", "a/y"]).await?;
    matching("a/+", &["a/", "a/b"], &["a", "a/b/c", "/a"]).await?;
    matching("+/+/c", &["a/b/c", "//c"], &["/c", "a/b/c/d"]).await?;
    matching("a/+/#", &["a/b", "a/b/c/d", "a/"], &["a", "b/a"]).await
}

/// Filters that begin with a wildcard do not match topics that begin with `$`.
#[tokio::test]
async fn mqtt_4_7_2_1_leading_wildcards_do_not_match_dollar_topics() -> Result<()> {
    let version = "$SYS/broker/version";
    let mut wild = client("wild").await?;
    for filter in ["+/broker/version", "+/broker/#", "+/+/version"] {
        wild.subscribe(filter, 1).await?;
    }
    // `#` also receives the messages of other tests. None of their topics begins with `$`.
    let mut everything = subscriber("#", 0).await?;
    let mut named = [
        subscriber(version, 1).await?,
        subscriber("$SYS/broker/+", 1).await?,
        subscriber("$SYS/#", 1).await?,
    ];
    for client in &mut named {
        // The first round checks the retained `$SYS` messages, the second one the periodic updates.
        for _ in 0..2 {
            while client.receive().await?.publication.topic().as_str() != version {}
        }
    }
    wild.expect_no_publish(MOMENT).await?;
    everything.send(&Packet::PingReq).await?;
    while let Packet::Publish(publish) = everything.receive_packet().await? {
        ensure!(
            !publish.publication.topic().as_str().starts_with('$'),
            "{publish:?}"
        );
    }
    Ok(())
}

/// Topic names and filters are at least one character long.
#[tokio::test]
async fn mqtt_4_7_3_1_topics_and_filters_are_not_empty() -> Result<()> {
    expect_malformed_filters(&[""]).await?;
    expect_fatal(&publish_frame(0, b"", None, &[], b"x"), ReasonCode::ProtocolError).await?;
    // A response topic is a topic name too, and so is that of a will.
    let response_topic = [0x08, 0, 0];
    let publish = publish_frame(0, b"a", None, &response_topic, b"x");
    expect_fatal(&publish, ReasonCode::ProtocolError).await?;
    let will = [&[3][..], &response_topic, &string("a"), &string("x")].concat();
    expect_refused(&connect_frame(b"x", 0x06, &[], &will), ReasonCode::ProtocolError)
        .await
        .map(|_| ())
}

/// Device platforms use topics such as `$thing/...`, `$aws/...` and `$oc/...`. They work like other
/// topics, except with leading wildcards.
#[tokio::test]
async fn clients_may_use_dollar_topics_except_sys_share_and_queue() -> Result<()> {
    let mut everything = subscriber("#", 1).await?;
    for first_level in ["$thing", "$aws", "$oc", "$SYSTEM", "$"] {
        let topic = format!("{first_level}/{}", unique("device"));
        let mut platform = subscriber(&format!("{first_level}/+"), 1).await?;
        let will = Message::new(&topic, "will").qos(1);
        let mut device = connected(ConnectOptions::v5(unique("device")).will(will)).await?;
        let reason = device
            .publish(Message::new(&topic, "value").qos(1).retain())
            .await?;
        ensure!(reason == ReasonCode::Success, "{topic}: {reason:?}");
        drop(device);
        expect_text(&mut platform, "value").await?;
        expect_text(&mut platform, "will").await?;
        expect_text(&mut subscriber(&topic, 1).await?, "value").await?;
    }
    for reserved in ["$SYS/broker/uptime", "$SYS", "$share/g/a", "$queue/a"] {
        let mut client = client("reserved").await?;
        let reason = client.publish(Message::new(reserved, "x").qos(1)).await?;
        ensure!(reason == ReasonCode::NotAuthorized, "{reserved}: {reason:?}");
    }
    everything.ping().await?;
    while let Ok(seen) = tokio::time::timeout(MOMENT, everything.receive()).await {
        let seen = seen?;
        ensure!(!seen.publication.topic().is_dollar(), "{seen:?}");
    }
    Ok(())
}

/// Topic names and filters contain no null character.
#[tokio::test]
async fn mqtt_4_7_3_2_topics_and_filters_hold_no_null_character() -> Result<()> {
    expect_fatal(
        &publish_frame(0, b"a/\0", None, &[], b"x"),
        ReasonCode::MalformedPacket,
    )
    .await?;
    expect_fatal(&subscribe_frame(1, &[], b"\0/#", 0), ReasonCode::MalformedPacket).await
}

/// Topic names and filters have at most 65,535 bytes. A server with a lower limit refuses longer
/// ones and keeps working.
#[tokio::test]
async fn mqtt_4_7_3_3_long_topics_and_filters_are_served_or_refused() -> Result<()> {
    let mut client = client("long").await?;
    let fits = "x".repeat(1000);
    client.subscribe(&fits, 1).await?;
    client.publish(Message::new(&fits, "x").qos(1)).await?;
    expect_text(&mut client, "x").await?;
    let long = "x".repeat(65_535);
    let reason = client.subscribe(&long, 1).await?;
    ensure!(
        matches!(reason, ReasonCode::TopicFilterInvalid | ReasonCode::GrantedQoS1),
        "{reason:?}"
    );
    client.send_publish(Message::new(&long, "long").qos(0)).await?;
    if reason == ReasonCode::GrantedQoS1 {
        expect_text(&mut client, "long").await?;
    } else {
        client.expect_disconnect(ReasonCode::TopicNameInvalid).await?;
    }
    ensure_serving().await
}

/// Matching compares the characters as they are: no normalization, no case folding, no trimming.
#[tokio::test]
async fn mqtt_4_7_3_4_matching_normalizes_nothing() -> Result<()> {
    // The same letter, composed and decomposed; upper and lower case; spaces; empty levels.
    matching("\u{e9}", &["\u{e9}"], &["e\u{301}", "\u{c9}"]).await?;
    matching(
        "Accounts",
        &["Accounts"],
        &["ACCOUNTS", "accounts", "Accounts ", " Accounts"],
    )
    .await?;
    matching("a//b", &["a//b"], &["a/b", "/a//b", "a//b/"]).await?;
    matching("/finance", &["/finance"], &["finance", "//finance"]).await
}

/// Checks that the filter, below a unique topic, matches all topics in `yes` and none in `no`.
async fn matching(filter: &str, yes: &[&str], no: &[&str]) -> Result<()> {
    for persistent in [false, true] {
        let prefix = unique("m");
        let options = ConnectOptions::v5(unique("m"));
        let mut client = connected(options.persistent_if(persistent)).await?;
        client.subscribe(&format!("{prefix}/{filter}"), 1).await?;
        check(&mut client, &prefix, yes, no, false).await?;
        // Retained messages are matched by the same rules, but by different code.
        let mut late = crate::common::client("late").await?;
        check(&mut late, &prefix, &[], no, true).await?;
        for topic in yes {
            publish(Message::new(&format!("{prefix}/{topic}"), topic).qos(1).retain()).await?;
        }
        late.subscribe(&format!("{prefix}/{filter}"), 1).await?;
        let mut found = Vec::new();
        for _ in yes {
            found.push(text(&late.receive().await?));
        }
        found.sort();
        let mut expected: Vec<&str> = yes.to_vec();
        expected.sort_unstable();
        ensure!(
            found == expected,
            "{filter}: retained {found:?}, not {expected:?}"
        );
        late.expect_no_publish(MOMENT).await?;
    }
    Ok(())
}

async fn check(client: &mut Client, prefix: &str, yes: &[&str], no: &[&str], retain: bool) -> Result<()> {
    for topic in no.iter().chain(yes) {
        let message = Message::new(&format!("{prefix}/{topic}"), topic).qos(1);
        publish(if retain { message.retain() } else { message }).await?;
    }
    for topic in yes {
        expect_text(client, topic).await?;
    }
    client.expect_no_publish(MOMENT).await
}
