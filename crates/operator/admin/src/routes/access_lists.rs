//! The users, groups, rules and bans that are stored in the cluster. Changes are answered when they
//! are in force on all nodes.

mod bans;
mod preview;
mod retire;
mod rules;
mod tenant_deletion;
mod tenants;
mod timers;
mod transfer;
mod users;

use std::sync::LazyLock;
use std::time::Duration;

use access_lists::review::{Affected, Review, Surroundings};
use admission::Queue;
use api::{ListPage, ListQuery, Role, limit_of};
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::response::NoContent;
use broker::auth::revoked_tokens::revoked_ms;
use cluster::access::{AccessState, ChangeError, refusal};
use cluster::proto::{BanKind, ChangeAccess};
use cluster::protocol::CLIENT_KINDS;
use cluster::{Clock, Cluster, Date, TenantKey, tag};
use tracing::{info, warn};

pub(super) use bans::ban_view;

use super::conditions::Condition;
use super::warned::Warned;
use crate::access::{Granted, Peer};
use crate::error::AdminError;
use crate::node::{NodeCell, ThisNode, not_ready};

pub(super) use self::{bans::*, retire::*, rules::*, tenant_deletion::*, tenants::*, transfer::*, users::*};

/// Entries that one page searches while the state is locked.
const SEARCHED_MAX: usize = 20_000;
/// Threads that parse files and hash passwords for operators. The admin listener limits the number
/// of waiting requests.
static WORKERS: LazyLock<Queue<TenantKey>> = LazyLock::new(|| Queue::new(2, usize::MAX, Duration::MAX));

/// The result of a handler that changes a list.
type Changed = Result<Warned<NoContent>, AdminError>;

/// Extractor for the stored lists.
#[derive(Clone)]
pub(crate) struct Lists {
    cluster: Cluster,
    /// Path of this node's rules file.
    rules_file: Option<String>,
    around: Surroundings,
    /// The condition of the change that is committed.
    if_tag: Option<u64>,
}

/// Extractor for the lists of a handler whose change has the condition of the request.
pub(crate) struct Conditional(Lists);

impl FromRequestParts<NodeCell> for Conditional {
    type Rejection = AdminError;

    async fn from_request_parts(parts: &mut Parts, cell: &NodeCell) -> Result<Self, AdminError> {
        let lists = Lists::from_request_parts(parts, cell).await?;
        let Condition(if_tag) = Condition::from_request_parts(parts, cell).await?;
        Ok(Self(Lists { if_tag, ..lists }))
    }
}

impl FromRequestParts<NodeCell> for Lists {
    type Rejection = AdminError;

    async fn from_request_parts(parts: &mut Parts, cell: &NodeCell) -> Result<Self, AdminError> {
        let this = ThisNode::from_request_parts(parts, cell).await?;
        let operator = this.operator()?;
        let cluster = operator.cluster().clone();
        if !cluster.is_ready() {
            let reason =
                "this node is not ready, so its users, rules and bans may be out of date: ask another node";
            return Err(not_ready(&cluster, reason));
        }
        let access = &this.config.access;
        let rules_file = access.rules.as_ref().or(access.mosquitto_acl.as_ref());
        let mut around = Surroundings::new(&this.config);
        (around.password_file, around.rules_file) = operator.access_files("");
        for listener in &this.config.listeners {
            if listener.has_own_rules()
                && listener.password_file.is_none()
                && let (_, Some(rules)) = operator.access_files(&listener.name)
            {
                around.listener_rules.push((listener.name.clone(), rules));
            }
        }
        Ok(Self {
            cluster,
            around,
            if_tag: None,
            rules_file: rules_file.map(|path| path.display().to_string()),
        })
    }
}

impl Lists {
    fn read<T>(&self, look: impl FnOnce(&AccessState) -> T) -> T {
        self.cluster.read_access(look)
    }

    fn now_ms(&self) -> u64 {
        self.cluster.clock().now_ms()
    }

    /// Finds the ways in which a change widens access. It may take bans out of the change, and
    /// replaces their tokens by digests.
    async fn review(&self, mut change: ChangeAccess) -> Result<(ChangeAccess, Review), AdminError> {
        for ban in &mut change.bans {
            ban.value = bans::shown_value(ban).into_owned();
        }
        // An older backup must not set the date of a revocation back.
        change.bans.retain(|ban| {
            let revoked_ms = || revoked_ms(&self.cluster, &ban.value);
            ban.kind() != BanKind::Token
                || revoked_ms() < Some(self.cluster.clock().date_of(ban.since_ms).unix_ms())
        });
        let now_ms = self.now_ms();
        let around = self.around.clone();
        let affected = self.read(|state| Affected::read(state, &change, now_ms));
        // Not `on_worker`: a ban must not wait for imports that hash passwords.
        let reviewed = tokio::task::spawn_blocking(move || {
            let review = affected.review(&mut change, &around);
            (change, review)
        });
        reviewed.await.map_err(AdminError::unavailable)
    }

    /// Reviews a change and commits it, unless the review objects.
    async fn commit(&self, change: ChangeAccess) -> Changed {
        self.commit_with(change, false).await
    }

