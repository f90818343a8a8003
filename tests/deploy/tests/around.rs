//! Deployment files other than the chart (image, compose, systemd, nginx), checked by their own
//! tools. nginx also runs with real clients.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Broker, BrokerOptions, Certificate, free_address, known_behind, program, wait_for};

use crate::support::{read, run, run_with, tool};

const LIMIT: Duration = Duration::from_secs(20);
/// Listener of the broker behind nginx, for both nginx configurations.
const LISTENER: &str = "[[listeners]]\nname = \"mqtt\"\nbind = \"127.0.0.1:0\"\nproxy_protocol = \"required\"\nallow_anonymous = true\n";

#[test]
#[cfg_attr(missing = "hadolint", ignore = "needs hadolint")]
fn hadolint_accepts_the_dockerfiles() -> Result<()> {
    let hadolint = tool("hadolint");
    let said = run(&hadolint, ["deploy/Dockerfile", "deploy/Dockerfile.binary"])?;
    ensure!(said.success, "{}{}", said.out, said.err);
    Ok(())
}

#[test]
#[cfg_attr(missing = "actionlint", ignore = "needs actionlint")]
fn actionlint_accepts_the_workflows() -> Result<()> {
    let workflows = ["ci", "full", "release"].map(|name| format!(".github/workflows/{name}.yml"));
    let said = run(&tool("actionlint"), workflows)?;
    ensure!(said.success, "{}{}", said.out, said.err);
    Ok(())
}

#[test]
#[cfg_attr(missing = "openapi-spec-validator", ignore = "needs openapi-spec-validator")]
fn the_description_of_the_api_is_valid_openapi() -> Result<()> {
    let validator = tool("openapi-spec-validator");
    let broker = harness::Broker::start(harness::BrokerOptions::default())?;
    let document = broker.admin_get("/api/v1/openapi.json")?;
    let files = tempfile::tempdir()?;
    let (right, wrong) = (files.path().join("right.json"), files.path().join("wrong.json"));
    std::fs::write(&right, &document)?;
    let said = run(&validator, [&right])?;
    ensure!(said.success, "{}{}", said.out, said.err);
    std::fs::write(&wrong, document.replace("\"operationId\"", "\"operation\""))?;
    let said = run(&validator, [&wrong])?;
    ensure!(
        !said.success,
        "the validator accepted an operation with an unknown key"
    );
    Ok(())
}

#[test]
fn the_images_run_without_root_and_contain_only_the_binary() -> Result<()> {
    for file in ["deploy/Dockerfile", "deploy/Dockerfile.binary"] {
        let text = read(file)?;
        let (_, image) = text
            .split_once("FROM scratch\n")
            .with_context(|| file.to_owned())?;
        for line in [
            "USER 65532:65532\n",
            "ENTRYPOINT [\"/usr/bin/flotilla\"]\n",
            "CMD [\"start\"]\n",
            "CMD [\"/usr/bin/flotilla\", \"health\"]\n",
            "VOLUME /var/lib/flotilla\n",
        ] {
            ensure!(image.contains(line), "{file} lacks {line}");
        }
        ensure!(
            !image.contains("RUN "),
            "{file} has a RUN instruction in an image without a shell"
        );
    }
    Ok(())
}

#[test]
#[cfg_attr(missing = "docker-compose", ignore = "needs docker-compose")]
fn compose_accepts_its_file() -> Result<()> {
    let said = run(
        &tool("docker-compose"),
        ["--file", "deploy/compose/docker-compose.yml", "config", "--quiet"],
    )?;
    ensure!(said.success, "{}{}", said.out, said.err);
    Ok(())
}

#[test]
fn the_broker_accepts_its_environment_in_the_compose_file() -> Result<()> {
    let text = read("deploy/compose/docker-compose.yml")?;
    let shared = text
        .lines()
        .map(str::trim)
        .filter_map(|line| line.split_once(": "));
    let shared = shared.filter(|(key, _)| key.starts_with("FLOTILLA__"));
    let environment: Vec<(&str, &str)> = shared
        .map(|(key, value)| (key, value.trim_matches('"')))
        .collect();
    ensure!(environment.len() > 10, "{environment:?}");
    // The user's environment may or may not have a token.
    for token in ["", "0123456789abcdef0123456789abcdef"] {
        let filled = environment.iter().map(|(key, value)| match *value {
            "${FLOTILLA_TOKEN:-}" => (*key, token),
            value => (*key, value),
        });
        let environment: Vec<(&str, &str)> = filled.chain([("FLOTILLA_NO_CONFIG", "1")]).collect();
        let said = run_with(&program()?, ["check-config"], &environment)?;
        ensure!(said.success, "{}", said.err);
    }
    for node in 1..=3 {
        let port = format!("\"127.0.0.1:910{node}:9100\"");
        ensure!(text.contains(&port), "node {node} has no {port}");
    }
    Ok(())
}

