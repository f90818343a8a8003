//! Shows who would lose and gain what under other rules. It reads the sessions of the whole cluster
//! in pages, then the stored users, and stops after a time limit.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use access::Principal;
use access::rules::{Coverage, Permissions, Rules, Topics, lost_topics};
use api::{RightsChange, RulesPreview};
use broker::operator::Operator;
use cluster::proto::{Author, ClientSubscription, SessionFacts, SessionQuery, SubscriptionQuery};
use mqtt_topic::TopicFilter;

use super::on_worker;
use crate::error::AdminError;

const SESSIONS_TIMEOUT: Duration = Duration::from_secs(10);
const USERS_TIMEOUT: Duration = Duration::from_secs(4);
/// Sessions, subscriptions or users that are read at a time.
const PAGE: usize = 2000;
/// Maximum numbers of listed sessions and users, of entries in each of their lists, and of
/// exceptions in an entry.
const ITEMS_MAX: usize = 100;
const ENTRIES_MAX: usize = 20;
const EXCEPTIONS_MAX: usize = 3;

/// The present and the proposed rules.
pub(super) struct Comparison {
    pub(super) operator: Operator,
    pub(super) before: Option<Rules>,
    pub(super) after: Option<Rules>,
    /// Whether a subscription is accepted if the rules allow a part of it.
    pub(super) accepts_wide: bool,
}

/// A page of sessions, with subscriptions and identities by client id.
struct Sessions {
    facts: Vec<SessionFacts>,
    subscriptions: HashMap<String, Vec<String>>,
    authors: HashMap<String, Author>,
    /// Subscriptions that nodes count but do not list: those to streams, without a persistent
    /// session.
    unlisted: usize,
    /// Whether all shards and nodes have answered.
    is_complete: bool,
}

#[derive(Default)]
struct Findings {
    preview: RulesPreview,
    /// Sessions and users that lose or gain something.
    affected: usize,
    /// Sessions of which only the names are known.
    inexact: usize,
    /// Subscriptions of these that their names alone allow neither before nor after.
    undecided: usize,
    /// Subscriptions that were not checked, because their filters are unknown.
    unlisted: usize,
    is_cut_short: bool,
}

pub(super) async fn run(comparison: Comparison) -> Result<RulesPreview, AdminError> {
    let comparison = Arc::new(comparison);
    let mut found = Findings::default();
    let mut behind = String::new();
    let mut have_all_answered = true;
    let deadline = Instant::now() + SESSIONS_TIMEOUT;
    while !found.is_cut_short {
        let reading = Sessions::read(&comparison.operator, &behind);
        let Ok(page) = tokio::time::timeout_at(deadline.into(), reading).await else {
            found.is_cut_short = true;
            break;
        };
        have_all_answered &= page.is_complete;
        found.unlisted += page.unlisted;
        let Some(last) = page.facts.last() else { break };
        behind.clone_from(&last.client);
        let comparison = Arc::clone(&comparison);
        found = on_worker(move || Ok(comparison.add_sessions(&page, deadline, found))).await?;
    }
    let found = on_worker(move || Ok(comparison.add_users(found))).await?;
    Ok(found.finish(have_all_answered))
}

