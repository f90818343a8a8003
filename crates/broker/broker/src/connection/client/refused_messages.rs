//! Refused and dropped messages of a connection. They can occur at the full message rate, so
//! repetitions are counted here and added to the node's list once a second.

use cluster::RefusalKind as Kind;
use mqtt_codec::ReasonCode;
use mqtt_session::ProtocolError;

use crate::cause::Cause;
use crate::limits::decision::{Decision, Fault};
use crate::limits::refusal::Limited;
use crate::node::CONTROL_CHARACTERS;
use crate::observe::refusals::Refused;

use super::Client;

/// How long repetitions are counted before they are reported.
const INTERVAL_MS: u64 = 1000;
/// Topics per failure and interval. Messages with further topics are counted without their topic.
const TOPICS_MAX: usize = 8;

/// Why a message was refused or dropped.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Failure {
    ReservedTopic,
    QueuesFull,
    /// No receiver has room, and the client waits for its acknowledgement.
    Withheld,
    Fault(Fault),
    /// A shard has refused the message.
    Rejected(Decision),
    NotStored(Limited),
    /// A rate limit delays the client's messages.
    Throttled(Limited),
    InvalidTimer(&'static str),
    /// A repeated message has only a topic alias of an earlier connection.
    UnknownAlias,
    BeyondLimit(ProtocolError),
    ControlCharacters(Decision),
    OversizedDelivery,
}

impl Failure {
    fn cause(self) -> Cause {
        match self {
            Self::Fault(fault) => Cause::fault(fault),
            Self::ReservedTopic => Cause::new(
                Kind::Rule,
                "the topic is reserved",
                "publish outside of $SYS, $share and $queue; shared subscribers get the plain topic",
            ),
            Self::InvalidTimer(reason) => Cause::new(Kind::Protocol, reason, "see docs/guides/timers.md"),
            Self::UnknownAlias => Cause::new(
                Kind::Protocol,
                "a repeated message has only a topic alias of an earlier connection",
                "Paho for Java does this: remove limits.topic_alias_maximum, and it loses no message",
            ),
            Self::BeyondLimit(error) => Cause::protocol(&error),
            Self::ControlCharacters(_) => Cause::new(
                Kind::Protocol,
                CONTROL_CHARACTERS,
                "remove it in the client, or change mqtt.control_characters",
            ),
            Self::QueuesFull => Cause::queues_full(),
            Self::Withheld => Cause::limited(Limited::FairShare),
            Self::Rejected(Decision::NoRoomForKey(limited)) => Cause::limited(limited),
            Self::Rejected(Decision::BadKey(problem)) => Cause::new(
                Kind::Protocol,
                problem.as_str(),
                "give each message a key of its own",
            ),
            Self::Rejected(_) => Cause::new(
                Kind::Limit,
                "a shard has refused the message",
                "publish smaller messages, or let fewer streams and groups store them",
            ),
            Self::NotStored(limited) | Self::Throttled(limited) => Cause::limited(limited),
            Self::OversizedDelivery => Cause::new(
                Kind::Oversized,
                "a message is larger than the client's Maximum Packet Size",
                "raise the Maximum Packet Size in the client, or publish smaller messages",
            ),
        }
    }
}

/// The failures of one interval.
pub(super) struct Repeats {
    /// End of the interval on the node's steady clock.
    pub(super) report_at: u64,
    entries: Vec<Repeat>,
}

struct Repeat {
    failure: Failure,
    topic: Box<str>,
    unreported: u64,
}

impl Repeats {
    fn new(steady: u64) -> Box<Self> {
        Box::new(Self {
            report_at: steady + INTERVAL_MS,
            entries: Vec::new(),
        })
    }

