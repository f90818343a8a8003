//! The results of sending a message to an integration's target. The target classifies each failure
//! as a [`Kind`], from which the scheduler decides between a retry and a dead letter.

use std::error::Error;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

/// Length at which a target's answer is cut.
const TEXT_CHARS_MAX: usize = 500;

/// The result of one message of a batch.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// The target has confirmed the message.
    Done,
    /// The message was not sent, for example because an earlier one has failed.
    Untried,
    /// The message was sent without success, or cannot be sent.
    Failed(Arc<Failure>),
}

/// The cause of a failure, as far as the target's answer tells it. The order matters: of several
/// failures in a batch, operators see the kind that is declared last.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    /// A batch has failed as a whole, because of one message or its size. It is retried in halves.
    Split,
    /// An error that the message may have caused, such as HTTP 500 or a lost connection. The
    /// message is retried, and becomes a dead letter after ten failures while the target takes
    /// others.
    RetryableError,
    /// The message is invalid, as with HTTP 400. It becomes a dead letter without a retry.
    Permanent,
    /// The target has refused the message, but may refuse all, as with MQTT's "Not authorized". The
    /// message is retried only until the target takes another one, and then becomes a dead letter.
    LikelyPermanent,
    /// Either the message or the configuration is wrong, as with HTTP 403 or 404. It is retried
    /// like [`Self::RetryableError`], but operators see the integration as blocked.
    RetryableRefusal,
    /// The target wants fewer requests, as with HTTP 429. The batch is retried whole, without
    /// limit.
    Throttled,
    /// The target has not answered in time, or has no room. The message is retried without limit.
    Busy,
    /// The target is down or unreachable. The message is retried without limit.
    Unavailable,
    /// Credentials, address, table or topic are wrong. The message is retried without limit.
    Blocked,
    /// The target wants no further messages. The integration pauses.
    Gone,
}

impl Kind {
    /// Returns true if only the results of other messages can tell whether the message is at fault.
    pub(crate) fn is_ambiguous(self) -> bool {
        matches!(
            self,
            Self::RetryableError | Self::LikelyPermanent | Self::RetryableRefusal
        )
    }

    /// Returns true if any other message would fail in the same way.
    pub(crate) fn is_target_wide(self) -> bool {
        matches!(self, Self::Unavailable | Self::Blocked | Self::Gone)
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

    /// Adapts a failure that `count` messages got together. No single one of several can be blamed.
    pub(crate) fn shared_by(mut self, count: usize) -> Self {
        if count > 1 {
            self.kind = match self.kind {
                Kind::Permanent | Kind::LikelyPermanent | Kind::RetryableRefusal | Kind::RetryableError => {
                    Kind::Split
                }
                Kind::Busy => Kind::Unavailable,
                other => other,
            };
        }
        self
    }
}

impl Outcome {
    /// The outcome of a message that cannot be sent at all.
    pub(crate) fn rejected(reason: impl Display) -> Self {
        Failure::new(Kind::Permanent, reason).into()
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
    let text = texts.join(": ");
    let Some(tls @ rustls::Error::InvalidCertificate(refused)) = tls_error(error) else {
        return text;
    };
    let reason = format!("the target's certificate {}", pem_file::refusal_reason(refused));
    text.replace(&tls.to_string(), &reason)
}

/// The kind of a failed connection attempt. A failure of TLS lasts until somebody acts.
pub(crate) fn kind_of_connect(error: &(dyn Error + 'static)) -> Kind {
    match tls_error(error) {
        Some(_) => Kind::Blocked,
        None => Kind::Unavailable,
    }
}

fn tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    causes(error).find_map(|cause| match cause.downcast_ref::<std::io::Error>() {
        // `io::Error::source` skips the error that it wraps.
        Some(wrapper) => tls_error(wrapper.get_ref()?),
        None => cause.downcast_ref(),
    })
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |error| (*error).source())
}
