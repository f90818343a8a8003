//! Reading: from the socket to packets, and to the actions that the session asks for. Idle
//! connections hold no read buffer: all connections of a thread share one.

use std::cell::RefCell;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{BufMut, Bytes, BytesMut};
use memory::SESSION_READ_BYTES;
use mqtt_codec::{Disconnect, Packet};
use mqtt_session::{Action, ProtocolError};
use tokio::io::AsyncRead;
use tokio::sync::oneshot;
use tokio_util::io::poll_read_buf;

use super::upload::{self, Upload};
use super::{Answer, Connection, End, OUT_MAX, Stream};
use crate::net::arrivals;

/// Most bytes that one read takes.
const READ_MAX: usize = 64 * 1024;
/// The shared buffer is replaced when less than this is left. Slices keep the old one alive.
const READ_MIN: usize = 16 * 1024;
/// An unfinished packet up to this size moves to the front of the shared buffer; a larger one grows
/// where it is.
const CARRY_MAX: usize = 4 * 1024;

thread_local! {
    static BUFFER: RefCell<BytesMut> = RefCell::new(BytesMut::new());
}

impl<S: Stream> Connection<S> {
    /// Decodes buffered input, then reads once. Ok(true): something was done.
    pub(super) fn poll_input(&mut self, cx: &mut Context<'_>, now: u64) -> Result<bool, End> {
        if !self.may_read() || self.throttle.waits_until(self.steady).is_some() {
            self.session.pause_keep_alive();
            return Ok(false);
        }
        self.session.resume_keep_alive(self.steady);
        let before = self.input.len();
        if before > 0 {
            self.decode(now)?;
            if self.input.len() < before {
                return Ok(true);
            }
        }
        let size = self.input.len() + self.decoder.needed();
        let Some(room) = self.room_for(size) else {
            // The next turn registers the wait.
            return Ok(true);
        };
        let (read, has_arrived) = arrivals::during(|| {
            self.contained(|this| poll_read(&mut this.stream, cx, &mut this.input, room))
        });
        if has_arrived || read.is_ready() {
            self.session.data_received(self.steady);
        }
        match read {
            Poll::Pending => Ok(false),
            Poll::Ready(Ok(0)) => Err(End::Lost),
            Poll::Ready(Err(error)) => {
                self.record_read_error(&error);
                Err(End::Lost)
            }
            Poll::Ready(Ok(read)) => {
                self.tally.received.bytes += read as u64;
                self.received_bytes.add(read);
                if let Some(upload) = self.upload.as_mut().filter(|_| self.input.len() >= size) {
                    upload.complete(&self.node.quotas.memory.account, size);
                }
                self.decode(now)?;
                Ok(true)
            }
        }
    }

    /// Number of bytes that the next read may add to a packet of this size. None: it has to wait
    /// for memory.
    fn room_for(&mut self, size: usize) -> Option<usize> {
        let (account, read) = (&self.node.quotas.memory.account, self.input.len());
        if read <= CARRY_MAX {
            return Some(if upload::is_busy(account) {
                SESSION_READ_BYTES - read
            } else {
                READ_MAX
            });
        }
        if size <= SESSION_READ_BYTES {
            return Some(size - read);
        }
        let capacity = self.upload.get_or_insert_default().capacity(account, read, size);
        if capacity.is_none() && !self.input.is_unique() {
            self.input = Bytes::copy_from_slice(&self.input);
        }
        capacity.map(|capacity| capacity - read)
    }

    /// Takes memory that was granted, and releases that of finished packets.
    pub(super) fn poll_upload(&mut self, cx: &mut Context<'_>) -> bool {
        let is_routed = self.batches_under_way == 0 && !self.is_publishing();
        let Some(upload) = &mut self.upload else {
            return false;
        };
        // A packet that has got its turn is decoded before the next call.
        if is_routed {
            upload.routed();
        }
        let is_granted = upload.poll_turn(cx);
        self.upload.take_if(|upload| upload.is_idle());
        is_granted
    }

    pub(super) fn waits_for_memory(&self) -> bool {
        self.upload.as_deref().is_some_and(Upload::waits)
    }

