//! Cancels a running statement. Like psql, and unlike the client library, it waits until the server
//! closes the connection of the request. PgBouncer drops the request otherwise, or crashes.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::TryFutureExt;
use futures_util::future::{MapOk, join_all};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream, lookup_host};
use tokio_postgres::config::Host;
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};
use tokio_postgres::{CancelToken, Config};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::hosts::port_of;

/// Asks every address of the URL, since the library does not tell which one it uses. The others
/// ignore the request, and the next attempt reports a server that is away.
pub(super) async fn cancel(token: &CancelToken, server: &Config, tls: &MakeRustlsConnect) {
    let count = server.get_hosts().len().max(server.get_hostaddrs().len());
    join_all((0..count).map(|place| ask_host(token, server, place, tls))).await;
}

async fn ask_host(
    token: &CancelToken,
    server: &Config,
    place: usize,
    tls: &MakeRustlsConnect,
) -> io::Result<()> {
    let port = port_of(server, place);
    let name = match server.get_hosts().get(place) {
        Some(Host::Unix(folder)) => {
            let socket = UnixStream::connect(folder.join(format!(".s.PGSQL.{port}"))).await?;
            return ask(token, socket, "", tls).await;
        }
        Some(Host::Tcp(name)) => name.as_str(),
        None => "",
    };
    let addresses = match server.get_hostaddrs().get(place) {
        Some(address) => vec![(*address, port).into()],
        None => lookup_host((name, port)).await?.collect(),
    };
    let asks = addresses
        .into_iter()
        .map(|address| async move { ask(token, TcpStream::connect(address).await?, name, tls).await });
    join_all(asks).await.into_iter().collect()
}

async fn ask<S>(token: &CancelToken, socket: S, name: &str, tls: &MakeRustlsConnect) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let tls =
        MakeTlsConnect::<Lingering<S>>::make_tls_connect(&mut tls.clone(), name).map_err(io::Error::other)?;
    token
        .cancel_query_raw(Lingering(socket), Lingering(tls))
        .await
        .map_err(io::Error::other)
}

/// A stream whose shutdown waits for that of the other side, or a maker of such streams.
struct Lingering<T>(T);

impl<S, T: TlsConnect<S>> TlsConnect<S> for Lingering<T> {
    type Stream = Lingering<T::Stream>;
    type Error = T::Error;
    type Future = MapOk<T::Future, fn(T::Stream) -> Self::Stream>;

    fn connect(self, stream: S) -> Self::Future {
        self.0.connect(stream).map_ok(Lingering as _)
    }
}

impl<S: TlsStream + Unpin> TlsStream for Lingering<S> {
    fn channel_binding(&self) -> ChannelBinding {
        self.0.channel_binding()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Lingering<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Lingering<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The server sends nothing, and may close without the last message of TLS.
        let _ = ready!(self.poll_read(cx, &mut ReadBuf::new(&mut [0])));
        Poll::Ready(Ok(()))
    }
}
