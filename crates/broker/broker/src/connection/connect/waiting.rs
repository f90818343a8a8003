//! The waits of a CONNECT: for this node, its login, its shard, and the node of its previous
//! connection. They end if the client gives up, so that nothing is computed or committed for it.

use std::pin::pin;
use std::time::Duration;

use admission::Priority;
use bytes::BytesMut;
use cluster::{ConnectTicket, ConnectTurn, NotAdmitted, fault};
use futures_util::FutureExt;
use mqtt_codec::{PacketType, ReasonCode};
use tokio::io::AsyncReadExt;
use tokio::time::{sleep, sleep_until};

use super::{NO_SHARD, PendingConnection, Refusal};
use crate::limits::refusal::Rejected;
use crate::net::{Stream, arrivals};

/// A client that closes its connection does not count as gone until its CONNECT is this old.
/// Some close their side right after CONNECT, and still read the answer.
const GONE_FROM: Duration = Duration::from_millis(500);
/// The longest wait for a node that is not ready. It covers most starts and elections. After it,
/// another node is the better chance.
const READY_WAIT: Duration = Duration::from_secs(2);
const READY_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Bytes that are read behind a waiting CONNECT.
const READ_AHEAD: usize = 64;

const BUSY: &str = "too many clients are connecting: try again later";
const GAVE_UP: Refusal = Refusal::Silent(Rejected::Closed, "the client gave up while its CONNECT waited");

impl<S: Stream> PendingConnection<'_, S> {
    /// Holds the CONNECT for a short time, in case this node becomes ready.
    pub(super) async fn await_readiness(&mut self) -> Result<(), Refusal> {
        let node = self.node;
        if node.config.mqtt.refuse_with_connack {
            return Ok(());
        }
        let wait = READY_WAIT.min(self.live.limits.connect_timeout.get() / 2);
        while !node.is_ready() && !node.drain.is_asking() && self.opened.elapsed() < wait {
            self.unless_gone(sleep(READY_CHECK_INTERVAL)).await?;
        }
        Ok(())
    }

    /// Waits until the CONNECT may be proposed.
    pub(super) async fn await_turn<'t>(
        &mut self,
        ticket: &'t ConnectTicket,
        priority: Priority,
    ) -> Result<ConnectTurn<'t>, Refusal> {
        let turn = self.unless_gone(pin!(ticket.turn(priority))).await?;
        turn.map_err(not_admitted)
    }

    /// Waits for a step that can be cancelled, unless the client gives up first.
    pub(super) async fn unless_gone<T>(&mut self, step: impl Future<Output = T>) -> Result<T, Refusal> {
        fault!(self.node.cluster.faults(), admits_gone_clients => return Ok(step.await));
        let mut step = pin!(step);
        let gone_from = self.opened + GONE_FROM;
        if self.opened.elapsed() < GONE_FROM {
            tokio::select! {
                biased;
                done = &mut step => return Ok(done),
                () = sleep_until(gone_from) => {}
            }
        }
        tokio::select! {
            biased;
            true = self.gives_up() => Err(GAVE_UP),
            done = step => Ok(done),
        }
    }

    /// Fails if the stream has ended right behind the CONNECT, even before `GONE_FROM`. The CONNECT
    /// may have waited in the kernel or a proxy, and must not close its client's next connection.
    pub(super) fn check_still_open(&mut self) -> Result<(), Refusal> {
        if self.has_ended() {
            return Err(GAVE_UP);
        }
        Ok(())
    }

    /// Whether the end of the stream follows the CONNECT. This asks the kernel: after a short read,
    /// the runtime takes the socket for empty until its next event.
    pub(super) fn has_ended(&mut self) -> bool {
        fault!(self.node.cluster.faults(), admits_gone_clients => return false);
        arrivals::as_last_reads(|| self.gives_up().now_or_never()) == Some(true) && self.input.is_empty()
    }

    /// Waits for the first thing behind the CONNECT. Returns true if it is the end of the stream or
    /// a DISCONNECT. Other packets have to be handled, even if the client does not wait for an
    /// answer.
    async fn gives_up(&mut self) -> bool {
        if let Some(stream) = &mut self.stream
            && self.input.is_empty()
        {
            let mut buffer = BytesMut::with_capacity(READ_AHEAD);
            let Ok(read @ 1..) = panics::contained_future(pin!(stream.read_buf(&mut buffer))).await else {
                return true;
            };
            self.read.bytes += read as u64;
            self.input = buffer.freeze();
        }
        self.input.first() == Some(&((PacketType::Disconnect as u8) << 4))
    }
}

pub(super) fn not_admitted(why: NotAdmitted) -> Refusal {
    match why {
        NotAdmitted::Busy => Refusal::new(Rejected::Busy, ReasonCode::ServerBusy, BUSY),
        NotAdmitted::Unavailable => Refusal::unavailable(NO_SHARD),
    }
}

#[cfg(test)]
mod tests {
    use config::Protocol;
    use mqtt_codec::ProtocolVersion;
    use tokio::io::AsyncWriteExt;

    use super::*;
    use crate::connection::{accept, testing};
    use crate::net::Origin;

    #[tokio::test]
    async fn an_abandoned_connect_from_the_backlog_closes_no_connection() {
        let (_files, node) = crate::testing::node().await;
        let (current, _client) = testing::connect(&node, "d", ProtocolVersion::V3_1_1, true).await;
        let (stream, mut abandoned) = tokio::io::duplex(1024);
        abandoned
            .write_all(&testing::clean_connect("d", 0))
            .await
            .unwrap();
        drop(abandoned);
        let origin = Origin::new(([127, 0, 0, 1], 2).into(), "test".into(), Protocol::Tcp, true);
        assert!(
            accept(&node, stream, origin, Duration::from_secs(30), None)
                .await
                .is_none()
        );
        assert_eq!(current.client.handle.mailbox.taken_by(), None);
    }
}
