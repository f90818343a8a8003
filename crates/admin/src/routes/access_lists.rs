//! The users, groups, rules and bans that are stored in the cluster. Changes are answered when they
//! are in force on all nodes.

mod bans;
mod rules;
mod transfer;
mod users;

use api::{ListPage, ListQuery, Role, limit_of};
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use cluster::access::{ChangeError, refusal};
use cluster::proto::ChangeAccess;
use cluster::{Clock, Cluster};
use tokio::sync::Semaphore;
use tracing::info;

use super::Routes;
use crate::access::{Granted, Peer};
use crate::error::AdminError;
use crate::node::{NodeCell, ThisNode, not_ready};

/// Entries that one page searches while the state is locked.
const SEARCHED_MAX: usize = 20_000;
/// Threads that parse files and hash passwords for operators. The admin listener limits the number
/// of waiting requests.
static WORKERS: Semaphore = Semaphore::const_new(2);

pub(super) fn routes() -> Routes {
    let lists = users::routes().merge(rules::routes()).merge(bans::routes());
    lists.merge(transfer::routes())
}

/// Extractor for the stored lists.
#[derive(Clone)]
struct Lists {
    cluster: Cluster,
    /// Path of this node's rules file.
    rules_file: Option<String>,
}

impl FromRequestParts<NodeCell> for Lists {
    type Rejection = AdminError;

    async fn from_request_parts(parts: &mut Parts, cell: &NodeCell) -> Result<Self, AdminError> {
        let this = ThisNode::from_request_parts(parts, cell).await?;
        let cluster = this.operator()?.cluster().clone();
        if !cluster.is_ready() {
            let reason =
                "this node is not ready, so its users, rules and bans may be out of date: ask another node";
            return Err(not_ready(&cluster, reason));
        }
        let access = &this.config.access;
        let rules_file = access.rules.as_ref().or(access.mosquitto_acl.as_ref());
        Ok(Self {
            cluster,
            rules_file: rules_file.map(|path| path.display().to_string()),
        })
    }
}

impl Lists {
    fn now_ms(&self) -> u64 {
        self.cluster.clock().now_ms()
    }

    async fn commit(&self, mut change: ChangeAccess) -> Result<(), AdminError> {
        change.request = rand::random();
        self.cluster
            .ops()
            .change_access(change)
            .await
            .map_err(|error| match error {
                ChangeError::Refused(reason) if [refusal::NO_USER, refusal::NO_BAN].contains(&&*reason) => {
                    AdminError::NotFound(reason)
                }
                ChangeError::Refused(reason) => AdminError::Conflict(reason),
                other => AdminError::Unavailable(other.to_string()),
            })
    }
}

/// Password hashes can be cracked offline, so reading them takes the write role and is audited.
fn permit_hashes(granted: &Granted, Peer(peer): Peer) -> Result<(), AdminError> {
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
    let permit = WORKERS.acquire().await;
    let done = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        work().map_err(invalid)
    });
    done.await
        .map_err(|error| AdminError::Unavailable(error.to_string()))?
}

/// Fills a page with the entries that `select` accepts. It ends early after `SEARCHED_MAX` entries.
fn page<'a, E, T>(
    entries: impl Iterator<Item = (&'a str, E)>,
    total: usize,
    query: &ListQuery,
    select: impl Fn(&str, E) -> Option<T>,
) -> ListPage<T> {
    let (mut items, mut last, mut next) = (Vec::new(), "", None);
    for (searched, (key, entry)) in entries.enumerate() {
        if searched == SEARCHED_MAX || items.len() == limit_of(query.limit) {
            next = Some(last.to_owned());
            break;
        }
        items.extend(select(key, entry));
        last = key;
    }
    ListPage { items, next, total }
}
