//! An HTTP/2 connection to a peer, and the back-off after failures.

use std::future::ready;
use std::io;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};

use crate::error::PeerError;
use crate::limits::{
    CONNECT_TIMEOUT, CONNECTION_WINDOW, FULL_LINE_WAIT_MAX, HEADERS_BYTES_MAX, KEEPALIVE_INTERVAL,
    RETRY_FIRST, RETRY_LAST, STREAM_WINDOW,
};
use crate::net::{Io, Net};

/// Connects to an address.
pub(crate) async fn connect(net: &dyn Net, address: &str) -> Result<Channel, PeerError> {
    start_http2(net.connect(address), address).await
}

/// Starts HTTP/2 on a connection that is being made. Errors name its `place`. The channel never
/// reconnects: when it ends, its streams end too.
pub(crate) async fn start_http2(
    connecting: impl Future<Output = io::Result<Box<dyn Io>>>,
    place: &str,
) -> Result<Channel, PeerError> {
    let unreachable = |error: &dyn std::fmt::Display| PeerError::Unreachable(format!("{place}: {error}"));
    let connecting = async {
        let io = connecting.await.map_err(|error| match error.kind() {
            io::ErrorKind::ConnectionRefused => PeerError::NotRunning(format!("{place}: {error}")),
            _ => unreachable(&error),
        })?;
        let mut once = Some(TokioIo::new(io));
        let connector = tower::service_fn(move |_| {
            ready(
                once.take()
                    .ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected)),
            )
        });
        let channel = endpoint().connect_with_connector(connector).await;
        channel.map_err(|error| unreachable(&error))
    };
    match timeout(CONNECT_TIMEOUT, connecting).await {
        Ok(connected) => connected,
        Err(_) => Err(unreachable(&"connecting timed out")),
    }
}

fn endpoint() -> Endpoint {
    // A placeholder that HTTP requires. The connection is already made, and its certificate
    // checked.
    Endpoint::from_static("http://peer")
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .http2_max_header_list_size(HEADERS_BYTES_MAX)
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(FULL_LINE_WAIT_MAX)
        .keep_alive_while_idle(true)
}

/// Exponential back-off between attempts to connect.
#[derive(Debug, Default)]
pub(crate) struct BackOff {
    last: Option<Duration>,
}

impl BackOff {
    /// Records a failed attempt. Returns the time to wait before the next one.
    pub(crate) fn failed(&mut self) -> Duration {
        let next = self.last.map_or(RETRY_FIRST, |last| (last * 2).min(RETRY_LAST));
        self.last = Some(next);
        next
    }

    /// Resets the back-off after a success.
    pub(crate) fn reset(&mut self) {
        self.last = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn back_off_doubles_up_to_a_limit_and_resets_after_a_success() {
        let mut back_off = BackOff::default();
        let waits: Vec<u128> = (0..6).map(|_| back_off.failed().as_millis()).collect();
        assert_eq!(waits, [50, 100, 200, 400, 500, 500]);
        back_off.reset();
        assert_eq!(back_off.failed(), RETRY_FIRST);
    }
}
