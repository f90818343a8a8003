//! The target `http`: requests to an endpoint, with one message or a batch each.

mod client;
mod content;
mod endpoint;
mod oauth;
mod signature;
mod status;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use cluster::{Clock, SystemClock};
use config::Integration;
use futures_util::future::{BoxFuture, join_all};
use hyper::StatusCode;
use hyper::header::{AUTHORIZATION, RETRY_AFTER};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::definition::{Mistake, Open};
use crate::failure::{Failure, Kind, Outcome};
use crate::message::Message;
use crate::secrets::without_secrets;
use crate::target::Target;
use crate::template::ROWS_BYTES_MAX;
use client::HttpClient;
use endpoint::{Endpoint, Head};
use oauth::TokenCache;

/// Messages that a lane hands over at once if each has a request of its own.
const SINGLES_MAX: usize = 256;
/// A batch ends with the message that reaches this size. Many servers take no more than 1 MB.
const BATCH_BYTES: usize = 512 << 10;
/// Time after which a chain of requests ends, so that the lane commits the confirmed ones and
/// serves other publishers.
const CHAIN_TIME_MAX: Duration = Duration::from_secs(2);

pub(crate) fn prepare(entry: &Integration) -> Result<(String, Open), Mistake> {
    let endpoint = Arc::new(Endpoint::of(entry)?);
    let open = move || Box::new(Http::new(Arc::clone(&endpoint))) as Box<dyn Target>;
    Ok((without_secrets(&entry.url), Box::new(open)))
}

struct Http {
    endpoint: Arc<Endpoint>,
    client: HttpClient,
    token: TokenCache,
    abandoned: CancellationToken,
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
        match self.endpoint.content.batch_max {
            1 => SINGLES_MAX,
            count => count,
        }
    }

    /// The requests of one publisher follow each other. Batches mix publishers, so all of them do.
    fn send<'a>(&'a self, batch: &'a [Arc<Message>]) -> BoxFuture<'a, Vec<Outcome>> {
        Box::pin(async move {
            let mut outcomes = vec![Outcome::Untried; batch.len()];
            let mut chains: BTreeMap<&str, Vec<Request>> = BTreeMap::new();
            let mut bytes = 0;
            for (place, message) in batch.iter().enumerate() {
                let key = if self.endpoint.content.batch_max == 1 {
                    &message.publication.publisher
                } else {
                    ""
                };
                match self.add(chains.entry(key).or_default(), place, message) {
                    Ok(size) => bytes += size,
                    Err(reason) => outcomes[place] = Outcome::rejected(reason),
                }
                if bytes >= ROWS_BYTES_MAX {
                    break;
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

    fn abandon(&self) {
        self.abandoned.cancel();
    }

    fn preview(&self, message: &Message) -> Result<String, String> {
        self.endpoint.preview(message)
    }
}

impl Http {
    fn new(endpoint: Arc<Endpoint>) -> Self {
        Self {
            requests: Semaphore::new(endpoint.requests_max),
            client: HttpClient::new(&endpoint.tls, endpoint.timeout),
            token: TokenCache::default(),
            abandoned: CancellationToken::new(),
            endpoint,
            clock: SystemClock::default(),
        }
    }

    /// Adds a message to the last request of a chain if it fits there, or else as a new one.
    /// Returns its size.
    fn add(&self, chain: &mut Vec<Request>, place: usize, message: &Message) -> Result<usize, String> {
        let head = self.endpoint.head(message)?;
        let body = self.endpoint.content.part(message)?;
        let size = body.len();
        let batch_max = self.endpoint.content.batch_max;
        let fits = |last: &&mut Request| {
            last.places.len() < batch_max && last.body.len() < BATCH_BYTES && last.head == head
        };
        match chain.last_mut().filter(fits) {
            Some(last) => {
                last.places.push(place);

                last.body.extend(body);
            }
            None => chain.push(Request {
                head,
                places: vec![place],
                body,
            }),
        }
        Ok(size)
    }

    /// Sends requests until one fails. A failure of the endpoint also ends the other chains.
    async fn send_chain(
        &self,
        chain: Vec<Request>,
        batch: &[Arc<Message>],
        is_failing: &AtomicBool,
    ) -> Vec<(Vec<usize>, Outcome)> {
        let mut results = Vec::new();
        let began = Instant::now();
        for Request { head, places, body } in chain {
            let slot = self.requests.acquire().await;
            if slot.is_err() || is_failing.load(Relaxed) {
                break;
            }
            let body = self.endpoint.content.body(body);
            let id = match self.endpoint.content.batch_max {
                1 => batch[places[0]].id(),
                _ => signature::batch_id(&body, places.iter().map(|place| &*batch[*place])),
            };
            let Some(result) = self
                .abandoned
                .run_until_cancelled(self.exchange(&head, &id, body))
                .await
            else {
                break;
            };
            let result = result.map_err(|failure| failure.shared_by(places.len()));
            let kind = result.as_ref().err().map(|failure| failure.kind);
            results.push((places, result.into()));
            if kind.is_some_and(|kind| kind.is_of_target() || kind == Kind::Busy) {
                is_failing.store(true, Relaxed);
            }
            if kind.is_some_and(|kind| kind != Kind::Rejected) || began.elapsed() >= CHAIN_TIME_MAX {
                break;
            }
        }
        results
    }

    async fn exchange(&self, head: &Head, id: &str, body: Vec<u8>) -> Result<(), Failure> {
        let token = match &self.endpoint.oauth {
            Some(provider) => Some(Box::pin(self.token.header(provider, &self.client)).await?),
            None => None,
        };
        let request = self
            .endpoint
            .request(head, id, body.into(), self.clock.wall_ms() / 1000);
        let mut request =
            request.map_err(|error| Failure::new(Kind::Rejected, format!("no valid request: {error}")))?;
        if let Some(token) = &token {
            request.headers_mut().insert(AUTHORIZATION, token.clone());
        }
        let (parts, answer) = self.client.fetch(request).await?.into_parts();
        if let Some(token) = &token
            && matches!(parts.status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)
        {
            self.token.discard(token).await;
        }
        let Some(kind) = status::kind_of(parts.status, self.endpoint.has_varying_head) else {
            return Ok(());
        };
        let retry_after = parts
            .headers
            .get(RETRY_AFTER)
            .and_then(|value| value.to_str().ok());
        let retry_after = retry_after.and_then(|text| status::retry_after(text, self.clock.wall_ms()));
        // Some services throttle with 403 or 500.
        let is_throttled = retry_after.is_some() && matches!(kind, Kind::Doubtful | Kind::Unclear);
        let kind = if is_throttled { Kind::Busy } else { kind };
        Err(Failure {
            retry_after,
            ..Failure::new(kind, status::describe(parts.status, &answer))
        })
    }
}
