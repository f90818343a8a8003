//! An operator moves a group to a time.

use harness::{LIMIT, wait_for};
use serde_json::json;

use super::{GROUP, assert_fails, ctl, ctl_json, publish, receive, start, subscriber, wait_until};

#[tokio::test(flavor = "multi_thread")]
async fn rewound_group_gets_the_messages_from_that_time_again() {
    let broker = start();
    let (mqtt, admin) = (broker.mqtt_addr(), broker.admin_addr());
    ctl(&broker, "shares declare GROUP --keep-for 1h");
    publish(mqtt, &["early"]).await;
    // The printed time has whole seconds, so it has to be a second later than this message.
    let is_old = async || ctl_json(&broker, "shares show GROUP")["oldest_age_seconds"].as_u64() >= Some(2);
    wait_for(is_old, LIMIT).await.unwrap();
    let printed = ctl(&broker, "shares rewind GROUP --to now");
    let between = printed.split(' ').find(|word| word.ends_with('Z')).unwrap();

    let mut worker = subscriber(mqtt, "worker", GROUP).await;
    publish(mqtt, &["1", "2"]).await;
    assert_eq!(receive(&mut worker, 2).await, ["1", "2"]);
    wait_until(admin, GROUP, json!({"backlog": 0, "messages": 3})).await;

    ctl(&broker, &format!("shares rewind GROUP --to {between}"));
    assert_eq!(receive(&mut worker, 2).await, ["1", "2"]);
    wait_until(admin, GROUP, json!({"backlog": 0})).await;
    ctl(&broker, "shares rewind GROUP --to 30m");
    assert_eq!(receive(&mut worker, 3).await, ["early", "1", "2"]);
    broker.wait_audited("group rewound", &["billing"]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rewind_skips_waiting_messages_only_on_request() {
    let broker = start();
    let (mqtt, admin) = (broker.mqtt_addr(), broker.admin_addr());
    ctl(&broker, "shares declare GROUP --keep-for 1h");
    let waiting_for_two_seconds = async |payload| {
        publish(mqtt, &[payload]).await;
        let is_old =
            async || ctl_json(&broker, "shares show GROUP")["oldest_age_seconds"].as_u64() >= Some(2);
        wait_for(is_old, LIMIT).await.unwrap();
    };
    waiting_for_two_seconds("stale").await;
    ctl(&broker, "shares rewind GROUP --to 1s --skip-earlier");
    wait_until(admin, GROUP, json!({"backlog": 0, "dropped_total": 1})).await;

    waiting_for_two_seconds("due").await;
    for to in ["1s", "0s"] {
        let printed = ctl(&broker, &format!("shares rewind GROUP --to {to}"));
        assert!(printed.contains("skipped: nothing"), "{printed}");
    }
    let mut worker = subscriber(mqtt, "worker", GROUP).await;
    assert_eq!(receive(&mut worker, 1).await, ["due"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn group_without_history_can_only_skip_its_backlog() {
    let broker = start();
    ctl(&broker, "shares declare GROUP");
    publish(broker.mqtt_addr(), &["stale", "stale"]).await;
    for (to, reason) in [
        ("1h", "keeps no finished messages"),
        ("yesterday", "\"yesterday\" is not a time"),
        ("-1h", "\"-1h\" is not a time"),
        ("2999-01-01T00:00:00Z", "is in the future"),
    ] {
        assert_fails(&broker, &format!("shares rewind GROUP --to {to}"), 1, reason);
    }
    assert_fails(
        &broker,
        "shares rewind $share/other/x --to now",
        4,
        "there is no group",
    );
    wait_until(broker.admin_addr(), GROUP, json!({"backlog": 2})).await;

    let printed = ctl(&broker, "shares rewind GROUP --to now");
    assert!(printed.contains("skipped: a backlog of 2 messages"), "{printed}");
    wait_until(broker.admin_addr(), GROUP, json!({"backlog": 0})).await;
    publish(broker.mqtt_addr(), &["fresh"]).await;
    let mut worker = subscriber(broker.mqtt_addr(), "worker", GROUP).await;
    assert_eq!(receive(&mut worker, 1).await, ["fresh"]);
}
