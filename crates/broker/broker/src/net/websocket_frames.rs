//! WebSocket frames (RFC 6455) as a byte stream. MQTT packets may be split over frames or share one
//! [MQTT-6.0.0-2], so frames and messages have no size limit here and are never buffered as a
//! whole.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::net::Stream;

/// Maximum payload of a sent frame.
const SENT_MAX: usize = 64 * 1024;
/// Read size for frame headers and small frames.
const READ_SIZE: usize = 4 * 1024;
/// Maximum payload of a control frame. [RFC 6455 5.5]
const CONTROL_MAX: u64 = 125;
/// Maximum length of a client's frame header: two bytes, eight of length, four of mask.
const FRAME_HEADER_MAX: usize = 14;

const FINAL: u8 = 0x80;
const RESERVED: u8 = 0x70;
const CONTINUATION: u8 = 0x0;
const BINARY: u8 = 0x2;
const CLOSE: u8 = 0x8;
const PING: u8 = 0x9;
const PONG: u8 = 0xA;
const MASKED: u8 = 0x80;

/// Header of a client's frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct FrameHeader {
    is_final: bool,
    opcode: u8,
    length: u64,
    mask: [u8; 4],
    /// Length of the header in bytes.
    size: usize,
}

impl FrameHeader {
    /// Returns `None` if the header is not complete yet.
    fn parse(input: &[u8]) -> io::Result<Option<Self>> {
        let Some((&[first, second], rest)) = input.split_first_chunk() else {
            return Ok(None);
        };
        if first & RESERVED != 0 || second & MASKED == 0 {
            return Err(invalid("WebSocket frame has a reserved bit set or is not masked"));
        }
        let (length, rest) = match (second & !MASKED, rest) {
            (126, [a, b, rest @ ..]) => (u64::from(u16::from_be_bytes([*a, *b])), rest),
            (127, rest) => match rest.split_first_chunk() {
                Some((length, rest)) => (u64::from_be_bytes(*length), rest),
                None => return Ok(None),
            },
            (126, _) => return Ok(None),
            (length, rest) => (u64::from(length), rest),
        };
        if length > i64::MAX as u64 {
            return Err(invalid("WebSocket frame has an invalid length"));
        }
        let Some((mask, rest)) = rest.split_first_chunk() else {
            return Ok(None);
        };
        Ok(Some(Self {
            is_final: first & FINAL != 0,
            opcode: first & 0x0F,
            length,
            mask: *mask,
            size: input.len() - rest.len(),
        }))
    }
}

/// Remaining payload of the current data frame.
#[derive(Default, Debug)]
struct Payload {
    left: u64,
    mask: [u8; 4],
}

impl Payload {
    fn unmask(&mut self, bytes: &mut [u8]) {
        for (byte, mask) in bytes.iter_mut().zip(self.mask.iter().cycle()) {
            *byte ^= mask;
        }
        self.mask.rotate_left(bytes.len() % 4);
        self.left -= bytes.len() as u64;
    }
}

/// A WebSocket connection after its handshake, as a byte stream.
pub(crate) struct ByteStream<S> {
    stream: S,
    /// Bytes that are read but not parsed yet; empty while the connection is idle.
    input: BytesMut,
    payload: Payload,
    /// Whether the current message continues in the next data frame.
    is_fragmented: bool,
    /// Whether the client's side of the connection is closed.
    has_ended: bool,
    /// Whether this side has begun the close, by queueing a Close frame.
    is_closing: bool,
    /// The unsent bytes of one frame.
    output: BytesMut,
    /// The Pong or Close to send after `output`.
    reply: Option<(u8, BytesMut)>,
}

