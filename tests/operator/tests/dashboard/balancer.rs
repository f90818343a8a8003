//! A drain in a cluster behind HAProxy, configured as in `deploy/local`.

use std::net::SocketAddr;
use std::process::Command;

use anyhow::{Context, Result};
use harness::{Client, Cluster, ClusterOptions, ConnectOptions, Daemon, LIMIT, free_address, wait_for};

use super::{browser, open};
use crate::support::Page;

const NODE_CONFIG: &str = "# load_balancer_wait has its default.\n\
    [[listeners]]\nname = 'mqtt'\nbind = '127.0.0.1:0'\nproxy_protocol = 'optional'\nallow_anonymous = true\n";

/// Starts HAProxy. Against the manual's advice, `admin` leads to the first node that is ready.
async fn start_haproxy(cluster: &Cluster, mqtt: SocketAddr, admin: SocketAddr) -> Result<Daemon> {
    let mut config = include_str!("../../../../deploy/local/haproxy.cfg")
        .replace("127.0.0.1:1883", &mqtt.to_string())
        .replace("127.0.0.1:8083", &free_address()?.to_string())
        .replace("127.0.0.1:8404", &free_address()?.to_string());
    config +=
        &format!("listen admin\n bind {admin}\n mode http\n balance first\n option httpchk GET /readyz\n");
    for node in cluster.all() {
        let (number, api) = (node + 1, cluster.admin_addr(node));
        config = config
            .replace(
                &format!("127.0.0.1:1188{number}"),
                &cluster.mqtt_addr(node).to_string(),
            )
            .replace(
                &format!("127.0.0.1:1808{number}"),
                &cluster.ws_addr(node).to_string(),
            )
            .replace(&format!("port 910{number}"), &format!("port {}", api.port()));
        config += &format!(" server node-{number} {api} check inter 500ms\n");
    }
    let file = cluster.files().join("haproxy.cfg");
    std::fs::write(&file, config)?;
    let mut command = Command::new(test_tools::tool("haproxy"));
    command.args(["-db", "-f"]).arg(file);
    let haproxy = Daemon::start(&mut command, &cluster.files().join("haproxy.log"))?;
    let answers = wait_for(async || test_tools::http::get(admin, "/readyz").is_ok(), LIMIT);
    answers.await.with_context(|| haproxy.log())?;
    Ok(haproxy)
}

async fn connect_devices(front: SocketAddr) -> Result<Vec<Client>> {
    let mut devices = Vec::new();
    for name in ["door", "meter", "truck"] {
        devices.push(Client::connect(front, ConnectOptions::v5(name).persistent()).await?);
    }
    Ok(devices)
}

async fn wait_for_connections(page: &mut Page, count: usize) -> Result<()> {
    page.wait(&format!(
        "document.querySelector('a[href^=\"#/clients?node\"]')?.textContent === '{count}'"
    ))
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(
    any(missing = "chromium", missing = "haproxy"),
    ignore = "needs chromium and haproxy"
)]
async fn a_drain_behind_a_load_balancer_moves_the_clients_and_hits_no_other_node() -> Result<()> {
    let (first_browser, second_browser) = (browser().await?, browser().await?);
    let cluster =
        tokio::task::spawn_blocking(|| Cluster::start(ClusterOptions::of(3, NODE_CONFIG))).await??;
    let (mqtt, admin) = (free_address()?, free_address()?);
    let haproxy = start_haproxy(&cluster, mqtt, admin).await?;
    let _devices = connect_devices(mqtt).await?;
    let mut colleague = open(&second_browser, admin, "node").await?;
    colleague.click("Drain").await?;
    colleague.expect(&format!("Drain {}?", cluster.name(0))).await?;

    let mut page = open(&first_browser, cluster.admin_addr(0), "node").await?;
    wait_for_connections(&mut page, 1).await?;
    page.click("Drain").await?;
    page.expect("closes its 1 connection").await?;
    page.submit("Drain").await?;
    page.expect("This node is drained").await?;
    wait_for_connections(&mut page, 0).await?;
    page.screenshot("drained").await?;
    // The drained node has the fewest connections, and would refuse them.
    let _returned = connect_devices(mqtt).await?;

    // The dialog still names the drained node, but the balancer has chosen the next one.
    let next = cluster.name(1);
    colleague
        .wait(&format!("document.querySelector('h1').textContent === '{next}'"))
        .await?;
    colleague.click("Drain").await?;
    colleague.expect(&format!("has reached {next}")).await?;
    assert!(cluster.is_ready(1));

    page.click("Return to service").await?;
    haproxy.logged("mqtt/node-1 is UP", 1).await?;
    let _late = Client::connect(mqtt, ConnectOptions::v5("late")).await?;
    wait_for_connections(&mut page, 1).await?;
    assert!(page.complaints.is_empty(), "{:?}", page.complaints);
    Ok(())
}
