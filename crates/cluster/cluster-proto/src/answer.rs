//! Makes the answer to an operator's question from its one value.

use crate::Inspected;
use crate::inspected::Answer;

impl From<Answer> for Inspected {
    fn from(answer: Answer) -> Self {
        Self {
            answer: Some(answer),
            ..Self::default()
        }
    }
}
