//! WebSocket frames (RFC 6455) as a byte stream. MQTT packets may be split over frames or share one
//! [MQTT-6.0.0-2], so frames and messages have no size limit here and are never buffered as a
//! whole.
//!
//! Simple clients read one packet from each message. So each packet is sent as one frame, whose
//! header goes out as soon as the packet's length is known.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use smallvec::SmallVec;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::net::{Stream, arrivals};

/// Maximum payload of a sent frame, which some libraries limit. A longer packet takes several.
const SENT_MAX: usize = 64 * 1024;
/// Read size for frame headers and small frames.
const READ_SIZE: usize = 4 * 1024;
/// Maximum payload of a control frame. [RFC 6455 5.5]
const CONTROL_MAX: u64 = 125;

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
    /// The unsent frames of one write.
    output: BytesMut,
    /// The beginning of the next packet to send, until its length is complete.
    fixed_header: SmallVec<u8, 5>,
    /// Bytes that the packet being sent still lacks.
    packet_left: usize,
    /// Bytes that the frame being sent still lacks.
    frame_left: usize,
    /// The Pong or Close to send after that frame.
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
            fixed_header: SmallVec::new(),
            packet_left: 0,
            frame_left: 0,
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
        // Pings must not count for the keep alive: they go on while the client's program hangs.
        arrivals::forget();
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
            self.put_reply();
            if self.output.is_empty() {
                return Poll::Ready(Ok(()));
            }
        }
    }

    /// Appends the Pong or Close, unless a frame is unfinished.
    fn put_reply(&mut self) {
        if self.frame_left == 0
            && let Some((opcode, content)) = self.reply.take()
        {
            put_header(&mut self.output, opcode, content.len());
            self.output.extend_from_slice(&content);
        }
    }

    /// Appends the next bytes of the stream of packets, which may begin and end anywhere.
    fn put_packets(&mut self, mut bytes: &[u8]) {
        while let Some((&first, rest)) = bytes.split_first() {
            if self.packet_left > 0 {
                bytes = self.put_payload(bytes);
                continue;
            }
            bytes = rest;
            self.fixed_header.push(first);
            if let Some(length) = packet_len(&self.fixed_header) {
                self.packet_left = length;
                let fixed_header = std::mem::take(&mut self.fixed_header);
                self.put_payload(&fixed_header);
            }
        }
    }

    /// Appends bytes of the current packet up to the end of a frame. Returns the rest.
    fn put_payload<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        if self.frame_left == 0 {
            self.put_reply();
            self.frame_left = self.packet_left.min(SENT_MAX);
            put_header(&mut self.output, BINARY, self.frame_left);
        }
        let (part, rest) = bytes.split_at(bytes.len().min(self.frame_left));
        self.output.extend_from_slice(part);
        self.frame_left -= part.len();
        self.packet_left -= part.len();
        rest
    }
}

/// The length of the MQTT packet with this fixed header. `None` if the header is not complete.
fn packet_len(fixed_header: &[u8]) -> Option<usize> {
    let digits = &fixed_header[1..];
    let remaining = digits
        .iter()
        .rfold(0, |sum, digit| sum << 7 | usize::from(digit & 0x7F));
    (*digits.last()? < 0x80).then_some(fixed_header.len() + remaining)
}

fn invalid(detail: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, detail)
}

/// Appends the header of a final frame. Frames from a server are not masked.
fn put_header(out: &mut BytesMut, opcode: u8, length: usize) {
    out.extend_from_slice(&[FINAL | opcode]);
    match length {
        0..126 => out.extend_from_slice(&[length as u8]),
        126..0x1_0000 => {
            out.extend_from_slice(&[126]);
            out.extend_from_slice(&(length as u16).to_be_bytes());
        }
        _ => {
            out.extend_from_slice(&[127]);
            out.extend_from_slice(&(length as u64).to_be_bytes());
        }
    }
}

impl<S: Stream> Stream for ByteStream<S> {
    fn tcp(&self) -> Option<&TcpStream> {
        self.stream.tcp()
    }
}

/// Reads the payloads of the frames that follow a handshake. This is the entry point for fuzzing.
pub fn websocket_payloads(socket: impl AsyncRead + AsyncWrite + Send + 'static) -> impl AsyncRead + Unpin {
    ByteStream::new(Box::pin(socket))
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
        // The headers of most frames fit into this room.
        self.output.reserve(part.len() + part.len() / 8 + 16);
        self.put_packets(part);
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

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    /// A PUBLISH with this remaining length, whose encoding is given too.
    fn packet(length: usize, digits: &[u8]) -> Vec<u8> {
        [&[0x30], digits, &vec![0xFF; length]].concat()
    }

    fn frame(opcode: u8, payload: &[u8]) -> Vec<u8> {
        let mut header = BytesMut::new();
        put_header(&mut header, opcode, payload.len());
        [&header[..], payload].concat()
    }

    async fn sent(stream: ByteStream<DuplexStream>, mut client: DuplexStream) -> Vec<u8> {
        drop(stream);
        let mut bytes = Vec::new();
        client.read_to_end(&mut bytes).await.unwrap();
        bytes
    }

    #[tokio::test]
    async fn each_packet_is_one_frame_wherever_the_writes_end() {
        let packets = [
            packet(0, &[0]),
            packet(2000, &[0xD0, 0x0F]),
            packet(SENT_MAX - 4, &[0xFC, 0xFF, 0x03]),
            packet(100_000, &[0xA0, 0x8D, 0x06]),
            packet(127, &[0x7F]),
        ];
        let payloads = packets.iter().flat_map(|packet| packet.chunks(SENT_MAX));
        let expected: Vec<u8> = payloads.flat_map(|payload| frame(BINARY, payload)).collect();
        for write_size in [1, 3, 1400, usize::MAX] {
            let (server, client) = duplex(1 << 20);
            let mut stream = ByteStream::new(server);
            for part in packets.concat().chunks(write_size) {
                stream.write_all(part).await.unwrap();
            }
            assert!(
                sent(stream, client).await == expected,
                "writes of {write_size} bytes"
            );
        }
    }

    #[tokio::test]
    async fn a_pong_goes_between_two_frames() {
        let (server, mut client) = duplex(1024);
        let mut stream = ByteStream::new(server);
        let packet = packet(8, &[8]);
        let both = packet.repeat(2);
        stream.write_all(&both[..5]).await.unwrap();
        let ping = [FINAL | PING, MASKED, 0, 0, 0, 0];
        let data = [FINAL | BINARY, MASKED | 1, 0, 0, 0, 0, 7];
        client.write_all(&[&ping[..], &data].concat()).await.unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), 7);
        stream.write_all(&both[5..]).await.unwrap();
        let expected = [frame(BINARY, &packet), frame(PONG, &[]), frame(BINARY, &packet)];
        assert_eq!(sent(stream, client).await, expected.concat());
    }
}
