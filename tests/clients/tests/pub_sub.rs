//! `flotilla pub` and `flotilla sub` with one node.

use std::collections::BTreeSet;
use std::fs::{self, File};

use anyhow::Result;
use harness::{Broker, BrokerOptions, Cut, Link, passwd, write_client_certificate};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::{TerminalClient as Client, broker};

/// A broker and the flag with its address.
fn started(config: &str) -> Result<(Broker, String)> {
    let broker = Broker::with_config(config)?;
    let host = format!("-h {}", broker.mqtt_addr());
    Ok((broker, host))
}

#[test]
fn binary_payloads_pass_every_transport_version_and_qos() -> Result<()> {
    let broker = broker()?;
    let authority = broker.certificate().unwrap().chain_path.display();
    let payload: Vec<u8> = (0..=250).cycle().take(300_000).collect();
    for host in [
        broker.mqtt_addr().to_string(),
        format!("{} --cafile {authority}", broker.mqtts_addr()),
        format!("{} --ws", broker.ws_addr()),
        format!("wss://{}/mqtt --cafile {authority}", broker.wss_addr()),
    ] {
        for (version, qos) in [("31", 1), ("mqttv311", 0), ("5", 2)] {
            let flags = format!("-h {host} -V {version} -q {qos} -t a");
            let mut subscriber = Client::subscribed(&format!("{flags} -C 2 -N"))?;
            Client::start(&format!("pub {flags} -s --repeat 2"))?
                .feed(&payload)?
                .exits(0, "")?;
            subscriber.exits(0, "")?;
            assert!(subscriber.output() == payload.repeat(2), "{flags}");
        }
    }
    Ok(())
}

#[test]
fn json_has_properties_and_binary_payloads() -> Result<()> {
    let (_broker, host) = started("")?;
    let mut subscriber = Client::subscribed(&format!(
        "{host} -t # -C 3 --json -D subscribe subscription-identifier 7 -D connect topic-alias-maximum 5"
    ))?;
    Client::start(&format!(
        "pub {host} -t house/door -D publish user-property k 1 -D PUBLISH user-property k -2 \
         -D publish content-type image/png -s --repeat 3 --repeat-delay 0.01"
    ))?
    .feed(b"\xff\0")?
    .exits(0, "")?;
    let mut last: Value = serde_json::from_str(subscriber.exits(0, "")?.lines().nth(2).unwrap())?;
    assert!(last["tst"].take().is_string());
    let expected = json!({
        "tst": null, "topic": "house/door", "qos": 0, "retain": 0,
        "payloadlen": 2, "payload": "/wA=", "encoding": "base64",
        "properties": {
            "content-type": "image/png",
            "subscription-identifiers": [7],
            "user-properties": [{"k": "1"}, {"k": "-2"}],
        },
    });
    assert_eq!(last, expected);
    Ok(())
}

#[test]
fn session_keeps_every_message_that_was_not_printed() -> Result<()> {
    let (_broker, host) = started("")?;
    for qos in [1, 2] {
        let subscribe = format!("sub {host} -c -i reader{qos} -q {qos} -t a");
        Client::run(&format!("{subscribe} -t b -E"))?;
        Client::run(&format!("{subscribe} -U b -E"))?;
        Client::run(&format!("pub {host} -t b -q 2 -m unsubscribed"))?;
        Client::start(&format!("pub {host} -t a -q 2 -l"))?
            .feed("\u{feff}1\r\n2\n3")?
            .exits(0, "")?;
        let full = File::options().write(true).open("/dev/full")?;
        Client::start_with(&subscribe, |command| command.stdout(full))?.exits(1, "cannot write")?;
        assert_eq!(Client::run(&format!("{subscribe} -E"))?, "");
        assert_eq!(Client::run(&format!("{subscribe} -C 1"))?, "1\n");
        assert_eq!(Client::run(&format!("{subscribe} -C 2"))?, "2\n3\n");
    }
    Ok(())
}

