//! Routine work and passing faults strand no device and lose no message, whichever library it uses.

use anyhow::Result;

use crate::support::{Fleet, Library};

/// The harness shortens this wait unless the configuration mentions it.
const DEFAULTS: &str = "# load_balancer_wait has its default.\n";

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[cfg_attr(
    any(
        missing = "haproxy",
        missing = "mqttjs",
        missing = "mosquitto_pub",
        missing = "mosquitto-recent",
        missing = "paho"
    ),
    ignore = "needs haproxy, mqttjs, mosquitto_pub, mosquitto-recent and paho"
)]
async fn javascript_c_and_python_devices_return_with_all_messages() -> Result<()> {
    let libraries = [Library::MqttJs, Library::Mosquitto, Library::PahoPython];
    let mut fleet = Fleet::start(&libraries, 3, DEFAULTS).await?;
    fleet.restart_drain_and_kill().await
}

/// The part `libraries` of the full suite.
mod libraries {
    use std::time::Duration;

    use anyhow::{Context, bail, ensure};
    use harness::{Broker, Client, ConnectOptions, Daemon, Message};

    use super::*;
    use crate::support::Version;

    const ALL: [Library; 6] = [
        Library::MqttJs,
        Library::Mosquitto,
        Library::PahoPython,
        Library::PahoJava,
        Library::PahoGo,
        Library::HiveMq,
    ];

    /// The libraries that cannot read a control character in a topic.
    const STRICT: [Library; 2] = [Library::Mosquitto, Library::PahoJava];

