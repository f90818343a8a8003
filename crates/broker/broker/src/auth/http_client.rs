//! HTTP client for the services in `[auth]`. Callers set the timeouts.

use std::future::Future;
use std::io;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{ACCEPT, ACCEPT_ENCODING, HeaderValue, LOCATION, USER_AGENT};
use hyper::{Request, Response, StatusCode, Uri};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsConnector;
use tower_service::Service;

use crate::net::tls;

/// Time after which an idle connection is closed.
const IDLE: Duration = Duration::from_secs(30);
/// Maximum number of idle connections.
const IDLE_MAX: usize = 100;
/// Time limit for reading a body that is not needed.
const DISCARD_TIMEOUT: Duration = Duration::from_millis(100);
const JSON: HeaderValue = HeaderValue::from_static("application/json");
/// Web application firewalls refuse requests without a user agent.
const AGENT: HeaderValue = HeaderValue::from_static(concat!("flotilla/", env!("CARGO_PKG_VERSION")));

/// A response. Only one with status 200 has its body.
pub(crate) type HttpResponse = Response<Bytes>;

/// An HTTP client with a connection pool, which its clones share.
#[derive(Clone)]
pub(crate) struct HttpClient {
    pooled: Arc<ArcSwap<Client<Connector, Full<Bytes>>>>,
    connector: Connector,
    /// The client for retries, which opens a new connection for each request.
    fresh: Client<Connector, Full<Bytes>>,
    response_bytes_max: usize,
}

/// Reason for a failed request. Contains nothing of the request body.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HttpError {
    /// The connection failed.
    #[error("{0}")]
    Failed(String),
    /// Redirects are not followed, so that a response always comes from the configured URL.
    #[error("redirect to {0:?}, which is not followed: configure the final URL")]
    Redirect(String),
    /// The response body was cut off or exceeds the maximum size.
    #[error("response is incomplete or too large")]
    Body,
}

impl HttpClient {
    /// Creates a client that reads response bodies of up to `response_bytes_max` bytes. Reads the
    /// CA certificates in `ca`, and therefore blocks.
    ///
    /// # Errors
    /// The file cannot be used.
    pub(crate) fn new(ca: Option<&Path>, response_bytes_max: usize) -> Result<Self, String> {
        let tls = ca.map(tls::client_config).transpose()?;
        let connector = Connector {
            tls: tls.map(TlsConnector::from),
        };
        Ok(Self {
            pooled: Arc::new(ArcSwap::from_pointee(client(&connector, IDLE_MAX))),
            fresh: client(&connector, 0),
            connector,
            response_bytes_max,
        })
    }

    /// A clone that accepts responses that are longer by `bytes`.
    pub(crate) fn with_room_for(&self, bytes: usize) -> Self {
        Self {
            response_bytes_max: self.response_bytes_max.saturating_add(bytes),
            ..self.clone()
        }
    }

    /// Gives up the idle connections. After a timeout, a firewall or failover may have cut them all.
    pub(crate) fn reset_pool(&self) {
        self.pooled.store(Arc::new(client(&self.connector, IDLE_MAX)));
    }

    /// Sends a request, possibly twice.
    pub(crate) async fn send(&self, request: &Request<Bytes>) -> Result<HttpResponse, HttpError> {
        let mut response = self.pooled.load_full().request(with_usual_headers(request)).await;
        // Servers close idle connections at any moment, some of them with status 408. Other pooled
        // connections are just as old, so the second attempt opens a new one.
        let may_be_stale = match &response {
            Ok(response) => response.status() == StatusCode::REQUEST_TIMEOUT,
            Err(error) => !error.is_connect(),
        };
        if may_be_stale {
            response = self.fresh.request(with_usual_headers(request)).await;
        }
        self.read(response.map_err(|error| HttpError::Failed(with_sources(&error)))?)
            .await
    }

    async fn read(&self, response: Response<Incoming>) -> Result<HttpResponse, HttpError> {
        let status = response.status();
        if status.is_redirection()
            && let Some(location) = response.headers().get(LOCATION)
        {
            // The query may contain secrets.
            let location = location.to_str().unwrap_or_default().split('?').next();
            return Err(HttpError::Redirect(location.unwrap_or_default().to_owned()));
        }
        let (head, body) = response.into_parts();
        let body = Limited::new(body, self.response_bytes_max).collect();
        if status != StatusCode::OK {
            // The connection can be reused only after the body is read. The status counts anyway.
            let _ = tokio::time::timeout(DISCARD_TIMEOUT, body).await;
            return Ok(Response::from_parts(head, Bytes::new()));
        }
        Ok(Response::from_parts(
            head,
            body.await.map_err(|_| HttpError::Body)?.to_bytes(),
        ))
    }
}

fn client(connector: &Connector, idle_max: usize) -> Client<Connector, Full<Bytes>> {
    Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(IDLE)
        .pool_max_idle_per_host(idle_max)
        .build(connector.clone())
}

fn with_usual_headers(request: &Request<Bytes>) -> Request<Full<Bytes>> {
    let mut request = request.clone().map(Full::new);
    let headers = request.headers_mut();
    headers.entry(ACCEPT).or_insert(JSON);
    headers.entry(USER_AGENT).or_insert(AGENT);
    headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    request
}

/// The error with all its causes, since the outermost error only says that the request failed.
fn with_sources(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        text = format!("{text}: {error}");
        source = error.source();
    }
    text
}

/// Opens connections, with TLS unless the URL starts with `http:`.
#[derive(Clone)]
struct Connector {
    tls: Option<TlsConnector>,
}

impl Connector {
    async fn connect(self, uri: Uri) -> io::Result<TokioIo<ServiceConnection>> {
        let host = uri.host().unwrap_or_default();
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let is_plain = uri.scheme_str() == Some("http");
        let address = sockets::http_address(uri.scheme_str(), uri.host(), uri.port_u16());
        let stream = sockets::connect(&address).await?;
        let stream: Box<dyn transport::Io> = match self.tls {
            _ if is_plain => Box::new(stream),
            None => return Err(io::Error::other("there are no CA certificates")),
            Some(tls) => {
                let name = ServerName::try_from(host).map_err(io::Error::other)?;
                Box::new(tls.connect(name, stream).await?)
            }
        };
        Ok(TokioIo::new(ServiceConnection(stream)))
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<ServiceConnection>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<TokioIo<ServiceConnection>>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(self.clone().connect(uri))
    }
}

/// A connection to the service.
struct ServiceConnection(Box<dyn transport::Io>);

impl Connection for ServiceConnection {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl AsyncRead for ServiceConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match Pin::new(&mut self.0).poll_read(context, buffer) {
            // Many servers end TLS without close_notify. A truncated body is not valid JSON.
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(())),
            read => read,
        }
    }
}

impl AsyncWrite for ServiceConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
