//! Gives random configurations to a real mosquitto and to the import, and compares who may do what.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use harness::{Broker, Client, ConnectOptions, Daemon, LIMIT, Message, ReasonCode, number_from_env, program};
use tempfile::TempDir;

use super::random_setup::{END, FEEDER, PASSWORD, Setup};
use crate::support::output_within;

const SEEDS: u64 = 16;
const TOPICS: [&str; 9] = [
    "a",
    "b",
    "a/b",
    "a/b/c",
    "b/b",
    "a/anna",
    "a/dora",
    "a/meter-anna",
    "b/anna-0",
];
/// Filters that each client tries, in addition to the topics.
const WIDE_FILTERS: [&str; 6] = ["#", "a/#", "a/+", "+/b", "a/b/#", "+/anna"];
/// The name of each client in a right, with its user name and password.
const VISITORS: [(&str, Option<(&str, &str)>); 4] = [
    ("anna", Some(("anna", PASSWORD))),
    ("dora", Some(("dora", PASSWORD))),
    ("anonymous", None),
    ("guesser", Some(("anna", "wrong"))),
];

/// A client id, an action, and its topic.
type Right = (String, &'static str, String);

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mosquitto", ignore = "needs mosquitto")]
async fn random_configurations_permit_no_more_after_the_import() -> Result<()> {
    let mut actions = BTreeSet::new();
    for seed in 0..number_from_env("FLOTILLA_IMPORT_SEEDS")?.unwrap_or(SEEDS) {
        let setup = Setup::new(seed)?;
        let rights = compare(&setup)
            .await
            .with_context(|| format!("seed {seed}: {setup:#?}"))?;
        actions.extend(rights.into_iter().map(|(_, action, _)| action));
    }
    assert_eq!(Vec::from_iter(actions), ["connect", "join", "publish", "receive"]);
    Ok(())
}

/// Returns the rights after the import.
async fn compare(setup: &Setup) -> Result<BTreeSet<Right>> {
    let files = TempDir::with_prefix("same-rights-")?;
    let folder = files.path();
    setup.write(folder)?;
    let new = import(folder, setup)?;
    let mut command = Command::new("mosquitto");
    command.args(["-c", "mosquitto.conf"]).current_dir(folder);
    let old = Daemon::start(&mut command, &folder.join("log"))?;
    old.logged(" running", 1).await?;

    let before = rights(&setup.listeners).await.context("mosquitto")?;
    let mut listeners = setup.listeners.clone();
    for ((address, _), name) in listeners.iter_mut().zip(["mqtt", "mqtt-2", "mqtt-3"]) {
        *address = new.address(name);
    }
    let after = rights(&listeners).await.context("Flotilla")?;
    let gained: Vec<_> = after.difference(&before).collect();
    ensure!(gained.is_empty(), "gained: {gained:?}");
    // Dynamic security checks filters and topics apart, which rules can only approach from below.
    // An ACL file grants every subscription, even if it then delivers nothing.
    let is_exact =
        |right: &&Right| right.1 != "join" && (!setup.has_dynamic_security || right.1 != "receive");
    let lost: Vec<_> = before.difference(&after).filter(is_exact).collect();
    ensure!(lost.is_empty(), "lost: {lost:?}");
    Ok(after)
}

/// Starts Flotilla with the imported configuration, on other ports.
fn import(folder: &Path, setup: &Setup) -> Result<Broker> {
    let mut command = Command::new(program()?);
    command.args("import mosquitto --conf mosquitto.conf --from-version 2.0 --out new".split(' '));
    let output = output_within(command.current_dir(folder), LIMIT)?;
    let config = std::fs::read_to_string(folder.join("new/flotilla.toml"));
    let mut config = config.with_context(|| format!("{output:?}"))?;
    for (address, _) in &setup.listeners {
        config = config.replace(&format!("\"{address}\""), "\"127.0.0.1:0\"");
    }
    Broker::with_config(config)
}

/// Tries everything with each client on each listener.
async fn rights(listeners: &[(SocketAddr, bool)]) -> Result<BTreeSet<Right>> {
    let login = ConnectOptions::v5(FEEDER).credentials(FEEDER, PASSWORD.as_bytes());
    let mut feeder = Client::connect(listeners[0].0, login).await?;
    let mut rights = BTreeSet::new();
    let mut clients = connect_all(listeners).await?;
    for (id, client) in &mut clients {
        rights.insert((id.clone(), "connect", String::new()));
        for topic in TOPICS {
            if !client.publish(Message::new(topic, "").qos(1)).await?.is_error() {
                rights.insert((id.clone(), "publish", topic.to_owned()));
            }
            let group = format!("$share/workers/{topic}");
            if !client.subscribe(&group, 0).await?.is_error() {
                rights.insert((id.clone(), "join", topic.to_owned()));
                client.unsubscribe(&[&group]).await?;
            }
        }
    }
    for (_, client) in &mut clients {
        for filter in TOPICS.into_iter().chain(WIDE_FILTERS).chain([END]) {
            client.subscribe(filter, 0).await?;
        }
    }
    for topic in TOPICS.into_iter().chain([END]) {
        ensure!(!feeder.publish(Message::new(topic, "").qos(1)).await?.is_error());
    }
    for (id, client) in &mut clients {
        loop {
            let message = client.receive().await.with_context(|| id.clone())?;
            match message.publication.topic().as_str() {
                END => break,
                topic => rights.insert((id.clone(), "receive", topic.to_owned())),
            };
        }
    }
    Ok(rights)
}

/// The clients that are accepted, with their ids.
async fn connect_all(listeners: &[(SocketAddr, bool)]) -> Result<Vec<(String, Client)>> {
    let mut clients = Vec::new();
    for (name, login) in VISITORS {
        for (index, (address, has_passwords)) in listeners.iter().enumerate() {
            let id = format!("{name}-{index}");
            let options = match login {
                None => ConnectOptions::v5(&id),
                Some((user, password)) if *has_passwords => {
                    ConnectOptions::v5(&id).credentials(user, password.as_bytes())
                }
                // Mosquitto believes any name there, and the import warns of that.
                Some(_) => continue,
            };
            let mut client = Client::open(*address).await?;
            client.send_connect(options).await?;
            if client.connack_code().await? == Some(ReasonCode::Success) {
                clients.push((id, client));
            }
        }
    }
    Ok(clients)
}
