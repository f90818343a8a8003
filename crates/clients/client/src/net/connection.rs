//! Packets over a byte stream: one at a time for handshakes, or in batches under load.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use anyhow::Context as _;
use bytes::{Buf, Bytes, BytesMut};
use mqtt_codec::{
    DecodeLimits, Decoder, PACKET_SIZE_MAX, Packet, PacketId, ProtocolVersion, Publication, PublishHead,
    PublishStart, QoS, WriteQueue, encode, encode_publish,
};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};

use super::stream::{Stream, Target};

/// Maximum number of buffers written by one system call.
const SLICES_MAX: usize = 64;
const NO_LIMITS: DecodeLimits = DecodeLimits {
    packet_size_max: PACKET_SIZE_MAX,
    user_properties_max: u16::MAX,
};

/// A PUBLISH that is invalid or too large.
#[derive(Debug)]
pub struct Undecoded {
    /// The topic and the packet id.
    pub start: PublishStart,
    /// The decoder's error.
    pub reason: anyhow::Error,
}

/// A connection to a broker. It keeps no session state, and leaves timeouts to its caller.
#[derive(Debug)]
pub struct Connection {
    stream: Stream,
    version: ProtocolVersion,
    decoder: Decoder,
    input: BytesMut,
    /// Bytes that are received but not decoded yet.
    pending: Bytes,
    /// Bytes that the next packet has at least.
    packet_len_min: usize,
    discard_len: usize,
    read_size: usize,
    out: WriteQueue,
    /// The limit of `limit_unsent`.
    unsent_max: Option<usize>,
}

impl Connection {
    /// Opens a connection, ready for CONNECT. `read_size` is the size of one read in bytes.
    pub async fn open(target: &Target, version: ProtocolVersion, read_size: usize) -> anyhow::Result<Self> {
        Ok(Self::over(Stream::connect(target).await?, version, read_size))
    }

    /// A connection within this process, for simulations.
    pub fn in_memory(stream: DuplexStream, version: ProtocolVersion, read_size: usize) -> Self {
        Self::over(Stream::Memory(stream), version, read_size)
    }

    fn over(stream: Stream, version: ProtocolVersion, read_size: usize) -> Self {
        Self {
            stream,
            version,
            decoder: Decoder::client(version, NO_LIMITS),
            input: BytesMut::new(),
            pending: Bytes::new(),
            packet_len_min: 0,
            discard_len: 0,
            read_size,
            out: WriteQueue::new(),
            unsent_max: None,
        }
    }

    /// Bytes that are received but not decoded yet.
    pub(crate) fn undecoded(&self) -> &[u8] {
        if self.pending.is_empty() {
            &self.input
        } else {
            &self.pending
        }
    }

    /// Number of bytes that are encoded but not written yet.
    pub fn unwritten(&self) -> usize {
        self.out.len()
    }

    /// Limits the bytes that TLS and the kernel take before they are sent. On a slow line, writes then
    /// show the line's progress.
    pub fn limit_unsent(&mut self, bytes: u32) {
        if let Some(socket) = self.stream.socket() {
            self.unsent_max = Some(bytes as usize);
            sockets::limit_unsent(socket, bytes);
        }
    }

    /// Encodes a packet for the next flush.
    pub fn queue(&mut self, packet: &Packet) -> anyhow::Result<()> {
        encode(packet, self.version, &mut self.out).context("cannot encode the packet")
    }

    /// Encodes a message for the next flush.
    pub fn queue_publish(
        &mut self,
        publication: &Publication,
        qos: QoS,
        retain: bool,
        packet_id: Option<PacketId>,
    ) {
        let head = PublishHead {
            dup: false,
            qos,
            retain,
            packet_id,
            subscription_ids: &[],
            topic_alias: None,
            omit_topic: false,
            message_expiry_interval: None,
        };
        encode_publish(publication, self.version, &head, &mut self.out);
    }

