//! A million stored users on three nodes: import, export, restart and a new disk, while a client
//! keeps working. `cargo xtask users` runs it and prints a table.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use harness::{Client, Cluster, ClusterOptions, ConnectOptions, Message};
use tokio::task::block_in_place;

const USERS: u32 = 1_000_000;
const WITHIN: Duration = Duration::from_secs(300);

async fn login(address: SocketAddr, number: u32) -> Result<Client> {
    let (user, password) = (format!("device-{number}"), format!("{number:032}"));
    Client::connect(
        address,
        ConnectOptions::v5(&user).credentials(&user, password.as_bytes()),
    )
    .await
}

/// Runs a step, and prints its time with the longest wait of a client of the first node.
async fn step(
    cluster: &mut Cluster,
    name: &str,
    work: impl FnOnce(&mut Cluster) -> Result<()>,
) -> Result<()> {
    let mut client = login(cluster.mqtt_addr(0), 0).await?;
    let (running, stopped) = tokio::sync::watch::channel(());
    let bystander = tokio::spawn(async move {
        let (mut longest, mut ticks) = (Duration::ZERO, tokio::time::interval(Duration::from_millis(10)));
        while stopped.has_changed().is_ok() {
            ticks.tick().await;
            let began = Instant::now();
            client.publish(Message::new("state", "x").qos(1)).await?;
            longest = longest.max(began.elapsed());
        }
        anyhow::Ok(longest)
    });
    let began = Instant::now();
    block_in_place(|| work(cluster))?;
    let seconds = began.elapsed().as_secs_f64();
    drop(running);
    let longest = bystander.await??.as_millis();
    for node in cluster.all() {
        login(cluster.mqtt_addr(node), USERS - 1).await?;
    }
    let megabytes = cluster.metric(2, "process_resident_memory_bytes")? / 1e6;
    println!("| {name} | {seconds:.1} s | {longest} ms | {megabytes:.0} MB |");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: cargo xtask users"]
async fn a_million_users_log_in_at_every_node() -> Result<()> {
    let program = PathBuf::from(std::env::var_os("FLOTILLA_PROGRAM").context("FLOTILLA_PROGRAM")?);
    let mut cluster = Cluster::prepare(ClusterOptions::default())?;
    for node in cluster.all() {
        cluster.set_program(node, &program);
    }
    block_in_place(|| cluster.launch_all(WITHIN))?;
    let users = |cluster: &Cluster, node, line: &str| {
        let mut command = Command::new(&program);
        command
            .args(["ctl", "users"])
            .args(line.split(' '))
            .current_dir(cluster.files());
        let output = command
            .env("FLOTILLA_ADMIN", cluster.admin_addr(node).to_string())
            .output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    };
    for (file, numbers) in [("first.csv", 0..1), ("rest.csv", 1..USERS)] {
        let rows: String = numbers
            .map(|number| format!("device-{number},{number:032},fleet\n"))
            .collect();
        std::fs::write(
            cluster.files().join(file),
            format!("name,password,groups\n{rows}"),
        )?;
    }
    users(&cluster, 0, "import --fast-hash first.csv")?;
    step(&mut cluster, "import", |cluster| {
        users(cluster, 0, "import --fast-hash rest.csv")
    })
    .await?;
    step(&mut cluster, "export", |cluster| {
        users(cluster, 0, "export before.csv")
    })
    .await?;
    for (name, is_wiped) in [("restart of a node", false), ("restart with an empty disk", true)] {
        let restart = |cluster: &mut Cluster| {
            cluster.stop(2)?;
            if is_wiped {
                cluster.wipe(2)?;
            }
            cluster.launch_ready(&[2], WITHIN)
        };
        step(&mut cluster, name, restart).await?;
    }
    users(&cluster, 2, "export after.csv")?;
    let read = |file| std::fs::read_to_string(cluster.files().join(file));
    let after = read("after.csv")?;
    ensure!(after.lines().count() == USERS as usize + 1 && after.eq(&read("before.csv")?));
    Ok(())
}