#[test]
fn retained_messages_are_selected_and_removed() -> Result<()> {
    let (broker, host) = started("")?;
    for topic in ["a", "b"] {
        Client::run(&format!(
            "pub -L mqtt://{}/{topic} -m -1 -r -q 1",
            broker.mqtt_addr()
        ))?;
    }
    assert_eq!(
        Client::run(&format!("sub {host} -t # -T b -v -C 1 --remove-retained"))?,
        "a -1\n"
    );
    let mut old = Client::subscribed(&format!("{host} -t # -v --retained-only"))?;
    let mut new = Client::subscribed(&format!("{host} -t # -v -R -C 1"))?;
    old.prints("b")?;
    Client::run(&format!("pub {host} -t c -n"))?;
    assert_eq!(old.exits(0, "")?, "b -1\n");
    assert_eq!(new.exits(0, "")?, "c (null)\n");
    Ok(())
}

#[test]
fn only_a_killed_client_leaves_its_will() -> Result<()> {
    let (_broker, host) = started("")?;
    let mut wills = Client::subscribed(&format!("{host} -t will -C 1"))?;
    let flags = format!("{host} -t a --will-topic will --will-payload");
    Client::subscribed(&format!("{flags} signal"))?
        .interrupt()?
        .exits(0, "")?;
    Client::subscribed(&format!("{flags} unfinished -C 1"))?
        .interrupt()?
        .exits(130, "")?;
    let mut publisher = Client::start(&format!("pub {flags} publisher -l -d"))?;
    publisher.reports("CONNACK")?;
    publisher.interrupt()?.exits(130, "interrupted")?;
    let (reader, writer) = std::io::pipe()?;
    let mut piped = Client::start_with(&format!("sub {flags} pipe -d"), |command| command.stdout(writer))?;
    piped.reports("SUBACK")?;
    drop(reader);
    piped.exits(0, "")?;
    drop(Client::subscribed(&format!("{flags} killed"))?);
    assert_eq!(wills.exits(0, "")?, "killed\n");
    Ok(())
}

#[test]
fn time_limit_and_takeover_end_a_subscriber() -> Result<()> {
    let (_broker, host) = started("")?;
    Client::start(&format!("sub {host} -t a -W 0.1"))?.exits(27, "timed out")?;
    let mut first = Client::subscribed(&format!("{host} -t a -i same"))?;
    Client::run(&format!("sub {host} -t a -i same -E"))?;
    first.exits(1, "Another client has the same id").map(drop)
}

#[test]
fn a_snapshot_prints_the_retained_and_queued_messages_and_ends() -> Result<()> {
    let (_broker, host) = started("")?;
    assert_eq!(Client::run(&format!("sub {host} -t # --snapshot"))?, "");
    Client::run(&format!("pub {host} -t state -m on -r -q 1"))?;
    assert_eq!(
        Client::run(&format!("sub {host} -t # -v --snapshot"))?,
        "state on\n"
    );
    let session = format!("sub {host} -c -i reader -x 600 -q 1 -t jobs --snapshot");
    assert_eq!(Client::run(&session)?, "");
    Client::run(&format!("pub {host} -t jobs -m x -q 1 --repeat 500"))?;
    assert_eq!(Client::run(&session)?, "x\n".repeat(500));
    assert_eq!(Client::run(&session)?, "");
    let worker = format!("sub {host} -t $share/workers/jobs --snapshot");
    Client::start(&worker)?.exits(2, "backlog").map(drop)
}

#[test]
fn a_snapshot_gives_its_marker_more_than_the_default_expiry() -> Result<()> {
    let (_broker, host) = started("[mqtt]\nmessage_expiry_default = '60s'")?;
    let mut watcher = Client::subscribed(&format!("{host} -t flotilla/markers/# -C 1 -F %E"))?;
    Client::run(&format!("sub {host} -t state --snapshot"))?;
    assert!(watcher.exits(0, "")?.trim().parse::<u32>()? > 86_400);
    Ok(())
}

