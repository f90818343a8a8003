//! Constructors of answers: to an operator's question, and to a call that has failed.

use crate::failed::Reason;
use crate::inspected::Answer;
use crate::{Failed, Inspected};

impl From<Answer> for Inspected {
    fn from(answer: Answer) -> Self {
        Self {
            answer: Some(answer),
            ..Self::default()
        }
    }
}

impl Failed {
    /// A failure that names no leader.
    pub fn new(reason: Reason, detail: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            leader: 0,
            detail: detail.into(),
        }
    }
}
