//! `FLOTILLA_ADMIN` for `ctl`, `health` and `smoke-test`: URLs, a TLS proxy, and other programs.

use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;

use anyhow::{Result, ensure};
use harness::{Broker, BrokerOptions, Certificate};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};

use crate::support::{complained, printed};

/// Runs the three commands. They have to succeed, or else to fail with this message.
fn check(admin: &str, trusted: Option<&Certificate>, failure: Option<&str>) -> Result<()> {
    for arguments in [&["ctl", "clients"][..], &["health"], &["smoke-test"]] {
        let mut command = Command::new(harness::program()?);
        command.envs(trusted.map(|ca| ("SSL_CERT_FILE", &ca.chain_path)));
        let output = command.env("FLOTILLA_ADMIN", admin).args(arguments).output()?;
        let text = printed(&output) + &complained(&output);
        let is_expected = match failure {
            None => output.status.success(),
            Some(message) => matches!(output.status.code(), Some(1 | 3)) && text.contains(message),
        };
        ensure!(is_expected, "{admin} {arguments:?}: {output:?}");
    }
    Ok(())
}

async fn tls_proxy(certificate: &Certificate, node: SocketAddr) -> Result<SocketAddr> {
    let chain = vec![CertificateDer::from_pem_file(&certificate.chain_path)?];
    let config =
        rustls::ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(chain, PrivateKeyDer::from_pem_file(&certificate.key_path)?)?;
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            if let Ok(mut client) = acceptor.accept(socket).await {
                let _ = copy_bidirectional(&mut client, &mut TcpStream::connect(node).await.unwrap()).await;
            }
        }
    });
    Ok(address)
}

#[tokio::test(flavor = "multi_thread")]
async fn urls_work_directly_and_through_a_tls_proxy() -> Result<()> {
    let broker = Broker::start(BrokerOptions::default())?;
    let admin = broker.admin_addr();
    check(&format!("http://{admin}/#/clients"), None, None)?;
    check(&broker.mqtt_addr().to_string(), None, Some("an MQTT or TLS port"))?;

    let (files, other_files) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let (own, other) = (
        Certificate::create(files.path())?,
        Certificate::create(other_files.path())?,
    );
    let proxy = format!("https://{}", tls_proxy(&own, admin).await?);
    check(&proxy, Some(&own), None)?;
    check(&proxy, Some(&other), Some("SSL_CERT_FILE"))?;
    check(&format!("https://{admin}"), Some(&own), Some("use http://"))
}

#[tokio::test(flavor = "multi_thread")]
async fn another_program_is_not_taken_for_a_node() -> Result<()> {
    for (status, content, message) in [
        ("200 OK", "text/html", "not from Flotilla"),
        ("404 Not Found", "text/plain", "not from Flotilla"),
        ("502 Bad Gateway", "text/html", "a proxy answers"),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let response = format!("HTTP/1.0 {status}\r\nContent-Type: {content}\r\n\r\nNode Exporter");
        tokio::spawn(async move {
            while let Ok((mut socket, _)) = listener.accept().await {
                let _ = socket.read(&mut [0; 4096]).await;
                let _ = socket.write_all(response.as_bytes()).await;
            }
        });
        check(&address.to_string(), None, Some(message))?;
    }
    Ok(())
}
