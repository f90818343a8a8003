//! The results of sending a message.

use std::error::Error;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

/// Length at which a target's answer is cut.
const TEXT_CHARS_MAX: usize = 500;

/// The result of one message of a batch.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// The target has confirmed it.
    Done,
    /// It was not sent, for example because an earlier one has failed.
    Untried,
    /// It was sent without success, or cannot be sent.
    Failed(Arc<Failure>),
}

/// The cause of a failure, as far as the target's answer tells it. Later ones are graver.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    /// One of the messages with this failure is at fault, or their size together.
    Split,
    /// The target has failed, or the connection has ended. The message may be the cause.
    Unclear,
    /// This message is at fault.
    Rejected,
    /// The target has checked this message and refused it, but may refuse all.
    Refused,
    /// Either this message or the configuration is at fault.
    Doubtful,
    /// The target wants fewer requests, so batches keep their size.
    Throttled,
    /// The target has not answered in time, or has no room. A smaller batch may pass.
    Busy,
    /// The target is away.
    Retry,
    /// Credentials, address, table or topic are wrong.
    Blocked,
    /// The target wants no further messages. The integration pauses.
    Gone,
}

impl Kind {
    /// Whether only the results of other messages can tell if this one is at fault.
    pub(crate) fn is_ambiguous(self) -> bool {
        matches!(self, Self::Unclear | Self::Refused | Self::Doubtful)
    }

    /// Whether it holds for all messages.
    pub(crate) fn is_of_target(self) -> bool {
        matches!(self, Self::Retry | Self::Blocked | Self::Gone)
    }
}

/// A failure, with the target's answer.
#[derive(Debug)]
pub struct Failure {
    /// The cause.
    pub kind: Kind,
    /// One line for the operator.
    pub text: String,
    /// The pause that the target has asked for.
    pub retry_after: Option<Duration>,
}

impl Failure {
    /// A failure with this text, cut to one short line.
    pub fn new(kind: Kind, text: impl Display) -> Self {
        let printable = |letter: char| if letter.is_control() { ' ' } else { letter };
        Self {
            kind,
            text: text
                .to_string()
                .trim()
                .chars()
                .take(TEXT_CHARS_MAX)
                .map(printable)
                .collect(),
            retry_after: None,
        }
    }

    /// The beginning of the text, such as a status. The rest may differ for each message.
    pub(crate) fn summary(&self) -> &str {
        self.text.split(": ").next().unwrap_or_default()
    }

    /// The failure of `count` messages that were sent together. Only a single one can be at fault.
    pub(crate) fn shared_by(mut self, count: usize) -> Self {
        if count > 1 {
            self.kind = match self.kind {
                Kind::Rejected | Kind::Refused | Kind::Doubtful | Kind::Unclear => Kind::Split,
                Kind::Busy => Kind::Retry,
                other => other,
            };
        }
        self
    }
}

impl Outcome {
    /// The outcome of a message that cannot be sent at all.
    pub(crate) fn rejected(reason: impl Display) -> Self {
        Failure::new(Kind::Rejected, reason).into()
    }

    pub(crate) fn is_done(&self) -> bool {
        matches!(self, Self::Done)
    }

    pub(crate) fn failure(&self) -> Option<&Arc<Failure>> {
        match self {
            Self::Failed(failure) => Some(failure),
            _ => None,
        }
    }
}

impl From<Failure> for Outcome {
    fn from(failure: Failure) -> Self {
        Self::Failed(Arc::new(failure))
    }
}

impl From<Result<(), Failure>> for Outcome {
    fn from(result: Result<(), Failure>) -> Self {
        result.map_or_else(Self::from, |()| Self::Done)
    }
}

/// The text of an error and of its causes.
pub(crate) fn with_causes(error: &(dyn Error + 'static)) -> String {
    let mut texts: Vec<String> = causes(error).map(ToString::to_string).collect();
    texts.dedup_by(|cause, effect| effect.ends_with(cause.as_str()));
    texts.join(": ")
}

/// The kind of a failed connection attempt. A failure of TLS lasts until somebody acts.
pub(crate) fn kind_of_connect(error: &(dyn Error + 'static)) -> Kind {
    fn is_tls(error: &(dyn Error + 'static)) -> bool {
        // `io::Error::source` skips the error that it wraps.
        let wrapped = error
            .downcast_ref::<std::io::Error>()
            .and_then(std::io::Error::get_ref);
        error.is::<rustls::Error>() || wrapped.is_some_and(|wrapped| is_tls(wrapped))
    }
    if causes(error).any(is_tls) {
        Kind::Blocked
    } else {
        Kind::Retry
    }
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |error| (*error).source())
}
