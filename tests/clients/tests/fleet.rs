//! Routine work on a cluster behind HAProxy strands no device, whichever library it uses.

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
    let mut fleet = Fleet::start(&libraries, DEFAULTS).await?;
    fleet.restart_drain_and_kill().await
}

/// The part `libraries` of the full suite.
mod libraries {
    use anyhow::{bail, ensure};

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    #[cfg_attr(
        any(missing = "haproxy", missing = "java-clients", missing = "paho-go"),
        ignore = "needs haproxy, java-clients and paho-go"
    )]
    async fn java_and_go_devices_return_with_all_messages() -> Result<()> {
        let libraries = [Library::PahoJava, Library::HiveMq, Library::PahoGo];
        let mut fleet = Fleet::start(&libraries, DEFAULTS).await?;
        fleet.restart_drain_and_kill().await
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
            let mut fleet = Fleet::start(&[Library::MqttJs], broken).await?;
            if let Err(error) = fleet.restart_drain_and_kill().await {
                let report = error.to_string();
                println!("{report}");
                ensure!(
                    report.starts_with("devices lack messages") && report.contains("Connection refused: "),
                    "the run failed for another reason: {error:#}"
                );
                return Ok(());
            }
        }
        bail!("no device was stranded")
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
