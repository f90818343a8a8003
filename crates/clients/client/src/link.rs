//! One MQTT connection from CONNECT to DISCONNECT: moves the packets of a job, sends pings, and
//! detects a silent broker.

use std::fmt::Display;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use mqtt_codec::{Disconnect, Packet, ProtocolVersion};
use tokio::time::{Instant, Sleep, sleep, timeout};

use crate::console::Console;
use crate::failure::Failure;
use crate::job::Job;
use crate::net::{Accepted, Connection, HandshakeError, Pings, Target};
use crate::settings::Settings;
use crate::{diagnosis, refusal};

const READ_SIZE: usize = 64 * 1024;
/// Unwritten bytes at which a job stops adding packets.
const UNWRITTEN_BYTES_MAX: usize = 256 * 1024;
/// Longest wait for the broker to close the connection after DISCONNECT.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval at which the timeout is checked.
const TICK: Duration = Duration::from_millis(200);
/// Time by which a ping precedes the end of the keep alive.
const PING_MARGIN: Duration = Duration::from_millis(200);

pub(crate) struct Link {
    connection: Connection,
    pub(crate) target: Target,
    pub(crate) version: ProtocolVersion,
    pub(crate) accepted: Accepted,
    pub(crate) console: Console,
    timeout: Duration,
    pub(crate) pings: Pings,
    /// The last time at which the broker made progress, or owed nothing.
    last_progress: Instant,
    /// Whether the broker has answered a request. Deliveries do not count, since a resumed session
    /// repeats them on every connection.
    pub(crate) has_answered: bool,
}

impl Link {
    /// Connects and waits for a successful CONNACK.
    pub(crate) async fn open(target: &Target, settings: &Settings) -> Result<Self, Failure> {
        settings.console.debug(format_args!("connecting to {target}"));
        let result = timeout(settings.timeout, handshake(target, settings)).await;
        let (connection, accepted) = result.map_err(|_| diagnosis::of_silence(target))??;
        Ok(Self {
            connection,
            target: target.clone(),
            version: settings.connect.version,
            pings: Pings::every(accepted.keep_alive.saturating_sub(PING_MARGIN)),
            accepted,
            console: settings.console,
            timeout: settings.timeout,
            last_progress: Instant::now(),
            has_answered: false,
        })
    }

    /// Queues a packet.
    pub(crate) fn send(&mut self, packet: &Packet) -> Result<(), Failure> {
        self.console.trace("sending", packet);
        self.connection
            .queue(packet)
            .map_err(|error| Failure::Fatal(format!("{error:#}")))
    }

    /// Queues a PINGREQ, and returns its number.
    pub(crate) fn ping(&mut self) -> Result<u64, Failure> {
        let ping = self.pings.ping();
        self.send(&ping)?;
        Ok(self.pings.last_sent())
    }

    pub(crate) fn has_room(&self) -> bool {
        self.connection.unwritten() < UNWRITTEN_BYTES_MAX
    }

    /// Runs the job until it is done or the connection fails. Cancelling loses nothing.
    pub(crate) async fn run(&mut self, job: &mut impl Job) -> Result<(), Failure> {
        let mut timer = pin!(sleep(TICK));
        poll_fn(|context| {
            let has_read = job.can_receive(self) && self.poll_read(job, context)?.is_ready();
            let was_paused = !job.can_receive(self);
            if job.poll(self, context)?.is_ready() {
                return Poll::Ready(Ok(()));
            }
            while self.pings.poll_due(context).is_ready() {
                self.ping()?;
            }
            let has_written = self.write(job, context)?;
            let has_ticked = self.poll_timer(timer.as_mut(), job, context)?.is_ready();
            if has_read || has_written || has_ticked || (was_paused && job.can_receive(self)) {
                context.waker().wake_by_ref();
            }
            Poll::Pending
        })
        .await
    }

    fn poll_read(&mut self, job: &mut impl Job, context: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        // Packets may have arrived together with CONNACK.
        self.dispatch(job)?;
        ready!(self.connection.poll_fill(context)).map_err(|error| self.lost(error))?;
        self.dispatch(job)?;
        if !self.connection.undecoded().is_empty() {
            self.last_progress = Instant::now();
        }
        Poll::Ready(Ok(()))
    }

