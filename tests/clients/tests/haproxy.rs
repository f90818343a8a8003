//! HAProxy in front of the broker: the configurations in `deploy` are valid, and the broker sees
//! the clients' own addresses and identities.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{
    Broker, BrokerOptions, Cluster, ClusterOptions, free_address, known_behind, program, wait_for,
};

use crate::support::output_within;

const LIMIT: Duration = Duration::from_secs(20);

fn deploy(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../deploy")
        .join(name)
}

/// Checks that HAProxy accepts a configuration without a warning.
fn check(text: &str, directory: &Path) -> Result<()> {
    let file = directory.join("haproxy.cfg");
    std::fs::write(&file, text)?;
    let output = output_within(Command::new("haproxy").arg("-c").arg("-f").arg(&file), LIMIT)?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success() && !said.contains("WARN"),
        "{said}\n{text}"
    );
    Ok(())
}

#[test]
#[cfg_attr(missing = "haproxy", ignore = "needs haproxy")]
fn the_configurations_in_deploy_are_valid() -> Result<()> {
    let files = tempfile::tempdir()?;
    // The test with a cluster checks and runs those in `haproxy`.
    for name in ["local/haproxy.cfg", "compose/haproxy.cfg"] {
        let text = std::fs::read_to_string(deploy(name)).with_context(|| name.to_owned())?;
        // HAProxy warns about host names that this machine cannot resolve.
        let text = (1..=3).fold(text, |text, node| {
            text.replace(&format!(" node-{node}:"), " 127.0.0.1:")
        });
        check(&text, files.path()).with_context(|| name.to_owned())?;
    }
    Ok(())
}

/// A running HAProxy, which ends with this value.
struct Proxy(Child);

