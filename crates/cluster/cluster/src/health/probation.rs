//! The time for which a sick node stays barred from leading or serving after its symptom has ended.
//! It doubles with each relapse, so an intermittent fault disturbs the cluster less and less often.
//!
//! For example, a node returns 10 s after its disk has recovered. If the disk hangs again within 15
//! minutes, the next probation takes 20 s.

use std::time::Duration;

use cluster_proto::Finding;
use tokio::time::Instant;

use crate::base::times::{PROBATION_FIRST, PROBATION_MAX, PROBATION_RESET_AFTER};

/// This node's last finding (its symptom and restriction), and how long it must be free of
/// symptoms.
#[derive(Debug, Default)]
pub(super) struct Probation {
    finding: Option<Finding>,
    last_symptom: Option<Instant>,
    length: Duration,
}

impl Probation {
    /// Starts or restarts the probation for a present symptom. A finding with a weaker restriction
    /// than the one in force is ignored.
    pub(super) fn note(&mut self, finding: Finding, now: Instant) {
        let Some(known) = self.finding(now) else {
            let is_relapse = self
                .last_symptom
                .is_some_and(|last| now < last + PROBATION_RESET_AFTER);
            self.length = if is_relapse {
                (self.length * 2).min(PROBATION_MAX)
            } else {
                PROBATION_FIRST
            };
            self.finding = Some(finding);
            self.last_symptom = Some(now);
            return;
        };
        if finding.restriction >= known.restriction {
            self.finding = Some(finding);
            self.last_symptom = Some(now);
        }
    }

    /// Ends the probation early, because the cluster needs this node.
    pub(super) fn end(&mut self) {
        self.finding = None;
    }

    /// The finding that still restricts this node.
    pub(super) fn finding(&self, now: Instant) -> Option<Finding> {
        let is_on = self.last_symptom.is_some_and(|last| now < last + self.length);
        if is_on { self.finding } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Notes a symptom, and returns the seconds until the probation ends.
    fn length(probation: &mut Probation, now: &mut Instant) -> u64 {
        probation.note(Finding::default(), *now);
        let is_over = |seconds: &u64| probation.finding(*now + Duration::from_secs(*seconds)).is_none();
        let seconds = (0..).find(is_over).unwrap();
        *now += Duration::from_secs(seconds);
        seconds
    }

    #[test]
    fn the_delay_doubles_with_each_relapse_and_is_forgotten() {
        let (mut probation, mut now) = (Probation::default(), Instant::now());
        let lengths = [(); 7].map(|()| length(&mut probation, &mut now));
        assert_eq!(lengths, [10, 20, 40, 80, 160, 320, 320]);
        now += PROBATION_RESET_AFTER;
        assert_eq!(length(&mut probation, &mut now), 10);
    }

    #[test]
    fn a_symptom_that_goes_on_is_no_relapse() {
        let (mut probation, mut now) = (Probation::default(), Instant::now());
        probation.note(Finding::default(), now);
        now += PROBATION_FIRST / 2;
        assert_eq!(length(&mut probation, &mut now), 10);
    }
}