    /// Like `commit`. With `force`, objections become warnings.
    async fn commit_with(&self, mut change: ChangeAccess, force: bool) -> Changed {
        change.if_tag = self.if_tag;
        // A caller that names the present ban means to replace it.
        change.keeps_longer_bans &= self.if_tag.is_none();
        let (change, Review { objections, warnings }) = self.review(change).await?;
        if !force {
            refuse_objections(&objections)?;
        }
        self.propose(change).await?;
        let warnings = [objections, warnings].concat();
        if let Some(first) = warnings.first() {
            warn!(
                warnings = warnings.len(),
                first, "users, rules or bans were changed with warnings"
            );
        }
        Ok(Warned(warnings, NoContent))
    }

    async fn propose(&self, mut change: ChangeAccess) -> Result<(), AdminError> {
        if self.cluster.protocol() < CLIENT_KINDS && needs_client_kinds(&change) {
            let reason = "bans of certificates, and rules with share, replay, delay, retain or expired, need \
                          version 0.8.0 on all nodes: finish the upgrade";
            return Err(AdminError::Conflict(reason.to_owned()));
        }
        let objects = change.users.len() + change.removed_users.len() + change.bans.len();
        let is_one = objects == 1 || change.rules.is_some() || !change.lifted_bans.is_empty();
        if change.if_tag.is_some() && !is_one {
            return Err(AdminError::invalid(
                "a request with a condition must change one user or ban, or the rules",
            ));
        }
        change.request = rand::random();
        let claims = change.users.iter_mut().flat_map(|user| &mut user.claims);
        let added = claims.flat_map(|claim| &mut claim.added);
        for since_ms in added.flat_map(|added| &mut added.since_ms) {
            *since_ms = self.cluster.clock().time_of(Date::from_unix_ms(*since_ms));
        }
        let ops = self.cluster.ops();
        ops.change_access(change).await.map_err(|error| match error {
            ChangeError::Refused(reason) if [refusal::NO_USER, refusal::NO_BAN].contains(&&*reason) => {
                AdminError::NotFound(reason)
            }
            ChangeError::Refused(reason) if reason == tag::CHANGED => AdminError::Changed,
            ChangeError::Refused(reason) => AdminError::Conflict(reason),
            other => AdminError::Unavailable(other.to_string()),
        })
    }
}

/// Whether a change has parts that earlier protocols lack.
fn needs_client_kinds(change: &ChangeAccess) -> bool {
    let mut bans = change.bans.iter().chain(&change.lifted_bans);
    let text = change.rules.as_ref().and_then(|rules| rules.text.as_deref());
    bans.any(|ban| ban.kind() == BanKind::Fingerprint)
        || text.is_some_and(|text| access::rules::Rules::parse(text).is_ok_and(|rules| rules.has_new_words()))
}

fn refuse_objections(objections: &[String]) -> Result<(), AdminError> {
    match objections {
        [] => Ok(()),
        _ => Err(AdminError::Conflict(format!(
            "the user was not removed, because it could then do more: {}. To lock it out, ban it. To remove it \
             anyway, use `flotilla ctl users remove --force` (API: force=true)",
            objections.join("; ")
        ))),
    }
}

/// Password hashes can be cracked offline, so reading them takes the write role and is audited.
fn permit_hashes(granted: &Granted, peer: Peer) -> Result<(), AdminError> {
    if granted.role != Role::Write {
        return Err(AdminError::Forbidden(
            "password hashes need a write token".to_owned(),
        ));
    }
    info!(target: "audit", event = "users exported", %peer, by = granted.by);
    Ok(())
}

fn invalid(error: anyhow::Error) -> AdminError {
    AdminError::Invalid(format!("{error:#}"))
}

/// Runs slow checks of a request away from the threads that serve clients.
async fn on_worker<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> Result<T, AdminError> {
    on_worker_for(TenantKey::NONE, work).await
}

/// Like `on_worker`, in the line of a tenant.
async fn on_worker_for<T: Send + 'static>(
    tenant: TenantKey,
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> Result<T, AdminError> {
    let permit = WORKERS.patient_turn(tenant).await;
    let done = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        work().map_err(invalid)
    });
    done.await.map_err(AdminError::unavailable)?
}

/// Fills a page with the entries that `select` accepts. It ends early after `SEARCHED_MAX` entries.
/// The `parts` of an item count as further ones.
fn page<'a, E, T>(
    entries: impl Iterator<Item = (&'a str, E)>,
    total: usize,
    query: &ListQuery,
    select: impl Fn(&str, E) -> Option<T>,
    parts: impl Fn(&T) -> usize,
) -> ListPage<T> {
    let mut items = Vec::new();
    let mut last = "";
    let mut next = None;
    let mut searched = 0;
    for (key, entry) in entries {
        if searched >= SEARCHED_MAX || items.len() == limit_of(query.limit) {
            next = Some(last.to_owned());
            break;
        }
        let item = select(key, entry);
        searched += 1 + item.as_ref().map_or(0, &parts);
        items.extend(item);
        last = key;
    }
    ListPage { items, next, total }
}