impl<S: Stream> ByteStream<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self {
            stream,
            input: BytesMut::new(),
            payload: Payload::default(),
            is_fragmented: false,
            has_ended: false,
            is_closing: false,
            output: BytesMut::new(),
            reply: None,
        }
    }

    /// Parses the next frame header or control frame. Returns false if more bytes are needed.
    fn next_frame(&mut self) -> io::Result<bool> {
        let Some(header) = FrameHeader::parse(&self.input)? else {
            return Ok(false);
        };
        if header.opcode & 0x8 != 0 {
            return self.control(header);
        }
        // Only binary frames may carry MQTT. [MQTT-6.0.0-1]
        match (header.opcode, self.is_fragmented) {
            (BINARY, false) | (CONTINUATION, true) => {}
            _ => {
                return Err(invalid(
                    "WebSocket frame is neither binary nor a continuation of a binary message",
                ));
            }
        }
        self.is_fragmented = !header.is_final;
        self.input.advance(header.size);
        self.payload = Payload {
            left: header.length,
            mask: header.mask,
        };
        Ok(true)
    }

    fn control(&mut self, header: FrameHeader) -> io::Result<bool> {
        if !header.is_final || header.length > CONTROL_MAX {
            return Err(invalid("WebSocket control frame is too long or fragmented"));
        }
        let size = header.size + header.length as usize;
        if self.input.len() < size {
            return Ok(false);
        }
        let mut content = self.input.split_to(size).split_off(header.size);
        let mut payload = Payload {
            left: header.length,
            mask: header.mask,
        };
        payload.unmask(&mut content);
        match header.opcode {
            // No Pong follows our Close. Otherwise only the latest Ping needs one. [RFC 6455 5.5.3]
            PING if self.is_closing => {}
            PING => self.reply = Some((PONG, content)),
            PONG => {}
            CLOSE => {
                content.truncate(2);
                if !self.is_closing {
                    self.reply = Some((CLOSE, content));
                }
                self.has_ended = true;
            }
            _ => return Err(invalid("unknown type of WebSocket control frame")),
        }
        Ok(true)
    }

    /// Reads into `input`, which holds an incomplete frame header or control frame. Returns false
    /// if the stream has ended.
    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        let mut piece = [std::mem::MaybeUninit::uninit(); READ_SIZE];
        let mut piece = ReadBuf::uninit(&mut piece);
        ready!(Pin::new(&mut self.stream).poll_read(cx, &mut piece))?;
        self.input.extend_from_slice(piece.filled());
        Poll::Ready(Ok(!piece.filled().is_empty()))
    }

    /// Puts payload into `buf`, from `input` if it has any, and otherwise directly from the socket.
    fn poll_payload(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let room =
            usize::try_from(self.payload.left).map_or(buf.remaining(), |left| left.min(buf.remaining()));
        let start = buf.filled().len();
        if self.input.is_empty() {
            let mut part = ReadBuf::new(buf.initialize_unfilled_to(room));
            ready!(Pin::new(&mut self.stream).poll_read(cx, &mut part))?;
            let read = part.filled().len();
            buf.advance(read);
            // Reading 0 bytes into an empty buffer does not mean the end of the stream.
            self.has_ended |= read == 0 && room > 0;
        } else {
            let length = room.min(self.input.len());
            buf.put_slice(&self.input[..length]);
            self.input.advance(length);
        }
        self.payload.unmask(&mut buf.filled_mut()[start..]);
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }

    /// Writes all waiting frames.
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            while !self.output.is_empty() {
                let written = ready!(Pin::new(&mut self.stream).poll_write(cx, &self.output))?;
                if written == 0 {
                    return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
                }
                self.output.advance(written);
            }
            self.output = BytesMut::new();
            let Some((opcode, content)) = self.reply.take() else {
                return Poll::Ready(Ok(()));
            };
            put_frame(&mut self.output, opcode, &content);
        }
    }
}

fn invalid(detail: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, detail)
}

/// Appends a complete frame. Frames from a server are not masked.
fn put_frame(out: &mut BytesMut, opcode: u8, content: &[u8]) {
    out.reserve(FRAME_HEADER_MAX + content.len());
    out.extend_from_slice(&[FINAL | opcode]);
    match content.len() {
        length @ 0..126 => out.extend_from_slice(&[length as u8]),
        length @ 126..0x1_0000 => {
            out.extend_from_slice(&[126]);
            out.extend_from_slice(&(length as u16).to_be_bytes());
        }
        length => {
            out.extend_from_slice(&[127]);
            out.extend_from_slice(&(length as u64).to_be_bytes());
        }
    }
    out.extend_from_slice(content);
}

impl<S: Stream> Stream for ByteStream<S> {
    fn tcp(&self) -> Option<&TcpStream> {
        self.stream.tcp()
    }
}

impl<S: Stream> AsyncRead for ByteStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        loop {
            if this.reply.is_some()
                && let Poll::Ready(Err(error)) = this.poll_drain(cx)
            {
                return Poll::Ready(Err(error));
            }
            if this.has_ended {
                return Poll::Ready(Ok(()));
            }
            if this.payload.left > 0 {
                return this.poll_payload(cx, buf);
            }
            if !this.next_frame()? && !ready!(this.poll_fill(cx))? {
                this.has_ended = true;
            }
        }
    }
}

impl<S: Stream> AsyncWrite for ByteStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_drain(cx))?;
        let part = &buf[..buf.len().min(SENT_MAX)];
        put_frame(&mut self.output, BINARY, part);
        // The data counts as written even if the socket blocks. The next call sends the rest.
        match self.poll_drain(cx) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            _ => Poll::Ready(Ok(part.len())),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.has_ended && !self.is_closing {
            // Normal closure. The caller may read on until the client replies. [RFC 6455 7.4.1]
            self.is_closing = true;
            self.reply = Some((CLOSE, BytesMut::from(&1000u16.to_be_bytes()[..])));
        }
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