#[test]
#[cfg_attr(missing = "systemd-analyze", ignore = "needs systemd-analyze")]
fn systemd_accepts_the_unit_and_rates_it_as_hardened() -> Result<()> {
    let analyze = tool("systemd-analyze");
    let files = tempfile::tempdir()?;
    let unit = files.path().join("flotilla.service");
    let text = read("deploy/systemd/flotilla.service")?;
    std::fs::write(
        &unit,
        text.replace("/usr/bin/flotilla", &program()?.display().to_string()),
    )?;
    let unit = unit.display().to_string();
    let said = run(&analyze, ["verify", &unit])?;
    ensure!(said.success && said.err.is_empty(), "{}{}", said.out, said.err);
    // The score ranges from 0 (fully sandboxed) to 10 (unrestricted). The threshold is given in
    // tenths.
    let said = run(&analyze, ["security", "--offline=true", "--threshold=20", &unit])?;
    ensure!(said.success, "{}{}", said.out, said.err);
    Ok(())
}

/// Values of all lines of the unit with this key.
fn settings<'a>(unit: &'a str, key: &str) -> Vec<&'a str> {
    let pairs = unit.lines().filter_map(|line| line.split_once('='));
    pairs
        .filter(|(name, _)| *name == key)
        .map(|(_, value)| value)
        .collect()
}

#[test]
fn an_invalid_configuration_ends_the_service_without_restarts() -> Result<()> {
    let unit = read("deploy/systemd/flotilla.service")?;
    ensure!(
        settings(&unit, "ExecStartPre").is_empty(),
        "RestartPreventExitStatus does not apply to ExecStartPre"
    );
    let files = tempfile::tempdir()?;
    std::fs::write(
        files.path().join("flotilla.toml"),
        "[limits]\nfirst = 1\nsecond = 2\n",
    )?;
    let start = settings(&unit, "ExecStart").concat();
    let start = start.replace("/etc/flotilla", &files.path().display().to_string());
    let ended = Command::new(program()?)
        .args(start.split(' ').skip(1))
        .current_dir(files.path())
        .output()?;
    let said = String::from_utf8_lossy(&ended.stderr);
    ensure!(
        said.contains("limits.first") && said.contains("limits.second"),
        "{said}"
    );
    let code = ended.status.code().context("an exit code")?.to_string();
    ensure!(
        settings(&unit, "RestartPreventExitStatus").contains(&code.as_str()),
        "systemd restarts the service after exit code {code}"
    );
    Ok(())
}

#[test]
fn the_service_may_listen_on_port_443() -> Result<()> {
    let unit = read("deploy/systemd/flotilla.service")?;
    for key in ["CapabilityBoundingSet", "AmbientCapabilities"] {
        let found = settings(&unit, key);
        ensure!(found == ["CAP_NET_BIND_SERVICE"], "{key}: {found:?}");
    }
    ensure!(
        settings(&unit, "PrivateUsers").is_empty(),
        "capabilities in a user namespace do not apply to the ports of the machine"
    );
    Ok(())
}

#[test]
fn the_broker_accepts_the_configuration_for_systemd() -> Result<()> {
    let files = tempfile::tempdir()?;
    let folder = files.path().display().to_string();
    let text = read("deploy/systemd/flotilla.toml")?.replace("/etc/flotilla", &folder);
    std::fs::write(files.path().join("token"), "0123456789abcdef".repeat(4))?;
    let certs = format!("--dir={folder}/certs");
    let said = run(&program()?, ["certs", "create", &certs, "--node=node-1"])?;
    ensure!(said.success, "{}", said.err);
    let file = files.path().join("flotilla.toml");
    std::fs::write(&file, &text)?;
    let said = run(
        &program()?,
        ["check-config", "--config", &file.display().to_string()],
    )?;
    ensure!(said.success, "{}", said.err);
    Ok(())
}

/// A running nginx, which ends with this value.
pub(crate) struct Nginx(pub(crate) Child);

