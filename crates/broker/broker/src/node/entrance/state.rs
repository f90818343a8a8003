//! Admits stored data that is no new message: sessions, subscriptions, copies of retained messages,
//! requeued dead letters, and the parts of a backup. *State* stays in the memory of every replica.

use std::time::Duration;

use access::Principal;
use cluster::proto::Size;
use cluster::{Item, Resource, timeout_despite_stall};

use super::stored_quota::TenantQuota;
use super::{Node, PendingSession, SMALL_WILL_BYTES};
use crate::limits::decision::{Fault, NotStored};
use crate::limits::refusal::{Limited, Rejected};
use crate::limits::tenants::Tenant;
use crate::routing::mailbox::LiveMessage;

/// Time limit for `await_pace`, and the pause between its checks.
const PACE_TIMEOUT: Duration = Duration::from_secs(10);
const PACE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A full cluster still gives a clean session this many subscriptions, with filters up to this
/// length. Workers and devices must get in to empty their backlogs.
const SMALL_SUBSCRIPTIONS_MAX: usize = 100;
const SMALL_FILTER_BYTES: usize = 256;
/// A session whose client id and user name have up to this length passes also during a burst.
const SMALL_NAMES_BYTES: usize = 1024;
/// Routes may grow by this much on an exhausted disk, and take this much of an exhausted memory.
const ROUTE_BYTES_KEPT: u64 = 1 << 20;

impl Node {
    /// The resource that is short, so that new state is refused. This node's own overload counts,
    /// too: its clients can try another node.
    pub(super) fn lacks_for_state(&self) -> Option<Limited> {
        let lacking = self.cluster.room().verdict().refuses_state;
        let own = self.overload.refuses_persistence().then_some(Limited::Overload);
        lacking.map(Limited::from).or(own)
    }

    /// Like `lacks_for_state`, but also while a burst is far above the pace.
    pub(super) fn refuses_state(&self) -> Option<Limited> {
        let overdrawn = || self.cluster.room().overdrawn().map(Limited::from);
        self.lacks_for_state().or_else(overdrawn)
    }

    /// Waits for the end of a burst that exceeds the pace.
    pub(crate) async fn await_pace(&self) -> Result<(), Fault> {
        let room = self.cluster.room();
        let Some(exceeded) = room.exceeded() else {
            return Ok(());
        };
        let passed = async {
            while room.exceeded().is_some() {
                tokio::time::sleep(PACE_CHECK_INTERVAL).await;
            }
        };
        timeout_despite_stall(PACE_TIMEOUT, passed)
            .await
            .map_err(|_| Fault::Behind(exceeded.into()))
    }

    /// Whether a client's user may have another session. Users of different tenants may share a name.
    pub(crate) async fn admits_session_of(&self, principal: &Principal) -> bool {
        let max = self.limits_of(principal).sessions_per_user_max;
        let user = match (&principal.tenant, &principal.user) {
            (Some(tenant), Some(user)) if max > 0 => format!("{tenant}\0{user}"),
            (None, Some(user)) if max > 0 => user.clone(),
            _ => return true,
        };
        // Boxed, because few clusters set this limit.
        Box::pin(self.entrance.sessions.admits_user(&self.cluster, &user, max)).await
    }

