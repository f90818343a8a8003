//! The one entrance of all that makes stored data grow.
//!
//! A message passes three steps: its tenant's quota for stored bytes, the cluster's room, and the
//! quotas for retained messages, timers and receipts. `Source::terms` has all exemptions from them.
//! Most messages pass at once, in `try_admit`. The others wait in `admit`, for room or for a count.
//!
//! `state` admits what is no message, and `accepted` paces messages that can no longer be refused.

#![expect(clippy::disallowed_methods, reason = "the entrance takes and charges room")]

mod accepted;
mod keeping;
mod pending_receipts;
mod retained_quota;
mod room;
mod session_quota;
mod state;
mod stored_quota;
mod timer_quota;
mod usage;

use std::sync::Arc;

use cluster::StoredLimits;
use cluster::proto::Amount;
use config::Limits;
use futures_util::future::join_all;
use mqtt_codec::QoS;
use mqtt_topic::TopicSpace;

use super::Node;
use crate::limits::decision::NotStored;
use crate::limits::owner::Owner;
use crate::limits::refusal::Limited;
use crate::limits::tenants::Tenant;
use crate::routing::mailbox::LiveMessage;
use crate::routing::router::Route;
use pending_receipts::PendingReceipts;
pub(crate) use session_quota::PendingSession;
use session_quota::SessionQuota;
use stored_quota::TenantQuota;
use usage::{StorageQuotas, Usage};

/// Up to this size, a will is accepted and published also while the cluster is full.
const SMALL_WILL_BYTES: usize = 1024;

/// The usage of the quotas that hold for the whole cluster.
#[derive(Default)]
pub(super) struct Entrance {
    sessions: SessionQuota,
    /// Retained messages, timers and tenants' bytes. Their counts share calls to other nodes.
    stored: Usage,
    receipts: PendingReceipts,
}

/// The origin of a message.
#[derive(Clone, Copy)]
pub(crate) enum Source<'a> {
    /// A PUBLISH. `is_persistent`: the client's session outlives its connection.
    Client {
        tenant: Option<&'a Tenant>,
        is_persistent: bool,
    },
    /// A message with an idempotency key, from a client or the API. It waits in an outbox.
    Keyed(Option<&'a Tenant>),
    /// The will of a CONNECT.
    Will {
        tenant: Option<&'a Tenant>,
        is_persistent: bool,
    },
    /// The API, with the tenant that the token is bound to.
    Api(Option<&'a Tenant>),
    /// An integration. A message that it repeats has the date of its original, in milliseconds.
    Integration { accepted_ms: Option<u64> },
    /// A retained message that is set without a delivery, mostly from a backup.
    Restore,
}

/// The checks that apply to a message.
#[derive(Clone, Copy)]
struct Terms<'a> {
    tenant_quota: Option<TenantQuota<'a>>,
    room: RoomCheck,
    /// The account for its retained copy or its timer.
    owner: Option<&'a Owner>,
    /// The date at which the cluster has accepted it, unless that is now.
    accepted_ms: Option<u64>,
}

/// The room that a message needs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RoomCheck {
    /// Room for each copy on its route. `awaits_pubrel`: it is stored before it is routed, as a
    /// QoS 2 message is until its PUBREL. A full queue cannot give such a message back.
    Routed { awaits_pubrel: bool },
    /// Room for its retained copy only.
    Unrouted,
    /// None.
    SmallWill,
    /// Room for new state. `stays`: it may leave something behind when its connection has ended.
    LargeWill { stays: bool },
}

