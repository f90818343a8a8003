//! One request and its response, within a time limit.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Request, Response};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::ClientConfig;
use tokio::time::timeout;

use crate::failure::{Failure, Kind, kind_of_connect, with_causes};

/// The part of a response that is read. A longer one costs its connection.
const ANSWER_BYTES_MAX: usize = 64 << 10;
/// Shorter than the time after which common servers close an idle connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);

/// A pool of connections. It follows no redirects, which could turn a POST into a GET.
pub(super) struct HttpClient {
    pool: Client<HttpsConnector<HttpConnector>, Full<Bytes>>,
    limit: Duration,
}

impl HttpClient {
    pub(super) fn new(tls: &Arc<ClientConfig>, limit: Duration) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        let pool = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .build(HttpsConnector::from((tcp, Arc::clone(tls))));
        Self { pool, limit }
    }

    pub(super) async fn fetch(&self, request: Request<Full<Bytes>>) -> Result<Response<Vec<u8>>, Failure> {
        let limit = self.limit;
        let response = timeout(limit, self.pool.request(request)).await;
        let response =
            response.map_err(|_| Failure::new(Kind::Busy, format!("no response within {limit:?}")))?;
        let response = response.map_err(|error| {
            let cause = std::error::Error::source(&error).unwrap_or(&error);
            let kind = match kind_of_connect(cause) {
                Kind::Retry if !error.is_connect() => Kind::Unclear,
                kind => kind,
            };
            Failure::new(kind, with_causes(cause))
        })?;
        let (parts, mut body) = response.into_parts();
        let mut answer = Vec::new();
        // The status decides, also if the rest does not arrive.
        let _ = timeout(limit, async {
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
