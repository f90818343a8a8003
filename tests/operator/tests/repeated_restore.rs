//! A restore that is interrupted at any point and repeated brings each item exactly once, although
//! the items are consumed or deleted in between.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::{Broker, BrokerOptions, Client, ConnectOptions, Message, ctl, wait_for};
use serde_json::Value;

const CONFIG: &str = "[mqtt]\ndelayed_messages = true\n";
/// More than one request restores.
const COMMANDS: usize = 520;
const LIMIT: Duration = Duration::from_secs(30);

/// The lists of the API, each with an item of the backup and the command that deletes it.
const ITEMS: [(&str, &str, &str); 6] = [
    ("retained", "lamp", "retained delete lamp"),
    ("users", "contractor", "users remove contractor"),
    ("bans", "thief", "bans remove --client thief"),
    ("clients", "gate", "clients disconnect gate --end-session"),
    ("timers", "alarm", "timers cancel --filter alarm"),
    ("rules", "allow all #", "rules disable"),
];

fn node() -> Result<Broker> {
    Broker::start(BrokerOptions {
        config: Some(CONFIG.to_owned()),
        ..BrokerOptions::alone()
    })
}

async fn persistent(node: &Broker, client: &str) -> Result<Client> {
    Client::connect(node.mqtt_addr(), ConnectOptions::v5(client).persistent()).await
}

/// A node that has something in each part of a backup.
async fn original() -> Result<Broker> {
    let node = node()?;
    for client in ["door", "gate"] {
        let mut device = persistent(&node, client).await?;
        device.subscribe(client, 1).await?;
        device.disconnect().await?;
    }
    let mut office = Client::connect(node.mqtt_addr(), ConnectOptions::v5("office")).await?;
    let commands = (0..COMMANDS).map(|number| Message::new("door", number.to_string()).qos(1));
    office.publish_pipelined(commands).await?;
    for line in [
        "shares declare $share/crew/jobs",
        "publish jobs job",
        "publish lamp on --retain",
        "publish $delayed/900/alarm ring",
        "users add contractor --no-password",
        "bans add --client thief",
        "rules add 'allow all #'",
    ] {
        ctl(node.admin_addr(), line, "")?;
    }
    Ok(node)
}

/// Consumes or deletes all that a restore has brought, and counts it by name.
async fn use_up(node: &Broker, counts: &mut BTreeMap<String, u32>) -> Result<()> {
    let mut door = persistent(node, "door").await?;
    wait_for(
        async || {
            for command in door.receive_all().await.unwrap_or_default() {
                let payload = command.publication.payload();
                *counts
                    .entry(String::from_utf8_lossy(&payload).into())
                    .or_default() += 1;
            }
            json_of(node, "clients/door").is_ok_and(|door| door["session"]["queued_messages"] == 0)
        },
        LIMIT,
    )
    .await?;
    door.disconnect().await?;
    for (list, name, deletion) in ITEMS {
        if json_of(node, list)?["items"].to_string().contains(name) {
            *counts.entry(name.to_owned()).or_default() += 1;
            ctl(node.admin_addr(), deletion, "")?;
        }
    }
    if ctl(node.admin_addr(), "shares delete $share/crew/jobs", "").is_ok() {
        *counts.entry("crew".to_owned()).or_default() += 1;
    }
    Ok(())
}

fn json_of(node: &Broker, path: &str) -> Result<Value> {
    Ok(serde_json::from_str(
        &node.admin_get(&format!("/api/v1/{path}"))?,
    )?)
}

/// A proxy that passes this many changes to the node, but not the answer to the last one, nor any
/// later request. Also returns the number of changes so far.
fn failing_proxy(admin: SocketAddr, changes_max: usize) -> Result<(SocketAddr, Arc<AtomicUsize>)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    let changes = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&changes);
    std::thread::spawn(move || -> io::Result<()> {
        loop {
            let (mut client, _) = listener.accept()?;
            let request = read_request(&client)?;
            let mut node = TcpStream::connect(admin)?;
            node.write_all(request.as_bytes())?;
            let answer = io::read_to_string(node)?;
            if !request.starts_with("GET") && counter.fetch_add(1, Ordering::SeqCst) + 1 == changes_max {
                return Ok(());
            }
            client.write_all(answer.as_bytes())?;
        }
    });
    Ok((address, changes))
}

fn read_request(client: &TcpStream) -> io::Result<String> {
    let mut reader = BufReader::new(client);
    let mut request = String::new();
    while !request.ends_with("\r\n\r\n") && reader.read_line(&mut request)? > 0 {}
    let mut lines = request.lines();
    let length = lines.find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
    reader.take(length.unwrap_or(0)).read_to_string(&mut request)?;
    Ok(request)
}

/// Interrupts a restore after its first change, then that of another backup after the second, and so on.
async fn interrupt_everywhere(repetition: &str) -> Result<()> {
    let (old, new) = (original().await?, node()?);
    let token = new.data_dir().join("API_TOKEN");
    for changes_max in 1.. {
        let backup = ctl(old.admin_addr(), "backup", "")?;
        let (proxy, changes) = failing_proxy(new.admin_addr(), changes_max)?;
        let first = ctl(
            proxy,
            &format!("restore --token-file {}", token.display()),
            &backup,
        );
        let is_interrupted = changes.load(Ordering::SeqCst) == changes_max;
        ensure!(first.is_err() == is_interrupted, "{first:?}");
        let mut counts = BTreeMap::new();
        use_up(&new, &mut counts).await?;
        for _ in 0..2 {
            let repeated = ctl(new.admin_addr(), repetition, &backup);
            use_up(&new, &mut counts).await?;
            let twice = counts.iter().find(|(_, count)| **count > 1);
            ensure!(
                twice.is_none(),
                "restored twice after {changes_max} changes: {twice:?}"
            );
            repeated?;
        }
        ensure!(
            counts.len() == COMMANDS + ITEMS.len() + 1,
            "{changes_max}: {counts:?}"
        );
        if !is_interrupted {
            ensure!(
                changes_max > ITEMS.len(),
                "the restore has only {changes_max} steps"
            );
            break;
        }
        ctl(new.admin_addr(), "clients disconnect door --end-session", "")?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_restore_brings_each_item_once_after_an_interruption_at_any_point() -> Result<()> {
    interrupt_everywhere("restore").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_that_ignores_the_record_is_noticed() {
    let error = interrupt_everywhere("restore --again").await.unwrap_err();
    assert!(error.to_string().contains("restored twice"), "{error:#}");
}
