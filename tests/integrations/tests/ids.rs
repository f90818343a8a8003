//! A message keeps its id through requeues, a rewind, and a restore into another cluster.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use harness::wait_for;
use tokio::task::block_in_place;

use crate::common::*;
use crate::http::{Request, Server};

fn ids(server: &Server) -> BTreeSet<String> {
    let requests = server.requests();
    let messages = requests.iter().flat_map(Request::messages);
    messages.map(|message| message["id"].to_string()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn ids_survive_requeues_a_restore_and_a_rewind() -> Result<()> {
    let strict = Server::start(|request, _| {
        let is_odd = |payload: &str| payload.ends_with(['1', '3', '5', '7', '9']);
        let is_refused = request.messages()[0]["payload"].as_str().is_some_and(is_odd);
        if is_refused { 400 } else { 200 }
    })
    .await?;
    let old = node_with(&(strict.keys("/in") + "keep_for = '1h'"))?;
    publish(old.mqtt_addr(), "meter", numbered("data/1", 100)).await?;
    ensure!(wait_drained(old.admin_addr()).await?.len() == 50);
    for _ in 0..2 {
        let answer = ctl(old.admin_addr(), "integrations dead-letters requeue out --all")?;
        ensure!(answer == "50 dead letters requeued\n", "{answer}");
        ensure!(wait_drained(old.admin_addr()).await?.len() == 50);
    }
    ensure!(ids(&strict).len() == 100);
    let backup = ctl(old.admin_addr(), "sessions backup")?;

    let lenient = Server::start(|_, _| 200).await?;
    let new = node_with(&(lenient.keys("/in") + "keep_for = '1h'"))?;
    wait_drained(new.admin_addr()).await?;
    block_in_place(|| harness::ctl(new.admin_addr(), "sessions restore", &backup))?;
    ctl(new.admin_addr(), "integrations rewind out --to 1h")?;
    ctl(new.admin_addr(), "integrations dead-letters requeue out --all")?;
    wait_for(async || ids(&lenient).len() >= 100, LIMIT).await?;
    ensure!(wait_drained(new.admin_addr()).await?.is_empty());
    ensure!(ids(&lenient) == ids(&strict));
    Ok(())
}
