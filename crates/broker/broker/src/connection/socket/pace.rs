//! Keeps a client's output as short as its line (its network path) can carry in half a second.
//!
//! A reply cannot pass bytes that were written before it, and the kernel takes megabytes. At 20
//! kbit/s, a PINGRESP would wait minutes behind a queue. So the output is written in portions. The
//! next one begins when the kernel has sent most of the last, and deliveries stay in their queues
//! until then. The time that a portion took sets the size of the next: about one TCP segment at 20
//! kbit/s, and megabytes after some twenty portions on a fast line.
//!
//! No write is larger than a portion, so neither is a TLS record or a WebSocket frame.

/// The time that a portion should take.
const PORTION_MS: u64 = 500;
/// The first and smallest portion. It fits into one TCP segment, also with TLS and WebSocket.
pub(in crate::connection) const PORTION_MIN: u32 = 1400;
const PORTION_MAX: u32 = 4 << 20;
/// A measurement holds for this long. A device may have moved to a slower network since.
const VALID_MS: u64 = 10_000;

pub(super) struct Pace {
    /// The size of the current portion in bytes.
    portion: u32,
    /// The bytes of the current portion that are written.
    written: u32,
    began_ms: u64,
}

impl Pace {
    pub(super) fn new() -> Self {
        Self {
            portion: PORTION_MIN,
            written: 0,
            began_ms: 0,
        }
    }

    pub(super) fn portion(&self) -> u32 {
        self.portion
    }

    /// Records that new output of this length finds the line free. A burst restarts the clock,
    /// since the pause before it says nothing about the line. A trickle does not, so its portions
    /// stay small.
    pub(super) fn offer(&mut self, bytes: usize, now_ms: u64) {
        if bytes >= self.portion as usize / 2 {
            self.began_ms = now_ms;
        }
    }

    /// The time that the current portion has taken so far.
    pub(super) fn age_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.began_ms)
    }

    pub(super) fn is_outdated(&self, now_ms: u64) -> bool {
        self.age_ms(now_ms) > VALID_MS
    }

    /// Records a write of at most one portion.
    pub(super) fn wrote(&mut self, bytes: usize) {
        self.written += bytes as u32;
    }

    /// Whether the portion is written, so that further bytes have to wait until it is sent.
    pub(super) fn is_complete(&self) -> bool {
        self.written >= self.portion
    }

    /// Begins the next portion. It grows by half at most, because buffers on the way make a slow
    /// line look fast at first.
    pub(super) fn begin_next(&mut self, now_ms: u64) {
        let took_ms = self.age_ms(now_ms).max(1);
        let carried = u64::from(self.written) * PORTION_MS / took_ms;
        let largest = PORTION_MAX.min(self.portion / 2 * 3);
        *self = Self {
            portion: carried.clamp(PORTION_MIN.into(), largest.into()) as u32,
            written: 0,
            began_ms: now_ms,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes whole portions to a line with this many bytes a second, and returns the next one's
    /// size.
    fn flood(pace: &mut Pace, portions: usize, rate: u64) -> u32 {
        for _ in 0..portions {
            pace.wrote(pace.portion as usize);
            assert!(pace.is_complete());
            pace.begin_next(pace.began_ms + u64::from(pace.portion) * 1000 / rate);
        }
        pace.portion
    }

    #[test]
    fn a_portion_is_half_a_second_of_the_line() {
        let mut pace = Pace::new();
        assert_eq!(flood(&mut pace, 20, 1 << 30), PORTION_MAX);
        assert_eq!(flood(&mut pace, 1, 12_500), 6250);
        assert_eq!(flood(&mut pace, 1, 1250), PORTION_MIN);
    }

    #[test]
    fn bursts_let_portions_grow_but_a_trickle_does_not() {
        for (bytes, grows) in [(100, false), (1400, true)] {
            let mut pace = Pace::new();
            for now_ms in (0..1000).map(|second| second * 1000) {
                pace.offer(bytes, now_ms);
                pace.wrote(bytes);
                if pace.is_complete() {
                    pace.begin_next(now_ms);
                    assert_eq!(pace.portion > PORTION_MIN, grows);
                    break;
                }
            }
            assert_eq!(pace.written, 0, "no portion has ended");
        }
    }
}
