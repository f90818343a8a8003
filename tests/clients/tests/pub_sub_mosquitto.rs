//! `flotilla pub` and `flotilla sub` with a mosquitto broker, compared with its own clients.

use std::process::Command;

use anyhow::Result;
use harness::{Daemon, LIMIT, free_address};
use tempfile::TempDir;

use crate::support::{TerminalClient as Client, mosquitto, output_within};

#[tokio::test]
#[cfg_attr(
    any(missing = "mosquitto", missing = "mosquitto_pub"),
    ignore = "needs mosquitto"
)]
async fn same_flags_give_the_same_output_as_mosquitto_sub() -> Result<()> {
    let files = TempDir::new()?;
    let address = free_address()?;
    let (ip, port) = (address.ip(), address.port());
    let config = files.path().join("mosquitto.conf");
    std::fs::write(
        &config,
        format!("listener {port} {ip}\nallow_anonymous true\nmax_inflight_messages 3\n"),
    )?;
    let daemon = Daemon::start(
        Command::new("mosquitto").arg("-c").arg(config),
        &files.path().join("log"),
    )?;
    daemon.logged(" running", 1).await?;
    let host = format!("-h {ip} -p {port}");
    Client::run(&format!("pub {host} -t b -m old -r -q 1 -V 31"))?;
    Client::run(&format!(
        "pub {host} -t a -m grün -r -q 2 --repeat 10 -D publish content-type text/plain \
         -D publish response-topic r -D publish correlation-data 7 -D publish payload-format-indicator 1 \
         -D publish user-property k v -D publish user-property k w"
    ))?;
    for flags in [
        "-t a -t b -C 2 -v -V 31 -q 1",
        "-t # -T a -C 1 -N -V mqttv311 -q 2",
        "-t a -C 1 -V 5 -q 2 -F %t\\t%p|%x|%X|%l|%q|%r|%m|%C|%R|%D|%F|%P|%%",
        "-t a -W 1",
    ] {
        let flags = format!("{host} {flags}");
        let mut ours = Client::start(&format!("sub {flags}"))?;
        let theirs = output_within(mosquitto("mosquitto_sub").args(flags.split(' ')), LIMIT)?;
        let output = ours.exits(theirs.status.code().unwrap(), "")?;
        assert!(!output.is_empty());
        assert_eq!(output, String::from_utf8(theirs.stdout)?, "{flags}");
    }
    Ok(())
}
