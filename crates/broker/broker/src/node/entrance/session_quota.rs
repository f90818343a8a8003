//! Limits on the number of sessions. Every replica of a shard holds the shard's sessions in memory
//! until they expire.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use cluster::Cluster;
use cluster::proto::{Amount, Measure, measure::Kind};

use super::usage::{Quota, Usage};
use crate::limits::refusal::{Limited, Rejected};
use crate::limits::tenants::Tenant;

/// Count of the sessions in the whole cluster.
#[derive(Default, Debug)]
pub(super) struct SessionQuota {
    usage: Usage,
    /// Sessions requested by this node whose creation is not confirmed yet.
    pending: AtomicU64,
}

/// A session counted as pending until this is dropped.
#[derive(Debug)]
pub(crate) struct PendingSession<'a> {
    all: &'a AtomicU64,
    of_tenant: Option<&'a AtomicU64>,
}

impl Drop for PendingSession<'_> {
    fn drop(&mut self) {
        self.all.fetch_sub(1, Relaxed);
        if let Some(of_tenant) = self.of_tenant {
            of_tenant.fetch_sub(1, Relaxed);
        }
    }
}

impl SessionQuota {
    /// Prepares `ask`: near a limit, counts the sessions in the shards that this node lacks.
    pub(super) async fn count(&self, cluster: &Cluster, sessions_max: u32, tenant: Option<&Tenant>) {
        let lacks = |(quota, pending): (Quota, &AtomicU64)| {
            let is_known = self
                .usage
                .has_spare(cluster, &quota, sessions(pending.load(Relaxed) + 1))
                || self.usage.refresh(cluster, &quota.measure, Duration::ZERO);
            (!is_known).then_some(quota.measure)
        };
        let of_tenant = tenant.map(|tenant| (quota_of(tenant), &tenant.pending_sessions));
        let quotas = [(quota_of_all(sessions_max), &self.pending)]
            .into_iter()
            .chain(of_tenant);
        let measures: Vec<Measure> = quotas.filter_map(lacks).collect();
        if !measures.is_empty() {
            // Boxed, because few connections get here.
            Box::pin(self.usage.count(cluster, &measures)).await;
        }
    }

    /// Checks whether one more session may be created; if not, the client can only resume an
    /// existing one. `short` is the resource that is short, for a session that may outlive its
    /// connection. Nodes that check at the same time do not see each other's pending sessions, so
    /// the limit can be exceeded by one for each node.
    pub(super) fn ask<'a>(
        &'a self,
        cluster: &Cluster,
        sessions_max: u32,
        tenant: Option<&'a Tenant>,
        short: Option<Limited>,
    ) -> Result<PendingSession<'a>, Rejected> {
        let pending = PendingSession {
            all: &self.pending,
            of_tenant: tenant.map(|tenant| &tenant.pending_sessions),
        };
        let others = pending.all.fetch_add(1, Relaxed);
        let others_of_tenant = pending.of_tenant.map_or(0, |count| count.fetch_add(1, Relaxed));
        match short {
            Some(Limited::Disk) => return Err(Rejected::Disk),
            Some(_) => return Err(Rejected::Overload),
            None => {}
        }
        if !self.admits(cluster, &quota_of_all(sessions_max), others) {
            return Err(Rejected::Sessions);
        }
        if tenant.is_some_and(|tenant| !self.admits(cluster, &quota_of(tenant), others_of_tenant)) {
            return Err(Rejected::SessionsPerTenant);
        }
        Ok(pending)
    }

    /// Whether a user may have one more session. Concurrent CONNECTs do not see each other.
    pub(super) async fn admits_user(&self, cluster: &Cluster, user: &str, max: u32) -> bool {
        let mut measure = Measure::sessions(user);
        measure.set_kind(Kind::UserSessions);
        let max = sessions(max.into());
        let quota = Quota { measure, max };
        let usage = &self.usage;
        let has_spare = usage.has_spare(cluster, &quota, sessions(1));
        if !has_spare && !usage.refresh(cluster, &quota.measure, Duration::ZERO) {
            usage.count(cluster, std::slice::from_ref(&quota.measure)).await;
        }
        self.admits(cluster, &quota, 0)
    }

    /// Counts a new session and returns true, if there is room for it besides the `pending` ones.
    fn admits(&self, cluster: &Cluster, quota: &Quota, pending: u64) -> bool {
        let more = sessions(pending + 1);
        if !self.usage.has_spare(cluster, quota, more) {
            self.usage.refresh(cluster, &quota.measure, Duration::ZERO);
            if !quota.allows(self.usage.counted(&quota.measure) + more) {
                return false;
            }
        }
        self.usage.add(&quota.measure, sessions(1));
        true
    }
}

fn sessions(count: u64) -> Amount {
    Amount { count, bytes: 0 }
}

fn quota_of_all(sessions_max: u32) -> Quota {
    Quota::new(Measure::sessions(""), sessions(sessions_max.into()))
}

fn quota_of(tenant: &Tenant) -> Quota {
    let max = sessions(tenant.quotas().sessions_max.into());
    Quota::new(Measure::sessions(tenant.name()), max)
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use access::Principal;

    use super::*;
    use crate::limits::overload::Level;
    use crate::limits::tenants::Tenants;
    use crate::testing::node;
    use config::TenantSource;

    #[tokio::test]
    async fn pending_sessions_count_towards_the_limit() {
        let (_files, node) = node().await;
        let config = config::Tenants {
            from: vec![TenantSource::User],
            sessions_max: 1,
            ..config::Tenants::default()
        };
        let tenants = Tenants::new(&config, true);
        let tenant = |user: &str| {
            let principal = Principal::named(user, "c", IpAddr::from([10, 0, 0, 1]));
            tenants.of(&principal, 0).unwrap().unwrap()
        };
        let (acme, globex) = (tenant("acme.anna"), tenant("globex.anna"));
        let room = SessionQuota::default();
        let ask = |tenant| room.ask(&node.cluster, 2, tenant, None);

        let first = ask(Some(&acme)).unwrap();
        assert_eq!(ask(Some(&acme)).unwrap_err(), Rejected::SessionsPerTenant);
        let second = ask(Some(&globex)).unwrap();
        assert_eq!(ask(None).unwrap_err(), Rejected::Sessions);
        drop((first, second));
        assert_eq!(
            room.pending.load(Relaxed) + acme.pending_sessions.load(Relaxed),
            0
        );
        assert!(ask(Some(&acme)).is_ok());
    }

    #[tokio::test]
    async fn no_persistent_sessions_are_added_under_overload() {
        let (_files, node) = node().await;
        let room = SessionQuota::default();
        let ask = |is_persistent| {
            let short = node.refuses_state().filter(|_| is_persistent);
            room.ask(&node.cluster, 0, None, short).map(drop)
        };
        assert_eq!([ask(true), ask(false)], [Ok(()), Ok(())]);
        node.overload.set(Level::Slow);
        assert_eq!([ask(true), ask(false)], [Err(Rejected::Overload), Ok(())]);
    }
}
