//! Finds a PINGREQ or PUBACK that can be handled while earlier packets wait for the cluster or the
//! login service. Without a PINGRESP, the client would give up its connection.
//!
//! Looking ahead never ends the connection. After an error here, the next ordinary read does.

use std::io;
use std::task::{Context, Poll};

use bytes::Bytes;
use memory::SESSION_READ_BYTES;
use mqtt_codec::Packet;

use super::{Socket, Stream};

const PINGREQ: u8 = 0xC0;
const PUBACK: u8 = 0x40;

impl<S: Stream> Socket<S> {
    /// Whether the next packet is a whole PINGREQ or PUBACK without properties. Reads at most six
    /// bytes to find out.
    pub(crate) fn has_ping_or_puback(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        loop {
            let size = match self.input[..] {
                [] | [_] | [PINGREQ, 0, ..] => 2,
                [PUBACK, length @ 2..=4, ..] => 2 + usize::from(length),
                _ => return Ok(false),
            };
            if self.input.len() >= size {
                return Ok(true);
            }
            if !self.read_up_to(cx, size)? {
                return Ok(false);
            }
        }
    }

    /// Moves a PINGREQ to the front of the input, if each message before it gets an acknowledgement
    /// of its own. The client then cannot take the PINGRESP for one.
    pub(crate) fn advance_ping(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        while self.input.len() < SESSION_READ_BYTES && self.read_up_to(cx, SESSION_READ_BYTES)? {}
        let mut decoder = self.decoder.clone();
        let mut rest = self.input.clone();
        while !rest.starts_with(&[PINGREQ, 0]) {
            match decoder.decode(&mut rest) {
                Ok(Some(Packet::Publish(publish))) if publish.packet_id.is_some() => {}
                Ok(Some(Packet::PubAck(_) | Packet::PubRec(_) | Packet::PubRel(_) | Packet::PubComp(_))) => {}
                _ => return Ok(()),
            }
        }
        let passed = &self.input[..self.input.len() - rest.len()];
        if !passed.is_empty() {
            let (ping, later) = rest.split_at(2);
            self.input = Bytes::from([ping, passed, later].concat());
        }
        Ok(())
    }

    /// Reads once, until the input has at most this size. Returns false if nothing has arrived.
    fn read_up_to(&mut self, cx: &mut Context<'_>, size: usize) -> io::Result<bool> {
        match self.poll_read(cx, size - self.input.len()) {
            Poll::Pending | Poll::Ready(Ok(0)) => Ok(false),
            Poll::Ready(Ok(_)) => Ok(true),
            Poll::Ready(Err(error)) => {
                self.has_failed_read = true;
                Err(error)
            }
        }
    }
}
