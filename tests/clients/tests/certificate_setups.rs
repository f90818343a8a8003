//! Certificate set-ups against Mosquitto as the control, against Flotilla after an import, and
//! against a bridge.

mod table;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use harness::{Broker, Client, ConnectOptions, Daemon, LIMIT, Message, free_address, program, wait_for};
use rustls::pki_types::UnixTime;
use serde_json::Value;
use tempfile::TempDir;

use crate::support::output_within;
use table::{Accepted, SETUPS, issue};

const HEAD: &str = "user root\nallow_anonymous true\n";
/// The listener's certificate, where clients are under test.
const OWN: &str = "certfile device.pem\nkeyfile device.key";

async fn files() -> Result<TempDir> {
    let folder = tempfile::tempdir()?;
    table::write_files(folder.path())?;
    // Some certificates end in the second in which they were made.
    let made = UnixTime::now();
    wait_for(async || UnixTime::now() > made, LIMIT).await?;
    Ok(folder)
}

/// Starts mosquitto with a listener for each text of settings. Returns their ports.
async fn mosquitto(folder: &Path, listeners: &[String]) -> Result<(Daemon, Vec<u16>)> {
    let (mut config, mut ports) = (HEAD.to_owned(), Vec::new());
    for settings in listeners {
        let port = free_address()?.port();
        writeln!(config, "listener {port} 127.0.0.1\n{settings}")?;
        ports.push(port);
    }
    std::fs::write(folder.join("mosquitto.conf"), config)?;
    let mut command = Command::new("mosquitto");
    command.args(["-c", "mosquitto.conf"]).current_dir(folder);
    let daemon = Daemon::start(&mut command, &folder.join("log"))?;
    daemon.logged(" running", 1).await?;
    Ok((daemon, ports))
}

/// The configuration that `flotilla import` makes of a file without a warning, on free ports.
fn import(folder: &Path, file: &str, ports: &[u16]) -> Result<String> {
    let mut command = Command::new(program()?);
    command
        .args(["import", "mosquitto", "--conf"])
        .arg(folder.join(file));
    let output = output_within(&mut command, LIMIT)?;
    ensure!(output.status.success(), "{output:?}");
    let freed = |config: String, port| config.replace(&format!(":{port}\""), ":0\"");
    Ok(ports.iter().fold(String::from_utf8(output.stdout)?, freed))
}

/// Whether a client with these options can publish to `localhost`.
fn publishes(mut client: Command, folder: &Path, port: u16, options: &str) -> Result<bool> {
    client.args(format!("-h localhost -p {port} -q 1 -t probe -m x {options}").split(' '));
    Ok(output_within(client.current_dir(folder), LIMIT)?.status.success())
}

fn mosquitto_pub(folder: &Path, port: u16, options: &str) -> Result<bool> {
    publishes(Command::new("mosquitto_pub"), folder, port, options)
}

fn flotilla_pub(folder: &Path, port: u16, options: &str) -> Result<bool> {
    let mut command = Command::new(program()?);
    command.arg("pub");
    publishes(command, folder, port, options)
}

/// The port of an imported TLS listener, counted from 0.
fn tls_port(broker: &Broker, number: usize) -> u16 {
    match number {
        0 => broker.address("mqtts").port(),
        _ => broker.address(&format!("mqtts-{}", number + 1)).port(),
    }
}

