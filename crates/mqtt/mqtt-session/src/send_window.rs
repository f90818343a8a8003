//! The number of messages in flight to a client that states no Receive Maximum.
//!
//! A small device is overrun by a thousand messages, and a busy worker would keep them from idle ones.
//! A distant or batching subscriber needs that many. So the window begins small, and follows two rules:
//!
//! 1. It is twice what the client has acknowledged in a period. A period is a second, or the client's
//!    response time if that is longer. A client that keeps up doubles its window in each round trip.
//! 2. If the client takes all that it is sent, and acknowledges nothing for three seconds, it may
//!    be waiting for a full batch. The window then doubles every 0.8 seconds.
//!
//! A resumed session first has a smaller *opening* window, until its first acknowledgement or for a
//! second. A SUBSCRIBE begins that second anew. Paho for Java reads no SUBACK behind more than ten
//! messages, and hands over no message while its `connectComplete` waits for a SUBACK.
//!
//! A client has caught up once it acknowledges the newest message. It may leave older ones open.
//!
//! A slow line brings acknowledgements in bursts, with seconds between them. A larger window would only
//! fill its buffers, and lengthen those gaps. So a burst counts as spread over the gap before it, and
//! after long gaps, the second rule waits longer. Even the first burst may be late, if the client's TCP
//! holds small packets back. So the time that a full line takes does not count against the client.
//!
//! A *thin* line is still slow after its first round trip, unlike one that is only long. The smallest
//! window takes many seconds on it, and may overflow its buffers. Each loss holds up the messages behind
//! it. So that window is a quarter smaller, and the period is the line's round trip, without the wait in
//! its buffers.

use mqtt_codec::PacketId;

const PERIOD_MIN_MS: u32 = 1000;
/// Longer than a first acknowledgement takes over NB-IoT.
const SILENCE_MS: u64 = 3000;
/// Twice the longest recent gap is added to that time, up to this gap.
const GAP_MAX_MS: u32 = 3000;
/// The buffers of a full line may still hold about this many portions, so the second rule waits for them.
const BUFFERED_PORTIONS: u64 = 4;
/// A portion takes at least this long on a thin line, which has about 50 kbit/s or less.
const THIN_PORTION_MS: u64 = 250;
const DOUBLING_MS: u64 = 800;
const OPENING_SIZE: u16 = 10;
const OPENING_MS: u64 = 1000;

#[derive(Debug, Default)]
pub(crate) struct SendWindow {
    size: u16,
    min: u16,
    max: u16,
    /// The packet id of the newest message, until it is acknowledged.
    newest: Option<PacketId>,
    /// Acknowledgements since the last call of `follow`.
    new_acknowledgements: u16,
    /// Acknowledgements in the current period, and in the one before it. Each period begins with one.
    in_period: u16,
    in_last_period: u16,
    /// The longest standstill between the client's last catching up and its next acknowledgement.
    response_ms: u32,
    /// The time of the last acknowledgement, or of a later message to a client that had caught up.
    last_event_ms: u64,
    /// The age of the current period at that time.
    period_age_ms: u32,
    /// The longest wait for an acknowledgement of the current period.
    longest_gap_ms: u16,
    /// The time at which the second rule applies next, or at which the opening window ends.
    doubles_at_ms: u64,
    /// Whether the second rule has applied since the last acknowledgement.
    is_doubling: bool,
    is_opening: bool,
    /// A line counts as thin until the client is idle for a period, or the second rule applies.
    has_thin_line: bool,
    flight: Flight,
}

/// The messages in flight, at the last call of `follow`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Flight {
    #[default]
    CaughtUp,
    /// None was acknowledged since the first was sent.
    Unanswered,
    Answered,
}

impl SendWindow {
    /// A window between these sizes. If they are equal, it never changes.
    pub(crate) fn new(min: u16, max: u16) -> Self {
        Self {
            size: min,
            min,
            max,
            ..Self::default()
        }
    }

    /// Begins with the opening window, unless the size is fixed.
    pub(crate) fn begin_opening(&mut self, now_ms: u64) {
        if !self.is_fixed() && self.min > OPENING_SIZE {
            self.size = OPENING_SIZE;
            self.is_opening = true;
            self.prolong_opening(now_ms);
        }
    }

    /// Keeps the opening window, if it still applies, for another `OPENING_MS`.
    pub(crate) fn prolong_opening(&mut self, now_ms: u64) {
        if self.is_opening {
            self.doubles_at_ms = now_ms + OPENING_MS;
        }
    }

    pub(crate) fn size(&self) -> usize {
        self.size.into()
    }

    pub(crate) fn max(&self) -> usize {
        self.max.into()
    }

