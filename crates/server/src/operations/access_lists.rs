//! Implements the API for the users, groups, rules and bans that are stored in the cluster.

use access::password::PasswordHash;
use admin::access_lists::{
    AccessLists, BanRequest, BanView, Format, GroupView, List, ListPage, ListQuery, RulesView, UserPage,
    UserRequest, UserView,
};
use admin::{AdminError, Answer, limit_of};
use anyhow::ensure;
use bytes::Bytes;
use cluster::access::{ChangeError, User, refusal};
use cluster::proto::{Ban, ChangeAccess, RulesChange};
use cluster::{Clock, Cluster};
use serde_json::json;
use tokio::sync::Semaphore;
use tracing::info;

use crate::access_lists::export::Export;
use crate::access_lists::{bans, rules, users};

/// Users or bans in one log entry. Applying them takes about a millisecond.
const ENTRIES_AT_ONCE: usize = 1000;
/// Entries that one page searches while the state is locked.
const SEARCHED_MAX: usize = 20_000;
/// Plain passwords in one import. Hashing them takes up to half a minute.
const PASSWORDS_MAX: usize = 1000;
/// Threads that parse files and hash passwords for operators. The admin listener limits the number
/// of waiting requests.
static WORKERS: Semaphore = Semaphore::const_new(2);

#[derive(Clone)]
pub(super) struct ClusterLists {
    pub(super) cluster: Cluster,
    /// Path of this node's rules file.
    pub(super) rules_file: Option<String>,
}

impl ClusterLists {
    fn now_ms(&self) -> u64 {
        self.cluster.clock().now_ms()
    }

    async fn commit(&self, mut change: ChangeAccess) -> Result<(), AdminError> {
        change.request = rand::random();
        self.cluster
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

impl AccessLists for ClusterLists {
    fn users(&self, query: &ListQuery) -> UserPage {
        self.cluster.read_access(|state| {
            let users = state.users();
            let page = page(users.after(&query.after), users.count(), query, |name, user| {
                let is_member = query.group.is_empty() || user.groups().any(|group| group == query.group);
                (is_member && name.contains(&query.filter)).then(|| user_view(name, user, query.hashes))
            });
            UserPage {
                enabled: state.has_passwords(),
                page,
            }
        })
    }

    fn user(&self, name: &str) -> Result<UserView, AdminError> {
        let user = self
            .cluster
            .read_access(|state| Some(user_view(name, state.users().get(name)?, false)));
        user.ok_or_else(|| AdminError::NotFound(refusal::NO_USER.to_owned()))
    }

    fn set_user(&self, mut user: UserRequest, exists: bool) -> Answer<'_, ()> {
        Box::pin(async move {
            let had_scram = self.user(&user.name).is_ok_and(|old| old.scram);
            let change = on_worker(move || {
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
            self.commit(ChangeAccess {
                users: vec![change.clone()],
                ..ChangeAccess::default()
            })
            .await?;
            info!(target: "audit", event = if exists { "user changed" } else { "user added" },
                user = ?change.name, new_password = change.hashes.is_some(), joins = ?change.joins);
            Ok(())
        })
    }

    fn remove_user(&self, name: String) -> Answer<'_, ()> {
        Box::pin(async move {
            self.commit(ChangeAccess {
                removed_users: vec![name.clone()],
                ..ChangeAccess::default()
            })
            .await?;
            info!(target: "audit", event = "user removed", user = ?name);
            Ok(())
        })
    }

    fn groups(&self, query: &ListQuery) -> ListPage<GroupView> {
        self.cluster.read_access(|state| {
            let (groups, total) = (
                state.users().groups_after(&query.after),
                state.users().group_count(),
            );
            page(groups, total, query, |name, members| {
                name.contains(&query.filter).then(|| GroupView {
                    name: name.to_owned(),
                    members,
                })
            })
        })
    }

    fn rules(&self) -> RulesView {
        let rules = self.cluster.read_access(|state| state.rules().clone());
        RulesView {
            enabled: rules.text.is_some(),
            revision: rules.revision,
            items: rules.text().lines().map(str::to_owned).collect(),
            file: self.rules_file.clone(),
        }
    }

    fn set_rules(&self, lines: Option<Vec<String>>, revision: Option<u64>) -> Answer<'_, ()> {
        Box::pin(async move {
            let change = on_worker(move || rules_change(lines.as_deref(), revision)).await?;
            self.commit(change).await
        })
    }

    fn bans(&self, query: &ListQuery) -> ListPage<BanView> {
        let now_ms = self.now_ms();
        self.cluster.read_access(|state| {
            let (bans, total) = (
                state.bans().after(&query.after, now_ms),
                state.bans().count(now_ms),
            );
            page(bans, total, query, |_, ban| {
                let matches = ban.value.contains(&query.filter) || ban.reason.contains(&query.filter);
                matches.then(|| ban_view(ban, now_ms))
            })
        })
    }

    fn ban(&self, request: BanRequest) -> Answer<'_, ()> {
        Box::pin(async move {
            let bans = vec![bans::checked(&request, self.now_ms()).map_err(invalid)?];
            self.commit(ChangeAccess {
                bans,
                ..ChangeAccess::default()
            })
            .await?;
            info!(target: "audit", event = "ban added", kind = request.kind, value = ?request.value,
                reason = ?request.reason, duration_s = request.duration_s);
            Ok(())
        })
    }

