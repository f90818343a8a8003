//! Asks the login service again about the will and the subscriptions of a connected client: for a
//! new login, and after an operator has cleared the cache.
//!
//! A cleared cache concerns all connections at once, so they queue for a few slots. A client's
//! packets wait only while its own questions are open. If the service fails, the client keeps its
//! rights and queues again.

use std::sync::atomic::Ordering;
use std::time::Duration;

use admission::{Priority, Turn, TurnedAway};
use cluster::TenantKey;
use tokio::time::{sleep, timeout};

use super::{AccessHandler, End};
use crate::auth::client_access::ClientAccess;
use crate::connection::Answer;
use crate::connection::asking::{self, Wanted};
use crate::node::Node;

/// A failed check keeps its slot for this time, which limits the rate of checks during an outage.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);
/// The longest wait of a due will for the service. The client's next connection may wait, too.
const WILL_WAIT: Duration = Duration::from_secs(1);

/// A slot of `Node::service_checks`. That queue has room for all, so it turns nobody away.
pub(crate) type CheckSlot = Result<Turn<TenantKey>, TurnedAway>;

/// The result of a check.
pub(crate) struct Decisions {
    /// The generation of the node's cache when the check began.
    cache_generation: u32,
    allows_will: bool,
    filters: Vec<(Wanted, bool)>,
}

/// Whether the cache was cleared since a client's will and subscriptions were checked.
pub(crate) fn has_old_answers(node: &Node, access: &ClientAccess) -> bool {
    access.cache_generation != node.cache_generation.load(Ordering::Acquire)
}

impl AccessHandler<'_> {
    /// Checks the will and the subscriptions for a login. Gives `None` if the service has failed.
    pub(super) fn ask_again(
        &self,
        access: &ClientAccess,
    ) -> impl Future<Output = Option<Box<Decisions>>> + use<> {
        let node = &self.client.node;
        let origin = &self.client.origin;
        let cache_generation = node.cache_generation.load(Ordering::Acquire);
        let will = self.state.will.as_ref();
        let will = will.map(|will| will.is_allowed(node, access, origin, Priority::Begun));
        let wanted = self.attachment.subscriptions.wanted(access);
        let wanted = wanted.filter(|(filter, qos)| access.needs_service(filter, *qos));
        let filters = asking::about_filters(node, access, origin, wanted.collect(), Priority::Begun);
        async move {
            let allows_will = match will {
                Some(asked) => asked.await?,
                None => true,
            };
            Some(Box::new(Decisions {
                cache_generation,
                allows_will,
                filters: filters.await?,
            }))
        }
    }

    /// Replaces all earlier answers of the service. Denials have the effect of changed rules.
    pub(super) fn apply(&mut self, decisions: Decisions) -> Result<(), End> {
        let access = &mut self.client.access;
        access.cache_generation = decisions.cache_generation;
        if access.grants.is_some() || !decisions.filters.is_empty() {
            access.grants.get_or_insert_default().subscribed.clear();
            asking::note(access, decisions.filters);
            self.delivering.recheck_held();
        }
        if !decisions.allows_will {
            self.deny_will()?;
        }
        self.renew_permissions()
    }

    /// Queues for a slot. A connection that waits already keeps its place, so that frequent
    /// clearing starves nobody. `failed` is the slot of a check that has to be repeated.
    pub(super) fn queue_service_check(&mut self, failed: Option<CheckSlot>) {
        let queue = self.client.node.service_checks.clone();
        let tenant = self.client.access.tenant_key();
        let waiting = &mut self.operation.on_behalf.get_or_insert_default().service_check;
        if waiting.is_some() && failed.is_none() {
            return;
        }
        *waiting = Some(Box::pin(async move {
            if let Some(_slot) = failed {
                sleep(FAILURE_PAUSE).await;
            }
            queue.patient_turn(tenant).await
        }));
        // The wait begins when the connection polls it.
        self.client.handle.mailbox.wake();
    }

    pub(crate) fn check_with_service(&mut self, slot: CheckSlot) {
        let asked = self.ask_again(&self.client.access);
        self.operation
            .ask_service(async move { Answer::Rechecked(slot, asked.await) });
    }

    /// Finishes `check_with_service`.
    pub(crate) fn rechecked(
        &mut self,
        slot: CheckSlot,
        decisions: Option<Box<Decisions>>,
    ) -> Result<(), End> {
        if let Some(decisions) = decisions {
            return self.apply(*decisions);
        }
        self.queue_service_check(Some(slot));
        Ok(())
    }

    /// Checks the will of a connection that ends before its check. Without an answer, the will
    /// stays allowed.
    pub(crate) async fn check_due_will(&mut self) {
        let client = &*self.client;
        let Some(will) = &self.state.will else { return };
        let asked = will.is_allowed(&client.node, &client.access, &client.origin, Priority::Begun);
        if timeout(WILL_WAIT, asked).await == Ok(Some(false)) {
            // The connection ends either way.
            let _ = self.deny_will();
        }
    }
}
