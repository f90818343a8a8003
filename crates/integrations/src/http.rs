//! The target `http`: requests to an endpoint, with one message or a batch each.

mod endpoint;
mod signature;
mod status;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use cluster::{Clock, SystemClock};
use config::Integration;
use futures_util::future::{BoxFuture, join_all};
use http_body_util::{BodyExt, Full};
use hyper::header::RETRY_AFTER;
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::definition::{Mistake, Open};
use crate::failure::{Failure, Kind, Outcome, kind_of_connect, with_causes};
use crate::message::Message;
use crate::secrets::without_secrets;
use crate::target::Target;
use endpoint::{Endpoint, Head};

/// Messages that a lane hands over at once if each has a request of its own.
const SINGLES_MAX: usize = 256;
/// A batch ends with the message that reaches this size. Many servers take no more than 1 MB.
const BATCH_BYTES: usize = 512 << 10;
/// A server may refuse a body of this size by closing the connection, before its 413 is read.
const LARGE_BYTES: usize = 64 << 10;
/// The part of a response that is read. A longer one costs its connection.
const ANSWER_BYTES_MAX: usize = 16 << 10;
/// Shorter than the time after which common servers close an idle connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);

pub(crate) fn prepare(entry: &Integration) -> Result<(String, Open), Mistake> {
    let endpoint = Arc::new(Endpoint::of(entry)?);
    let open = move || Box::new(Http::new(Arc::clone(&endpoint))) as Box<dyn Target>;
    Ok((without_secrets(&entry.url), Box::new(open)))
}

struct Http {
    endpoint: Arc<Endpoint>,
    /// It follows no redirects, which could turn a POST into a GET.
    client: Client<HttpsConnector<HttpConnector>, Full<Bytes>>,
    requests: Semaphore,
    clock: SystemClock,
}

/// The messages of one request, by their places in the batch.
struct Request {
    head: Head,
    places: Vec<usize>,
    body: Vec<u8>,
}

impl Target for Http {
    fn batch_max(&self) -> usize {
        match self.endpoint.batch_max {
            1 => SINGLES_MAX,
            count => count,
        }
    }

    /// The requests of one publisher follow each other. Batches mix publishers, so all of them do.
    fn send<'a>(&'a self, batch: &'a [Arc<Message>]) -> BoxFuture<'a, Vec<Outcome>> {
        Box::pin(async move {
            let mut outcomes = vec![Outcome::Untried; batch.len()];
            let mut chains: BTreeMap<&str, Vec<Request>> = BTreeMap::new();
            for (place, message) in batch.iter().enumerate() {
                let key = if self.endpoint.batch_max == 1 {
                    &message.publication.publisher
                } else {
                    ""
                };
                if let Err(reason) = self.add(chains.entry(key).or_default(), place, message) {
                    outcomes[place] = Outcome::rejected(reason);
                }
            }
            let is_failing = AtomicBool::new(false);
            let sent = chains
                .into_values()
                .map(|chain| self.send_chain(chain, batch, &is_failing));
            for (places, outcome) in join_all(sent).await.into_iter().flatten() {
                for place in places {
                    outcomes[place] = outcome.clone();
                }
            }
            outcomes
        })
    }

    fn stop_sending(&self) {
        self.requests.close();
    }
}

impl Http {
    fn new(endpoint: Arc<Endpoint>) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .build(HttpsConnector::from((tcp, Arc::clone(&endpoint.tls))));
        Self {
            requests: Semaphore::new(endpoint.requests_max),
            endpoint,
            client,
            clock: SystemClock::default(),
        }
    }

    /// Adds a message to the last request of a chain if it fits there, or else as a new one.
    fn add(&self, chain: &mut Vec<Request>, place: usize, message: &Message) -> Result<(), String> {
        let head = self.endpoint.head(message)?;
        let body = self.endpoint.body(message)?;
        let batch_max = self.endpoint.batch_max;
        let fits = |last: &&mut Request| {
            last.places.len() < batch_max && last.body.len() < BATCH_BYTES && last.head == head
        };
        match chain.last_mut().filter(fits) {
            Some(last) => {
                last.places.push(place);
                last.body.push(b',');
                last.body.extend(body);
            }
            None => chain.push(Request {
                head,
                places: vec![place],
                body,
            }),
        }
        Ok(())
    }

    /// Sends requests until one fails. A failure of the endpoint also ends the other chains.
    async fn send_chain(
        &self,
        chain: Vec<Request>,
        batch: &[Arc<Message>],
        is_failing: &AtomicBool,
    ) -> Vec<(Vec<usize>, Outcome)> {
        let mut results = Vec::new();
        for Request { head, places, body } in chain {
            let slot = self.requests.acquire().await;
            if slot.is_err() || is_failing.load(Relaxed) {
                break;
            }
            let (id, body) = match self.endpoint.batch_max {
                1 => (batch[places[0]].id(), body),
                _ => {
                    let body = [b"[", &body[..], b"]"].concat();
                    (
                        signature::batch_id(&body, places.iter().map(|place| &*batch[*place])),
                        body,
                    )
                }
            };
            let result = self
                .exchange(&head, &id, body)
                .await
                .map_err(|failure| failure.shared_by(places.len()));
            let kind = result.as_ref().err().map(|failure| failure.kind);
            results.push((places, result.into()));
            if matches!(kind, Some(Kind::Retry | Kind::Blocked | Kind::Gone)) {
                is_failing.store(true, Relaxed);
            }
            if kind.is_some_and(|kind| kind != Kind::Rejected) {
                break;
            }
        }
        results
    }

    async fn exchange(&self, head: &Head, id: &str, body: Vec<u8>) -> Result<(), Failure> {
        let is_large = body.len() >= LARGE_BYTES;
        let request = self
            .endpoint
            .request(head, id, body.into(), self.clock.wall_ms() / 1000);
        let request =
            request.map_err(|error| Failure::new(Kind::Rejected, format!("no valid request: {error}")))?;
        let limit = self.endpoint.timeout;
        let response = timeout(limit, self.client.request(request)).await;
        let response =
            response.map_err(|_| Failure::new(Kind::Retry, format!("no response within {limit:?}")))?;
        let response = response.map_err(|error| {
            let cause = std::error::Error::source(&error).unwrap_or(&error);
            let kind = match kind_of_connect(cause) {
                Kind::Retry if is_large && !error.is_connect() => Kind::Dropped,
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
        let Some(kind) = status::kind_of(parts.status, self.endpoint.has_varying_head) else {
            return Ok(());
        };
        let retry_after = parts
            .headers
            .get(RETRY_AFTER)
            .and_then(|value| value.to_str().ok());
        Err(Failure {
            retry_after: retry_after.and_then(|text| status::retry_after(text, self.clock.wall_ms())),
            ..Failure::new(kind, status::describe(parts.status, &answer))
        })
    }
}
