//! Connects to a peer, either by its address, or at the IP address where it was last seen. DNS may
//! cache the previous IP address of a peer for a while.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::TryFutureExt;
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::connection::start_http2;
use crate::error::PeerError;
use crate::limits::{HEAD_START, OPENING_TIMEOUT};
use crate::metered::Metered;
use crate::net::host_of;
use crate::peers::Peer;

/// The two routes to connect to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// Resolve the name in the peer's address (`host:port`).
    Named,
    /// Use the IP address that the peer last connected from.
    Seen,
}

/// The addresses at which a peer may be reached.
#[derive(Clone, Debug)]
pub(crate) struct PeerLocation {
    /// The node's name, for the log. Empty: not known yet.
    pub(crate) name: String,
    /// `host:port`.
    address: String,
    /// The `ip:port` that the peer last connected from.
    last_seen: Option<SocketAddr>,
    /// Whether `last_seen` is the report of another node.
    is_reported: bool,
    /// The route to try first.
    first: Route,
}

impl PeerLocation {
    pub(crate) fn new(address: &str) -> Self {
        Self {
            address: address.to_owned(),
            name: String::new(),
            last_seen: None,
            is_reported: false,
            first: Route::Named,
        }
    }

    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Returns whether the address is new.
    pub(crate) fn set_address(&mut self, address: &str) -> bool {
        let is_new = self.address != address;
        self.address.replace_range(.., address);
        is_new
    }

    /// Records that the peer connected from `ip:port`. Returns whether the IP address is new.
    pub(crate) fn saw(&mut self, from: &str) -> bool {
        let Ok(from) = from.parse::<SocketAddr>() else {
            return false;
        };
        self.is_reported = false;
        let before = self.last_seen.replace(from);
        before.is_none_or(|before| before.ip().to_canonical() != from.ip().to_canonical())
    }

    /// Like `saw`, for the report of another node. That may be older than a known IP address.
    pub(crate) fn heard_of(&mut self, from: &str) -> bool {
        let is_new = self.last_seen.is_none() && self.saw(from);
        self.is_reported |= is_new;
        is_new
    }

    /// The `ip:port` that the peer last connected to this node from. Reports are not passed on.
    pub(crate) fn sighting(&self) -> Option<SocketAddr> {
        if self.is_reported { None } else { self.last_seen }
    }

    /// The IP address that the peer last connected from, with its listening port. `None` if it
    /// never connected, or if its address is an IP address: then there is only one address to try.
    fn last_seen(&self) -> Option<SocketAddr> {
        let (_, port) = self.address.rsplit_once(':')?;
        if host_of(&self.address).parse::<IpAddr>().is_ok() {
            return None;
        }
        let last_seen = self.last_seen?.ip().to_canonical();
        Some(SocketAddr::new(last_seen, port.parse().ok()?))
    }

    /// Records whether a route led to the right peer, and chooses the one to try first.
    fn learn(&mut self, route: Route, is_peer: bool) {
        self.first = match (route, is_peer) {
            (Route::Named, true) | (Route::Seen, false) => Route::Named,
            (Route::Seen, true) | (Route::Named, false) => Route::Seen,
        };
    }
}

impl Peer {
    /// Connects to the peer, and opens a stream with `open`. Dropping the channel ends the stream.
    pub(crate) async fn open_stream<T, F: Future<Output = Result<T, PeerError>>>(
        &self,
        carries_signals: bool,
        open: impl FnOnce(Channel) -> F,
    ) -> Result<(Channel, T), PeerError> {
        let late = || PeerError::Unreachable("the peer did not accept the stream in time".to_owned());
        let opening = async {
            let (channel, route) = self.dial(carries_signals).await?;
            let opened = timeout(OPENING_TIMEOUT, open(channel.clone())).await;
            let opened = opened.unwrap_or_else(|_| Err(late()));
            self.location.lock().learn(route, opened.is_ok());
            Ok((channel, opened?))
        };
        timeout(OPENING_TIMEOUT * 2, opening).await.map_err(|_| late())?
    }

    /// Connects to the peer. Starts again if the peer is seen at a new IP address, since the old
    /// one may never answer.
    pub(crate) async fn dial(&self, carries_signals: bool) -> Result<(Channel, Route), PeerError> {
        loop {
            let moved = self.moved.notified();
            tokio::select! {
                biased;
                dialled = self.dial_once(carries_signals) => return dialled,
                () = moved => {}
            }
        }
    }

    /// Connects by the route that last worked. If it fails or takes long, the other one is tried
    /// too.
    async fn dial_once(&self, carries_signals: bool) -> Result<(Channel, Route), PeerError> {
        let location = self.location.lock().clone();
        let address = location.address();
        let metered = |io| Metered::wrap(io, &self.line, !carries_signals);
        let named = async {
            let channel = start_http2(self.net.connect(address).map_ok(metered), address).await?;
            Ok((channel, Route::Named))
        };
        let other = location
            .last_seen()
            .and_then(|at| Some((self.net.connect_at(at, address)?, format!("{address} at {at}"))));
        let Some((connecting, place)) = other else {
            return named.await;
        };
        let seen = async {
            Ok((
                start_http2(connecting.map_ok(metered), &place).await?,
                Route::Seen,
            ))
        };
        match location.first {
            Route::Named => first_ok_or_combined_error(named, seen, HEAD_START).await,
            Route::Seen => first_ok_or_combined_error(seen, named, HEAD_START).await,
        }
    }
}

