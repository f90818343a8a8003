//! The rate at which a shard commits CONNECTs while others wait, and so the length of the queue
//! that it can serve in time.

use std::time::Duration;

use tokio::time::Instant;

/// Shortest period in which the rate is measured.
const PERIOD: Duration = Duration::from_millis(500);
/// A CONNECT that would wait longer is refused. Most clients give up after ten seconds or more.
const EXPECTED_WAIT_MAX: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Pace {
    /// The start of this period, and the number of commits since then.
    period: Option<(Instant, usize)>,
    /// The commits that fit into `EXPECTED_WAIT_MAX` at the rate of the last period.
    last: Option<usize>,
    /// The same for the period before it.
    before_last: Option<usize>,
}

impl Pace {
    /// Records a commit.
    pub(super) fn record(&mut self, now: Instant) {
        let (begun, commits) = self.period.get_or_insert((now, 0));
        *commits += 1;
        let elapsed = now - *begun;
        if elapsed >= PERIOD {
            let fitting = *commits as f64 * EXPECTED_WAIT_MAX.div_duration_f64(elapsed);
            self.before_last = self.last;
            self.last = Some(fitting.ceil() as usize);
            self.period = Some((now, 0));
        }
    }

    /// Maximum number of waiting CONNECTs. The better of two periods counts, so that one pause,
    /// such as an election, refuses nobody.
    pub(super) fn waiting_max(&self) -> usize {
        match (self.before_last, self.last) {
            (Some(earlier), Some(later)) => earlier.max(later),
            _ => usize::MAX,
        }
    }
}