impl Sessions {
    async fn read(operator: &Operator, behind: &str) -> Self {
        let ops = operator.cluster().ops();
        let shards = usize::from(operator.cluster().shards().count());
        let query = SessionQuery {
            behind: behind.to_owned(),
            limit: PAGE as u64,
            ..SessionQuery::default()
        };
        let sessions = ops.sessions(&query).await;
        let mut page = Self {
            authors: ops.authors(&sessions.items).await,
            subscriptions: HashMap::new(),
            unlisted: 0,
            is_complete: sessions.shards == shards,
            facts: sessions.items,
        };
        // Shards store the subscriptions of persistent sessions. Others are known only to nodes.
        for is_persistent in [true, false] {
            let mut next = page.facts.first().map(|first| SubscriptionQuery {
                behind_client: first.client.clone(),
                limit: PAGE as u64,
                ..SubscriptionQuery::default()
            });
            while let Some(query) = next {
                let (found, is_complete) = if is_persistent {
                    let found = ops.subscriptions(&query).await;
                    (found.items, found.shards == shards)
                } else {
                    let all = ops.connected_subscriptions(&query).await;
                    (
                        all.found.into_iter().map(|(_, one)| one).collect(),
                        all.missing.is_empty(),
                    )
                };
                page.is_complete &= is_complete;
                next = page.add_subscriptions(found, query);
            }
        }
        for (client, summary) in ops.summaries(&page.facts).await.found {
            let listed = page.subscriptions.get(&client).map_or(0, Vec::len);
            page.unlisted += (summary.subscriptions as usize).saturating_sub(listed);
        }
        page
    }

    /// Returns the next query, unless all subscriptions of this page's sessions have been read.
    fn add_subscriptions(
        &mut self,
        found: Vec<ClientSubscription>,
        mut query: SubscriptionQuery,
    ) -> Option<SubscriptionQuery> {
        let is_full = found.len() == PAGE;
        let last = &self.facts.last()?.client;
        for one in found {
            if one.client > *last {
                return None;
            }
            (query.behind_client, query.behind_filter) = (one.client.clone(), one.subscription?.filter);
            self.subscriptions
                .entry(one.client)
                .or_default()
                .push(query.behind_filter.clone());
        }
        is_full.then_some(query)
    }
}

impl Comparison {
    fn permissions(&self, principal: &Principal) -> [Option<Permissions>; 2] {
        [&self.before, &self.after].map(|rules| self.operator.permissions_with(rules.as_ref(), principal))
    }

    fn accepts(&self, permissions: Option<&Permissions>, subscription: &str, filter: &TopicFilter) -> bool {
        let is_shared = subscription.starts_with("$share/");
        let reads_stream = subscription.split('/').any(|level| level.starts_with("$stream"));
        permissions.is_none_or(|rules| {
            if rules.denial_to_read(filter, is_shared, reads_stream).is_some() {
                false
            } else if self.accepts_wide {
                rules.coverage(filter) != Coverage::Nothing
            } else {
                rules.may_subscribe(filter)
            }
        })
    }

    fn add_sessions(&self, page: &Sessions, deadline: Instant, mut found: Findings) -> Findings {
        let is_late = || Instant::now() > deadline;
        for session in &page.facts {
            let author = page.authors.get(&session.client);
            let principal = self.operator.principal_of(session, author);
            let [before, after] = self.permissions(&principal);
            let mut change = RightsChange {
                client_id: Some(session.client.clone()),
                connected: session.connected,
                exact: author.is_some(),
                ..rights_change(&principal, before.as_ref(), after.as_ref(), &is_late)
            };
            let subscriptions = page.subscriptions.get(&session.client).into_iter().flatten();
            for subscription in subscriptions.take_while(|_| !is_late()) {
                let filter = self
                    .operator
                    .judged_filter(principal.tenant.as_deref(), subscription);
                let Some(filter) =
                    filter.filter(|filter| !self.accepts(after.as_ref(), subscription, filter))
                else {
                    continue;
                };
                if self.accepts(before.as_ref(), subscription, &filter) {
                    change.subscriptions.push(subscription.clone());
                } else {
                    found.undecided += usize::from(!change.exact);
                }
            }
            if is_late() {
                found.is_cut_short = true;
                break;
            }
            found.inexact += usize::from(!change.exact);
            found.preview.subscriptions += change.subscriptions.len();
            change.subscriptions.truncate(ENTRIES_MAX);
            found.add(change);
        }
        found
    }

