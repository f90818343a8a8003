//! A slow, impatient device. Its TLS is as cheap as possible, because it shares the broker's cores.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Context, Result};
use harness::{ConnectOptions, encoded};
use mqtt_codec::{Packet, ProtocolVersion};
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Time after which a device without a CONNACK gives up.
pub(super) const PATIENCE: Duration = Duration::from_secs(10);
/// Time that a microcontroller needs to check the server's part of the handshake.
pub(super) const COMPUTING: Duration = Duration::from_secs(2);
pub(super) const PASSWORD: &str = "correct horse";
const SOURCE_ADDRESSES: u32 = 250;
const CONNACK_ACCEPTED: [u8; 4] = [0x20, 2, 0, 0];
const DISCONNECT: [u8; 2] = [0xE0, 0];

/// The settings and counters that all devices share.
pub(super) struct Fleet {
    broker: SocketAddr,
    connector: TlsConnector,
    computing: Duration,
    pub(super) offered: AtomicU32,
    pub(super) admitted: AtomicU32,
}

impl Fleet {
    pub(super) fn new(broker: SocketAddr, computing: Duration) -> Result<Arc<Self>> {
        let mut provider = aws_lc_rs::default_provider();
        provider.kx_groups = vec![aws_lc_rs::kx_group::X25519];
        let mut config = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AnyServer))
            .with_no_client_auth();
        config.resumption = Resumption::disabled();
        Ok(Arc::new(Self {
            broker,
            connector: TlsConnector::from(Arc::new(config)),
            computing,
            offered: AtomicU32::new(0),
            admitted: AtomicU32::new(0),
        }))
    }

    /// Makes one attempt to log in, and leaves. Most attempts fail in a storm, and errors of
    /// `anyhow` may capture a costly backtrace.
    pub(super) async fn visit(self: Arc<Self>, socket: TcpSocket, number: u32) -> io::Result<()> {
        self.offered.fetch_add(1, Relaxed);
        let deadline = Instant::now() + PATIENCE;
        let mut stream = timeout_at(deadline, self.log_in(socket, number)).await??;
        if Instant::now() > deadline {
            return Err(ErrorKind::TimedOut.into());
        }
        self.admitted.fetch_add(1, Relaxed);
        stream.write_all(&DISCONNECT).await
    }

    async fn log_in(&self, socket: TcpSocket, number: u32) -> io::Result<TlsStream<TcpStream>> {
        let stream = socket.connect(self.broker).await?;
        stream.set_nodelay(true)?;
        // The ClientHello is sent separately, so that the device can pause after the server's answer.
        let mut hello = Vec::new();
        let mut handshake = self
            .connector
            .connect_with(self.broker.ip().into(), stream, |tls| {
                tls.write_tls(&mut hello).ok();
            });
        let stream = handshake.get_mut().ok_or(ErrorKind::NotConnected)?;
        stream.write_all(&hello).await?;
        if stream.peek(&mut [0]).await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        sleep(self.computing).await;
        let mut stream = handshake.await?;

        let connect = Packet::Connect(Box::new(login(&user(number)).connect));
        let connect = encoded(&connect, ProtocolVersion::V3_1_1).map_err(io::Error::other)?;
        stream.write_all(&connect).await?;
        let mut connack = [0; 4];
        stream.read_exact(&mut connack).await?;
        if connack != CONNACK_ACCEPTED {
            return Err(io::Error::other(format!("refused with code {}", connack[3])));
        }
        Ok(stream)
    }
}

/// Each attempt has its own user, because a broker may remember verified passwords.
pub(super) fn user(number: u32) -> String {
    format!("d{number}")
}

pub(super) fn login(user: &str) -> ConnectOptions {
    ConnectOptions::v311(user).credentials(user, PASSWORD.as_bytes())
}

/// A socket on one of many loopback addresses. A single address has too few ports.
pub(super) fn socket(number: u32) -> Result<TcpSocket> {
    let socket = TcpSocket::new_v4().context("a storm needs 20,000 open files: see `ulimit -n`")?;
    let host = u8::try_from(1 + number % SOURCE_ADDRESSES)?;
    socket.bind(SocketAddr::from(([127, 0, 1, host], 0)))?;
    Ok(socket)
}

/// Accepts every certificate and signature without computing.
#[derive(Debug)]
struct AnyServer;

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![
            SignatureScheme::ECDSA_NISTP256_SHA256,
            SignatureScheme::RSA_PSS_SHA256,
        ]
    }
}
