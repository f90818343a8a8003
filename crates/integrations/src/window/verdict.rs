//! Decides which failed messages become dead letters.

use std::sync::Arc;

use foldhash::HashMap;
use tokio::time::Instant;

use super::retry::{Evidence, PRECEDENT};
use super::{Attempt, Entry, Purpose};
use crate::failure::{Failure, Kind};

/// Dead letters without any delivery, after which the messages wait instead. The target has
/// probably changed, and the dead letters have room for only 10,000.
pub(super) const REJECTIONS_MAX: usize = 1000;
const REFUSED_TOPICS_MAX: usize = 1024;

#[derive(Default)]
pub(super) struct Verdicts {
    rejections: usize,
    /// The delivery from which `rejections` counts.
    counted_from: Option<Instant>,
    /// Keys of topics whose last message was refused, with that time.
    refused_topics: HashMap<u32, Instant>,
}

impl Verdicts {
    pub(super) fn pass(&mut self, entry: &Entry) {
        if !self.refused_topics.is_empty() {
            self.refused_topics.remove(&entry.message.record.topic_key);
        }
    }

    /// Whether a failure makes a dead letter. `is_overtaken`: a later message of the batch has
    /// passed.
    pub(super) fn gives_up(
        &mut self,
        entry: &Entry,
        failure: &Arc<Failure>,
        attempt: &Attempt,
        is_overtaken: bool,
        evidence: &mut Evidence,
    ) -> bool {
        let now = attempt.began;
        let kind = failure.kind;
        if evidence.patience(entry.publisher(), failure, now).is_none() {
            return false;
        }
        if std::mem::replace(&mut self.counted_from, evidence.passed_at) != evidence.passed_at {
            self.rejections = 0;
        }
        let topic = entry.message.record.topic_key;
        let is_refusal = matches!(kind, Kind::Refused | Kind::Doubtful);
        let has_refused_topic = self
            .refused_topics
            .get(&topic)
            .is_some_and(|at| now < *at + PRECEDENT);
        let is_definite = kind == Kind::Rejected || is_refusal && has_refused_topic;
        let fails_alone = if attempt.batch.purpose == Purpose::LastChance {
            is_overtaken
                || entry.retry().is_some_and(|retry| {
                    retry.others_pass_since.is_some() && retry.is_exhausted(now, evidence)
                })
        } else {
            is_overtaken && matches!(kind, Kind::Refused | Kind::Rejected)
        };
        let gives_up = fails_alone || is_definite && self.rejections < REJECTIONS_MAX;
        if !gives_up {
            return false;
        }
        self.rejections += 1;
        if matches!(kind, Kind::Doubtful | Kind::Unclear) {
            evidence.give_up(entry.publisher(), failure, now);
        }
        if is_refusal {
            if self.refused_topics.len() == REFUSED_TOPICS_MAX {
                self.refused_topics.clear();
            }
            self.refused_topics.insert(topic, now);
        }
        true
    }
}