/// The state is larger than all buffers, and the output is read only after the line has broken.
#[test]
fn a_snapshot_is_complete_after_a_reconnect() -> Result<()> {
    const TOPICS: usize = 30;
    let (broker, host) = started("")?;
    let files = TempDir::new()?;
    let value = files.path().join("value");
    fs::write(&value, "x".repeat(900_000))?;
    for number in 0..TOPICS {
        Client::run(&format!(
            "pub {host} -t state/{number} -r -q 1 -f {}",
            value.display()
        ))?;
    }
    let link = Link::to(broker.mqtt_addr())?;
    let (reader, writer) = std::io::pipe()?;
    let line = format!(
        "sub -h {} -c -i reader -x 600 -t state/# -v -d --snapshot",
        link.address()
    );
    let mut snapshot = Client::start_with(&line, |command| command.stdout(writer))?;
    snapshot.reports("topic=\"state/")?;
    link.cut(Cut::Refuse);
    link.heal();
    let output = std::thread::spawn(move || std::io::read_to_string(reader));
    snapshot.exits(0, "reconnected")?;
    let output = output.join().unwrap()?;
    let topics = BTreeSet::from_iter(output.lines().filter_map(|line| line.split(' ').next()));
    assert_eq!(topics.len(), TOPICS);
    Ok(())
}

#[test]
fn refusals_fail_with_their_cause() -> Result<()> {
    let files = TempDir::new()?;
    let folder = files.path().display();
    passwd(&files.path().join("users"), "anna", "correct-horse", &[])?;
    fs::write(
        files.path().join("rules"),
        "allow all a\nallow subscribe readable\n",
    )?;
    fs::write(files.path().join("password"), "\u{feff}correct-horse\r\n")?;
    fs::write(files.path().join("large"), vec![0; 17 << 20])?;
    let (_broker, host) = started(&format!(
        "[auth]\npassword_file = '{folder}/users'\n[access]\nrules = '{folder}/rules'"
    ))?;
    let mut allowed = Client::start_with(&format!("pub {host} -u anna -t a -n -q 1 -d"), |command| {
        command.env("FLOTILLA_MQTT_PASSWORD", "correct-horse")
    })?;
    allowed.exits(0, "PUBACK")?;
    assert!(!allowed.errors().contains("horse"));
    let login = format!("-u anna --password-file {folder}/password");
    for (line, code, error) in [
        (
            format!("pub {login} -t b -n -q 1"),
            5,
            "message 1 to \"b\": not authorized",
        ),
        (format!("pub {login} -t b -n -q 2 --repeat 3"), 5, "0 of 3"),
        (format!("sub {login} -t a -t b"), 5, "subscription to \"b\""),
        (format!("sub {login} -t a --snapshot"), 5, "--marker"),
        (
            format!("sub {login} -t a --snapshot --marker readable"),
            5,
            "the marker of --snapshot",
        ),
        (format!("pub {login} -t a -f {folder}/large"), 1, "the limit is"),
        (
            format!("pub {login} -t a -f {folder}/large -V 311"),
            1,
            "may be lost",
        ),
        (
            format!("pub {login} -t a -f {folder}/large -V 311 -q 1"),
            1,
            "5 times",
        ),
        ("sub -t a".to_owned(), 5, "Log in with -u"),
        ("sub -t a -u anna -P wrong".to_owned(), 5, "Check the user name"),
    ] {
        Client::start(&format!("{line} {host}"))?.exits(code, error)?;
    }
    Ok(())
}

#[test]
fn wrong_ports_and_flags_are_explained() -> Result<()> {
    let broker = broker()?;
    let plain = broker.mqtt_addr();
    for (address, flags, code, error) in [
        (broker.mqtts_addr(), "", 1, "--cafile"),
        (broker.ws_addr(), "", 1, "--ws"),
        (broker.admin_addr(), "/other --ws", 1, "HTTP 404"),
        (broker.wss_addr(), " --ws", 1, "wss://"),
        (broker.admin_addr(), "", 1, "speaks HTTP"),
        (plain, " --insecure", 1, "not use TLS"),
        (plain, " --ws", 1, "without WebSocket"),
        (plain, " -V 311 -x 5", 2, "needs MQTT 5.0"),
        (plain, " -t a/#", 2, "wildcards"),
        (plain, " -D will content-type x", 2, "--will-topic"),
        (plain, " -c", 2, "--id"),
        (plain, " -D publish type x", 2, "expected content-type"),
        (plain, " -D publish user-property x", 2, "a name and a value"),
        (plain, " -D publish topic-alias 0", 2, "from 1 to 65535"),
        (plain, " --cafile missing.pem", 2, "missing.pem"),
        (plain, &format!(",mqtts://{plain}"), 2, "all or none"),
    ] {
        Client::start(&format!("pub -t a -n -h {address}{flags}"))?.exits(code, error)?;
    }
    Ok(())
}

