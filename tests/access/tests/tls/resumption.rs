//! Session tickets: valid on all nodes, and never worth more than the certificate behind them.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result, ensure};
use harness::{
    BrokerOptions, Certificate, Client, Cluster, ClusterOptions, ConnectOptions, LIMIT, Message, ctl,
    wait_for,
};
use mqtt_codec::ReasonCode;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::ServerName;
use rustls::sign::CertifiedKey;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, HandshakeKind, SignatureScheme};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::certificates::{authority, numbered, tls_config_of};
use crate::common::*;
use crate::revocation::list;

/// Each node has an address of its own.
const PORT: u16 = 18_883;

/// Logs in. Returns the client, and whether its TLS session was resumed.
async fn visit(address: SocketAddr, config: &Arc<ClientConfig>) -> Result<(Client, bool)> {
    let stream = TcpStream::connect(address).await?;
    let connector = TlsConnector::from(Arc::clone(config));
    let stream = connector
        .connect(ServerName::try_from("localhost")?, stream)
        .await?;
    let is_resumed = stream.get_ref().1.handshake_kind() == Some(HandshakeKind::Resumed);
    let mut client = Client::on(stream);
    client.handshake(ConnectOptions::v5("")).await?;
    Ok((client, is_resumed))
}

async fn resumes(address: SocketAddr, config: &Arc<ClientConfig>) -> Result<bool> {
    Ok(visit(address, config).await?.1)
}

fn listener(name: &str, bind: &str, server: &Certificate, more: &str) -> String {
    let (cert, key) = (server.chain_path.display(), server.key_path.display());
    format!(
        "[[listeners]]\nname = '{name}'\nprotocol = 'tls'\nbind = '{bind}'\ncert = '{cert}'\nkey = '{key}'\n{more}\n"
    )
}

#[tokio::test]
async fn a_session_is_resumed_on_other_nodes_until_a_node_is_removed() -> Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions::default())?;
    let (server, authority) = (Certificate::create(cluster.files())?, authority()?);
    let ca = cluster.files().join("clients.pem");
    std::fs::write(&ca, authority.pem())?;
    let nodes = [0, 1, 2].map(|node| SocketAddr::new(cluster.mqtt_addr(node).ip(), PORT));
    for (node, address) in nodes.iter().enumerate() {
        let path = cluster.files().join(cluster.name(node)).join("flotilla.toml");
        let added = listener(
            "devices",
            &address.to_string(),
            &server,
            &format!("client_ca = {ca:?}"),
        );
        std::fs::write(&path, std::fs::read_to_string(&path)? + &added)?;
    }
    cluster.launch_all(6 * LIMIT)?;
    let own = numbered(&authority, "device-7", 7)?;
    let device = |version| tls_config_of(&[version], &server.chain_path, Some(&own));
    let resumes_on = async |from: usize, to: usize| {
        let attempt = async || {
            let config = device(&TLS13)?;
            visit(nodes[from], &config).await?;
            resumes(nodes[to], &config).await
        };
        let resumed = wait_for(async || attempt().await.unwrap_or(false), LIMIT).await;
        resumed.with_context(|| format!("node {to} does not get the key of node {from}"))
    };

    let devices = [device(&TLS12)?, device(&TLS13)?];
    for config in &devices {
        ensure!(!resumes(nodes[0], config).await?);
    }
    resumes_on(0, 1).await?;
    // The node that issued the tickets loses its keys, and gets them back.
    cluster.stop(0)?;
    cluster.restart(0)?;
    resumes_on(1, 0).await?;
    resumes_on(1, 2).await?;
    for config in &devices {
        for address in nodes {
            ensure!(resumes(address, config).await?, "{address}");
        }
    }

    cluster.stop(2)?;
    let remove = format!("cluster forget {}", cluster.name(2));
    let forget = || ctl(cluster.admin_addr(0), &remove, "");
    let forgotten = wait_for(async || forget().is_ok(), 3 * LIMIT).await;
    forgotten.with_context(|| format!("{:?}", forget()))?;
    // Each visit that resumes gets a new ticket, so only the loss of all keys ends this.
    let is_forgotten = async || {
        resumes(nodes[0], &devices[1])
            .await
            .is_ok_and(|is_resumed| !is_resumed)
    };
    wait_for(is_forgotten, 3 * LIMIT)
        .await
        .context("the removed node's keys still count")?;
    resumes_on(0, 1).await
}

