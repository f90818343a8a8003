//! A node's own certificates while it runs: expiry, replaced authorities, and HTTPS for operators.

use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{BrokerOptions, Client, Cluster, ClusterOptions, ConnectOptions, Message, peer_keys, wait_for};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd};
use rustls::pki_types::UnixTime;
use tokio::task::block_in_place;

use crate::common::start;

const LIMIT: Duration = Duration::from_secs(60);
const YEAR_S: i64 = 365 * 86_400;

type Authority = CertifiedIssuer<'static, KeyPair>;

fn authority(name: &str) -> Result<Authority> {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    Ok(Authority::self_signed(parameters, KeyPair::generate()?)?)
}

/// Writes `node.pem` and `node.key`. The validity is in seconds from now.
fn issue(folder: &Path, issuer: &Authority, host: &str, (from_s, until_s): (i64, i64)) -> Result<()> {
    let now_s = UnixTime::now().as_secs();
    let at =
        |offset_s| date_time_ymd(1970, 1, 1) + Duration::from_secs(now_s.saturating_add_signed(offset_s));
    let (mut parameters, key) = (CertificateParams::new([host.to_owned()])?, KeyPair::generate()?);
    (parameters.not_before, parameters.not_after) = (at(from_s), at(until_s));
    std::fs::write(folder.join("node.key"), key.serialize_pem())?;
    Ok(std::fs::write(
        folder.join("node.pem"),
        parameters.signed_by(&key, issuer)?.pem(),
    )?)
}

/// Three nodes, each with files of its own beside its configuration.
struct Nodes(Cluster);

impl Nodes {
    fn start(issuer: &Authority, trusted: &[&Authority]) -> Result<Self> {
        let mut nodes = Self(Cluster::prepare(ClusterOptions {
            cluster_keys: peer_keys(Path::new("")),
            ..ClusterOptions::default()
        })?);
        for node in 0..3 {
            nodes.trust(node, trusted)?;
            nodes.issue(node, issuer, YEAR_S)?;
        }
        block_in_place(|| nodes.0.launch_all(LIMIT))?;
        Ok(nodes)
    }

    fn folder(&self, node: usize) -> PathBuf {
        self.0.files().join(self.0.name(node))
    }

    fn trust(&self, node: usize, authorities: &[&Authority]) -> Result<()> {
        let text: String = authorities.iter().map(|authority| authority.pem()).collect();
        Ok(std::fs::write(self.folder(node).join("ca.pem"), text)?)
    }

    fn issue(&self, node: usize, issuer: &Authority, until_s: i64) -> Result<()> {
        let host = self.0.peer_addr(node).ip().to_string();
        issue(&self.folder(node), issuer, &host, (-YEAR_S, until_s))
    }

    fn reload(&self, node: usize) -> Result<String> {
        block_in_place(|| harness::ctl(self.0.admin_addr(node), "config reload", ""))
    }

    fn get(&self, node: usize, path: &str) -> String {
        block_in_place(|| self.0.admin_get(node, path)).unwrap_or_default()
    }

    /// A publisher on the first node, and a subscriber on the second.
    async fn clients(&self) -> Result<(Client, Client)> {
        let mut subscriber = Client::connect(self.0.mqtt_addr(1), ConnectOptions::v5("subscriber")).await?;
        subscriber.subscribe("news", 1).await?;
        let publisher = Client::connect(self.0.mqtt_addr(0), ConnectOptions::v5("publisher")).await?;
        Ok((publisher, subscriber))
    }
}

