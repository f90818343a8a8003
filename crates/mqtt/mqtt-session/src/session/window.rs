//! The calls that let a session's window follow its client.

use super::Session;

impl Session {
    /// Adapts the window. Call it after deliveries and acknowledgements.
    /// True: the window has grown.
    #[inline]
    pub fn follow_client(&mut self, now_ms: u64) -> bool {
        let window = &mut self.outbound.window;
        let before = window.size();
        window.follow(now_ms);
        window.size() > before
    }

    /// The time at which the window of a silent client grows.
    pub fn window_deadline(&self) -> Option<u64> {
        self.outbound.window.doubles_at(self.in_flight())
    }

    /// Sets the next deadline. `is_silent`: the client could have acknowledged, so the window doubles.
    pub fn pass_window_deadline(&mut self, is_silent: bool, now_ms: u64) {
        self.outbound.window.pass_deadline(is_silent, now_ms);
    }

    /// Records that a full line has taken a portion of bytes, which took `took_ms`.
    pub fn line_moved(&mut self, took_ms: u64, now_ms: u64) {
        self.outbound.window.line_moved(took_ms, now_ms);
    }

    /// Gives the window its largest size until the next acknowledgement. False: its size is fixed.
    pub fn open_window(&mut self) -> bool {
        self.outbound.window.open();
        !self.outbound.window.is_fixed()
    }

    /// The send quota that the largest window would leave.
    pub fn send_quota_max(&self) -> usize {
        self.outbound.window.max().saturating_sub(self.in_flight())
    }
}
