//! Targets behind a server that demands a client certificate, as cloud services do.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, ensure};
use harness::{write_client_certificate, write_peer_certificate};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use crate::common::*;
use crate::http::Server;

/// Terminates TLS for clients with this ALPN name, and forwards their bytes to `plain`.
async fn terminate(folder: &Path, alpn: Option<&'static str>, plain: SocketAddr) -> Result<SocketAddr> {
    let (provider, mut roots) = (
        Arc::new(rustls::crypto::aws_lc_rs::default_provider()),
        RootCertStore::empty(),
    );
    roots.add(CertificateDer::from_pem_file(folder.join("clients.ca.pem"))?)?;
    let clients = WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider)).build()?;
    let chain = vec![CertificateDer::from_pem_file(folder.join("node.pem"))?];
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(clients)
        .with_single_cert(chain, PrivateKeyDer::from_pem_file(folder.join("node.key"))?)?;
    config.alpn_protocols.extend(alpn.map(Vec::from));
    let (acceptor, listener) = (
        TlsAcceptor::from(Arc::new(config)),
        TcpListener::bind("127.0.0.1:0").await?,
    );
    let address = listener.local_addr()?;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let handshake = acceptor.accept(stream);
            tokio::spawn(async move {
                let mut near = handshake.await?;
                ensure!(near.get_ref().1.alpn_protocol() == alpn.map(str::as_bytes));
                Ok(tokio::io::copy_bidirectional(&mut near, &mut TcpStream::connect(plain).await?).await?)
            });
        }
    });
    Ok(address)
}

#[tokio::test(flavor = "multi_thread")]
async fn both_sides_are_verified_and_a_bridge_offers_its_protocol() -> Result<()> {
    let (files, remote, server) = (tempfile::tempdir()?, node("")?, Server::start(|_, _| 200).await?);
    let file = |name: &str| files.path().join(name);
    write_peer_certificate(files.path(), &["127.0.0.1".to_owned()])?;
    write_client_certificate(files.path(), "edge")?;
    let mqtts = terminate(files.path(), Some("x-cloud"), remote.mqtt_addr()).await?;
    let https = terminate(files.path(), None, server.link.address()).await?;
    let mut there = connect(remote.mqtt_addr(), "there").await?;
    there.subscribe("t", 1).await?;
    for target in [
        format!("kind = 'mqtt'\nurl = 'mqtts://{mqtts}'\nalpn = 'x-cloud'"),
        format!("kind = 'http'\nurl = 'https://{https}'"),
    ] {
        let [trusted, cert, key] = ["trusted.pem", "client.pem", "client.key"].map(file);
        std::fs::copy(file("clients.ca.pem"), &trusted)?;
        let edge = node_with(&format!(
            "{target}\nfrom = ['t']\ntls_ca = {trusted:?}\ntls_cert = {cert:?}\ntls_key = {key:?}"
        ))?;
        publish(edge.mqtt_addr(), "meter", numbered("t", 1)).await?;
        ensure!(
            wait_state(edge.admin_addr(), "blocked")
                .await?
                .contains("certificate")
        );
        std::fs::copy(file("ca.pem"), &trusted)?;
        ensure!(wait_drained(edge.admin_addr()).await?.is_empty());
    }
    ensure!(next_message(&mut there).await?.1 == "0" && server.payloads() == ["0"]);
    Ok(())
}
