//! Keep alive (MQTT 5.0 section 3.1.2.10). Every received byte restarts the interval, because a
//! large packet may take longer than that.

/// The longest time that a client gets for its data to be read after a late check.
const GRACE_MAX_MS: u64 = 2_000;

#[derive(Debug)]
pub(crate) struct KeepAlive {
    /// One and a half times the negotiated keep alive; 0 disables the check.
    timeout_ms: u64,
    deadline_ms: u64,
    /// Whether a late check has moved the deadline since the last data.
    has_grace: bool,
    /// Whether the broker has paused reading, so that it would miss a PINGREQ.
    is_paused: bool,
}

impl KeepAlive {
    pub(crate) fn new(seconds: u16, now_ms: u64) -> Self {
        let timeout_ms = u64::from(seconds) * 1_500;
        Self {
            timeout_ms,
            deadline_ms: now_ms + timeout_ms,
            has_grace: false,
            is_paused: false,
        }
    }

    pub(crate) fn data_received(&mut self, now_ms: u64) {
        self.deadline_ms = now_ms + self.timeout_ms;
        self.has_grace = false;
    }

    pub(crate) fn pause(&mut self) {
        self.is_paused = true;
    }

    /// Restarts the interval: data sent during the pause may not have been read yet.
    pub(crate) fn resume(&mut self, now_ms: u64) {
        if std::mem::take(&mut self.is_paused) {
            self.data_received(now_ms);
        }
    }

    /// The time at which the connection has to be closed, unless data arrives. `None` if there is
    /// no limit now.
    pub(crate) fn deadline(&self) -> Option<u64> {
        (self.timeout_ms > 0 && !self.is_paused).then_some(self.deadline_ms)
    }

    /// Whether the client has been silent for too long.
    ///
    /// A late check shows that the broker has stood still. Its timers then fire before it learns
    /// which sockets have data. So the client once gets as much more time as the check was late.
    pub(crate) fn check_expiry(&mut self, now_ms: u64) -> bool {
        let Some(late_ms) = self.deadline().and_then(|deadline| now_ms.checked_sub(deadline)) else {
            return false;
        };
        if !self.has_grace {
            self.has_grace = true;
            self.deadline_ms = now_ms + late_ms.min(GRACE_MAX_MS);
        }
        self.deadline_ms <= now_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_check_gives_one_grace_for_each_silence() {
        assert!(KeepAlive::new(10, 0).check_expiry(15_000), "a punctual check");
        let mut keep_alive = KeepAlive::new(10, 0);
        assert!(!keep_alive.check_expiry(14_999) && !keep_alive.check_expiry(15_100));
        assert_eq!(keep_alive.deadline(), Some(15_200));
        keep_alive.data_received(15_150);
        assert!(!keep_alive.check_expiry(60_000));
        assert_eq!(keep_alive.deadline(), Some(62_000));
        assert!(keep_alive.check_expiry(90_000));
    }

    #[test]
    fn a_pause_does_not_count_as_silence() {
        let mut keep_alive = KeepAlive::new(10, 0);
        assert_eq!(keep_alive.deadline(), Some(15_000));
        keep_alive.data_received(2_000);
        keep_alive.resume(5_000);
        assert_eq!(keep_alive.deadline(), Some(17_000), "there was no pause");
        keep_alive.pause();
        assert_eq!(keep_alive.deadline(), None);
        keep_alive.resume(60_000);
        assert_eq!(keep_alive.deadline(), Some(75_000));
        assert_eq!(KeepAlive::new(0, 0).deadline(), None);
    }
}
