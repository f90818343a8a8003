//! Users and their groups.

use std::collections::BTreeMap;

use access::password::PasswordHash;
use access_lists::users;
use anyhow::ensure;
use api::{GroupView, ListPage, ListQuery, RemovalQuery, UserPage, UserRequest, UserView};
use axum::Extension;
use axum::extract::{ConnectInfo, Path};
use axum::response::NoContent;
use cluster::access::{AccessState, ClaimValues, User, refusal};
use cluster::proto::{ChangeAccess, ClaimChange, has_part};
use cluster::{shown_user, tag};
use tracing::info;

use super::super::conditions::{Tagged, etag};
use super::super::warned::Warned;
use super::{Changed, Conditional, Lists, on_worker_for, page, permit_hashes, refuse_objections, timers};
use crate::access::{Granted, Peer};
use crate::error::AdminError;
use crate::http::{Json, Query, Reply};
use crate::node::{Node, ThisNode};
use crate::scope::Scope;

/// A tenant adds no more users itself, since all tenants share the cluster's limit.
const TENANT_USERS_MAX: usize = 20_000;
/// Nor does it add more values of claims, which all nodes hold in memory.
const TENANT_VALUES_MAX: usize = 200_000;
/// Values of one claim that a line of the audit log names.
const AUDITED_MAX: usize = 20;

pub(crate) async fn users(
    scope: Scope,
    this: ThisNode,
    lists: Lists,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Extension(granted): Extension<Granted>,
    Query(query): Query<ListQuery>,
) -> Reply<UserPage> {
    scope.forbid(query.hashes, "read password hashes")?;
    if !query.claim.is_empty() && !query.claim.contains('=') {
        return Err(AdminError::invalid(
            "write the claim as NAME=VALUE, such as pumps=pump-7",
        ));
    }
    if query.hashes {
        permit_hashes(&granted, peer)?;
    }
    Ok(Json(list(&lists, &scope.user_prefix(&this.operator()?)?, &query)))
}

/// A page of the users whose names begin with `prefix`.
pub(super) fn list(lists: &Lists, prefix: &str, query: &ListQuery) -> UserPage {
    lists.read(|state| {
        let users = state.users();
        let total = if prefix.is_empty() {
            users.count()
        } else {
            users_after(state, prefix, "").count()
        };
        let candidates: Box<dyn Iterator<Item = _>> = match query.claim.split_once('=') {
            None => Box::new(users_after(state, prefix, &query.after)),
            Some((claim, value)) => {
                let holders = state.claims().holders(claim, value, prefix.max(&query.after));
                let holders = holders.take_while(|name| name.starts_with(prefix));
                Box::new(holders.filter_map(|name| Some((name, users.get(name)?))))
            }
        };
        let select = |name: &str, user: &User| {
            let is_member = query.group.is_empty() || user.groups().any(|group| group == query.group);
            (is_member && has_part(name, &query.filter))
                .then(|| user_view(lists, state, name, user, query.hashes))
        };
        let values = |user: &UserView| -> usize { user.claims.values().map(BTreeMap::len).sum() };
        let page = page(candidates, total, query, select, values);
        UserPage {
            enabled: state.has_passwords(),
            page,
        }
    })
}

fn users_after<'a>(
    state: &'a AccessState,
    prefix: &'a str,
    after: &'a str,
) -> impl Iterator<Item = (&'a str, &'a User)> {
    let later = state.users().after(prefix.max(after));
    later.take_while(move |(name, _)| name.starts_with(prefix))
}

pub(crate) async fn user(
    scope: Scope,
    this: ThisNode,
    lists: Lists,
    Path(name): Path<String>,
) -> Result<Tagged<Json<UserView>>, AdminError> {
    scope.check_user(&this.operator()?, &name)?;
    find(&lists, &name).map(|user| Tagged(Some(user.etag.clone()), Json(user)))
}

fn find(lists: &Lists, name: &str) -> Result<UserView, AdminError> {
    let user = lists.read(|state| Some(user_view(lists, state, name, state.users().get(name)?, false)));
    user.ok_or_else(|| AdminError::NotFound(refusal::NO_USER.to_owned()))
}

