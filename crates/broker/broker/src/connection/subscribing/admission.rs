//! Checks one filter of a SUBSCRIBE against the access rules and the limits.

use access::rules::Coverage;
use config::Limits;
use mqtt_codec::{Limit, ReasonCode};
use mqtt_session::Subscription;

use super::Subscriptions;
use crate::auth::client_access::Denied;
use crate::cause::Cause;
use crate::connection::Client;
use crate::limits::refusal::Limited;

/// Checks the access rules, then puts the subscription into the tenant's topic space.
pub(super) fn authorize(client: &Client, subscription: &mut Subscription) -> Result<(), ReasonCode> {
    // The filter of a shared subscription is the part behind the share name.
    let filter = subscription.filter.filter();
    // Server topics are outside every tenant's space.
    let is_reserved = client.access.tenant.is_some()
        && filter.is_reserved()
        && !filter
            .as_str()
            .starts_with(crate::routing::receipts::TOPIC_PREFIX);
    let reads_stream = subscription.stream.is_some();
    let coverage = if is_reserved {
        Coverage::Nothing
    } else {
        client
            .access
            .coverage(&subscription.filter, subscription.options.qos as u8, reads_stream)
    };
    match coverage {
        Coverage::Whole => {}
        Coverage::Part => client
            .access
            .filter_deliveries(&client.handle.mailbox.receive_filter),
        Coverage::Nothing => {
            let Client { node, access, .. } = client;
            let denial = access.denial_to_read(&subscription.filter, reads_stream);
            node.audit
                .denied_by(denial, access, Denied::Subscribe, &subscription.name);
            return Err(ReasonCode::NotAuthorized);
        }
    }
    let Some(tenant) = &client.access.tenant else {
        return Ok(());
    };
    let entered = tenant.enter_filter(&subscription.filter, client.node.topic_bounds());
    let entered = entered.map_err(|limit| {
        client.refuse_long_filter(&client.access.in_cluster_view(&subscription.name), limit)
    })?;
    subscription.name = match subscription.stream {
        Some(_) => tenant.space.to_global_topic_text(&subscription.name).into(),
        None => entered.to_string().into(),
    };
    subscription.filter = entered;
    Ok(())
}

/// Whether changed rules judge an accepted subscription differently.
pub(super) fn is_judged_otherwise(client: &Client, subscription: &Subscription) -> bool {
    let qos = subscription.options.qos as u8;
    match client
        .access
        .coverage_of_entered(&subscription.filter, qos, subscription.stream.is_some())
    {
        Coverage::Whole => false,
        Coverage::Part => !client.handle.mailbox.receive_filter.is_set(),
        Coverage::Nothing => true,
    }
}

impl Subscriptions {
    /// Checks the limits, and returns true if the subscription is new. `new` is the number of new
    /// subscriptions before it in the same packet.
    pub(super) fn admit(
        &self,
        client: &Client,
        subscription: &Subscription,
        new: usize,
        limits: &Limits,
    ) -> Result<bool, ReasonCode> {
        let name = &subscription.name;
        if self.by_name.contains_key(name) {
            client.node.admit_replaced_subscription(client.id(), name);
            return Ok(false);
        }
        let tenant = client.access.tenant.as_deref();
        let is_persistent = client.session.is_durable();
        let existing = self.by_name.len();
        let limited = if existing + new >= limits.subscriptions_per_client_max as usize {
            Limited::Subscriptions
        } else if name.len() > usize::from(limits.topic_bytes_max) {
            return Err(client.refuse_long_filter(name, Limit::TopicBytes));
        } else if let Err(limited) =
            client
                .node
                .admit_subscription(tenant, is_persistent, client.id(), name, existing, new)
        {
            limited
        } else {
            return Ok(true);
        };
        client.node.metrics.limited(limited);
        let cause = Cause::limited(limited);
        client.record_refused("subscribe", name, ReasonCode::QuotaExceeded, cause);
        Err(ReasonCode::QuotaExceeded)
    }
}