    /// Counts a repetition. For a first occurrence, returns the topic to report it with now.
    fn count<'a>(&mut self, failure: Failure, topic: &'a str) -> Option<&'a str> {
        let mut topics = 0;
        for entry in self.entries.iter_mut().filter(|entry| entry.failure == failure) {
            if *entry.topic == *topic || topics == TOPICS_MAX {
                entry.unreported += 1;
                return None;
            }
            topics += 1;
        }
        let topic = if topics < TOPICS_MAX { topic } else { "" };
        self.entries.push(Repeat {
            failure,
            topic: topic.into(),
            unreported: 0,
        });
        Some(topic)
    }
}

impl Client {
    /// Records a refused or dropped message. `topic` has the tenant's prefix, or is empty if it is
    /// not known.
    #[cold]
    pub(crate) fn record_message(&mut self, failure: Failure, topic: &str) {
        // A trace shows every occurrence.
        if self.traced.is_some() {
            let refused = self.message_refusal(failure, topic);
            self.node.audit.traces.refused(&refused, self.node.clock.now_ms());
        }
        if let Some(tenant) = &self.access.tenant {
            tenant.count(&self.node.audit.tenants).refused();
        }
        self.record_or_count(failure, topic);
    }

    /// Records the start of a pause by a rate limit.
    #[cold]
    pub(crate) fn record_throttled(&mut self, limited: Limited) {
        self.node.metrics.limited(limited);
        // A shortage of memory is not this client's fault, and has its own alarm.
        if limited != Limited::Overload {
            self.node.metrics.throttled.note(self.id());
            self.record_or_count(Failure::Throttled(limited), "");
        }
    }

    /// Records the first occurrence in an interval, and counts the others.
    fn record_or_count(&mut self, failure: Failure, topic: &str) {
        let repeats = self.repeats.get_or_insert_with(|| Repeats::new(self.steady));
        if let Some(topic) = repeats.count(failure, topic) {
            let refusals = &self.node.audit.refusals;
            refusals.note(self.message_refusal(failure, topic));
        }
    }

    /// Reports the repetitions of an interval that is over.
    #[inline]
    pub(crate) fn report_due_repeats(&mut self) {
        if self
            .repeats
            .as_ref()
            .is_some_and(|repeats| repeats.report_at <= self.steady)
        {
            self.report_repeats();
        }
    }

    /// Ends the interval: adds its repetitions to the node's list, and frees their memory.
    pub(crate) fn report_repeats(&mut self) {
        let Some(repeats) = self.repeats.take() else {
            return;
        };
        for entry in repeats.entries.iter().filter(|entry| entry.unreported > 0) {
            let refused = self.message_refusal(entry.failure, &entry.topic);
            self.node.audit.refusals.note_times(refused, entry.unreported);
        }
    }

    fn message_refusal(&self, failure: Failure, topic: &str) -> Refused {
        let (action, reason_code) = match failure {
            Failure::ReservedTopic => ("publish", Some(ReasonCode::NotAuthorized)),
            Failure::Throttled(Limited::DeliveredMessages | Limited::DeliveredBytes) => ("deliver", None),
            Failure::Withheld | Failure::Throttled(_) => ("publish", None),
            // Older clients get a normal acknowledgement.
            Failure::QueuesFull if !self.is_v5() => ("publish", None),
            Failure::QueuesFull | Failure::NotStored(_) => ("publish", Some(ReasonCode::QuotaExceeded)),
            Failure::InvalidTimer(_) | Failure::UnknownAlias => {
                ("publish", Some(ReasonCode::TopicNameInvalid))
            }
            Failure::Fault(fault) if self.wants_fault_codes() => ("publish", Some(fault.code())),
            Failure::Fault(_) => ("publish", None),
            Failure::Rejected(decision) | Failure::ControlCharacters(decision) => {
                ("publish", Some(decision.code()))
            }
            Failure::BeyondLimit(error) => ("publish", Some(error.reason_code)),
            Failure::OversizedDelivery => ("deliver", None),
        };
        Refused {
            topic: topic.to_owned(),
            reason_code,
            ..Refused::action(action, &self.access, failure.cause())
        }
    }
}
