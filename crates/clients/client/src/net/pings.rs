//! PINGREQ and PINGRESP: the time of the next ping, and the pings without an answer.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use mqtt_codec::Packet;
use tokio::time::{Instant, Sleep, sleep};

/// The pings of one connection.
#[derive(Debug)]
pub struct Pings {
    interval: Duration,
    /// `None`: the connection has no keep alive.
    timer: Option<Pin<Box<Sleep>>>,
    sent: u64,
    answered: u64,
}

impl Pings {
    /// Pings that are due at this interval. Zero: never.
    pub fn every(interval: Duration) -> Self {
        Self {
            interval,
            timer: (!interval.is_zero()).then(|| Box::pin(sleep(interval))),
            sent: 0,
            answered: 0,
        }
    }

    /// Ready while a ping is due.
    pub fn poll_due(&mut self, context: &mut Context<'_>) -> Poll<()> {
        match &mut self.timer {
            Some(timer) => timer.as_mut().poll(context),
            None => Poll::Pending,
        }
    }

    /// Returns a PINGREQ for the caller to send, and starts the next interval.
    pub fn ping(&mut self) -> Packet {
        self.skip();
        self.sent += 1;
        Packet::PingReq
    }

    /// Starts the next interval without a ping.
    pub fn skip(&mut self) {
        if let Some(timer) = &mut self.timer {
            timer.as_mut().reset(Instant::now() + self.interval);
        }
    }

    /// Records a PINGRESP. One without a ping does not answer a later ping.
    pub fn record_answer(&mut self) {
        self.answered = self.sent.min(self.answered + 1);
    }

    /// Whether the broker owes a PINGRESP.
    pub fn awaits_answer(&self) -> bool {
        self.answered < self.sent
    }

    /// The number of the last ping, counted from 1.
    pub(crate) fn last_sent(&self) -> u64 {
        self.sent
    }

    /// Whether the ping with this number has its answer.
    pub(crate) fn is_answered(&self, number: u64) -> bool {
        number <= self.answered
    }
}
