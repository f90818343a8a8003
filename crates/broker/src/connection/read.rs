//! Reading: from the socket to packets, and to the actions that the session asks for. Idle
//! connections hold no read buffer: all connections of a thread share one.

use std::cell::RefCell;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use mqtt_codec::{Disconnect, Packet, ReasonCode};
use mqtt_session::{Action, ProtocolError};
use tokio::io::AsyncRead;
use tokio::sync::oneshot;
use tokio_util::io::poll_read_buf;

use super::{Answer, Connection, End, OUT_MAX, Stream};
use crate::limits::overload::Level;
use crate::limits::refusal::Limited;
use crate::net::arrivals;

/// Most bytes that one read takes.
const READ_MAX: usize = 64 * 1024;
/// The shared buffer is replaced when less than this is left. Slices keep the old one alive.
const READ_MIN: usize = 16 * 1024;
/// An unfinished packet up to this size moves to the front of the shared buffer; a larger one grows
/// where it is.
const CARRY_MAX: usize = 4 * 1024;

/// Largest unfinished packet while memory is short.
const UNFINISHED_WHILE_SHORT: usize = 1024 * 1024;
/// The same when the memory for unfinished packets is used up.
const UNFINISHED_WITHOUT_ROOM: usize = 64 * 1024;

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
        if !self.may_grow()? {
            return Ok(false);
        }
        let (read, has_arrived) = arrivals::during(|| {
            self.contained(|this| poll_read(&mut this.stream, cx, &mut this.input, this.decoder.needed()))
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
                self.tally.bytes_received += read as u64;
                self.decode(now)?;
                if self.input.len() > CARRY_MAX {
                    self.node.overload.take_unfinished_room(read);
                }
                Ok(true)
            }
        }
    }

    /// Whether there is memory for more of an unfinished packet. If not, the connection waits, or
    /// ends if the packet is large.
    fn may_grow(&mut self) -> Result<bool, End> {
        if self.input.len() <= CARRY_MAX {
            return Ok(true);
        }
        let overload = &self.node.overload;
        let has_room = overload.has_unfinished_room();
        match (overload.level(), has_room) {
            (Level::Normal, _) | (Level::Slow, true) => {}
            (Level::Slow, false) | (_, true) => self.check_partial_packet(UNFINISHED_WHILE_SHORT)?,
            (_, false) => self.check_partial_packet(UNFINISHED_WITHOUT_ROOM)?,
        }
        if !has_room {
            self.throttle.wait_for_memory(self.steady);
        }
        Ok(has_room)
    }

    /// Ends the connection if its large unfinished packet would fill the memory.
    pub(super) fn end_large_unfinished(&self) -> Result<(), End> {
        match self.node.overload.refuses() {
            true => self.check_partial_packet(UNFINISHED_WHILE_SHORT),
            false => Ok(()),
        }
    }

    fn check_partial_packet(&self, size_max: usize) -> Result<(), End> {
        if self.input.is_empty() || self.input.len() + self.decoder.needed() <= size_max {
            return Ok(());
        }
        self.node.metrics.limited(Limited::Overload);
        let detail = "this node is short of memory: large packets have to wait";
        Err(End::Protocol(ProtocolError::new(ReasonCode::ServerBusy, detail)))
    }

    /// Handles complete packets, up to one that later packets have to wait for. The output is
    /// bounded too: a read may hold thousands of SUBSCRIBEs, each of which asks for all retained
    /// messages.
    pub(super) fn decode(&mut self, now: u64) -> Result<(), End> {
        while self.operation.is_none()
            && !self.input.is_empty()
            && self.out.len() < OUT_MAX
            && self.throttle.waits_until(self.steady).is_none()
        {
            let waiting = self.input.len();
            let packet = match self.contained(|this| this.decoder.decode(&mut this.input)) {
                Ok(Some(packet)) => packet,
                Ok(None) => return Ok(()),
                Err(error) => return Err(End::Protocol(error.into())),
            };
            self.tally.packets.add(packet.packet_type());
            if self.traced.is_some() {
                self.trace_received(&packet, waiting - self.input.len(), now);
            }
            if let Packet::Publish(publish) = &packet {
                self.tally.received[publish.qos as usize] += 1;
                self.tally.payload_received += publish.publication.payload_len() as u64;
                let level = self.node.overload.level();
                if let Some(limited) = self
                    .throttle
                    .charge(publish.publication.size(), self.steady, level)
                {
                    self.node.metrics.limited(limited);
                }
            }
            let handled = self.contained(|this| {
                this.session
                    .handle(packet, this.steady, &mut this.out, &mut this.actions)
            });
            let mut actions = std::mem::take(&mut self.actions);
            for action in actions.drain(..) {
                self.act(action, now)?;
            }
            self.actions = actions;
            handled.map_err(End::Protocol)?;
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

/// Reads behind `input`, an unfinished packet that may be empty.
fn poll_read<S: AsyncRead + Unpin>(
    stream: &mut S,
    cx: &mut Context<'_>,
    input: &mut Bytes,
    needed: usize,
) -> Poll<std::io::Result<usize>> {
    if input.len() > CARRY_MAX {
        let unfinished = std::mem::take(input);
        let mut own = unfinished
            .try_into_mut()
            .unwrap_or_else(|pinned| BytesMut::from(&pinned[..]));
        own.reserve(needed.clamp(CARRY_MAX, 1024 * 1024));
        let result = poll_read_buf(Pin::new(stream), cx, &mut own);
        *input = own.freeze();
        return result;
    }
    BUFFER.with_borrow_mut(|buffer| {
        if buffer.capacity() < READ_MIN + input.len() {
            buffer.reserve(READ_MAX);
        }
        buffer.extend_from_slice(input);
        match poll_read_buf(Pin::new(stream), cx, buffer) {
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