impl<'a> Source<'a> {
    /// The checks for a message. The operator's sources are exempt from a tenant's quota for stored
    /// bytes, but what they store counts for it.
    #[inline]
    fn terms(self, message: &LiveMessage, owner: Option<&'a Owner>) -> Terms<'a> {
        let usual = Terms {
            tenant_quota: None,
            room: RoomCheck::Routed { awaits_pubrel: false },
            owner,
            accepted_ms: None,
        };
        match self {
            Self::Client {
                tenant,
                is_persistent,
            } => Terms {
                tenant_quota: TenantQuota::of(tenant, 1),
                room: RoomCheck::Routed {
                    awaits_pubrel: is_persistent && message.qos == QoS::ExactlyOnce,
                },
                ..usual
            },
            Self::Keyed(tenant) => Terms {
                tenant_quota: TenantQuota::of(tenant, 1),
                room: RoomCheck::Routed { awaits_pubrel: true },
                ..usual
            },
            // Devices must get in to empty their queues, also at the quota and in a full cluster.
            Self::Will {
                tenant,
                is_persistent,
            } => Terms {
                tenant_quota: TenantQuota::of(tenant, if message.is_optional_will() { 2 } else { 1 }),
                room: match message.publication.size() {
                    ..=SMALL_WILL_BYTES => RoomCheck::SmallWill,
                    _ => RoomCheck::LargeWill {
                        stays: is_persistent || message.has_owner(),
                    },
                },
                ..usual
            },
            Self::Api(tenant) => Terms {
                tenant_quota: TenantQuota::of(tenant, 1),
                ..usual
            },
            Self::Integration { accepted_ms } => Terms { accepted_ms, ..usual },
            // A backup comes back whole, also if a quota is lower by now.
            Self::Restore => Terms {
                room: RoomCheck::Unrouted,
                owner: owner.map(|_| &NOBODY),
                ..usual
            },
        }
    }
}

static NOBODY: Owner = Owner::NOBODY;

impl LiveMessage {
    /// Whether a client connects without this will, if its tenant has no room for it.
    pub(crate) fn is_optional_will(&self) -> bool {
        !self.has_owner() || self.publication.size() <= SMALL_WILL_BYTES
    }
}

/// A message that asks to be stored.
pub(crate) struct Candidate<'a> {
    pub(crate) source: Source<'a>,
    pub(crate) message: &'a mut LiveMessage,
    /// The account for a retained message or a timer.
    pub(crate) owner: Option<&'a Owner>,
}

/// The result of `try_admit`.
pub(crate) enum Attempt {
    Decided(Result<(), NotStored>),
    /// Only `admit` can decide. `for_room`: it may wait for seconds, and not only for a count.
    Waits {
        for_room: bool,
    },
}

impl Node {
    /// Decides on a client's message, if that needs no wait. `route` is asked only near a limit.
    #[inline]
    pub(crate) fn try_admit(
        &self,
        source: Source<'_>,
        message: &LiveMessage,
        owner: Option<&Owner>,
        mut route: impl FnMut() -> Arc<Route>,
    ) -> Attempt {
        let terms = source.terms(message, owner);
        let RoomCheck::Routed { awaits_pubrel } = terms.room else {
            return Attempt::Waits { for_room: true };
        };
        let for_room = !self.has_ample_room(message) && self.needs_room(message, &route(), awaits_pubrel);
        let is_uncounted = |owner| !self.uncounted(&[message], owner).is_empty();
        if for_room || terms.owner.is_some_and(is_uncounted) {
            return Attempt::Waits { for_room };
        }
        if let Some(quota) = terms.tenant_quota
            && self.may_be_stored(message, &route(), awaits_pubrel)
            && !self.admit_stored_at_once(quota, message)
        {
            return Attempt::Waits { for_room };
        }
        Attempt::Decided(self.counted(self.may_store(message, terms.owner, terms.room)))
    }