    pub(crate) fn is_fixed(&self) -> bool {
        self.min == self.max
    }

    pub(crate) fn sent(&mut self, packet_id: PacketId) {
        self.newest = Some(packet_id);
    }

    pub(crate) fn acknowledged(&mut self, packet_id: PacketId) {
        self.newest.take_if(|newest| *newest == packet_id);
        self.new_acknowledgements = self.new_acknowledgements.saturating_add(1);
    }

    /// A PUBREC ends a silence, and its PUBCOMP may take as long again. Once the window doubles,
    /// PUBRECs do not slow that down: a client that waits for a batch sends them too.
    pub(crate) fn received_pubrec(&mut self, now_ms: u64) {
        if !self.is_doubling && !self.is_opening {
            let gap_ms = now_ms.saturating_sub(self.last_event_ms).min(GAP_MAX_MS.into());
            self.doubles_at_ms = self.doubles_at_ms.max(now_ms + SILENCE_MS + 2 * gap_ms);
        }
    }

    /// Records that a full line has taken a portion of bytes, which took `took_ms`.
    pub(crate) fn line_moved(&mut self, took_ms: u64, now_ms: u64) {
        let buffered_ms = BUFFERED_PORTIONS * took_ms.min(GAP_MAX_MS.into());
        self.doubles_at_ms = self.doubles_at_ms.max(now_ms + buffered_ms);
        if self.flight == Flight::Unanswered && !self.has_thin_line {
            self.has_thin_line = self.response_ms >= PERIOD_MIN_MS && took_ms >= THIN_PORTION_MS;
            self.response_ms = self.response_ms.max(self.note_event(now_ms));
        }
    }

    /// Gives the window its largest size until the next acknowledgement.
    pub(crate) fn open(&mut self) {
        self.size = self.max;
        self.is_opening = false;
    }

    /// Applies the first rule.
    #[inline]
    pub(crate) fn follow(&mut self, now_ms: u64) {
        if self.new_acknowledgements > 0 {
            self.follow_acknowledgements(now_ms);
        }
        if self.newest.is_none() {
            self.flight = Flight::CaughtUp;
        } else if self.flight == Flight::CaughtUp {
            self.begin_flight(now_ms);
        }
    }

    fn begin_flight(&mut self, now_ms: u64) {
        self.flight = Flight::Unanswered;
        let idle_ms = self.note_event(now_ms);
        self.has_thin_line &= idle_ms < self.response_ms;
        if self.has_thin_line {
            self.doubles_at_ms = now_ms + self.patience_ms();
            return;
        }
        self.response_ms = 0;
        if !self.is_opening {
            self.size = self.size.max(self.min);
            self.doubles_at_ms = now_ms + SILENCE_MS;
        }
    }

    /// Applies the second rule, once the time of `doubles_at` has come.
    pub(crate) fn pass_deadline(&mut self, is_silent: bool, now_ms: u64) {
        if is_silent && self.is_opening {
            self.size = self.min;
            self.is_opening = false;
            self.doubles_at_ms = (now_ms + DOUBLING_MS).max(self.last_event_ms + SILENCE_MS);
            return;
        }
        if is_silent {
            self.size = self.size.saturating_mul(2).min(self.max);
            self.is_doubling = true;
            self.has_thin_line = false;
        }
        self.doubles_at_ms = now_ms + DOUBLING_MS;
    }

    /// The time at which a full window doubles, unless the client acknowledges something.
    pub(crate) fn doubles_at(&self, in_flight: usize) -> Option<u64> {
        (in_flight >= self.size() && self.size < self.max).then_some(self.doubles_at_ms)
    }

    /// Returns the time since the last event.
    fn note_event(&mut self, now_ms: u64) -> u32 {
        let gap_ms = u32::try_from(now_ms.saturating_sub(self.last_event_ms)).unwrap_or(u32::MAX);
        self.last_event_ms = now_ms;
        self.period_age_ms = self.period_age_ms.saturating_add(gap_ms);
        gap_ms
    }

    fn follow_acknowledgements(&mut self, now_ms: u64) {
        let mut gap_ms = self.note_event(now_ms);
        if self.flight == Flight::Unanswered && !self.has_thin_line {
            gap_ms = gap_ms.max(self.response_ms);
            self.response_ms = gap_ms;
        }
        self.flight = Flight::Answered;
        self.is_doubling = false;
        self.is_opening = false;
        let period_ms = self.response_ms.max(PERIOD_MIN_MS);
        if self.period_age_ms >= period_ms {
            self.period_age_ms = 0;
            self.longest_gap_ms = 0;
            self.in_last_period = std::mem::take(&mut self.in_period);
        }
        self.longest_gap_ms = self.longest_gap_ms.max(gap_ms.min(GAP_MAX_MS) as u16);
        self.doubles_at_ms = now_ms + self.patience_ms();

        let burst = u64::from(std::mem::take(&mut self.new_acknowledgements));
        let counted = burst * u64::from(period_ms) / u64::from(gap_ms.max(period_ms));
        self.in_period = self.in_period.saturating_add(counted as u16);
        let acknowledged = self.in_period.max(self.in_last_period);
        self.size = acknowledged.saturating_mul(2).clamp(self.smallest(), self.max);
    }