/// Waits until the latest refusal of a node has these words.
async fn expect_refusal(broker: &Broker, words: &str) -> Result<()> {
    let latest = || broker.admin_get("/api/v1/refusals?limit=1").unwrap_or_default();
    let listed = wait_for(async || latest().contains(words), LIMIT).await;
    listed.with_context(|| format!("{words:?} is not in {}", latest()))
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mosquitto", ignore = "needs mosquitto")]
async fn an_imported_listener_admits_the_clients_that_mosquitto_admits() -> Result<()> {
    let files = files().await?;
    let folder = files.path();
    let listener = |number| format!("{OWN}\ncafile ca-{number}.pem\nrequire_certificate true");
    let (_control, ports) = mosquitto(folder, &Vec::from_iter((0..SETUPS.len()).map(listener))).await?;
    let config = import(folder, "mosquitto.conf", &ports)?;
    let imported = Broker::with_config(&config)?;
    let by_default = Broker::with_config(config.replace("client_ca_strict = true", ""))?;
    for (number, setup @ (_, _, accepted)) in SETUPS.iter().enumerate() {
        let options = format!("--cafile root.pem --cert chain-{number}.pem --key key-{number}.pem");
        // Unlike `mosquitto_pub`, it sends the chain as it is in the file.
        let admits = |port| flotilla_pub(folder, port, &options);
        let found = [
            ports[number],
            tls_port(&imported, number),
            tls_port(&by_default, number),
        ]
        .map(admits);
        let found = found.into_iter().collect::<Result<Vec<_>>>()?;
        match accepted {
            Accepted::ByAll => ensure!(found == [true, true, true], "{setup:?}: {found:?}"),
            Accepted::UnlessStrict => {
                ensure!(found == [false, false, true], "{setup:?}: {found:?}");
                expect_refusal(&imported, "client_ca_strict").await?;
            }
            Accepted::ByNone(words) => {
                ensure!(found == [false, false, false], "{setup:?}: {found:?}");
                expect_refusal(&by_default, words).await?;
            }
        }
    }
    let log = by_default.log();
    let signers = log.matches("logged in with the certificate of a CA").count();
    ensure!(
        signers == 2 && log.contains("may not sign others: \"CN=self\""),
        "{log}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mosquitto", ignore = "needs mosquitto")]
async fn an_imported_bridge_accepts_the_servers_that_mosquitto_accepts() -> Result<()> {
    let files = files().await?;
    let folder = files.path();
    let listener = |number| format!("certfile chain-{number}.pem\nkeyfile key-{number}.pem");
    let listeners = Vec::from_iter((0..SETUPS.len()).map(listener).chain([String::new()]));
    let (_remote, ports) = mosquitto(folder, &listeners).await?;
    let mut reader = Client::connect(
        ([127, 0, 0, 1], ports[SETUPS.len()]).into(),
        ConnectOptions::v5("reader"),
    )
    .await?;
    reader.subscribe("+/reading", 1).await?;

    let (mut config, mut expected) = (format!("{HEAD}listener 1 127.0.0.1\n"), BTreeSet::new());
    for (number, setup @ (_, _, accepted)) in SETUPS.iter().enumerate() {
        let port = ports[number];
        let control = mosquitto_pub(folder, port, &format!("--cafile ca-{number}.pem"))?;
        ensure!(control == (*accepted == Accepted::ByAll), "{setup:?}");
        writeln!(
            config,
            "connection to-{number}\naddress localhost:{port}\nbridge_cafile ca-{number}.pem"
        )?;
        writeln!(config, "notifications false\ntopic reading out 1 \"\" {number}/")?;
        if !matches!(accepted, Accepted::ByNone(_)) {
            expected.insert(format!("{number}/reading"));
        }
    }
    std::fs::write(folder.join("edge.conf"), config)?;
    let edge = Broker::with_config(import(folder, "edge.conf", &[1])?)?;
    let mut meter = Client::connect(edge.mqtt_addr(), ConnectOptions::v5("meter")).await?;
    meter.publish(Message::new("reading", "7").qos(1)).await?;
    while !expected.is_empty() {
        let crossed = reader
            .receive()
            .await
            .with_context(|| format!("missing: {expected:?}"))?;
        ensure!(
            expected.remove(crossed.publication.topic().as_str()),
            "{crossed:?}"
        );
    }
    for (number, setup) in SETUPS.iter().enumerate() {
        let (_, _, Accepted::ByNone(words)) = setup else {
            continue;
        };
        let view = || {
            edge.admin_get(&format!("/api/v1/integrations?name=to-{number}"))
                .unwrap_or_default()
        };
        let is_blocked = |view: Value| view["integrations"][0]["state"] == "blocked";
        let is_told = async || view().contains(words) && serde_json::from_str(&view()).is_ok_and(is_blocked);
        wait_for(is_told, LIMIT)
            .await
            .with_context(|| format!("{setup:?}: {}", view()))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mosquitto", ignore = "needs mosquitto")]
async fn an_imported_listener_sends_the_chain_from_its_cafile_also_after_a_renewal() -> Result<()> {
    let files = files().await?;
    let folder = files.path();
    let listener =
        "certfile by-intermediate.pem\nkeyfile by-intermediate.key\ncafile intermediate.pem\ncapath .";
    let (_control, ports) = mosquitto(folder, &[listener.to_owned()]).await?;
    ensure!(mosquitto_pub(folder, ports[0], "--cafile root.pem")?);
    let broker = Broker::with_config(import(folder, "mosquitto.conf", &ports)?)?;
    let port = tls_port(&broker, 0);
    ensure!(mosquitto_pub(folder, port, "--cafile root.pem")?);

    issue(
        folder,
        "intermediate",
        "other-root",
        "next",
        "basicConstraints=CA:TRUE",
    )?;
    issue(
        folder,
        "by-intermediate",
        "intermediate",
        "localhost",
        "subjectAltName=DNS:localhost",
    )?;
    broker.reload()?;
    wait_for(
        async || mosquitto_pub(folder, port, "--cafile other-root.pem").unwrap_or(false),
        LIMIT,
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mosquitto", ignore = "needs mosquitto")]
async fn a_common_name_counts_only_for_a_named_private_ca() -> Result<()> {
    let files = files().await?;
    let folder = files.path();
    let constrained = "basicConstraints=CA:TRUE nameConstraints=permitted;DNS:example.com";
    issue(folder, "constrained", "constrained", "constrained", constrained)?;
    issue(
        folder,
        "outside",
        "constrained",
        "localhost",
        "basicConstraints=CA:FALSE",
    )?;
    issue(
        folder,
        "appliance",
        "root",
        "0042 17",
        "subjectAltName=DNS:appliance.example",
    )?;
    issue(
        folder,
        "overridden",
        "root",
        "localhost",
        "subjectAltName=DNS:other.example",
    )?;
    issue(
        folder,
        "misspelt",
        "root",
        "server",
        "subjectAltName=DNS:127.0.0.1",
    )?;
    issue(
        folder,
        "by-address",
        "root",
        "localhost",
        "subjectAltName=IP:10.1.1.1",
    )?;
    let root = std::fs::read_to_string(folder.join("root.pem"))?;
    std::fs::write(folder.join("bundle.pem"), root.repeat(100))?;
    let servers = [
        "only-common-name",
        "outside",
        "appliance",
        "overridden",
        "device",
        "misspelt",
        "by-address",
    ];
    let listeners = servers.map(|name| format!("certfile {name}.pem\nkeyfile {name}.key"));
    let (_remote, ports) = mosquitto(folder, &listeners).await?;
    for (server, options, name, is_accepted) in [
        (0, "--cafile root.pem", None, true),
        (0, "--cafile bundle.pem", None, false),
        (0, "--tls-use-os-certs", None, false),
        (4, "--tls-use-os-certs", None, true),
        (1, "--cafile constrained.pem", None, false),
        (3, "--cafile root.pem", None, false),
        (2, "--cafile root.pem", None, false),
        (2, "--cafile root.pem", Some("0042 17"), true),
        (2, "--cafile root.pem", Some("appliance.example"), true),
        (2, "--tls-use-os-certs", Some("0042 17"), false),
        (4, "--cafile root.pem", Some("0042 17"), false),
        (5, "--cafile root.pem", Some("127.0.0.1"), true),
        (6, "--cafile root.pem", None, true),
    ] {
        let mut client = Command::new(program()?);
        client.arg("pub").env("SSL_CERT_FILE", "root.pem");
        client.args(name.iter().flat_map(|name| ["--tls-server-name", name]));
        let found = publishes(client, folder, ports[server], options)?;
        ensure!(found == is_accepted, "{}: {options} {name:?}", servers[server]);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mosquitto", ignore = "needs mosquitto")]
async fn name_constraints_hold_for_a_client_common_name_as_in_mosquitto() -> Result<()> {
    let files = files().await?;
    let folder = files.path();
    issue(
        folder,
        "limited",
        "root",
        "limited",
        "basicConstraints=CA:TRUE nameConstraints=permitted;DNS:a.example",
    )?;
    let [root, limited] = ["root.pem", "limited.pem"].map(|name| std::fs::read_to_string(folder.join(name)));
    std::fs::write(folder.join("both.pem"), root? + &limited?)?;
    let (_control, ports) = mosquitto(
        folder,
        &[format!("{OWN}\ncafile both.pem\nrequire_certificate true")],
    )
    .await?;
    let broker = Broker::with_config(import(folder, "mosquitto.conf", &ports)?)?;
    for (name, is_admitted) in [
        ("d.a.example", true),
        ("d.b.example", false),
        ("da.example", false),
        ("d", true),
    ] {
        issue(folder, "client", "limited", name, "")?;
        for port in [ports[0], tls_port(&broker, 0)] {
            let found = flotilla_pub(
                folder,
                port,
                "--cafile root.pem --cert client.pem --key client.key",
            )?;
            ensure!(found == is_admitted, "{name} at {port}");
        }
    }
    Ok(())
}