async fn deliver((publisher, subscriber): &mut (Client, Client)) -> Result<()> {
    publisher.publish(Message::new("news", "one").qos(1)).await?;
    subscriber.receive().await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_pass_and_alarms_fire_when_the_certificates_of_nodes_expire() -> Result<()> {
    let ca = authority("nodes")?;
    let nodes = Nodes::start(&ca, &[&ca])?;
    nodes.issue(1, &ca, -60)?;
    let refused = nodes
        .reload(1)
        .err()
        .context("an expired certificate was loaded")?;
    ensure!(refused.to_string().contains("expired on"), "{refused}");

    nodes.issue(1, &ca, 5)?;
    nodes.reload(1)?;
    for (title, status) in [("expires soon", 1), ("has expired", 2)] {
        let alarm = format!("node-2: certificate for peers {title}");
        wait_for(async || nodes.get(0, "/api/v1/overview").contains(&alarm), LIMIT).await?;
        let metric =
            format!("flotilla_certificate_status{{listener=\"peers\",kind=\"certificate\"}} {status}");
        wait_for(async || nodes.get(1, "/metrics").contains(&metric), LIMIT).await?;
    }
    deliver(&mut nodes.clients().await?).await?;
    wait_for(
        async || nodes.0.log(1).contains("renew it, or nodes cannot open"),
        LIMIT,
    )
    .await?;

    nodes.issue(1, &ca, YEAR_S)?;
    wait_for(
        async || !nodes.get(0, "/api/v1/overview").contains("certificate_"),
        LIMIT,
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn removing_an_authority_evicts_only_the_node_that_still_uses_it() -> Result<()> {
    let (old, new) = (authority("old")?, authority("new")?);
    let nodes = Nodes::start(&old, &[&old, &new])?;
    let mut clients = nodes.clients().await?;
    for node in [0, 1] {
        nodes.issue(node, &new, YEAR_S)?;
        nodes.reload(node)?;
    }
    deliver(&mut clients).await?;
    ensure!(
        nodes.0.log(0).contains("connections_closed=0"),
        "{}",
        nodes.0.log(0)
    );
    for node in [0, 1] {
        nodes.trust(node, &[&new])?;
        nodes.reload(node)?;
    }
    wait_for(
        async || nodes.get(0, "/api/v1/overview").contains("node-3 is down"),
        LIMIT,
    )
    .await?;
    ensure!(!block_in_place(|| nodes.0.is_ready(2)));
    // If the evicted node led the meta group, the others may have lost their leases meanwhile.
    wait_for(
        async || block_in_place(|| nodes.0.is_ready(0) && nodes.0.is_ready(1)),
        LIMIT,
    )
    .await?;
    deliver(&mut nodes.clients().await?).await
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_admin_listener_serves_https_and_follows_renewals() -> Result<()> {
    let (files, old, new) = (tempfile::tempdir()?, authority("old")?, authority("new")?);
    let folder = files.path().to_owned();
    issue(&folder, &old, "127.0.0.1", (-60, YEAR_S))?;
    std::fs::write(folder.join("old.pem"), old.pem())?;
    std::fs::write(folder.join("new.pem"), new.pem())?;
    let config = "[admin]\ncert = 'FILES/node.pem'\nkey = 'FILES/node.key'\n";
    let world = start(files, config, BrokerOptions::default())?;
    let admin = world.broker.admin_addr();
    let run = |line: &str| -> Result<Output> {
        Ok(harness::flotilla(admin)?
            .current_dir(&folder)
            .args(line.split(' '))
            .output()?)
    };
    let check = |line: &str, code: i32, says: &str| {
        let output = run(line)?;
        ensure!(
            output.status.code() == Some(code) && text(&output).contains(says),
            "{line}: {output:?}"
        );
        Ok(())
    };
    // A client that stalls in the handshake delays nobody.
    let mut stalled = std::net::TcpStream::connect(admin)?;
    std::io::Write::write_all(&mut stalled, &[0x16])?;
    check("ctl certificates --ca-file old.pem", 0, "admin listener")?;
    check("smoke-test --ca-file old.pem", 0, "https://")?;
    check("health --ca-file old.pem", 0, "ok")?;
    check("health", 0, "ok")?;
    check("ctl node", 1, "this port serves HTTPS")?;
    check("ctl node --ca-file new.pem", 1, "for a private CA")?;
    ensure!(world.broker.admin_get("/metrics").is_err());
    let runbook = format!("{:?}", world.broker.admin_get("/runbooks/FlotillaDeadLetters"));
    ensure!(runbook.contains("307"), "{runbook}");

    issue(&folder, &new, "admin.example", (-YEAR_S, -60))?;
    check("ctl config reload --ca-file old.pem", 1, "expired on")?;
    std::fs::write(folder.join("expired.toml"), config.replace("FILES/", ""))?;
    check("check-config --config expired.toml", 3, "expired on")?;

    // The issuer's clock is ahead. The node loads the certificate when it becomes valid.
    issue(&folder, &new, "admin.example", (2, YEAR_S))?;
    let renewed = "ctl node --ca-file new.pem --tls-server-name admin.example";
    wait_for(async || check(renewed, 0, "ready").is_ok(), LIMIT).await?;
    check("ctl node --ca-file new.pem", 1, "--tls-server-name")?;
    ensure!(world.broker.log().contains("lacks hosts of the previous one"));
    Ok(())
}