    /// Decides on messages of one source in their order, and counts the refusals.
    pub(crate) async fn admit(&self, candidates: Vec<Candidate<'_>>) -> Vec<Result<(), NotStored>> {
        let bytes = candidates.iter().map(|one| one.message.publication.size()).sum();
        if let Some(first) = candidates.first()
            && let Some(quota) = first.source.terms(first.message, first.owner).tenant_quota
        {
            self.count_stored(quota, bytes).await;
        }
        let are_ample = self.cluster.room().is_ample(bytes as u64);
        let prepare = async |Candidate {
                                 source,
                                 message,
                                 owner,
                             }| {
            let terms = Source::terms(source, message, owner);
            let passed = self.pass_tenant_and_room(message, terms, are_ample).await;
            (&*message, terms, passed)
        };
        let prepared = join_all(Vec::from_iter(candidates.into_iter().map(prepare))).await;
        let passed = prepared.iter().filter(|(.., passed)| passed.is_ok());
        let owned = passed.filter_map(|(message, terms, _)| Some((*message, terms.owner?)));
        self.count_for(&Vec::from_iter(owned)).await;
        let mut results = Vec::with_capacity(prepared.len());
        for (message, terms, passed) in prepared {
            let stored = passed.and_then(|()| self.may_store(message, terms.owner, terms.room));
            results.push(self.counted(stored));
        }
        results
    }

    /// Like `admit`, for one message.
    pub(crate) async fn admit_one(&self, candidate: Candidate<'_>) -> Result<(), NotStored> {
        self.admit(vec![candidate]).await.remove(0)
    }

    /// `are_ample`: there is room for all messages that are admitted together.
    async fn pass_tenant_and_room(
        &self,
        message: &mut LiveMessage,
        terms: Terms<'_>,
        are_ample: bool,
    ) -> Result<(), NotStored> {
        if terms
            .accepted_ms
            .is_some_and(|date_ms| self.is_deleted_since(message, date_ms))
        {
            return Err(NotStored::Refused(Limited::TenantDeleted));
        }
        // The waits are boxed, because few messages need them.
        if let Some(quota) = terms.tenant_quota
            && !self.take_stored(quota, message.publication.size())
            && Box::pin(self.adds_to_store(quota, message, terms.room)).await
        {
            return Err(NotStored::Refused(Limited::StoredPerTenant));
        }
        let is_free = match terms.room {
            RoomCheck::SmallWill => true,
            RoomCheck::LargeWill { .. } => false,
            _ => are_ample && self.has_ample_room(message) || message.frees_room(),
        };
        if is_free {
            return Ok(());
        }
        Box::pin(self.wait_for_room(message, terms.room)).await
    }

    /// Whether the tenant of a message's topic was deleted at this date or later.
    fn is_deleted_since(&self, message: &LiveMessage, date_ms: u64) -> bool {
        let space = TopicSpace::containing(message.publication.topic().as_str());
        let deleted_ms =
            space.and_then(|space| self.cluster.read_access(|state| state.deleted_ms(space.name())));
        deleted_ms.is_some_and(|deleted_ms| deleted_ms >= date_ms)
    }

    #[inline]
    fn counted(&self, result: Result<(), NotStored>) -> Result<(), NotStored> {
        result.inspect_err(|cause| self.metrics.limited(cause.limit()))
    }

    /// The limits, with those on the whole cluster's data raised to its present size.
    fn cluster_limits(&self) -> Limits {
        let live = self.live();
        let mut limits = live.limits.clone();
        let percent = self.cluster.room().verdict().size_percent;
        if percent > 100 {
            limits.grow_with_cluster(percent, &live.growing_limits);
        }
        limits
    }

    /// The limits on the whole cluster's data.
    pub(crate) fn stored_limits(&self) -> StoredLimits {
        let limits = self.cluster_limits();
        StoredLimits {
            sessions: limits.sessions_max.into(),
            retained: Amount {
                count: limits.retained_messages_max.into(),
                bytes: limits.retained_bytes_max.get(),
            },
            timers: Amount::new(limits.timers_max.into(), limits.timer_bytes_max.get()),
        }
    }

    fn storage_quotas<'a>(&'a self, limits: &'a Limits) -> StorageQuotas<'a> {
        StorageQuotas {
            usage: &self.entrance.stored,
            cluster: &self.cluster,
            limits,
        }
    }
}