#[tokio::test]
async fn a_ticket_gives_no_more_than_its_certificate_would() -> Result<()> {
    let files = tempfile::tempdir()?;
    let (server, authority) = (Certificate::create(files.path())?, authority()?);
    std::fs::write(files.path().join("ca.pem"), authority.pem())?;
    std::fs::write(files.path().join("crl.pem"), list(&authority, &[], 2124)?)?;
    std::fs::write(files.path().join("rules"), "allow publish from/${user}\n")?;
    let verified = "client_ca = 'FILES/ca.pem'\nclient_crl = 'FILES/crl.pem'";
    let config = [
        listener("open", "127.0.0.1:0", &server, ""),
        listener(
            "optional",
            "127.0.0.1:0",
            &server,
            &format!("{verified}\nclient_certificate = 'optional'\nallow_anonymous = true"),
        ),
        listener("devices", "127.0.0.1:0", &server, verified),
        "[access]\nrules = 'FILES/rules'\n".to_owned(),
    ];
    let world = start(files, &config.concat(), BrokerOptions::default())?;
    let [open, optional, devices] = ["open", "optional", "devices"].map(|name| world.broker.address(name));
    let may_publish = async |client: &mut Client, topic: &str| {
        anyhow::Ok(client.publish(Message::new(topic, "x").qos(1)).await? != ReasonCode::NotAuthorized)
    };

    for (version, serial) in [(&TLS12, 12), (&TLS13, 13)] {
        let anonymous = tls_config_of(&[version], &server.chain_path, None)?;
        for other in [open, optional] {
            visit(other, &anonymous).await?;
            ensure!(resumes(other, &anonymous).await?);
            ensure!(visit(devices, &anonymous).await.is_err(), "ticket of {other}");
        }

        let name = format!("device-{serial}");
        let config = |serial| {
            tls_config_of(
                &[version],
                &server.chain_path,
                Some(&numbered(&authority, &name, serial)?),
            )
        };
        let device = config(serial)?;
        visit(devices, &device).await?;
        let (mut client, is_resumed) = visit(devices, &device).await?;
        ensure!(is_resumed && may_publish(&mut client, &format!("from/{name}")).await?);

        // A device with a new certificate still holds the ticket of its revoked one.
        let certificate = Arc::new(Exchangeable(Arc::clone(&device.client_auth_cert_resolver).into()));
        let mut renewing = ClientConfig::clone(&*config(serial)?);
        renewing.client_auth_cert_resolver = certificate.clone();
        let renewing = Arc::new(renewing);
        visit(devices, &renewing).await?;
        ensure!(resumes(devices, &renewing).await?);
        *certificate.0.lock().unwrap() = Arc::clone(&config(serial + 100)?.client_auth_cert_resolver);
        world.write("crl.pem", &list(&authority, &[serial], 2124)?)?;
        world.reloaded().await?;
        ensure!(
            visit(devices, &device).await.is_err(),
            "resumed with a revoked certificate"
        );
        ensure!(!resumes(devices, &renewing).await?);
        ensure!(resumes(devices, &renewing).await?);

        ctl(world.broker.admin_addr(), &format!("bans add --user {name}"), "")?;
        ensure!(
            visit(devices, &renewing).await.is_err(),
            "resumed in spite of a ban"
        );
    }
    Ok(())
}

/// A client's certificate that can be replaced while the client keeps its tickets.
#[derive(Debug)]
struct Exchangeable(Mutex<Arc<dyn ResolvesClientCert>>);

impl ResolvesClientCert for Exchangeable {
    fn resolve(&self, authorities: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.0.lock().unwrap().resolve(authorities, schemes)
    }

    fn has_certs(&self) -> bool {
        true
    }
}