/// Writes a self-signed `NAME.pem` that is marked as an authority, as `openssl req -x509` does.
/// Returns the configuration of a listener with it.
fn self_signed_listener(files: &TempDir, name: &str, host: &str, last_year: i32) -> Result<String> {
    let mut parameters = rcgen::CertificateParams::new([host.to_owned()])?;
    parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    parameters.not_after = rcgen::date_time_ymd(last_year, 1, 1);
    let key = rcgen::KeyPair::generate()?;
    let path = files.path().join(name).display().to_string();
    fs::write(format!("{path}.pem"), parameters.self_signed(&key)?.pem())?;
    fs::write(format!("{path}.key"), key.serialize_pem())?;
    Ok(format!(
        "[[listeners]]\nname = '{name}'\nprotocol = 'tls'\nbind = '127.0.0.1:0'\n\
         cert = '{path}.pem'\nkey = '{path}.key'\n"
    ))
}

#[test]
fn certificates_are_verified() -> Result<()> {
    let files = TempDir::new()?;
    write_client_certificate(files.path(), "anna")?;
    let config = [
        self_signed_listener(&files, "other", "other.example", 3000)?,
        self_signed_listener(&files, "old", "127.0.0.1", 2001)?,
        self_signed_listener(&files, "mutual", "127.0.0.1", 3000)?,
        format!("client_ca = '{}/clients.ca.pem'", files.path().display()),
    ];
    let broker = Broker::start(BrokerOptions {
        config: Some(config.concat()),
        tls: true,
        ..BrokerOptions::default()
    })?;
    let system = files.path().join("system.pem");
    fs::copy(&broker.certificate().unwrap().chain_path, &system)?;
    for (listener, flags, code, error) in [
        ("mqtts", "--tls", 0, ""),
        ("mqtts", "--capath .", 0, ""),
        ("mqtts", "--cafile other.pem", 1, "not signed by a trusted"),
        ("other", "--tls", 1, "not signed by a trusted"),
        ("other", "--cafile other.pem", 1, "other.example"),
        ("other", "--cafile other.pem --insecure", 0, ""),
        ("other", "--cafile mutual.pem --insecure", 1, "not signed"),
        ("old", "--cafile old.pem", 1, "has expired"),
        ("old", "--insecure", 0, ""),
        ("mutual", "--cafile mutual.pem", 1, "--cert"),
        (
            "mutual",
            "--insecure --cert other.pem --key other.key",
            1,
            "--cert",
        ),
        (
            "mutual",
            "--insecure --cert client.pem --key old.key",
            2,
            "old.key",
        ),
        (
            "mutual",
            "--cafile mutual.pem --cert client.pem --key client.key",
            0,
            "",
        ),
    ] {
        let line = format!("pub -t a -n -h {} {flags}", broker.address(listener));
        Client::start_with(&line, |command| {
            command.current_dir(&files).env("SSL_CERT_FILE", &system)
        })?
        .exits(code, error)?;
    }
    Ok(())
}

#[test]
fn subscriber_is_told_that_anonymous_access_has_ended() -> Result<()> {
    let (broker, host) = started("")?;
    let mut subscriber = Client::subscribed(&format!("{host} -t a"))?;
    harness::ctl(broker.admin_addr(), "users add anna", "correct-horse")?;
    subscriber.exits(5, "anonymous access has ended")?;
    assert!(!subscriber.errors().contains("access rules"));
    let refusals = harness::ctl(broker.admin_addr(), "refusals", "")?;
    assert!(refusals.contains("anonymous access has ended"), "{refusals}");
    Ok(())
}
