//! Byte stream of a connection, over TCP, TLS or WebSocket.

use std::fmt;
use std::io::{self, IoSlice};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use anyhow::Context as _;
use futures_util::future::BoxFuture;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::websocket::WebSocket;

/// Address and transport of a connection.
#[derive(Clone)]
pub struct Target {
    /// Address as HOST:PORT.
    pub address: Arc<str>,
    /// Local address to connect from.
    pub bind: Option<IpAddr>,
    /// TLS settings, if TLS is used.
    pub tls: Option<Arc<ClientConfig>>,
    /// Path of the HTTP request, if WebSocket is used.
    pub websocket_path: Option<Arc<str>>,
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let secure = if self.tls.is_some() { "s" } else { "" };
        match &self.websocket_path {
            // The query may hold a token.
            Some(path) => write!(
                f,
                "ws{secure}://{}{}",
                self.address,
                path.split('?').next().unwrap_or(path)
            ),
            None => write!(f, "mqtt{secure}://{}", self.address),
        }
    }
}

/// An open byte stream.
#[derive(Debug)]
pub(super) enum Stream {
    Tcp(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
    WebSocket(Box<WebSocket>),
    /// A stream within this process, for simulations.
    Memory(DuplexStream),
}

trait Io: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Io for T {}

impl Stream {
    /// Connects, including the handshakes of TLS and WebSocket.
    pub(super) fn connect(target: &Target) -> BoxFuture<'_, anyhow::Result<Self>> {
        Box::pin(async move {
            let stream = Self::connect_socket(target).await?;
            let Some(path) = &target.websocket_path else {
                return Ok(stream);
            };
            // The box keeps the handshake's state out of the many tasks of the load generator.
            let socket = Box::pin(WebSocket::upgrade(stream, &target.address, path))
                .await
                .with_context(|| format!("WebSocket handshake with {} failed", target.address))?;
            Ok(Self::WebSocket(Box::new(socket)))
        })
    }

    pub(super) fn socket(&self) -> Option<&TcpStream> {
        match self {
            Self::Tcp(stream) => Some(stream),
            Self::Tls(stream) => Some(stream.get_ref().0),
            Self::WebSocket(stream) => stream.inner().socket(),
            Self::Memory(_) => None,
        }
    }

    fn io(self: Pin<&mut Self>) -> Pin<&mut dyn Io> {
        let stream: &mut dyn Io = match self.get_mut() {
            Self::Tcp(stream) => stream,
            Self::Tls(stream) => stream,
            Self::WebSocket(stream) => stream,
            Self::Memory(stream) => stream,
        };
        Pin::new(stream)
    }

    async fn connect_socket(target: &Target) -> anyhow::Result<Self> {
        let address = target.address.as_ref();
        let tcp = sockets::connect_from(target.bind, address)
            .await
            .with_context(|| format!("cannot connect to {address}"))?;
        let Some(config) = &target.tls else {
            return Ok(Self::Tcp(tcp));
        };
        let host = address
            .rsplit_once(':')
            .map_or(address, |(host, _)| host)
            .trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned())
            .with_context(|| format!("{host} is not a valid TLS server name"))?;
        let tls = TlsConnector::from(config.clone())
            .connect(name, tcp)
            .await
            .with_context(|| format!("TLS handshake with {address} failed"))?;
        Ok(Self::Tls(Box::new(tls)))
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.io().poll_read(context, buffer)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.io().poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.io().poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io().poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io().poll_shutdown(context)
    }
}