    fn lift_ban(&self, request: BanRequest) -> Answer<'_, ()> {
        Box::pin(async move {
            let lifted_bans = vec![bans::checked(&request, self.now_ms()).map_err(invalid)?];
            self.commit(ChangeAccess {
                lifted_bans,
                ..ChangeAccess::default()
            })
            .await?;
            info!(target: "audit", event = "ban lifted", kind = request.kind, value = ?request.value);
            Ok(())
        })
    }

    fn import(&self, list: List, file: Bytes, fast_hash: bool) -> Answer<'_, usize> {
        let now_ms = self.now_ms();
        let read = move || {
            let text = text_file::decode(&file)?;
            match list {
                List::Users => import_users(&text, fast_hash),
                List::Rules => import_rules(&text),
                List::Bans => import_bans(&text, now_ms),
            }
        };
        Box::pin(async move {
            let (count, changes) = on_worker(read).await?;
            for change in changes {
                self.commit(change).await?;
            }
            Ok(count)
        })
    }

    fn export(
        &self,
        list: List,
        format: Format,
    ) -> Box<dyn Iterator<Item = std::io::Result<Vec<u8>>> + Send> {
        let (lists, mut export) = (self.clone(), Export::new(list, format));
        Box::new(std::iter::from_fn(move || {
            let query = ListQuery {
                after: export.wanted()?.to_owned(),
                hashes: true,
                ..ListQuery::default()
            };
            Some(export.piece(&match list {
                List::Users => json!(lists.users(&query)),
                List::Rules => json!(lists.rules()),
                List::Bans => json!(lists.bans(&query)),
            }))
        }))
    }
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

/// The number of entries in a file, and the commands that store them.
type Import = anyhow::Result<(usize, Vec<ChangeAccess>)>;

fn import_users(text: &str, fast_hash: bool) -> Import {
    let read = users::read(text, fast_hash)?;
    ensure!(
        fast_hash || read.iter().filter(|user| user.password.is_some()).count() <= PASSWORDS_MAX,
        "the file has more than {PASSWORDS_MAX} plain passwords: use `flotilla ctl users import`, which hashes them itself"
    );
    let hashed = |mut user| users::hash_password(&mut user, fast_hash).map(|()| users::change(user, None));
    let all: Vec<_> = read.into_iter().map(hashed).collect::<Result<_, _>>()?;
    let changes = all.chunks(ENTRIES_AT_ONCE).map(|users| ChangeAccess {
        users: users.to_vec(),
        ..ChangeAccess::default()
    });
    Ok((all.len(), changes.collect()))
}

/// A file without rules changes nothing: it is the export of a cluster that has none.
fn import_rules(text: &str) -> Import {
    match rules::read(text)?.as_slice() {
        [] => Ok((0, Vec::new())),
        lines => Ok((lines.len(), vec![rules_change(Some(lines), None)?])),
    }
}

/// Bans that have ended are left out, so that they do not replace newer ones.
fn import_bans(text: &str, now_ms: u64) -> Import {
    let mut all = Vec::new();
    bans::read(text, now_ms, |ban, _| all.push(ban))?;
    all.retain(|ban| ban.until_ms.is_none_or(|end| end > now_ms));
    let changes = all.chunks(ENTRIES_AT_ONCE).map(|bans| ChangeAccess {
        bans: bans.to_vec(),
        ..ChangeAccess::default()
    });
    Ok((all.len(), changes.collect()))
}

fn rules_change(lines: Option<&[String]>, revision: Option<u64>) -> anyhow::Result<ChangeAccess> {
    let text = lines.map(rules::checked_text).transpose()?;
    Ok(ChangeAccess {
        rules: Some(RulesChange { text, revision }),
        ..ChangeAccess::default()
    })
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

fn user_view(name: &str, user: &User, with_hashes: bool) -> UserView {
    let hashes = user.hashes().into_iter().flat_map(|hashes| hashes.split(' '));
    let hashes: Vec<PasswordHash> = hashes.flat_map(PasswordHash::parse).collect();
    UserView {
        name: name.to_owned(),
        groups: user.groups().map(str::to_owned).collect(),
        hash: hashes.first().map(PasswordHash::algorithm),
        scram: hashes.iter().any(|hash| matches!(hash, PasswordHash::Scram(_))),
        password_hash: user.hashes().filter(|_| with_hashes).map(str::to_owned),
    }
}

fn ban_view(ban: &Ban, now_ms: u64) -> BanView {
    BanView {
        kind: bans::kind_name(ban.kind()),
        value: ban.value.clone(),
        reason: ban.reason.clone(),
        since_ms: ban.since_ms,
        until_ms: ban.until_ms,
        expires_in_s: ban.until_ms.map(|end| end.saturating_sub(now_ms).div_ceil(1000)),
    }
}