    /// A user is judged as a client whose id is its name.
    fn add_users(&self, mut found: Findings) -> Findings {
        let deadline = Instant::now() + USERS_TIMEOUT;
        let mut behind = String::new();
        let is_late = || Instant::now() > deadline;
        loop {
            let names: Vec<String> = self.operator.cluster().read_access(|state| {
                let users = state.users().after(&behind).take(PAGE);
                users.map(|(name, _)| name.to_owned()).collect()
            });
            if names.is_empty() {
                return found;
            }
            for name in names {
                let principal = Principal::named(&name, &name, Ipv4Addr::UNSPECIFIED.into());
                let [before, after] = self.permissions(&principal);
                let change = rights_change(&principal, before.as_ref(), after.as_ref(), &is_late);
                if is_late() {
                    found.is_cut_short = true;
                    return found;
                }
                found.add(change);
                behind = name;
            }
        }
    }
}

/// The result is incomplete once `is_late` returns `true`.
fn rights_change(
    principal: &Principal,
    before: Option<&Permissions>,
    after: Option<&Permissions>,
    is_late: &dyn Fn() -> bool,
) -> RightsChange {
    let describe = |all: Vec<Topics>| all.iter().map(describe).collect();
    let [loses_publish, loses_subscribe] = lost_topics(before, after, ENTRIES_MAX, is_late).map(describe);
    let [gains_publish, gains_subscribe] = lost_topics(after, before, ENTRIES_MAX, is_late).map(describe);
    let user = principal.user.as_deref().map(cluster::shown_user);
    RightsChange {
        user: user.map(String::from),
        loses_publish,
        loses_subscribe,
        gains_publish,
        gains_subscribe,
        ..RightsChange::default()
    }
}

fn describe(Topics { filter, except }: &Topics) -> String {
    if except.is_empty() {
        return filter.to_string();
    }
    let named = access_lists::some_of(except.iter().map(TopicFilter::as_str), EXCEPTIONS_MAX);
    format!("{filter} except {named}")
}

fn loses(change: &RightsChange) -> bool {
    change.subscriptions.len() + change.loses_publish.len() + change.loses_subscribe.len() > 0
}

impl Findings {
    fn add(&mut self, change: RightsChange) {
        let counts = match change.client_id {
            Some(_) => &mut self.preview.sessions,
            None => &mut self.preview.users,
        };
        let gains = change.gains_publish.len() + change.gains_subscribe.len() > 0;
        counts.checked += 1;
        counts.losing += usize::from(loses(&change));
        counts.gaining += usize::from(gains);
        if gains || loses(&change) {
            self.affected += 1;
            let rank = |change: &RightsChange| (change.subscriptions.is_empty(), !loses(change));
            let items = &mut self.preview.items;
            let index = items.partition_point(|known| rank(known) <= rank(&change));
            items.insert(index, change);
            items.truncate(ITEMS_MAX);
        }
    }

    fn finish(self, have_all_answered: bool) -> RulesPreview {
        let mut notes = Vec::new();
        if !have_all_answered {
            let note = "Incomplete: a node did not respond, so sessions or subscriptions are missing.";
            notes.push(note.to_owned());
        }
        if self.is_cut_short {
            notes.push("Incomplete: the time limit was reached before all were checked.".to_owned());
        }
        if self.unlisted > 0 {
            let what = "subscriptions not checked, such as to `$stream/` without a persistent session";
            notes.push(format!("Incomplete: {what}: {}.", self.unlisted));
        }
        if self.affected > ITEMS_MAX {
            notes.push(format!(
                "Only {ITEMS_MAX} of {} affected sessions and users are listed.",
                self.affected
            ));
        }
        if self.inexact > 0 {
            let what = "Sessions judged by user name and client id, without address, token or certificate";
            notes.push(format!("{what}: {}.", self.inexact));
        }
        if self.undecided > 0 {
            let what = "Subscriptions of these that are forbidden already, or depend on the unknown parts";
            notes.push(format!("{what}: {}.", self.undecided));
        }
        RulesPreview {
            complete: have_all_answered && !self.is_cut_short && self.unlisted == 0,
            notes,
            ..self.preview
        }
    }
}