    fn dispatch(&mut self, job: &mut impl Job) -> Result<(), Failure> {
        while let Some(packet) = self
            .connection
            .next_packet()
            .map_err(|error| Failure::Fatal(error.to_string()))?
        {
            self.console.trace("received", &packet);
            let is_delivery = matches!(packet, Packet::Publish(_) | Packet::PubRel(_));
            match packet {
                Packet::Disconnect(disconnect) => {
                    return Err(refusal::of_disconnect(&self.target, &disconnect));
                }
                Packet::PingResp => {
                    self.pings.record_answer();
                    if job.awaits_answer() {
                        continue;
                    }
                }
                packet => job.receive(self, packet)?,
            }
            self.has_answered |= !is_delivery;
            self.last_progress = Instant::now();
        }
        Ok(())
    }

    /// Writes queued packets. Returns whether any bytes were written.
    fn write(&mut self, job: &mut impl Job, context: &mut Context<'_>) -> Result<bool, Failure> {
        let before = self.connection.unwritten();
        let flushed = self.connection.poll_flush(context);
        let has_written = self.connection.unwritten() < before;
        match flushed {
            Poll::Ready(Err(error)) => {
                // An unread DISCONNECT gives a better reason.
                let _ = self.poll_read(job, context)?;
                return Err(self.lost(error));
            }
            // A large message on a slow network is not silence.
            Poll::Pending if has_written => self.last_progress = Instant::now(),
            _ => {}
        }
        Ok(has_written)
    }

    fn poll_timer(
        &mut self,
        mut timer: Pin<&mut Sleep>,
        job: &impl Job,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), Failure>> {
        let now = Instant::now();
        let is_waiting = job.awaits_answer() || self.pings.awaits_answer();
        // While the job pauses reading for its own reasons, the answer may be unread.
        if !is_waiting || (self.has_room() && !job.can_receive(self)) {
            self.last_progress = now;
        }
        ready!(timer.as_mut().poll(context));
        timer.reset(now + TICK);
        if now > self.last_progress + self.timeout + TICK {
            return Poll::Ready(Err(self.lost("no answer within --timeout")));
        }
        Poll::Ready(Ok(()))
    }

    fn lost(&self, cause: impl Display) -> Failure {
        Failure::Connection(format!("lost the connection to {}: {cause}", self.target))
    }

    /// Sends DISCONNECT and reads to the end. Closing with unread bytes would reset the connection,
    /// and the broker could miss the last packets.
    pub(crate) async fn close(mut self, disconnect: &Disconnect) -> Result<(), Failure> {
        self.send(&Packet::Disconnect(disconnect.clone()))?;
        let objection = async {
            self.connection.flush().await.ok()?;
            loop {
                if let Packet::Disconnect(disconnect) = self.connection.receive().await.ok()? {
                    return Some(refusal::of_disconnect(&self.target, &disconnect));
                }
            }
        };
        match timeout(CLOSE_TIMEOUT, objection).await {
            Ok(Some(failure @ (Failure::Denied(_) | Failure::Fatal(_)))) => Err(failure),
            _ => Ok(()),
        }
    }
}

/// The handshake, with a trace and a check of the first bytes.
async fn handshake(target: &Target, settings: &Settings) -> Result<(Connection, Accepted), Failure> {
    let explain = |error| diagnosis::of_error(target, &error);
    let mut connection = Connection::open(target, settings.connect.version, READ_SIZE)
        .await
        .map_err(explain)?;
    let connect = Packet::Connect(Box::new(settings.connect.clone()));
    settings.console.trace("sending", &connect);
    // If the write fails, so does the read, and it may find a TLS alert with the reason.
    let _ = connection.send(&connect).await;
    while connection.undecoded().len() < 4 {
        poll_fn(|context| connection.poll_fill(context))
            .await
            .map_err(|error| explain(error.into()))?;
    }
    diagnosis::check_first_bytes(target, connection.undecoded())?;
    let answer = connection.receive().await.map_err(explain)?;
    settings.console.trace("received", &answer);
    match Accepted::from_answer(answer, settings.connect.keep_alive) {
        Ok(accepted) => Ok((connection, accepted)),
        Err(HandshakeError::Broken(error)) => Err(explain(error)),
        Err(HandshakeError::Refused(ack)) => Err(refusal::of_connect(target, &settings.connect, &ack)),
        Err(HandshakeError::Unexpected(packet)) => Err(unexpected(&packet)),
    }
}

pub(crate) fn unexpected(packet: &Packet) -> Failure {
    let name = packet.packet_type().name().to_uppercase();
    Failure::Fatal(format!(
        "the broker sent an unexpected {name}. Add -d to see all packets"
    ))
}