    /// Checks whether a new session may be created. If not, the client can only resume one.
    /// `name_bytes` is the length of its client id and user name.
    pub(crate) async fn admit_session<'a>(
        &'a self,
        tenant: Option<&'a Tenant>,
        is_persistent: bool,
        name_bytes: usize,
    ) -> Result<PendingSession<'a>, Rejected> {
        let quota = &self.entrance.sessions;
        let sessions_max = self.cluster_limits().sessions_max;
        quota.count(&self.cluster, sessions_max, tenant).await;
        // Every CONNECT is logged. Its names stay in memory, and a will has them once more. A large
        // will has been charged.
        let logged = Item::Session.cost(2 * name_bytes + SMALL_WILL_BYTES).disk_bytes;
        self.cluster
            .room()
            .charge(Size::new(logged, 2 * name_bytes as u64));
        // The shards' queues of CONNECTs pace small sessions, so a burst of others keeps none out.
        let short = match (is_persistent, name_bytes) {
            (false, _) => None,
            (true, ..=SMALL_NAMES_BYTES) => self.lacks_for_state(),
            (true, _) => self.refuses_state(),
        };
        quota.ask(&self.cluster, sessions_max, tenant, short)
    }

    /// Admits the idempotency key of an admitted message, and charges its copy in the outbox.
    pub(crate) fn admit_key(&self, message: &LiveMessage) -> Result<(), NotStored> {
        if let Some(lacking) = self.lacks_for_state() {
            return self.counted(Err(NotStored::Refused(lacking)));
        }
        if let Some(overdrawn) = self.refuses_state() {
            return self.counted(Err(NotStored::Behind(overdrawn)));
        }
        let copy = Size::new(message.uncharged_bytes() as u64, 0);
        self.cluster.room().charge(Item::Key.cost(0) + copy);
        Ok(())
    }

    /// Charges the routes to this node of a resumed session. They are never refused: its client has
    /// to get in to empty its queue.
    pub(crate) fn admit_resumed_routes(&self, client: &str, filters: &[&str]) {
        let costs = filters.iter().map(|filter| Item::route_cost(filter, client));
        self.cluster.room().charge(costs.sum());
    }

    /// Admits a new subscription of a connected client, which has `existing` ones and is adding
    /// `besides` others.
    pub(crate) fn admit_subscription(
        &self,
        tenant: Option<&Tenant>,
        is_persistent: bool,
        client: &str,
        filter: &str,
        existing: usize,
        besides: usize,
    ) -> Result<(), Limited> {
        let mut cost = Item::route_cost(filter, client);
        let lacking = if is_persistent {
            cost = cost + Item::subscription_cost(filter);
            self.lacks_for_state()
        } else if existing + besides < SMALL_SUBSCRIPTIONS_MAX && filter.len() <= SMALL_FILTER_BYTES {
            self.lacks_for_small_route()
        } else if self.cluster.is_alone() {
            // A node without peers stores no routes.
            self.overload.refuses_persistence().then_some(Limited::Overload)
        } else {
            self.lacks_for_state()
        };
        if let Some(lacking) = lacking {
            return Err(lacking);
        }
        if tenant.is_some_and(|tenant| !tenant.admits_subscription(besides)) {
            return Err(Limited::SubscriptionsPerTenant);
        }
        self.cluster.room().charge(cost);
        Ok(())
    }

    /// The exhausted resource, if routes have used up `ROUTE_BYTES_KEPT` of it. On the disk, only
    /// their growth counts. Otherwise the routes of a fleet would keep workers out of every node.
    fn lacks_for_small_route(&self) -> Option<Limited> {
        let room = self.cluster.room();
        if room.verdict().is_exhausted && room.route_bytes_since_exhausted() > ROUTE_BYTES_KEPT {
            return Some(Limited::Disk);
        }
        let is_short = self.overload.sheds() && self.cluster.routes().size().memory_bytes > ROUTE_BYTES_KEPT;
        is_short.then_some(Limited::Overload)
    }

    /// Charges a subscription that replaces another. It adds no state, but may be logged.
    pub(crate) fn admit_replaced_subscription(&self, client: &str, filter: &str) {
        let logged = Item::route_cost(filter, client).disk_bytes;
        self.cluster.room().charge(Size::new(logged, 0));
    }

    /// Admits a new subscription of an absent session. `staff_of` is the tenant of the API's token.
    pub(crate) async fn admit_absent_subscription(
        &self,
        staff_of: Option<&Tenant>,
        filter: &str,
    ) -> Result<(), Limited> {
        let room = self.cluster.room();
        if let Some(lacking) = room.refuses_state() {
            return Err(lacking.into());
        }
        if let Some(tenant) = staff_of
            && !self.has_room_for_absent_subscription(tenant).await
        {
            self.metrics.limited(Limited::SubscriptionsPerTenant);
            return Err(Limited::SubscriptionsPerTenant);
        }
        room.charge(Item::subscription_cost(filter) + Item::route_cost(filter, ""));
        Ok(())
    }

    /// Admits a step of a requeue that stores more. `staff_of` is the tenant of the API's token.
    pub(crate) async fn admit_requeue(&self, staff_of: Option<&Tenant>) -> Result<(), Limited> {
        if let Some(lacking) = self.cluster.room().verdict().refuses_messages {
            return Err(lacking.into());
        }
        let Some(quota) = TenantQuota::of(staff_of, 1) else {
            return Ok(());
        };
        self.count_stored(quota, 1).await;
        if !self.take_stored(quota, 1) {
            self.metrics.limited(Limited::StoredPerTenant);
            return Err(Limited::StoredPerTenant);
        }
        Ok(())
    }

    /// Admits records from another system that an integration keeps as dead letters.
    pub(crate) async fn admit_set_aside(&self, bytes: usize) -> Result<(), NotStored> {
        let room = self.cluster.room();
        let size = Size::new(bytes as u64, 0);
        let verdict = **room.verdict();
        if verdict.is_exhausted || verdict.refuses_messages.is_some() || !room.fits(size) {
            return Err(NotStored::Refused(Limited::Disk));
        }
        let turn = room.wait_for_turn(size).await;
        turn.map_err(|lacking| NotStored::Behind(lacking.into()))
    }

    /// Whether a page of retained messages may be copied into a client's queue now. In a full
    /// cluster, or at twice its tenant's quota, it waits until that queue is empty.
    pub(crate) async fn admit_retained_copies(&self, client: &str, bytes: usize) -> bool {
        let tenant = self.tenants().of_client(client, self.steady_ms());
        let mut has_room = self.cluster.room().verdict().refuses_messages.is_none();
        if let Some(quota) = TenantQuota::of(tenant.as_deref(), 2) {
            self.count_stored(quota, bytes).await;
            has_room &= self.take_stored(quota, bytes);
        }
        if has_room {
            return true;
        }
        let session = Box::pin(self.cluster.ops().session(client, 0)).await;
        session.is_ok_and(|session| session.is_none_or(|session| session.facts.queued_messages == 0))
    }

    /// Admits sessions, queues or timers from a backup. They need only room: a backup comes back
    /// whole, also if a quota is lower by now.
    pub(crate) async fn admit_restored(&self, size: Size) -> Result<(), Resource> {
        self.cluster.room().admit(size).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_burst_keeps_out_only_sessions_with_long_names() {
        let (_files, node) = crate::testing::node().await;
        // The pace has no limit until the first report.
        let burst = async {
            while node.cluster.room().overdrawn().is_none() {
                node.cluster.room().charge(Size::new(1 << 48, 0));
                tokio::time::sleep(PACE_CHECK_INTERVAL).await;
            }
        };
        let charged = tokio::time::timeout(Duration::from_secs(30), burst).await;
        charged.expect("the pace is overdrawn");
        assert!(node.admit_session(None, true, 20).await.is_ok());
        assert!(node.admit_session(None, true, 20_000).await.is_err());
    }
}
