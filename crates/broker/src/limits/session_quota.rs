//! Limits on the number of sessions. Every replica of a shard holds the shard's sessions in memory
//! until they expire.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use cluster::{Cluster, Totals};
use config::Limits;

use crate::limits::refusal::{Limited, Rejected};
use crate::limits::tenants::Tenant;

/// Upper estimate of the sessions that are created between two updates of the total.
const TOTAL_MARGIN: u64 = 1000;

/// Count of the sessions in the whole cluster.
#[derive(Default, Debug)]
pub(crate) struct SessionQuota {
    /// Sessions at the last update.
    last_total: AtomicU64,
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
    pub(crate) fn update(&self, cluster: &Cluster, totals: &Totals) {
        self.last_total
            .store(cluster.shards().extrapolate(totals.sessions), Relaxed);
    }

    /// Checks whether one more session may be created; if not, the client can only resume an
    /// existing one. `short` is the resource that is short, for a session that may outlive its
    /// connection. Nodes that check at the same time do not see each other's pending sessions, so
    /// the limit can be exceeded by one for each node.
    pub(crate) fn ask<'a>(
        &'a self,
        cluster: &Cluster,
        limits: &Limits,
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
        let max = u64::from(limits.sessions_max);
        // Far below the limit, the total of the last update is precise enough.
        let is_near_limit = max > 0 && (self.last_total.load(Relaxed) + others + TOTAL_MARGIN) * 2 >= max;
        if is_near_limit
            && cluster
                .shards()
                .extrapolate(cluster.shards().local_totals().sessions)
                + others
                >= max
        {
            return Err(Rejected::Sessions);
        }
        if let Some(tenant) = tenant.filter(|tenant| tenant.quotas.sessions_max > 0) {
            let sessions = cluster
                .shards()
                .extrapolate(cluster.shards().local_sessions(tenant.name()));
            if sessions + others_of_tenant >= u64::from(tenant.quotas.sessions_max) {
                return Err(Rejected::SessionsPerTenant);
            }
        }
        Ok(pending)
    }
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
        let limits = Limits {
            sessions_max: 2,
            ..Limits::default()
        };
        let room = SessionQuota::default();
        let ask = |tenant| room.ask(&node.cluster, &limits, tenant, None);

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
        let ask = |is_kept| {
            let short = node.refuses_persistence().filter(|_| is_kept);
            room.ask(&node.cluster, &Limits::default(), None, short).map(drop)
        };
        assert_eq!([ask(true), ask(false)], [Ok(()), Ok(())]);
        node.overload.set(Level::Slow);
        assert_eq!([ask(true), ask(false)], [Err(Rejected::Overload), Ok(())]);
    }
}
