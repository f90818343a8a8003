//! Checks a connection against changed users, rules, bans and limits, and ends it if it is no
//! longer allowed. Denied subscriptions are suspended when its session is resumed.

use access::rules::Coverage;

use super::{Connection, DeliveryLimiter, End, Stream, deliver_rates, publish_rates};
use crate::auth::bans;
use crate::auth::client_access::ClientAccess;
use crate::routing::mailbox::Close;

impl<S: Stream> Connection<S> {
    /// Applies reloaded files and limits.
    pub(super) fn recheck(&mut self) -> Result<(), End> {
        let (messages, bytes) = publish_rates(&self.node);
        self.throttle.change(messages, bytes, self.steady);
        let (messages, bytes) = deliver_rates(&self.node);
        DeliveryLimiter::change(&mut self.delivery_limiter, messages, bytes, self.steady);
        if self.origin.is_revoked() {
            return Err(End::Revoked);
        }
        self.check_admission()?;
        self.renew_permissions()
    }

    /// Applies changes of the cluster's users, rules, bans and tenant settings. Each turn begins
    /// with it, so they count from the client's next packet on.
    pub(super) fn follow_stored_access(&mut self) -> Result<(), End> {
        let generation = self.node.cluster.access_generation();
        if std::mem::replace(&mut self.access_generation, generation) == generation {
            return Ok(());
        }
        let (address, client) = (self.origin.peer.ip(), Some(&*self.attachment.client));
        if let Some(ban) = bans::find(&self.node.cluster, Some(address), self.access.user(), client) {
            return Err(End::Banned(ban.into()));
        }
        self.check_admission()?;
        self.check_tenant()?;
        match self.access.is_current(&*self.node.authenticator) {
            true => Ok(()),
            false => self.renew_permissions(),
        }
    }

    fn check_admission(&self) -> Result<(), End> {
        match self.node.authenticator.still_admits(&self.access.admission) {
            true => Ok(()),
            false if self.access.admission.by == "anonymous" => Err(End::LoginRequired),
            false => Err(End::Revoked),
        }
    }

    /// Ends the connection if the client now belongs to another tenant. It gets that tenant's
    /// topics and sessions when it connects again.
    fn check_tenant(&mut self) -> Result<(), End> {
        let (principal, tenant) = (&self.access.admission.principal, self.access.tenant.as_deref());
        if self
            .node
            .tenants()
            .still_assigns(principal, tenant, &self.attachment.client)
        {
            return Ok(());
        }
        self.attachment.suppress_will();
        Err(End::Closed(Close::Administrative))
    }

    /// Takes the current permissions, and checks the will and the subscriptions against them.
    pub(super) fn renew_permissions(&mut self) -> Result<(), End> {
        let (admission, tenant) = (self.access.admission.clone(), self.access.tenant.clone());
        self.access = ClientAccess::new(
            &*self.node.authenticator,
            self.node.config.auth.wide_subscriptions,
            admission,
            tenant,
        );
        let has_will = self.will_topic.as_ref();
        if has_will.is_some_and(|topic| !self.access.may_publish(topic)) {
            self.attachment.suppress_will();
            return Err(End::Revoked);
        }
        let mut is_wide = self.attachment.mailbox.receive_filter.is_set();
        let mut allowed_again = Vec::new();
        for (name, entered) in &self.attachment.subscriptions {
            let coverage = self
                .access
                .coverage_of_entered(entered.filter.filter(), entered.qos);
            is_wide |= coverage == Coverage::Part;
            match (coverage, entered.suspended.is_some()) {
                (Coverage::Nothing, false) => return Err(End::Revoked),
                (Coverage::Whole | Coverage::Part, true) => allowed_again.push(name.clone()),
                _ => {}
            }
        }
        if is_wide {
            self.reauthorize_queued();
        }
        allowed_again.sort_unstable();
        self.reinstate(allowed_again);
        Ok(())
    }
}