/// Returns the first successful attempt of two. The second one starts when the first has failed, or
/// after the head start.
async fn first_ok_or_combined_error<T>(
    first: impl Future<Output = Result<T, PeerError>>,
    second: impl Future<Output = Result<T, PeerError>>,
    head_start: Duration,
) -> Result<T, PeerError> {
    tokio::pin!(first, second);
    match timeout(head_start, &mut first).await {
        Ok(Ok(reached)) => return Ok(reached),
        Ok(Err(error)) => return second.await.map_err(|other| combined_error(error, other)),
        Err(_) => {}
    }
    tokio::select! {
        reached = &mut first => match reached {
            Ok(reached) => Ok(reached),
            Err(error) => second.await.map_err(|other| combined_error(error, other)),
        },
        reached = &mut second => match reached {
            Ok(reached) => Ok(reached),
            Err(error) => first.await.map_err(|other| combined_error(other, error)),
        },
    }
}

/// The error of two failed attempts. It is `NotRunning` only if both are.
fn combined_error(one: PeerError, other: PeerError) -> PeerError {
    if one.is_connection_refused() { other } else { one }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::time::{Instant, sleep};

    use super::*;

    fn unreachable() -> PeerError {
        PeerError::Unreachable(String::new())
    }

    fn not_running() -> PeerError {
        PeerError::NotRunning(String::new())
    }

    #[test]
    fn the_last_seen_ip_address_is_combined_with_the_listening_port() {
        for (address, from, expected) in [
            ("node-0.peers:7883", "10.0.0.7:41234", Some("10.0.0.7:7883")),
            ("node-0.peers:7883", "[::ffff:10.0.0.7]:9", Some("10.0.0.7:7883")),
            ("node-0.peers:7883", "[fd00::7]:9", Some("[fd00::7]:7883")),
            ("10.0.0.1:7883", "10.0.0.7:41234", None),
            ("[fd00::1]:7883", "[fd00::7]:9", None),
            ("node-0.peers:7883", "elsewhere", None),
        ] {
            let mut location = PeerLocation::new(address);
            location.saw(from);
            let last_seen = location.last_seen().map(|at| at.to_string());
            assert_eq!(last_seen.as_deref(), expected, "{address} from {from}");
        }
    }

    #[test]
    fn reports_of_other_nodes_are_not_passed_on() {
        let mut location = PeerLocation::new("node-0.peers:7883");
        assert!(location.heard_of("10.0.0.7:1"));
        assert_eq!(location.sighting(), None);
        assert!(!location.saw("10.0.0.7:2"), "only the port is new");
        assert!(!location.heard_of("10.0.0.8:3"));
        assert_eq!(location.sighting(), "10.0.0.7:2".parse().ok());
    }

    #[test]
    fn the_route_that_worked_is_tried_first() {
        let mut location = PeerLocation::new("node-0.peers:7883");
        for (route, is_peer, first) in [
            (Route::Named, false, Route::Seen),
            (Route::Seen, true, Route::Seen),
            (Route::Seen, false, Route::Named),
            (Route::Named, true, Route::Named),
        ] {
            location.learn(route, is_peer);
            assert_eq!(location.first, first, "{route:?} {is_peer}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_second_attempt_starts_after_a_failure_or_the_head_start() {
        let begun = Instant::now();
        assert_eq!(
            first_ok_or_combined_error(ready(Err(unreachable())), ready(Ok(2)), HEAD_START).await,
            Ok(2)
        );
        assert_eq!(begun.elapsed(), Duration::ZERO);
        assert_eq!(
            first_ok_or_combined_error(pending(), ready(Ok(2)), HEAD_START).await,
            Ok(2)
        );
        assert_eq!(begun.elapsed(), HEAD_START);
        let late = async {
            sleep(HEAD_START * 2).await;
            Ok(1)
        };
        assert_eq!(
            first_ok_or_combined_error(late, ready(Err(unreachable())), HEAD_START).await,
            Ok(1)
        );
    }

    #[tokio::test]
    async fn a_peer_is_not_running_only_if_both_attempts_say_so() {
        for (one, other, is_not_running) in [
            (not_running(), not_running(), true),
            (not_running(), unreachable(), false),
            (unreachable(), not_running(), false),
        ] {
            let failed =
                first_ok_or_combined_error::<()>(ready(Err(one)), ready(Err(other)), HEAD_START).await;
            assert_eq!(failed.unwrap_err().is_connection_refused(), is_not_running);
        }
    }
}