    /// Makes passing faults give error codes.
    const FAULT_CODES: &str = "[mqtt]\nfault_codes_for = ['*']\n";

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    #[cfg_attr(
        any(
            missing = "haproxy",
            missing = "mqttjs",
            missing = "mosquitto_pub",
            missing = "mosquitto-recent",
            missing = "paho",
            missing = "java-clients",
            missing = "paho-go"
        ),
        ignore = "needs haproxy, mqttjs, mosquitto_pub, mosquitto-recent, paho, java-clients and paho-go"
    )]
    async fn a_rolling_restart_a_drain_and_a_kill_lose_no_message() -> Result<()> {
        Fleet::start(&ALL, 3, DEFAULTS)
            .await?
            .restart_drain_and_kill()
            .await
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    #[cfg_attr(
        any(missing = "haproxy", missing = "mqttjs"),
        ignore = "needs haproxy and mqttjs"
    )]
    async fn refusing_with_connack_before_the_balancer_notices_is_caught() -> Result<()> {
        let broken = "[mqtt]\nrefuse_with_connack = true\n[drain]\nload_balancer_wait = '0s'\n";
        // On a slow machine, the health checks may win every race of one run against the devices.
        for _ in 0..3 {
            let mut fleet = Fleet::start(&[Library::MqttJs], 3, broken).await?;
            let result = fleet.restart_drain_and_kill().await;
            if result.is_err() {
                return expect_caught(result, &["Connection refused: "]);
            }
        }
        bail!("no device was stranded")
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    #[cfg_attr(
        any(
            missing = "haproxy",
            missing = "mqttjs",
            missing = "mosquitto_pub",
            missing = "mosquitto-recent",
            missing = "paho",
            missing = "java-clients",
            missing = "paho-go"
        ),
        ignore = "needs haproxy, mqttjs, mosquitto_pub, mosquitto-recent, paho, java-clients and paho-go"
    )]
    async fn stalled_disks_lose_no_message() -> Result<()> {
        Fleet::start(&ALL, 3, DEFAULTS).await?.stall_disks().await
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    #[cfg_attr(
        any(
            missing = "haproxy",
            missing = "mqttjs",
            missing = "mosquitto_pub",
            missing = "mosquitto-recent",
            missing = "paho",
            missing = "java-clients",
            missing = "paho-go"
        ),
        ignore = "needs haproxy, mqttjs, mosquitto_pub, mosquitto-recent, paho, java-clients and paho-go"
    )]
    async fn two_of_five_nodes_away_lose_no_message_and_leave_no_device_deaf() -> Result<()> {
        Fleet::start(&ALL, 5, DEFAULTS).await?.lose_two_nodes().await
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    #[cfg_attr(
        any(missing = "haproxy", missing = "java-clients"),
        ignore = "needs haproxy and java-clients"
    )]
    async fn topic_aliases_for_persistent_sessions_are_caught() -> Result<()> {
        let broken = format!("{DEFAULTS}[limits]\ntopic_alias_maximum = 32\n");
        let mut fleet = Fleet::start(&[Library::PahoJava], 3, &broken).await?;
        expect_caught(
            fleet.restart_drain_and_kill().await,
            &["has lost the accepted messages"],
        )
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    #[cfg_attr(missing = "java-clients", ignore = "needs java-clients")]
    async fn paho_for_java_gets_its_queue_while_it_awaits_a_suback_in_connect_complete() -> Result<()> {
        let broker = Broker::with_config("")?;
        let address = broker.mqtt_addr();
        let files = tempfile::tempdir()?;
        let library = Library::PahoJavaBlocking;
        library.build(files.path())?;
        for version in Version::ALL {
            let name = format!("back-end-{}", version.name());
            let mut session = Client::connect(address, ConnectOptions::v5(&name).persistent()).await?;
            session.subscribe(&format!("{name}/+"), 1).await?;
            session.disconnect().await?;
            let order = |number| Message::new(&format!("{name}/shop"), format!("order {number}")).qos(1);
            let mut shop = Client::connect(address, ConnectOptions::v5("shop")).await?;
            shop.publish_pipelined((1..=60).map(order)).await?;

            let mut command = library.command(files.path(), address.port(), version, &name);
            let back_end = Daemon::start(command.arg(&name), &files.path().join("back-end.log"))?;
            for number in 1..=60 {
                back_end.logged(&format!(" received order {number}\n"), 1).await?;
            }
        }
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    #[cfg_attr(
        any(
            missing = "haproxy",
            missing = "mosquitto_pub",
            missing = "mosquitto-recent",
            missing = "java-clients"
        ),
        ignore = "needs haproxy, mosquitto_pub, mosquitto-recent and java-clients"
    )]
    async fn a_control_character_stops_no_strict_library() -> Result<()> {
        let mut fleet = Fleet::start(&STRICT, 1, DEFAULTS).await?;
        let codes = fleet.publish_to_all("meter\r").await?;
        ensure!(codes.iter().all(|code| !code.is_error()), "{codes:?}");
        fleet.expect_all_messages("the message").await
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    #[cfg_attr(
        any(
            missing = "haproxy",
            missing = "mosquitto_pub",
            missing = "mosquitto-recent",
            missing = "java-clients"
        ),
        ignore = "needs haproxy, mosquitto_pub, mosquitto-recent and java-clients"
    )]
    async fn a_stored_control_character_stops_strict_libraries_until_it_is_refused() -> Result<()> {
        let config = "[mqtt]\ncontrol_characters = 'allow'\n";
        let mut fleet = Fleet::start(&STRICT, 1, config).await?;
        fleet.publish_to_all("meter\r").await?;
        let stopped = fleet
            .expect_all_messages_within("the message", Duration::from_secs(20))
            .await;
        expect_caught(
            stopped,
            &[
                "no new message of early-Mosquitto",
                "no new message of early-PahoJava",
            ],
        )?;
        fleet.reconfigure("'allow'", "'refuse'")?;
        // The reading thread of Paho for Java has died. Only its keep alive notices that, within
        // minutes.
        fleet
            .expect_all_messages_within("the reload", Duration::from_secs(300))
            .await
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    #[cfg_attr(any(missing = "haproxy", missing = "paho"), ignore = "needs haproxy and paho")]
    async fn error_codes_for_stalled_disks_are_caught() -> Result<()> {
        let mut fleet = Fleet::start(&[Library::PahoPython], 3, FAULT_CODES).await?;
        expect_caught(fleet.stall_disks().await, &["has lost the accepted messages"])
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    #[cfg_attr(any(missing = "haproxy", missing = "paho"), ignore = "needs haproxy and paho")]
    async fn error_codes_for_shards_without_a_majority_are_caught() -> Result<()> {
        let mut fleet = Fleet::start(&[Library::PahoPython], 5, FAULT_CODES).await?;
        expect_caught(fleet.lose_two_nodes().await, &["has lost the accepted messages"])
    }

    /// Succeeds if devices lacked messages, and the report contains these texts.
    fn expect_caught(result: Result<()>, texts: &[&str]) -> Result<()> {
        let error = result.err().context("no device lacked a message")?;
        let report = error.to_string();
        println!("{report}");
        ensure!(
            report.starts_with("devices lack messages") && texts.iter().all(|text| report.contains(text)),
            "the run failed for another reason: {error:#}"
        );
        Ok(())
    }

    #[test]
    #[cfg_attr(
        any(
            missing = "paho-go",
            missing = "paho",
            missing = "mypy",
            missing = "ruff",
            missing = "mqttjs",
            missing = "tsc"
        ),
        ignore = "needs paho-go, paho, mypy, ruff, mqttjs and tsc"
    )]
    fn the_device_programs_pass_their_linters() -> Result<()> {
        crate::support::lint_device_programs()
    }
}
