//! A byte stream in binary WebSocket messages.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use mqtt_codec::PACKET_SIZE_MAX;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{ClientRequestBuilder, Error, Message};
use tokio_tungstenite::{WebSocketStream, client_async_with_config};

use super::stream::Stream;

/// Largest WebSocket message that is sent. An MQTT packet may span several.
const SENT_BYTES_MAX: usize = 64 * 1024;

#[derive(Debug)]
pub(super) struct WebSocket {
    socket: WebSocketStream<Stream>,
    /// The rest of the last message.
    unread: Bytes,
}

impl WebSocket {
    pub(super) fn inner(&self) -> &Stream {
        self.socket.get_ref()
    }

    pub(super) async fn upgrade(stream: Stream, address: &str, path: &str) -> anyhow::Result<Self> {
        let request =
            ClientRequestBuilder::new(format!("ws://{address}{path}").parse()?).with_sub_protocol("mqtt");
        let size_max = Some(PACKET_SIZE_MAX as usize);
        let config = WebSocketConfig::default()
            .max_message_size(size_max)
            .max_frame_size(size_max);
        let (socket, _) = client_async_with_config(request, stream, Some(config)).await?;
        Ok(Self {
            socket,
            unread: Bytes::new(),
        })
    }
}

impl AsyncRead for WebSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.unread.is_empty() {
            match ready!(self.socket.poll_next_unpin(context))
                .transpose()
                .map_err(to_io)?
            {
                Some(Message::Binary(bytes)) => self.unread = bytes,
                Some(Message::Text(_)) => {
                    return Poll::Ready(Err(io::Error::other("the server sent text instead of MQTT")));
                }
                Some(Message::Close(_)) | None => return Poll::Ready(Ok(())),
                Some(_) => {}
            }
        }
        let count = self.unread.len().min(buffer.remaining());
        buffer.put_slice(&self.unread.split_to(count));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for WebSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.socket.poll_ready_unpin(context)).map_err(to_io)?;
        let count = bytes.len().min(SENT_BYTES_MAX);
        let message = Message::Binary(Bytes::copy_from_slice(&bytes[..count]));
        self.socket.start_send_unpin(message).map_err(to_io)?;
        Poll::Ready(Ok(count))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.poll_flush_unpin(context).map_err(to_io)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.poll_close_unpin(context).map_err(to_io)
    }
}

fn to_io(error: Error) -> io::Error {
    match error {
        Error::Io(error) => error,
        other => io::Error::other(other),
    }
}