    fn smallest(&self) -> u16 {
        if self.has_thin_line && !self.is_fixed() {
            self.min - self.min / 4
        } else {
            self.min
        }
    }

    /// The silence after which the second rule applies.
    fn patience_ms(&self) -> u64 {
        SILENCE_MS + 2 * u64::from(self.longest_gap_ms)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;
    use crate::outbound::packet_id_of;

    /// The most messages in flight during this time, from an endless queue. Each millisecond, the client
    /// gets the time and the times of its unacknowledged messages, and says how many it acknowledges.
    fn most_in_flight(
        until_ms: u64,
        takes_all: bool,
        client: impl Fn(u64, &VecDeque<u64>) -> usize,
    ) -> usize {
        most_in_flight_beside(0, until_ms, takes_all, client)
    }

    /// Like `most_in_flight`, beside this many older messages that the client never acknowledges.
    fn most_in_flight_beside(
        open: usize,
        until_ms: u64,
        takes_all: bool,
        client: impl Fn(u64, &VecDeque<u64>) -> usize,
    ) -> usize {
        let mut window = SendWindow::new(20, 1024);
        let mut sent = VecDeque::new();
        let mut first = 0;
        let mut most = 0;
        for now_ms in 1..=until_ms {
            for _ in sent.drain(..client(now_ms, &sent)) {
                window.acknowledged(packet_id_of(first));
                first += 1;
            }
            window.follow(now_ms);
            let doubles_at = window.doubles_at(open + sent.len());
            if doubles_at.is_some_and(|at_ms| at_ms <= now_ms) {
                window.pass_deadline(takes_all, now_ms);
            }
            while open + sent.len() < window.size() {
                window.sent(packet_id_of(first + sent.len() as u64));
                sent.push_back(now_ms);
            }
            window.follow(now_ms);
            most = most.max(open + sent.len());
        }
        most
    }

    #[test]
    fn a_client_that_handles_one_message_after_the_other_keeps_a_small_window() {
        for (each_ms, most) in [(100, 20), (1500, 20), (2500, 20), (3500, 40)] {
            let client = |now_ms, _: &VecDeque<u64>| usize::from(now_ms % each_ms == 0);
            assert_eq!(most_in_flight(60_000, true, client), most, "{each_ms}");
        }
    }

    #[test]
    fn a_client_that_keeps_up_has_the_whole_window_after_six_round_trips() {
        for round_trip_ms in [1, 50, 700, 1900, 10_000] {
            let client =
                |now_ms, sent: &VecDeque<u64>| sent.partition_point(|at_ms| at_ms + round_trip_ms <= now_ms);
            assert_eq!(
                most_in_flight(6 * round_trip_ms + 1, true, client),
                1024,
                "{round_trip_ms}"
            );
        }
    }

    #[test]
    fn a_client_that_acknowledges_in_batches_may_leave_messages_open() {
        let client =
            |now_ms: u64, sent: &VecDeque<u64>| usize::from(now_ms.is_multiple_of(2000)) * sent.len();
        for open in [0, 1, 5] {
            assert_eq!(most_in_flight_beside(open, 16_000, true, client), 1024, "{open}");
        }
    }

    #[test]
    fn bursts_from_a_slow_line_do_not_open_the_window() {
        let client = |now_ms: u64, sent: &VecDeque<u64>| match now_ms {
            900 => 1,
            _ if now_ms.is_multiple_of(3000) => sent.len() - 1,
            _ => 0,
        };
        assert_eq!(most_in_flight(60_000, true, client), 20);
    }

    /// Acknowledges this many of the oldest messages, and returns the size of the window.
    fn size_after(window: &mut SendWindow, burst: u64, now_ms: u64) -> usize {
        (0..burst).for_each(|number| window.acknowledged(packet_id_of(number)));
        window.follow(now_ms);
        window.size()
    }

    /// A window that is sent at time 0, and has made the node wait for its line until `moved_ms`.
    fn sent_to_a_full_line(took_ms: u64, moved_ms: u64) -> SendWindow {
        let mut window = SendWindow::new(20, 1024);
        window.sent(packet_id_of(19));
        window.follow(0);
        window.line_moved(took_ms, moved_ms);
        window
    }

    #[test]
    fn a_late_first_burst_from_a_full_line_does_not_open_the_window() {
        let mut window = sent_to_a_full_line(1200, 2300);
        assert!(window.doubles_at(20) > Some(5800));
        for (burst, now_ms) in [(9, 5800), (10, 10_400)] {
            assert_eq!(size_after(&mut window, burst, now_ms), 20);
        }
    }

    /// A window between these sizes, on a line with a round trip of two seconds that is then still slow.
    fn sent_to_a_thin_line(min: u16, max: u16) -> SendWindow {
        let mut window = SendWindow::new(min, max);
        window.sent(packet_id_of(19));
        window.follow(0);
        window.line_moved(2000, 2000);
        window.line_moved(600, 2600);
        window
    }

    #[test]
    fn uneven_bursts_from_a_thin_line_keep_the_window_below_its_usual_minimum() {
        let mut window = sent_to_a_thin_line(20, 1024);
        for (burst, now_ms) in [(11, 6000), (10, 10_300), (6, 14_100), (13, 19_000), (6, 21_500)] {
            assert_eq!(size_after(&mut window, burst, now_ms), 15, "{now_ms}");
        }
    }

    #[test]
    fn a_long_line_that_moves_quickly_after_its_round_trip_is_not_thin() {
        let mut window = sent_to_a_full_line(2000, 2000);
        window.line_moved(100, 2100);
        assert_eq!(size_after(&mut window, 19, 6000), 38);
    }

    /// A window on a thin line whose client has caught up at 8 s, and is sent more at `sent_ms`.
    fn sent_to_a_thin_line_again(sent_ms: u64) -> SendWindow {
        let mut window = sent_to_a_thin_line(20, 1024);
        assert_eq!(size_after(&mut window, 20, 8000), 15);
        window.sent(packet_id_of(99));
        window.follow(sent_ms);
        window
    }

    #[test]
    fn a_line_stays_thin_if_its_client_catches_up_for_a_moment() {
        let mut window = sent_to_a_thin_line_again(8010);
        assert_eq!(window.doubles_at(15), Some(8010 + 9000));
        assert_eq!(size_after(&mut window, 12, 16_500), 15);
    }

    #[test]
    fn a_line_is_measured_anew_after_an_idle_period() {
        let mut window = sent_to_a_thin_line_again(60_000);
        assert_eq!(window.size(), 20);
        assert_eq!(size_after(&mut window, 20, 62_500), 40);
    }

    #[test]
    fn a_client_on_a_thin_line_keeps_the_window_that_its_batches_need() {
        let mut window = sent_to_a_thin_line_again(8010);
        window.pass_deadline(true, 17_010);
        assert_eq!(size_after(&mut window, 30, 20_000), 60);
    }

    #[test]
    fn a_thin_line_does_not_change_a_fixed_window() {
        assert_eq!(size_after(&mut sent_to_a_thin_line(20, 20), 10, 6000), 20);
    }

    #[test]
    fn a_fast_line_that_was_full_delays_no_doubling() {
        assert_eq!(sent_to_a_full_line(50, 50).doubles_at(20), Some(SILENCE_MS));
    }

    #[test]
    fn a_distant_client_doubles_its_window_although_its_line_was_full() {
        let mut window = sent_to_a_full_line(1900, 1900);
        (0..20).for_each(|number| window.acknowledged(packet_id_of(number)));
        window.follow(1901);
        assert_eq!((window.size(), window.response_ms), (40, 1900));
    }

    #[test]
    fn a_pubrec_delays_only_the_first_doubling() {
        let mut window = sent_to_a_full_line(0, 0);
        window.received_pubrec(2000);
        assert_eq!(window.doubles_at(20), Some(9000));
        window.pass_deadline(true, 9000);
        window.received_pubrec(9100);
        assert_eq!(window.doubles_at(40), Some(9000 + DOUBLING_MS));
    }

    #[test]
    fn a_long_silence_before_a_burst_doubles_the_window_only_once() {
        let mut window = SendWindow::new(20, 1024);
        window.sent(packet_id_of(0));
        window.follow(0);
        window.pass_deadline(true, 60_000);
        assert_eq!((window.size(), window.doubles_at(40)), (40, Some(60_800)));
    }

    #[test]
    fn silence_opens_the_window_in_seven_seconds_unless_the_line_is_full() {
        assert_eq!(most_in_flight(3000, true, |_, _| 0), 20);
        assert_eq!(most_in_flight(7001, true, |_, _| 0), 1024);
        assert_eq!(most_in_flight(60_000, false, |_, _| 0), 20);
    }
}
