//! An operator lists, reads, requeues and discards dead letters.

use harness::{Broker, Message};
use serde_json::{Value, json};

use super::{
    GROUP, assert_fails, ctl, ctl_json, poison, receive, start, start_alone, subscriber, wait_until,
};
use crate::support::Api;

fn listed(broker: &Broker) -> Vec<Value> {
    ctl_json(broker, "shares dead-letters list GROUP")["items"]
        .as_array()
        .unwrap()
        .clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn poison_message_is_listed_read_and_requeued() {
    let broker = start();
    ctl(&broker, "shares declare GROUP --deliveries-max 3");
    let message = Message::new("orders/7", "bad\u{1b}[2J\norder").user_property("a", "b");
    poison(&broker, "shop", message).await;

    let letter = listed(&broker).remove(0);
    let keys = [
        "topic",
        "publisher",
        "deliveries",
        "member",
        "bytes",
        "qos",
        "offset",
    ];
    assert_eq!(
        json!(keys.map(|key| &letter[key])),
        json!(["orders/7", "shop", 3, "crasher", 13, 1, 0])
    );
    let id = letter["id"].as_str().unwrap();
    assert!(ctl(&broker, "shares dead-letters list GROUP").contains(&format!("\n{id} ")));
    let show = format!("shares dead-letters show GROUP {id}");
    assert!(ctl(&broker, &show).ends_with("\n\nbad\\u001b[2J\norder\n"));
    assert!(ctl(&broker, &show).contains("a=b\n"), "its user property");
    let detail = ctl_json(&broker, &show);
    assert_eq!(detail["payload"], "bad\u{1b}[2J\norder");
    assert_eq!(detail["properties"], "JgABYQABYg==");

    let requeue = format!("shares dead-letters requeue GROUP {id}");
    assert_eq!(ctl(&broker, &requeue), "1 dead letters requeued\n");
    broker
        .wait_audited("dead letters requeued", &["billing"])
        .await
        .unwrap();
    let mut worker = subscriber(broker.mqtt_addr(), "worker", GROUP).await;
    assert_eq!(receive(&mut worker, 1).await, ["bad\u{1b}[2J\norder"]);
    wait_until(
        broker.admin_addr(),
        GROUP,
        json!({"backlog": 0, "dead_letters": 0}),
    )
    .await;
    for line in [show, requeue] {
        assert_fails(&broker, &line, 4, &format!("has no dead letter {id}"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_of_all_partitions_are_paged_and_discarded() {
    let broker = start_alone();
    ctl(&broker, "shares declare GROUP --deliveries-max 3 --partitions 2");
    for shop in ["a", "b", "c", "d", "e"] {
        poison(&broker, shop, Message::new("orders/7", shop)).await;
    }
    let all = listed(&broker);
    assert_eq!(
        json!([all.len(), all[0]["partition"], all[4]["partition"]]),
        json!([5, 0, 1])
    );
    let ids: Vec<&str> = all.iter().map(|letter| letter["id"].as_str().unwrap()).collect();
    let path = format!(
        "/api/v1/streams/dead-letters?limit=1&name={}",
        GROUP.replace('#', "%23")
    );
    for (index, id) in ids.iter().enumerate() {
        let after = index.checked_sub(1).map_or("", |previous| ids[previous]);
        let page = Api::at(broker.admin_addr())
            .get(&format!("{path}&after={after}"))
            .unwrap();
        assert_eq!(
            json!([page["items"][0]["id"], page["next"]]),
            json!([id, (index < 4).then_some(id)])
        );
    }

    let discard = format!("shares dead-letters discard GROUP {} 0-999", ids[4]);
    assert_fails(&broker, &discard, 4, "does not have 1 of the 2 ids");
    assert_eq!(listed(&broker).len(), 4);
    ctl(&broker, &format!("shares dead-letters requeue GROUP {}", ids[0]));
    assert_eq!(
        ctl_json(&broker, "shares dead-letters discard GROUP --all"),
        json!({"count": 3})
    );
    wait_until(
        broker.admin_addr(),
        GROUP,
        json!({"backlog": 1, "dead_letters": 0}),
    )
    .await;
}

#[test]
fn invalid_selections_are_refused() {
    let broker = start();
    ctl(&broker, "shares declare GROUP");
    ctl(&broker, "streams declare audit orders/#");
    for (line, code, reason) in [
        ("discard GROUP", 2, "<ID>"),
        ("discard GROUP 0-1 --all", 2, "--all"),
        ("requeue GROUP 17", 1, "\"17\" is not the id of a dead letter"),
        ("show GROUP 99-0", 4, "has no dead letter 99-0"),
        ("list $share/other/x", 4, "there is no group"),
    ] {
        assert_fails(&broker, &format!("shares dead-letters {line}"), code, reason);
    }
    for (body, reason) in [
        (json!({"name": GROUP}), "either `ids` or `all`"),
        (
            json!({"name": GROUP, "ids": ["0-1"], "all": true}),
            "either `ids` or `all`",
        ),
        (json!({"name": GROUP, "ids": vec!["0-1"; 1001]}), "1001 ids"),
        (json!({"name": "audit", "all": true}), "is a stream, not a group"),
    ] {
        let path = "/api/v1/streams/dead-letters/discard";
        let answer = Api::at(broker.admin_addr())
            .ask("POST", path, Some(&body))
            .unwrap();
        assert!(answer.status == 400 && answer.body.contains(reason), "{answer:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_requeue_continues_with_the_dead_letters_that_its_cursor_has_left() {
    let broker = start_alone();
    ctl(&broker, "shares declare GROUP --deliveries-max 3 --partitions 1");
    for shop in ["a", "b", "c"] {
        poison(&broker, shop, Message::new("orders/7", shop)).await;
    }
    let all = listed(&broker);
    let requeue = |after: &str| {
        let path = format!("/api/v1/streams/dead-letters/requeue?in_parts=true&after={after}");
        Api::at(broker.admin_addr()).post(&path, &json!({"name": GROUP, "all": true}))
    };
    // `next` has the group's id, the partition, and the range that is left.
    let number = |place: usize| all[place]["id"].as_str().unwrap().replace("0-", "");
    let left = format!("0.{}.{}", number(1), number(2));
    assert!(requeue(&format!("99.{left}")).is_err());
    for count in [1, 0] {
        let part = requeue(&format!("1.{left}")).unwrap();
        assert_eq!(json!([part["count"], part["next"]]), json!([count, null]));
    }
    let publishers: Value = listed(&broker)
        .iter()
        .map(|one| one["publisher"].clone())
        .collect();
    assert_eq!(publishers, json!(["a", "c"]));
}
