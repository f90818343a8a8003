//! Consumers with every type of subscription, and the check that operators see all of them.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use harness::{Client, ConnectOptions, LIMIT, wait_for};
use serde_json::Value;

/// Client ids with their filters, both sorted. Only the session of `b` is persistent.
const CONSUMERS: [(&str, &[&str]); 3] = [
    ("a", &["$share/g/jobs", "$share/h/jobs", "news"]),
    ("b", &["$share/g/jobs", "orders"]),
    ("c", &["$share/g/jobs"]),
];

/// Connects one consumer to each address.
pub async fn connect_consumers(addresses: [SocketAddr; 3]) -> Result<Vec<Client>> {
    let mut clients = Vec::new();
    for ((id, filters), address) in CONSUMERS.into_iter().zip(addresses) {
        let mut client = Client::connect(address, ConnectOptions::v5(id).persistent_if(id == "b")).await?;
        // Subscribing twice replaces a subscription.
        for filter in [filters, filters, &["$share/gone/jobs"]].concat() {
            client.subscribe(filter, 1).await?;
        }
        client.unsubscribe(&["$share/gone/jobs"]).await?;
        clients.push(client);
    }
    Ok(clients)
}

/// Waits until the API behind `get` shows all consumers, which are connected to this many nodes.
pub async fn expect_consumers(get: impl Fn(&str) -> Result<String>, nodes: usize) -> Result<()> {
    let get = |path: &str| Ok(serde_json::from_str(&get(&format!("/api/v1/{path}"))?)?);
    let shown = wait_for(async || check(&get, nodes).is_ok(), LIMIT).await;
    shown.or_else(|_| check(&get, nodes))
}

fn check(get: &impl Fn(&str) -> Result<Value>, nodes: usize) -> Result<()> {
    let (clients, mut listed) = (pages(get, "clients")?, pages(get, "subscriptions")?.into_iter());
    ensure!(clients.len() == 3 && listed.len() == 6, "{clients:?} {listed:?}");
    for ((id, filters), client) in CONSUMERS.into_iter().zip(clients) {
        let detail = get(&format!("clients/{id}"))?;
        ensure!(
            client["subscriptions"] == filters.len() && detail["session"] == client,
            "{client} {detail}"
        );
        for ((place, filter), one) in filters.iter().enumerate().zip(&mut listed) {
            ensure!(one["filter"] == *filter && one["kept"] == (id == "b"), "{one}");
            ensure!(one["group"].as_str() == filter.split('/').nth(1), "{one}");
            ensure!(detail["subscriptions"][place] == one, "{detail}");
        }
    }
    let routes = pages(get, "routes")?;
    let shapes = routes.iter().map(|route| {
        let [nodes, shards] = ["nodes", "shards"].map(|key| route[key].as_array().map_or(0, Vec::len));
        (route["members"].as_u64().unwrap_or(0), nodes, shards)
    });
    ensure!(
        shapes.eq([(3, nodes, 1), (1, 1, 0), (0, 1, 0), (0, 1, 1)]),
        "{routes:?}"
    );
    Ok(())
}

/// Reads a list in pages of one item.
fn pages(get: &impl Fn(&str) -> Result<Value>, list: &str) -> Result<Vec<Value>> {
    let (mut items, mut after) = (Vec::new(), String::new());
    loop {
        let page = get(&format!("{list}?limit=1&after={after}"))?;
        items.push(page["items"][0].clone());
        match page["next"].as_str() {
            Some(next) if items.len() < 100 => next.clone_into(&mut after),
            _ => return Ok(items),
        }
    }
}