impl Proxy {
    fn start(text: &str, directory: &Path) -> Result<Self> {
        check(text, directory)?;
        let child = Command::new("haproxy")
            .arg("-db")
            .arg("-f")
            .arg(directory.join("haproxy.cfg"))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        Ok(Self(child))
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

#[tokio::test]
#[cfg_attr(missing = "haproxy", ignore = "needs haproxy")]
async fn the_broker_sees_the_clients_address_behind_haproxy() -> Result<()> {
    let listener = "[[listeners]]\nname = \"mqtt\"\nbind = \"127.0.0.1:0\"\nproxy_protocol = \"required\"\n\
                    allow_anonymous = true\n";
    let broker = Broker::start(BrokerOptions {
        config: Some(listener.to_owned()),
        env: vec![("FLOTILLA__LOG__LEVEL".into(), "info,broker=debug".into())],
        ..BrokerOptions::default()
    })?;
    let files = tempfile::tempdir()?;
    let front = free_address()?;
    // The addresses are those of this test. Everything else is as in `deploy/local`.
    let text = std::fs::read_to_string(deploy("local/haproxy.cfg"))?
        .replace("bind 127.0.0.1:1883", &format!("bind {front}"))
        .replace("bind 127.0.0.1:8083", &format!("bind {}", free_address()?))
        .replace("bind 127.0.0.1:8404", &format!("bind {}", free_address()?))
        .replace(
            "127.0.0.1:11881 check port 9101",
            &format!("{} check port {}", broker.mqtt_addr(), broker.admin_addr().port()),
        );
    let is_there = |line: &&str| !line.contains("server node-2") && !line.contains("server node-3");
    let text = text.lines().filter(is_there).collect::<Vec<_>>().join("\n") + "\n";
    let _proxy = Proxy::start(&text, files.path())?;

    // HAProxy needs a moment to listen and to find the node ready.
    known_behind(front, &broker).await?;
    ensure!(
        !broker.log().contains("the PROXY protocol header"),
        "health checks must not be logged: {}",
        broker.log()
    );
    Ok(())
}

/// The configurations in `deploy/haproxy`, each with the port and the keys of the nodes' listener.
const SET_UPS: [(&str, u16, &str); 3] = [
    (
        "passthrough",
        18_883,
        "protocol = 'tls'\nclient_certificate = 'optional'",
    ),
    ("terminating", 18_884, "protocol = 'tcp'"),
    (
        "reencrypting",
        18_885,
        "protocol = 'tls'\nclient_certificate = 'proxy'",
    ),
];

/// Starts three nodes with a listener for each set-up, and creates certificates in `certs`.
fn cluster_behind_proxies(certs: &Path) -> Result<Cluster> {
    let mut create = Command::new(program()?);
    create.args([
        "certs",
        "create",
        "--host",
        "mqtt.example",
        "127.0.0.1",
        "--client",
        "device-7",
        "haproxy",
    ]);
    let created = output_within(create.arg("--dir").arg(certs), LIMIT)?;
    ensure!(created.status.success(), "{created:?}");
    for name in ["server", "clients/haproxy"] {
        let [chain, key] =
            ["pem", "key"].map(|kind| std::fs::read_to_string(certs.join(name).with_extension(kind)));
        std::fs::write(certs.join(name).with_extension("both"), chain? + &key?)?;
    }
    std::fs::write(certs.join("rules"), "allow all devices/${user}/#\n")?;
    let mut cluster = Cluster::prepare(ClusterOptions::default())?;
    for node in cluster.all() {
        let path = cluster.files().join(cluster.name(node)).join("flotilla.toml");
        let mut config = std::fs::read_to_string(&path)? + "[access]\nrules = 'CERTS/rules'\n";
        for (name, port, keys) in SET_UPS {
            let ip = cluster.mqtt_addr(node).ip();
            config += &format!(
                "[[listeners]]\nname = '{name}'\nbind = '{ip}:{port}'\nproxy_protocol = 'required'\n\
                 allow_anonymous = false\n{keys}\n"
            );
            if keys.contains("tls") {
                config += "cert = 'CERTS/server.pem'\nkey = 'CERTS/server.key'\nclient_ca = 'CERTS/ca.pem'\n";
            }
        }
        std::fs::write(&path, config.replace("CERTS", &certs.display().to_string()))?;
    }
    cluster.launch_all(3 * LIMIT)?;
    Ok(cluster)
}

/// A configuration of `deploy/haproxy`, with the addresses and files of this test.
fn adapted(name: &str, front: SocketAddr, cluster: &Cluster, port: u16, certs: &Path) -> Result<String> {
    let path = |name: &str| certs.join(name).display().to_string();
    let mut text = std::fs::read_to_string(deploy(&format!("haproxy/{name}.cfg")))?
        .replace("maxconn 100000", "maxconn 100")
        .replace("bind :8883", &format!("bind {front}"))
        .replace("/etc/haproxy/server.pem", &path("server.both"))
        .replace("/etc/haproxy/haproxy.pem", &path("clients/haproxy.both"))
        .replace("/etc/haproxy/clients.ca.pem", &path("ca.pem"))
        .replace("/etc/haproxy/servers.ca.pem", &path("ca.pem"));
    for node in cluster.all() {
        let admin = cluster.admin_addr(node);
        let ours = format!("{}:{port} check port {}", admin.ip(), admin.port());
        for usual in [1883, 8883] {
            text = text.replace(&format!("{}:{usual} check port 9100", cluster.name(node)), &ours);
        }
    }
    ensure!(!text.contains(" node-1:"), "{text}");
    Ok(text)
}

/// Publishes over TLS, with or without the certificate of `device-7`. Returns the program's error.
fn publish(front: SocketAddr, certs: &Path, topic: &str, with_certificate: bool) -> Result<Option<String>> {
    let mut command = Command::new(program()?);
    command
        .current_dir(certs)
        .args(["pub", "-q", "1", "-m", "x", "-t", topic, "--cafile", "ca.pem"]);
    command.args(["-h", &front.ip().to_string(), "-p", &front.port().to_string()]);
    if with_certificate {
        command.args(["--cert", "clients/device-7.pem", "--key", "clients/device-7.key"]);
    }
    let output = output_within(&mut command, LIMIT)?;
    Ok((!output.status.success()).then(|| String::from_utf8_lossy(&output.stderr).to_lowercase()))
}

/// The number of connections that each node has accepted.
fn accepted(cluster: &Cluster) -> Result<Vec<u64>> {
    let of_node = |node| {
        let metrics = cluster.admin_get(node, "/metrics")?;
        let lines = metrics
            .lines()
            .filter(|line| line.starts_with("flotilla_connections_opened_total{"));
        Ok(lines
            .filter_map(|line| line.rsplit_once(' ')?.1.parse::<u64>().ok())
            .sum())
    };
    cluster.all().into_iter().map(of_node).collect()
}

#[tokio::test]
#[cfg_attr(missing = "haproxy", ignore = "needs haproxy")]
async fn devices_keep_their_identity_when_haproxy_passes_terminates_or_reencrypts_tls() -> Result<()> {
    let files = tempfile::tempdir()?;
    let certs = files.path().join("certs");
    let cluster = cluster_behind_proxies(&certs)?;
    for (name, port, _) in SET_UPS {
        let front = free_address()?;
        let _proxy = Proxy::start(&adapted(name, front, &cluster, port, &certs)?, files.path())?;
        let publish = |topic: &str, with_certificate| publish(front, &certs, topic, with_certificate);
        // HAProxy needs a moment to listen.
        let own = || publish("devices/device-7/x", true);
        let published = wait_for(async || matches!(own(), Ok(None)), LIMIT).await;
        published.with_context(|| format!("{name}: {:?}\n{}", own(), cluster.log(0)))?;

        let before = accepted(&cluster)?;
        for _ in cluster.all() {
            let error = own()?;
            ensure!(error.is_none(), "{name}: {error:?}");
        }
        let after = accepted(&cluster)?;
        ensure!(
            before.iter().zip(&after).all(|(before, after)| before < after),
            "{name}: {before:?} {after:?}"
        );

        for with_certificate in [true, false] {
            let error = publish("devices/haproxy/x", with_certificate)?.unwrap_or_default();
            ensure!(
                error.contains("not authorized"),
                "{name}, {with_certificate}: {error}"
            );
        }
    }
    Ok(())
}
