//! One request and its response, within a time limit.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use cluster::timeout_despite_stall;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Full};
use hyper::{Request, Response, Uri};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::ClientConfig;
use tokio::net::TcpStream;
use tower_service::Service;

use crate::failure::{Failure, Kind, kind_of_connect, with_causes};

/// The part of a response that is read. A longer one costs its connection.
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// Shorter than the time after which common servers close an idle connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);

/// Opens the pool's TCP connections. hyper's own connector would wait minutes for a silent address.
#[derive(Clone)]
struct Dialer;

impl Service<Uri> for Dialer {
    type Response = TokioIo<TcpStream>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let address = sockets::http_address(uri.scheme_str(), uri.host(), uri.port_u16());
        Box::pin(async move { sockets::connect(&address).await.map(TokioIo::new) })
    }
}

/// A pool of connections. It follows no redirects, which could turn a POST into a GET.
pub(crate) struct HttpClient {
    pool: Client<HttpsConnector<Dialer>, Full<Bytes>>,
    limit: Duration,
}

impl HttpClient {
    pub(crate) fn new(tls: &Arc<ClientConfig>, limit: Duration) -> Self {
        let pool = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .build(HttpsConnector::from((Dialer, Arc::clone(tls))));
        Self { pool, limit }
    }

    pub(super) async fn fetch(&self, request: Request<Full<Bytes>>) -> Result<Response<Vec<u8>>, Failure> {
        let limit = self.limit;
        let response = timeout_despite_stall(limit, self.pool.request(request)).await;
        let response =
            response.map_err(|_| Failure::new(Kind::Busy, format!("no response within {limit:?}")))?;
        let response = response.map_err(|error| {
            let cause = std::error::Error::source(&error).unwrap_or(&error);
            let kind = match kind_of_connect(cause) {
                Kind::Unavailable if !error.is_connect() => Kind::RetryableError,
                kind => kind,
            };
            Failure::new(kind, with_causes(cause))
        })?;
        let (parts, mut body) = response.into_parts();
        let mut answer = Vec::new();
        // The status decides, also if the rest does not arrive.
        let _ = timeout_despite_stall(limit, async {
            while let Some(Ok(frame)) = body.frame().await
                && answer.len() < ANSWER_BYTES_MAX
            {
                answer.extend(frame.data_ref().into_iter().flatten());
            }
        })
        .await;
        Ok(Response::from_parts(parts, answer))
    }
}