pub(crate) async fn add_user(
    scope: Scope,
    this: ThisNode,
    Conditional(lists): Conditional,
    Json(user): Json<UserRequest>,
) -> Changed {
    check_tenants_user(&this, &scope, &user.name, &user)?;
    let prefix = scope.user_prefix(&this.operator()?)?;
    let count = || lists.read(|state| users_after(state, &prefix, "").count());
    let is_full = !prefix.is_empty() && count() >= TENANT_USERS_MAX;
    scope.forbid(
        is_full,
        &format!("give a tenant more than {TENANT_USERS_MAX} users"),
    )?;
    store(&lists, &scope, user, false).await
}

pub(crate) async fn change_user(
    scope: Scope,
    this: ThisNode,
    Conditional(lists): Conditional,
    Path(name): Path<String>,
    Json(user): Json<UserRequest>,
) -> Changed {
    check_tenants_user(&this, &scope, &name, &user)?;
    if !user.name.is_empty() && user.name != name {
        return Err(AdminError::invalid("a user cannot be renamed: add a new one"));
    }
    store(&lists, &scope, UserRequest { name, ..user }, true).await
}

/// A tenant changes only its own users, and nothing about the logins of others.
fn check_tenants_user(this: &Node, scope: &Scope, name: &str, user: &UserRequest) -> Result<(), AdminError> {
    let operator = this.operator()?;
    scope.check_user(&operator, name)?;
    let present = operator.cluster().read_access(|state| {
        let groups = state.users().get(name).into_iter().flat_map(|user| user.groups());
        groups.map(str::to_owned).collect::<Vec<_>>()
    });
    let replaces_groups = user.groups.as_ref().is_some_and(|groups| *groups != present);
    let adds_or_removes = !user.add_groups.is_empty() || !user.remove_groups.is_empty();
    let changes_claims = user.claims.is_some()
        || !user.add_claims.is_empty()
        || !user.remove_claims.is_empty()
        || !user.delete_claims.is_empty();
    scope.check_groups(&operator, replaces_groups || adds_or_removes || changes_claims)?;
    let prefix = scope.user_prefix(&operator)?;
    if !prefix.is_empty() && user.given_count() > 0 {
        let cluster = operator.cluster();
        let stored = cluster.read_access(|state| state.claims().count_below(&prefix));
        let what = format!("give a tenant's users more than {TENANT_VALUES_MAX} values of claims");
        scope.forbid(stored + user.given_count() > TENANT_VALUES_MAX, &what)?;
    }
    // A costly hash would occupy the threads that all logins share.
    scope.forbid(user.password_hash.is_some(), "set a hash: send the password")?;
    let needs_login =
        this.config.auth.knows_users() || operator.cluster().read_access(|state| state.has_passwords());
    scope.forbid(
        user.password.is_some() && !needs_login,
        "store the first password, which ends anonymous access",
    )
}

/// Changes a user that `exists`, or adds one that does not.
async fn store(lists: &Lists, scope: &Scope, mut user: UserRequest, exists: bool) -> Changed {
    let had_scram = lists.read(|state| state.users().get(&user.name).is_some_and(has_scram));
    let tenant = cluster::TenantKey::of(scope.tenant().map(|space| space.name()));
    let change = on_worker_for(tenant, move || {
        users::check(&user)?;
        let scram = *user.scram.get_or_insert(had_scram);
        ensure!(
            scram == had_scram || user.password.is_some(),
            "`scram` needs a `password`"
        );
        users::hash_password(&mut user, false)?;
        Ok(users::change(user, Some(exists)))
    });
    let change = change.await?;
    let changed = lists
        .commit(ChangeAccess {
            users: vec![change.clone()],
            ..ChangeAccess::default()
        })
        .await?;
    info!(target: "audit", event = if exists { "user changed" } else { "user added" },
        user = ?change.name, new_password = change.hashes.is_some(), joins = ?change.joins,
        claims = ?change.claims.iter().map(describe).collect::<Vec<_>>(), deleted_claims = ?change.deleted_claims);
    Ok(changed)
}

