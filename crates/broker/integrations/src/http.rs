//! The target `http`: requests to an endpoint, with one message or a batch each.

pub(crate) mod client;
mod content;
mod endpoint;
pub(crate) mod oauth;
mod partial_write;
mod signature;
mod status;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use admission::Queue;
use cluster::{Clock, SystemClock, TenantKey};
use config::{Integration, OrderBy};
use futures_util::future::{BoxFuture, join_all};
use hash_maps::HashMap;
use hyper::StatusCode;
use hyper::header::{AUTHORIZATION, RETRY_AFTER};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::attempt::order_key;
use crate::definition::{Mistake, Open};
use crate::failure::{Failure, Kind, Outcome};
use crate::health::Source;
use crate::message::Message;
use crate::secrets::without_secrets;
use crate::target::{Context, Target};
use crate::template::ROWS_BYTES_MAX;
use client::HttpClient;
use endpoint::{Endpoint, Head};
use oauth::TokenCache;

/// Messages that a lane hands over at once if each has a request of its own.
const SINGLES_MAX: usize = 256;
/// The same if they are gathered by URL or headers.
const GATHERED_MAX: usize = 2000;
/// A batch ends with the message that reaches this size. Many servers take no more than 1 MB.
const BATCH_BYTES: usize = 512 << 10;
/// Time after which a chain of requests ends, so that the lane commits the confirmed ones and
/// serves other publishers.
const CHAIN_TIME_MAX: Duration = Duration::from_secs(2);

pub(crate) fn prepare(entry: &Integration) -> Result<(String, Open), Mistake> {
    let endpoint = Arc::new(Endpoint::of(entry)?);
    let order_by = entry.order_by;
    let open = move || Box::new(Http::new(Arc::clone(&endpoint), order_by)) as Box<dyn Target>;
    Ok((without_secrets(&entry.url), Box::new(open)))
}

struct Http {
    endpoint: Arc<Endpoint>,
    order_by: OrderBy,
    client: HttpClient,
    token: TokenCache,
    abandoned: CancellationToken,
    stopped: CancellationToken,
    requests: Queue<TenantKey>,
    clock: SystemClock,
}

/// The messages of one request, by their places in the batch.
struct Request {
    head: Head,
    places: Vec<usize>,
    /// The number of each message's last line. Only InfluxDB's format needs it.
    last_lines: Vec<usize>,
    body: Vec<u8>,
}

/// Requests that are sent one after the other.
#[derive(Default)]
struct Chain {
    requests: Vec<Request>,
    /// The last request of each order key, unless that is the first of the chain.
    last_of: HashMap<u32, usize>,
}

impl Target for Http {
    fn batch_max(&self) -> usize {
        match self.endpoint.content.batch_max {
            1 => SINGLES_MAX,
            _ if self.endpoint.has_varying_head => GATHERED_MAX,
            count => count,
        }
    }

    fn joins_messages(&self) -> bool {
        self.endpoint.content.batch_max > 1
    }

    fn serves_tenants_apart(&self) -> bool {
        !self.joins_messages() || self.endpoint.has_varying_head
    }

    /// The requests of one order key follow each other. Batches mix keys, so all of them do.
    fn send<'a>(&'a self, batch: &'a [Arc<Message>]) -> BoxFuture<'a, Vec<Outcome>> {
        Box::pin(async move {
            let mut outcomes = vec![Outcome::Untried; batch.len()];
            let mut chains: BTreeMap<u32, Chain> = BTreeMap::new();
            let mut bytes = 0;
            for (place, message) in batch.iter().enumerate() {
                let key = if self.endpoint.content.batch_max == 1 {
                    order_key(message, self.order_by)
                } else {
                    0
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
                .map(|chain| self.send_chain(chain.requests, batch, &is_failing));
            for (place, outcome) in join_all(sent).await.into_iter().flatten() {
                outcomes[place] = outcome;
            }
            outcomes
        })
    }

    fn stop_sending(&self) {
        self.stopped.cancel();
    }

    fn abandon(&self) {
        self.abandoned.cancel();
    }

    fn preview(&self, message: &Message) -> Result<String, String> {
        self.endpoint.preview(message)
    }

    fn serve<'a>(&'a self, context: &'a Context) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            context.health.pass(Source::Connection);
            if let Some(provider) = &self.endpoint.oauth {
                let replacing = self.token.replace_refused(provider, &self.client);
                context.closing.run_until_cancelled(replacing).await;
            }
        })
    }
}

impl Http {
    fn new(endpoint: Arc<Endpoint>, order_by: OrderBy) -> Self {
        Self {
            requests: Queue::new(endpoint.requests_max, usize::MAX, Duration::MAX),
            stopped: CancellationToken::new(),
            client: HttpClient::new(&endpoint.tls, endpoint.timeout),
            token: TokenCache::default(),
            abandoned: CancellationToken::new(),
            endpoint,
            order_by,
            clock: SystemClock::default(),
        }
    }

