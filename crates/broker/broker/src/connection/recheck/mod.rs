//! Checks a connection against changed users, rules, bans and limits, and ends it if it is no
//! longer allowed. Denied subscriptions are suspended when its session is resumed.
//!
//! A subscription is *wide* if the rules allow only a part of it, such as `#` for a client that may
//! read `a/#`. It stays, and each of its messages is checked.

mod reauthentication;
mod service;

use access::rules::Permissions;
use config::DeniedWill;

use super::asking::OwnWill;
use super::{Attachment, Client, Delivering, End, Operation};
use crate::auth::client_access::Denied;
use crate::auth::{LoginMethod, bans};
use crate::node::Node;
use crate::node::author;
use crate::routing::mailbox::Close;
pub(super) use reauthentication::{Method, Renewal};
pub(super) use service::{CheckSlot, Decisions, has_old_answers};

/// The parts of a CONNECT that later checks of the client need.
pub(super) struct AccessState {
    /// `Cluster::users_generation` at the last check.
    generation: u64,
    /// `Cluster::access_generation`, and the revision of the stored user at the last check.
    own_generation: (u32, u32),
    will: Option<Box<OwnWill>>,
    method: Option<Box<Method>>,
}

impl AccessState {
    pub(super) fn new(will: Option<OwnWill>, method: Option<Box<Method>>) -> Self {
        Self {
            generation: 0,
            own_generation: (0, 0),
            will: will.map(Box::new),
            method,
        }
    }

    pub(super) fn has_will(&self) -> bool {
        self.will.is_some()
    }

    /// Whether the cluster's users, rules, bans or tenant settings have changed since the last
    /// check.
    pub(super) fn is_outdated(&self, node: &Node) -> bool {
        self.generation != node.cluster.users_generation()
    }
}

/// Checks a client again, with the parts of the connection that new rights change.
pub(super) struct AccessHandler<'a> {
    pub(super) state: &'a mut AccessState,
    pub(super) client: &'a mut Client,
    pub(super) attachment: &'a mut Attachment,
    pub(super) delivering: &'a mut Delivering,
    pub(super) operation: &'a mut Operation,
}

impl AccessHandler<'_> {
    /// Applies reloaded files, and a cleared cache of the login service.
    pub(super) fn recheck(&mut self) -> Result<(), End> {
        if self.client.origin.is_revoked() {
            return Err(End::Revoked);
        }
        check_login(self.client)?;
        if has_old_answers(&self.client.node, &self.client.access) {
            self.queue_service_check(None);
        }
        self.renew_permissions()
    }

    /// Applies changes of the cluster's users, rules, bans and tenant settings. Each turn begins
    /// with it, so they count from the client's next packet on.
    pub(super) fn apply_cluster_changes(&mut self) -> Result<(), End> {
        let Client {
            node, access, origin, ..
        } = &*self.client;
        let client_id = &**self.client.id();
        let is_first = self.state.generation == 0;
        self.state.generation = node.cluster.users_generation();
        let own = own_generation(node, access.user());
        let checked = std::mem::replace(&mut self.state.own_generation, own);
        // Only other users have changed. The first check also covers a removal during the login.
        if checked == own && !is_first {
            return Ok(());
        }
        if let Some(ban) = bans::of_connection(&node.cluster, origin, access.user(), Some(client_id)) {
            // A whole fleet's wills would reach back ends and streams that outlast the tenant.
            if bans::suspension(&node.cluster, client_id).is_some() {
                self.attachment.suppress_will();
            }
            return Err(End::Banned(ban.into()));
        }
        check_login(self.client)?;
        // A client of another tenant gets that tenant's topics and sessions when it connects again.
        let principal = &access.login.principal;
        // A superuser from before there were tenants would reach the topics of all of them.
        let spans_tenants = access.tenant.is_none()
            && node.tenants().is_on()
            && (access.login.may_be_superuser
                || principal.acl.as_deref() == Some(&Permissions::unrestricted()));
        if spans_tenants
            || !node
                .tenants()
                .still_assigns(principal, access.tenant.as_deref(), client_id)
        {
            self.attachment.suppress_will();
            return Err(End::Closed(Close::Administrative));
        }
        let has_new_values = checked.1 != own.1 && access.has_lookups();
        if !has_new_values && access.is_current(&*node.authenticator) {
            return Ok(());
        }
        self.renew_permissions()
    }

    /// Takes the current permissions, and checks the will and the subscriptions against them.
    fn renew_permissions(&mut self) -> Result<(), End> {
        let client = &mut *self.client;
        let has_changed = client.access.renew(&*client.node.authenticator);
        if has_changed && self.delivering.holds_denied() {
            self.delivering.recheck_held();
        }
        // The rules are checked again when the will is due, so a brief mistake need not delete it.
        let is_checked_later = || {
            client.node.config.auth.denied_will == DeniedWill::Drop
                && author::of(&client.access.login.principal).is_some()
        };
        // A removed value ends no connection. The will is checked against the values when it is due.
        let is_denied = |topic| !client.access.may_publish(topic) && !client.access.lacks_value(topic);
        let will = self.state.will.as_ref();
        if will.is_some_and(|will| is_denied(&will.topic) && !is_checked_later()) {
            self.deny_will()?;
        }
        let client = &mut *self.client;
        let subscriptions = &mut self.attachment.subscriptions;
        let review = subscriptions.review(&client.access)?;
        let filter = &client.handle.mailbox.receive_filter;
        let was_wide = filter.is_set();
        if (was_wide && has_changed) || (review.is_wide && !was_wide) {
            client.access.filter_deliveries(filter);
            client.node.dispatcher.router.renew_routes();
        }
        client.access.judges_each |= was_wide || review.is_wide;
        if client.access.judges_each {
            reauthorize_queued(client);
        }
        if let Some(borrowing) = subscriptions.borrowing_mut() {
            borrowing.forget_declined();
        }
        let unfinished = subscriptions.reinstate(&client.handle, &client.access, review.allowed_again);
        self.delivering.continue_retained(client, unfinished);
        Ok(())
    }

    /// Drops the will. Fails if that has to end the connection.
    fn deny_will(&mut self) -> Result<(), End> {
        let Some(will) = self.state.will.take() else {
            return Ok(());
        };
        self.attachment.suppress_will();
        let Client { node, access, .. } = &*self.client;
        node.audit.denied(access, Denied::Will, will.topic.as_str());
        match node.config.auth.denied_will {
            DeniedWill::Refuse => Err(End::Revoked),
            DeniedWill::Drop => Ok(()),
        }
    }
}

fn check_login(client: &Client) -> Result<(), End> {
    let accepted = &client.access.login;
    if client.node.authenticator.still_accepts(accepted) {
        Ok(())
    } else if accepted.by == LoginMethod::Anonymous {
        Err(End::LoginRequired)
    } else {
        Err(End::Revoked)
    }
}

/// The generation of the changes that concern all clients, and the revision of a stored user or 0.
/// The low bits are enough to notice a change.
fn own_generation(node: &Node, user: Option<&str>) -> (u32, u32) {
    let generation = node.cluster.access_generation();
    let revision = node
        .cluster
        .read_access(|state| Some(state.users().get(user?)?.revision()));
    (generation as u32, revision.unwrap_or(0) as u32)
}

/// Drops the messages in a clean session's queue that are no longer allowed.
fn reauthorize_queued(client: &mut Client) {
    let access = &client.access;
    let dropped = client
        .session
        .retain_queued(|delivery| access.may_receive(delivery.publication.topic()));
    for _ in 0..dropped {
        client.node.metrics.denied(Denied::Deliver);
    }
}