impl Drop for Nginx {
    fn drop(&mut self) {
        // SIGTERM also ends the worker processes, which SIGKILL would leave behind.
        Command::new("kill")
            .args(["-TERM", &self.0.id().to_string()])
            .status()
            .ok();
        self.0.wait().ok();
    }
}

/// Starts nginx with a shipped configuration, changed to this test's node, ports and certificate.
fn nginx(name: &str, node: SocketAddr, front: SocketAddr, pair: &Certificate, files: &Path) -> Result<Nginx> {
    // The shipped files load the stream module through Debian's folder of links.
    let (nginx, stream) = (tool("nginx"), tool("nginx-stream"));
    let log = files.join("nginx.log");
    let own = format!(
        "daemon off; pid {}; error_log {}; load_module {};",
        files.join("nginx.pid").display(),
        log.display(),
        stream.display()
    );
    let text = read(&format!("deploy/nginx/{name}"))?
        .replace("include /etc/nginx/modules-enabled/*.conf;", &own)
        .replace("worker_processes auto;", "worker_processes 1;")
        .replace("worker_rlimit_nofile 200000;", "")
        .replace("worker_connections 65536;", "worker_connections 256;")
        .replace("listen 8883", &format!("listen {front}"))
        .replace("node-1:8883", &node.to_string())
        .replace("node-1:1883", &node.to_string())
        .replace(
            "/etc/nginx/server.cert.pem",
            &pair.chain_path.display().to_string(),
        )
        .replace("/etc/nginx/server.key.pem", &pair.key_path.display().to_string())
        .replace(
            "/etc/nginx/clients.ca.pem",
            &pair.chain_path.display().to_string(),
        )
        // The test's clients have no certificate.
        .replace("ssl_verify_client on;", "ssl_verify_client off;");
    let is_here = |line: &&str| !line.contains("server node-");
    let text = text.lines().filter(is_here).collect::<Vec<_>>().join("\n") + "\n";
    let file = files.join("nginx.conf");
    std::fs::write(&file, text)?;
    let path = file.display().to_string();
    let said = run(&nginx, ["-t", "-c", &path])?;
    ensure!(
        said.success && !said.err.contains("[warn]"),
        "{name}: {}",
        said.err
    );
    let child = Command::new(nginx)
        .args(["-c", &path])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    Ok(Nginx(child))
}

#[tokio::test]
#[cfg_attr(missing = "nginx-stream", ignore = "needs nginx-stream")]
async fn the_broker_sees_the_clients_address_behind_nginx() -> Result<()> {
    let broker = Broker::start(BrokerOptions {
        config: Some(LISTENER.to_owned()),
        env: vec![("FLOTILLA__LOG__LEVEL".into(), "info,broker=debug".into())],
        ..BrokerOptions::default()
    })?;
    let files = tempfile::tempdir()?;
    let pair = Certificate::create(files.path())?;
    let front = free_address()?;
    // The broker's side of `passthrough.conf` is the same, whatever follows the PROXY header.
    let _nginx = nginx("passthrough.conf", broker.mqtt_addr(), front, &pair, files.path())?;
    known_behind(front, &broker).await
}

#[tokio::test]
#[cfg_attr(
    any(missing = "mosquitto_pub", missing = "nginx-stream"),
    ignore = "needs mosquitto_pub and nginx-stream"
)]
async fn nginx_terminates_tls_and_forwards_messages() -> Result<()> {
    let broker = Broker::with_config(LISTENER)?;
    let files = tempfile::tempdir()?;
    let pair = Certificate::create(files.path())?;
    let front = free_address()?;
    let _nginx = nginx("terminating.conf", broker.mqtt_addr(), front, &pair, files.path())?;
    let publish = tool("mosquitto_pub");
    let port = front.port().to_string();
    let ca = pair.chain_path.display().to_string();
    let sent = async || {
        let arguments = [
            "-h",
            "localhost",
            "-p",
            &port,
            "--cafile",
            &ca,
            "-V",
            "5",
            "-q",
            "1",
            "-t",
            "t",
            "-m",
            "x",
        ];
        run(&publish, arguments).is_ok_and(|said| said.success)
    };
    wait_for(sent, LIMIT).await?;
    // The broker counts messages after it has acknowledged them.
    let counted = async || {
        broker
            .admin_get("/metrics")
            .is_ok_and(|page| !page.contains("flotilla_messages_received_total{qos=\"1\"} 0"))
    };
    wait_for(counted, LIMIT).await
}
