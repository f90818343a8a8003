//! The two ways in which a client's request can end: with a decision, or with a fault that will
//! pass.
//!
//! Most libraries forget a request at any answer, even at an error code. So only a [`Decision`] is
//! sent. A [`Fault`] ends the connection, and the client repeats its request on the next one.

use cluster::proto::words;
use mqtt_codec::ReasonCode;

use super::refusal::Limited;

/// The final answer to a PUBLISH. Repeating the message would change nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Decision {
    Taken,
    NoSubscribers,
    NotAuthorized,
    InvalidTopic,
    /// A quota or limit is reached, or the cluster is full.
    OverQuota,
    /// The message's copies for one shard do not fit into a log entry.
    TooManyCopies,
    /// The message's idempotency key is new, and this limit keeps it or the message out.
    NoRoomForKey(Limited),
    BadKey(KeyProblem),
    /// The message is not acceptable for another reason.
    Refused,
}

words! {
    /// The reason why a message cannot have its idempotency key.
    pub(crate) enum KeyProblem {
        Empty = "the idempotency key is empty",
        OtherContent = "the idempotency key was used for a message with other content",
        Cancelled = "the idempotency key was cancelled",
    }
}

impl Decision {
    pub(crate) fn code(self) -> ReasonCode {
        match self {
            Self::Taken => ReasonCode::Success,
            Self::NoSubscribers => ReasonCode::NoMatchingSubscribers,
            Self::NotAuthorized => ReasonCode::NotAuthorized,
            Self::InvalidTopic => ReasonCode::TopicNameInvalid,
            Self::OverQuota | Self::TooManyCopies | Self::NoRoomForKey(_) => ReasonCode::QuotaExceeded,
            Self::Refused | Self::BadKey(_) => ReasonCode::ImplementationSpecificError,
        }
    }
}

/// The reason why a request has no decision. The same request may succeed later.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    /// A shard or another node has not answered in time. It may still apply the request.
    Unconfirmed,
    /// Too many requests wait for a shard or another node.
    Congested,
    /// A message of an outbox needs a shard that has no majority.
    ShardLost,
    /// The login service has not decided.
    Undecided,
    /// Data arrives faster than the nodes store it, although they have room.
    Behind(Limited),
}

impl Fault {
    /// The reason code for operators, and for the clients of `mqtt.fault_codes_for`.
    pub(crate) fn code(self) -> ReasonCode {
        match self {
            Self::Unconfirmed | Self::ShardLost | Self::Undecided => ReasonCode::UnspecifiedError,
            Self::Congested | Self::Behind(_) => ReasonCode::QuotaExceeded,
        }
    }
}

/// The end of a PUBLISH at one destination, or at all of them.
pub(crate) type Reply = Result<Decision, Fault>;

/// Whether some receivers may not get the message.
pub(crate) fn is_failure(reply: Reply) -> bool {
    !matches!(reply, Ok(Decision::Taken | Decision::NoSubscribers))
}

/// Joins the replies of two destinations. One's refusal must not hide that the other needs a
/// repetition.
pub(crate) fn worse(earlier: Reply, later: Reply) -> Reply {
    if later.is_err() || earlier.is_ok() && is_failure(later) {
        later
    } else {
        earlier
    }
}

/// The reason why data is not stored now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NotStored {
    /// A quota is used up, or the cluster is full.
    Refused(Limited),
    /// The nodes have to catch up first.
    Behind(Limited),
}

impl NotStored {
    pub(crate) fn limit(self) -> Limited {
        match self {
            Self::Refused(limited) | Self::Behind(limited) => limited,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_of_one_destination_outweighs_any_decision_of_another() {
        let fault = Err(Fault::Unconfirmed);
        for decision in [Decision::Taken, Decision::NoSubscribers, Decision::Refused] {
            assert_eq!(worse(Ok(decision), fault), fault);
            assert_eq!(worse(fault, Ok(decision)), fault);
        }
        let refused = Ok(Decision::Refused);
        assert_eq!(worse(Ok(Decision::Taken), refused), refused);
        assert_eq!(worse(refused, Ok(Decision::Taken)), refused);
    }
}