/// A change of a claim for the audit log, with its first values.
fn describe(change: &ClaimChange) -> String {
    let sign = if change.removes_others { '=' } else { '+' };
    let added = change.added.iter().map(|added| format!(" {sign}{}", added.value));
    let removed = change.removed.iter().map(|value| format!(" -{value}"));
    let values = removed.chain(added);
    format!("{}:{}", change.name, values.take(AUDITED_MAX).collect::<String>())
}

pub(crate) async fn remove_user(
    scope: Scope,
    this: ThisNode,
    Conditional(lists): Conditional,
    Path(name): Path<String>,
    Query(query): Query<RemovalQuery>,
) -> Changed {
    let operator = this.operator()?;
    scope.check_removal(&operator, &name)?;
    // Clients of other tenants can have the same user name from a token or certificate.
    scope.forbid(
        query.cancel_timers,
        "cancel timers by user name: cancel them with `flotilla ctl timers cancel`",
    )?;
    if query.cancel_timers && this.config.tenants.is_on() {
        timers::check_one_tenant(&operator, &name).await?;
    }
    let removed = remove(&lists, &name, query.force).await;
    if !query.cancel_timers {
        let mut removed = removed?;
        let are_on = this.config.mqtt.delayed_messages;
        removed
            .0
            .extend(timers::left_by(&operator, &scope, &name, are_on).await);
        return Ok(removed);
    }
    // The user may have been removed before, or may log in without being stored.
    if !matches!(removed, Ok(_) | Err(AdminError::NotFound(_))) {
        return removed;
    }
    let cancelled = timers::cancel_of_user(&operator, &name).await?;
    if cancelled == 0 {
        return removed;
    }
    info!(target: "audit", event = "timers cancelled", cancelled, user = ?shown_user(&name));
    let mut warnings = removed.map(|removed| removed.0).unwrap_or_default();
    warnings.push(format!("timers of user {name:?} cancelled: {cancelled}"));
    Ok(Warned(warnings, NoContent))
}

fn removal(name: &str) -> ChangeAccess {
    ChangeAccess {
        removed_users: vec![name.to_owned()],
        ..ChangeAccess::default()
    }
}

/// Fails if the user could do more after its removal.
pub(super) async fn check_removal(lists: &Lists, name: &str) -> Result<(), AdminError> {
    let (_, review) = lists.review(removal(name)).await?;
    refuse_objections(&review.objections)
}

pub(super) async fn remove(lists: &Lists, name: &str, force: bool) -> Changed {
    let changed = lists.commit_with(removal(name), force).await?;
    info!(target: "audit", event = "user removed", user = ?name);
    Ok(changed)
}

pub(crate) async fn groups(lists: Lists, Query(query): Query<ListQuery>) -> Json<ListPage<GroupView>> {
    Json(lists.read(|state| {
        let groups = state.users().groups_after(&query.after);
        let total = state.users().group_count();
        let select = |name: &str, members| {
            has_part(name, &query.filter).then(|| GroupView {
                name: name.to_owned(),
                members,
            })
        };
        page(groups, total, &query, select, |_| 0)
    }))
}

fn hashes_of(user: &User) -> impl Iterator<Item = PasswordHash> {
    let hashes = user.hashes().into_iter().flat_map(|hashes| hashes.split(' '));
    hashes.flat_map(PasswordHash::parse)
}

fn has_scram(user: &User) -> bool {
    hashes_of(user).any(|hash| matches!(hash, PasswordHash::Scram(_)))
}

fn user_view(lists: &Lists, state: &AccessState, name: &str, user: &User, with_hashes: bool) -> UserView {
    let clock = lists.cluster.clock();
    let dated = |(value, since_ms)| (value, clock.date_of(since_ms).unix_ms());
    let claim = |claim: &ClaimValues| {
        let values = claim.to_vec().into_iter().map(dated).collect();
        (claim.name().to_owned(), values)
    };
    UserView {
        name: name.to_owned(),
        groups: user.groups().map(str::to_owned).collect(),
        claims: state.claims().of(name).iter().map(claim).collect(),
        hash: hashes_of(user).next().map(|hash| hash.algorithm().to_owned()),
        scram: has_scram(user),
        etag: etag(tag::of_user(state, name)),
        password_hash: user.hashes().filter(|_| with_hashes).map(str::to_owned),
    }
}