    /// Writes the queued packets.
    pub fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.out.has_remaining() {
            if self.unsent_max.is_some() {
                ready!(Pin::new(&mut self.stream).poll_flush(context))?;
                if let Some(socket) = self.stream.socket() {
                    ready!(sockets::poll_sent(socket, context))?;
                }
            }
            let mut slices = [IoSlice::new(&[]); SLICES_MAX];
            let front = Buf::take(&mut self.out, self.unsent_max.unwrap_or(usize::MAX));
            // `Take` passes on only 16 slices.
            let count = if front.get_ref().len() > front.limit() {
                front.chunks_vectored(&mut slices)
            } else {
                front.get_ref().chunks_vectored(&mut slices)
            };
            let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, &slices[..count]))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.out.advance(written);
        }
        match &self.stream {
            Stream::Tcp(_) | Stream::Memory(_) => Poll::Ready(Ok(())),
            Stream::Tls(_) | Stream::WebSocket(_) => Pin::new(&mut self.stream).poll_flush(context),
        }
    }

    /// Reads available bytes. The end of the stream is an error.
    pub fn poll_fill(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Stream::Tcp(stream) = &self.stream {
            // Wait before reserving a buffer, so that idle connections need none.
            ready!(stream.poll_read_ready(context))?;
        }
        let carried = std::mem::take(&mut self.pending);
        self.input.reserve(self.read_size + carried.len());
        self.input.extend_from_slice(&carried);
        drop(carried);
        let result = pin!(self.stream.read_buf(&mut self.input)).poll(context);
        // A large packet grows in place until it is complete, instead of a copy for each read.
        if self.input.len() >= self.packet_len_min {
            self.pending = self.input.split().freeze();
        }
        match ready!(result)? {
            0 => Poll::Ready(Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the broker closed the connection",
            ))),
            _ => Poll::Ready(Ok(())),
        }
    }

    /// Decodes the next packet, if it is complete.
    pub fn next_packet(&mut self) -> anyhow::Result<Option<Packet>> {
        if self.pending.is_empty() {
            return Ok(None);
        }
        let decoded = self.decoder.decode(&mut self.pending);
        self.packet_len_min = match decoded {
            Ok(None) => self.pending.len() + self.decoder.needed(),
            _ => 0,
        };
        decoded.map_err(|error| anyhow::anyhow!("cannot decode a packet from the broker: {}", error.detail))
    }

    /// Like `next_packet`, but passes over a PUBLISH that is invalid or larger than `size_max`. Its
    /// bytes are discarded as they arrive, so all further packets must be taken with this method.
    pub fn next_packet_or_discard(
        &mut self,
        size_max: u32,
    ) -> anyhow::Result<Option<Result<Packet, Undecoded>>> {
        let discarded = self.discard_len.min(self.pending.len());
        self.pending.advance(discarded);
        self.discard_len -= discarded;
        let before = self.pending.clone();
        self.decoder.set_packet_size_max(size_max);
        let error = match self.next_packet() {
            Ok(packet) => return Ok(packet.map(Ok)),
            Err(error) => error,
        };
        let Ok(start) = PublishStart::decode(&before) else {
            return Err(error);
        };
        // A decoder repeats its first error.
        self.decoder = Decoder::client(self.version, NO_LIMITS);
        self.pending = before;
        self.discard_len = start.as_ref().map_or(0, |start| start.packet_len);
        Ok(start.map(|start| Err(Undecoded { start, reason: error })))
    }

    /// Sends one packet immediately.
    pub async fn send(&mut self, packet: &Packet) -> anyhow::Result<()> {
        self.queue(packet)?;
        Ok(self.flush().await?)
    }

    /// Writes all queued packets.
    pub async fn flush(&mut self) -> io::Result<()> {
        poll_fn(|context| self.poll_flush(context)).await
    }

    /// Waits for the next packet.
    pub async fn receive(&mut self) -> anyhow::Result<Packet> {
        loop {
            if let Some(packet) = self.next_packet()? {
                return Ok(packet);
            }
            poll_fn(|context| self.poll_fill(context)).await?;
        }
    }

    /// Sends TCP's delayed acknowledgement now. A broker with Nagle's algorithm, such as Mosquitto,
    /// waits 40 ms for it before it sends further small packets.
    pub fn hurry(&self) {
        if let Some(socket) = self.stream.socket() {
            sockets::acknowledge_now(socket);
        }
    }

    /// Closes the sending direction.
    pub async fn shutdown(&mut self) -> io::Result<()> {
        self.stream.shutdown().await
    }
}
