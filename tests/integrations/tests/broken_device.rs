//! The bad messages of one device cost the others neither room nor time.

use anyhow::{Result, ensure};
use harness::{Message, wait_for};

use crate::common::*;
use crate::http::Server;

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_leave_room_for_the_backlog() -> Result<()> {
    let server = Server::start(|request, _| {
        if request.messages()[0]["topic"] == "data/bad" {
            400
        } else {
            200
        }
    })
    .await?;
    let node = node_with(&format!(
        "{}bytes_max = '1MiB'\n[queues]\nwhen_full = 'drop-new'",
        server.keys("/")
    ))?;
    let admin = node.admin_addr();
    let bad = |count| std::iter::repeat_n(Message::new("data/bad", "x".repeat(50_000)), count);
    let mut sent = 0;
    let is_dropping = async || {
        sent += 5;
        publish(node.mqtt_addr(), "device", bad(5))
            .await
            .expect("no message is refused");
        let view = wait_view(admin, |view| view["stream"]["backlog"] == 0)
            .await
            .expect("the target answers");
        view["stream"]["dead_letters"]
            .as_u64()
            .is_some_and(|stored| stored < sent)
    };
    wait_for(is_dropping, LIMIT).await?;
    let stored = view(admin)?["stream"]["dead_letters"].take();
    ensure!(stored.as_u64() >= Some(10), "{stored}");
    publish(
        node.mqtt_addr(),
        "device",
        bad(5).chain(numbered("data/good", 100)),
    )
    .await?;
    let view = wait_view(admin, |view| view["stream"]["backlog"] == 0).await?;
    ensure!(server.payloads() == numbers(100) && view["stream"]["dead_letters"] == stored);
    wait_for(async || node.log().contains("dead letters dropped"), LIMIT).await
}