    /// Handles complete packets, up to one that later packets have to wait for. The output is
    /// bounded too: a read may hold thousands of SUBSCRIBEs, each of which asks for all retained
    /// messages.
    pub(super) fn decode(&mut self, now: u64) -> Result<(), End> {
        while self.operation.is_none()
            && !self.input.is_empty()
            && !self.waits_for_memory()
            && self.out.len() < OUT_MAX
            && self.throttle.waits_until(self.steady).is_none()
        {
            let waiting = self.input.len();
            let packet = match self.contained(|this| this.decoder.decode(&mut this.input)) {
                Ok(Some(packet)) => packet,
                Ok(None) => return Ok(()),
                Err(error) => return Err(End::Protocol(error.into())),
            };
            self.tally.received_packets.add(packet.packet_type());
            if self.traced.is_some() {
                self.trace_received(&packet, waiting - self.input.len(), now);
            }
            if let Packet::Publish(publish) = &packet {
                self.tally.received.messages[publish.qos as usize] += 1;
                self.tally.received.payload_bytes += publish.publication.payload_len() as u64;
                let level = self.node.overload.level();
                if let Some(limited) = self
                    .throttle
                    .charge(publish.publication.size(), self.steady, level)
                {
                    self.node.metrics.limited(limited);
                }
            }
            let handled = self.contained(|this| this.session.handle(packet, this.steady, &mut this.out));
            if let Some(action) = handled.map_err(End::Protocol)? {
                self.act(action, now)?;
            }
        }
        Ok(())
    }

    /// Runs a step that changes only this connection. A panic in it ends the task, not the process.
    fn contained<T>(&mut self, step: impl FnOnce(&mut Self) -> T) -> T {
        panics::catch(|| step(self)).unwrap_or_else(|panic| {
            // Receivers of earlier messages of this read still wait to be woken.
            self.flush_publishes();
            std::panic::resume_unwind(panic)
        })
    }

    /// Carries out an action that the session asks for.
    pub(super) fn act(&mut self, action: Action, now: u64) -> Result<(), End> {
        match action {
            // These wait for the client's earlier retained messages: a new subscription has to find
            // them, and a released QoS 2 message has to come after them.
            Action::Subscribe(_) | Action::Unsubscribe(_) | Action::Release(_) if self.has_unpublished() => {
                let (caught_up, is_caught_up) = oneshot::channel();
                self.caught_up = Some(caught_up);
                self.operation = Some(Box::pin(async move {
                    // The sender is dropped without a value.
                    let _ = is_caught_up.await;
                    Answer::CaughtUp(Box::new(action))
                }));
            }
            Action::Publish {
                publication,
                qos,
                retain,
                packet_id,
            } => self.publish(publication, qos, retain, packet_id, now)?,
            Action::Release(packet_id) => self.release(packet_id),
            Action::StorePubRec(sequence) => self.receive(sequence),
            Action::Subscribe(request) => {
                self.superseded.begin_reading();
                self.subscribe(request, now);
            }
            Action::Unsubscribe(packet) => self.unsubscribe(packet)?,
            Action::Authenticate(packet) => self.authenticate(packet)?,
            Action::Disconnect(packet) => return Err(self.leave(packet)),
        }
        Ok(())
    }

    fn leave(&mut self, packet: Disconnect) -> End {
        let zero_before = self.attachment.session_expiry_interval == 0;
        if packet
            .session_expiry_interval
            .is_some_and(|interval| interval > 0)
            && zero_before
        {
            // [MQTT-3.14.2-2]
            return End::Protocol(ProtocolError::violation(
                "DISCONNECT sets a session expiry interval, but it was 0 in CONNECT",
            ));
        }
        End::Left(packet)
    }
}

/// Reads at most `room` bytes behind `input`, an unfinished packet that may be empty.
fn poll_read<S: AsyncRead + Unpin>(
    stream: &mut S,
    cx: &mut Context<'_>,
    input: &mut Bytes,
    room: usize,
) -> Poll<std::io::Result<usize>> {
    if input.len() > CARRY_MAX {
        let mut own = with_room(std::mem::take(input), room);
        let result = poll_read_buf(Pin::new(stream), cx, &mut (&mut own).limit(room));
        *input = own.freeze();
        return result;
    }
    BUFFER.with_borrow_mut(|buffer| {
        if buffer.capacity() < READ_MIN + input.len() {
            buffer.reserve(READ_MAX);
        }
        buffer.extend_from_slice(input);
        match poll_read_buf(Pin::new(stream), cx, &mut buffer.limit(room)) {
            Poll::Ready(Ok(read)) => {
                *input = buffer.split().freeze();
                Poll::Ready(Ok(read))
            }
            other => {
                // No new bytes: leave the unfinished packet here, without pinning the shared
                // buffer.
                if !input.is_empty() {
                    *input = Bytes::copy_from_slice(buffer);
                }
                buffer.clear();
                other
            }
        }
    })
}

/// The bytes in a buffer of their own. A new one has exactly this much room behind them.
fn with_room(bytes: Bytes, room: usize) -> BytesMut {
    let bytes = match bytes.try_into_mut() {
        Ok(own) if own.capacity() - own.len() >= room => return own,
        Ok(own) => own.freeze(),
        Err(shared) => shared,
    };
    let mut own = BytesMut::with_capacity(bytes.len() + room);
    own.extend_from_slice(&bytes);
    own
}
