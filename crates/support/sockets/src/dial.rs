//! Connects to the first address of a name that answers.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::sleep;

use crate::resolve;

/// Time for one address before the next one is tried beside it. (RFC 8305)
const HEAD_START: Duration = Duration::from_millis(250);

/// Connects to `host:port`, without Nagle's algorithm. The caller limits the time.
///
/// # Errors
/// The look-up has failed, or all addresses have. The error is that of the last one.
pub fn connect(address: &str) -> BoxFuture<'_, io::Result<TcpStream>> {
    connect_from(None, address)
}

/// The same, from this local address.
///
/// # Errors
/// As for [`connect`].
pub fn connect_from(local: Option<IpAddr>, address: &str) -> BoxFuture<'_, io::Result<TcpStream>> {
    Box::pin(async move {
        let mut addresses = resolve(address).await?;
        if let Some(local) = local {
            addresses.retain(|remote| remote.is_ipv4() == local.is_ipv4());
        }
        first_ok_or_last_error(
            addresses
                .into_iter()
                .map(|remote| attempt(local, remote))
                .collect(),
        )
        .await
    })
}

/// Returns `host:port` for the parts of a URL. The default port is 80 for `http`, otherwise 443.
pub fn http_address(scheme: Option<&str>, host: Option<&str>, port: Option<u16>) -> String {
    let default_port = if scheme == Some("http") { 80 } else { 443 };
    format!("{}:{}", host.unwrap_or_default(), port.unwrap_or(default_port))
}

async fn attempt(local: Option<IpAddr>, remote: SocketAddr) -> io::Result<TcpStream> {
    let socket = if remote.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };
    socket.set_nodelay(true)?;
    if let Some(local) = local {
        socket.bind(SocketAddr::new(local, 0))?;
    }
    socket.connect(remote).await
}

/// Starts the next attempt after a failure or a head start. Earlier ones go on.
async fn first_ok_or_last_error<T>(attempts: Vec<impl Future<Output = io::Result<T>>>) -> io::Result<T> {
    let mut waiting = attempts.into_iter();
    let mut running = FuturesUnordered::new();
    let mut error = io::Error::other("the host name has no address of the same IP version as the local one");
    loop {
        running.extend(waiting.next());
        tokio::select! {
            ended = running.next() => match ended {
                Some(Ok(connected)) => return Ok(connected),
                Some(Err(failure)) => error = failure,
                None => return Err(error),
            },
            () = sleep(HEAD_START), if waiting.len() > 0 => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_dead_address_delays_the_next_one_by_at_most_the_head_start() {
        let silent = (60_000, false);
        let refusing = (1, false);
        for (addresses, expected) in [
            (vec![silent, silent, (10, true)], (510, true)),
            (vec![refusing, (10, true)], (11, true)),
            (vec![(900, true), refusing, silent], (900, true)),
            (vec![refusing, refusing], (2, false)),
            (vec![], (0, false)),
        ] {
            let attempt = async |(after_ms, accepts): (u64, bool)| {
                sleep(Duration::from_millis(after_ms)).await;
                if accepts {
                    Ok(())
                } else {
                    Err(io::ErrorKind::ConnectionRefused.into())
                }
            };
            let began = Instant::now();
            let result = first_ok_or_last_error(addresses.into_iter().map(attempt).collect()).await;
            assert_eq!((began.elapsed().as_millis(), result.is_ok()), expected);
        }
    }
}