    /// Adds a message to the first request that has its URL and headers, has room, and keeps its
    /// order. Returns its size.
    fn add(&self, chain: &mut Chain, place: usize, message: &Message) -> Result<usize, String> {
        let head = self.endpoint.head(message)?;
        let body = self.endpoint.content.part(message)?;
        let size = body.len();
        let lines = self.endpoint.content.influx_lines(&body);
        let batch_max = self.endpoint.content.batch_max;
        let key = order_key(message, self.order_by);
        let earliest = chain.last_of.get(&key).copied().unwrap_or(0);
        let end = chain.requests.len();
        let fits = |index: &usize| {
            let request = &chain.requests[*index];
            request.places.len() < batch_max && request.body.len() < BATCH_BYTES && request.head == head
        };
        let index = (earliest..end).find(fits).unwrap_or(end);
        match chain.requests.get_mut(index) {
            Some(request) => {
                request.places.push(place);
                request
                    .last_lines
                    .push(request.last_lines.last().unwrap_or(&0) + lines);
                request.body.extend(body);
            }
            None => chain.requests.push(Request {
                head,
                places: vec![place],
                last_lines: vec![lines],
                body,
            }),
        }
        if index > earliest {
            chain.last_of.insert(key, index);
        }
        Ok(size)
    }

    /// Sends requests until one fails. A failure of the endpoint also ends the other chains.
    async fn send_chain(
        &self,
        chain: Vec<Request>,
        batch: &[Arc<Message>],
        is_failing: &AtomicBool,
    ) -> Vec<(usize, Outcome)> {
        let mut results = Vec::new();
        let began = Instant::now();
        for Request {
            head,
            places,
            last_lines,
            body,
        } in chain
        {
            let waiting = self.requests.patient_turn(batch[places[0]].tenant);
            let _slot = self.stopped.run_until_cancelled(waiting).await;
            if self.stopped.is_cancelled() || is_failing.load(Relaxed) {
                break;
            }
            let body = self.endpoint.content.body(body);
            let id = match self.endpoint.content.batch_max {
                1 => batch[places[0]].id(),
                _ => signature::batch_id(&body, places.iter().map(|place| &*batch[*place])),
            };
            let Some(result) = self
                .abandoned
                .run_until_cancelled(self.exchange(&head, &id, body, &last_lines))
                .await
            else {
                break;
            };
            let result = result.map_err(|failure| failure.shared_by(places.len()));
            let kind = result.as_ref().err().map(|failure| failure.kind);
            let outcomes = result.unwrap_or_else(|failure| vec![failure.into(); places.len()]);
            results.extend(places.into_iter().zip(outcomes));
            if kind.is_some_and(|kind| kind.is_target_wide() || matches!(kind, Kind::Busy | Kind::Throttled))
            {
                is_failing.store(true, Relaxed);
            }
            if kind.is_some_and(|kind| kind != Kind::Permanent) || began.elapsed() >= CHAIN_TIME_MAX {
                break;
            }
        }
        results
    }

    /// Returns the outcome of each message, or the failure that they share.
    async fn exchange(
        &self,
        head: &Head,
        id: &str,
        body: Vec<u8>,
        last_lines: &[usize],
    ) -> Result<Vec<Outcome>, Failure> {
        let token = match &self.endpoint.oauth {
            Some(provider) => Some(Box::pin(self.token.header(provider, &self.client)).await?),
            None => None,
        };
        let request = self
            .endpoint
            .request(head, id, body.into(), self.clock.wall_ms() / 1000);
        let mut request =
            request.map_err(|error| Failure::new(Kind::Permanent, format!("no valid request: {error}")))?;
        if let Some(token) = &token {
            request.headers_mut().insert(AUTHORIZATION, token.clone());
        }
        let (parts, answer) = self.client.fetch(request).await?.into_parts();
        if let Some(token) = &token
            && matches!(parts.status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)
        {
            self.token.discard(token);
        }
        let Some(kind) = status::kind_of(parts.status, self.endpoint.has_varying_head) else {
            return Ok(vec![Outcome::Done; last_lines.len()]);
        };
        if let Some(outcomes) = partial_write::outcomes(parts.status, &answer, last_lines) {
            return Ok(outcomes);
        }
        let retry_after = parts
            .headers
            .get(RETRY_AFTER)
            .and_then(|value| value.to_str().ok());
        let retry_after = retry_after.and_then(|text| status::retry_after(text, self.clock.wall_ms()));
        let is_throttled = retry_after.is_some() && status::may_throttle(parts.status, kind);
        let kind = if is_throttled { Kind::Throttled } else { kind };
        Err(Failure {
            retry_after,
            ..Failure::new(kind, status::describe(parts.status, &answer))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::entry;

    #[tokio::test]
    async fn a_batch_is_gathered_by_url_within_the_order() {
        let entry = entry("kind = 'http'\nurl = 'http://127.0.0.1:1/${topic}'\nbatch_max = 10");
        let messages = [("a", "x"), ("b", "y"), ("c", "x"), ("b", "x"), ("a", "y")];
        for (order_by, expected) in [
            (OrderBy::Publisher, vec![vec![0, 2], vec![1, 4], vec![3]]),
            (OrderBy::Topic, vec![vec![0, 2, 3], vec![1, 4]]),
        ] {
            let http = Http::new(Arc::new(Endpoint::of(&entry).unwrap()), order_by);
            let mut chain = Chain::default();
            for (place, (client, topic)) in messages.into_iter().enumerate() {
                let message = Message::example(place as u64, client, topic, b"1");
                http.add(&mut chain, place, &message).unwrap();
            }
            let places = chain.requests.into_iter().map(|request| request.places);
            assert_eq!(Vec::from_iter(places), expected);
        }
    }
}
