//! Lists and fires timers. A timer is a message that a shard stores in order to publish it later.

use cluster_proto::{ListedTimer, Publication, Timer, TimerPage, TimerQuery};
use cluster_state::shard::{PendingTimer, TenantKey};
use mqtt_topic::{TopicFilter, TopicName, TopicSpace};
use prost::Message;
use storage::StorageError;

use super::Shard;
use super::bodies::DecodedEntry;

/// Limits on the timers that one page checks against its filter. Each may be a read from disk.
const CHECKED_MAX: usize = 2000;
const CHECKED_BYTES_MAX: usize = 1 << 20;

/// Turns a timer's message into the one to publish, and returns the timer.
pub(super) fn fire(publication: &mut Publication, due_ms: u64) -> Option<Box<Timer>> {
    let timer = publication.timer.take()?;
    publication.retain = timer.retain;
    publication.expires_at_ms = timer
        .expiry_s
        .map_or(0, |seconds| due_ms + u64::from(seconds) * 1000);
    if timer.retain {
        publication.owner.clone_from(&timer.owner);
    }
    Some(timer)
}

/// Whether a timer's message is from the client, user and tenant that a query asks for.
fn has_author(query: &TimerQuery, publication: &Publication) -> bool {
    let user = publication.timer.as_ref().map_or("", |timer| &timer.user);
    (query.publisher.is_empty() || query.publisher == publication.publisher)
        && (query.user.is_empty() || query.user == user)
        && (query.tenant.is_empty()
            || TopicSpace::containing(&publication.topic).is_some_and(|space| space.name() == query.tenant))
}

impl Shard {
    /// The timers that a page has to check, and at least one more if there is any. Those of other
    /// tenants are left out, so that no cursor names them. A list by id skips other authors.
    fn next_timers(&self, query: &TimerQuery) -> Vec<PendingTimer> {
        let tenant = TenantKey::of(Some(&*query.tenant).filter(|name| !name.is_empty()));
        let author = [&query.publisher, &query.user]
            .into_iter()
            .find(|name| !name.is_empty());
        let mut timers = Vec::new();
        let mut after = Some(query.after.to_vec());
        while let Some(place) = after.filter(|_| timers.len() <= CHECKED_MAX) {
            after = self.read(|state| {
                let slice = match author {
                    Some(name) if query.by_id => state.timers_by(name, &place, CHECKED_MAX + 1),
                    _ => state.timers_after(&place, query.by_id, CHECKED_MAX + 1),
                };
                let may_be_own = |timer: &&PendingTimer| {
                    tenant == TenantKey::NONE
                        || [tenant, TenantKey::NONE].contains(&state.tenant_of_timer(timer))
                };
                timers.extend(slice.iter().filter(may_be_own));
                slice.get(CHECKED_MAX).map(|last| last.place(query.by_id))
            });
        }
        timers
    }

    /// A page of timers with their messages. Blocks.
    ///
    /// # Errors
    /// A message cannot be read.
    pub(crate) fn timer_page(&self, query: &TimerQuery) -> Result<TimerPage, StorageError> {
        let filter = TopicFilter::parse(query.filter.as_str().into()).ok();
        let timers = if query.ids.is_empty() {
            self.next_timers(query)
        } else {
            let later = query.ids.iter().filter(|id| **id > query.after);
            self.read(|state| later.filter_map(|id| state.timer_with(id)).collect())
        };
        let mut page = TimerPage::default();
        let mut entry = DecodedEntry::default();
        let mut bytes = 0;
        for (checked, timer) in timers.iter().enumerate() {
            if checked == CHECKED_MAX || bytes >= CHECKED_BYTES_MAX || page.timers.len() as u64 >= query.limit
            {
                return Ok(page);
            }
            let Some(mut publication) = self.body(timer.message, &mut entry)? else {
                // The timer has ended or was replaced. A backup must not miss the replacement, so
                // the next page continues before this timer.
                page.next.get_or_insert_with(|| query.after.clone());
                return Ok(page);
            };
            let place = page.next.insert(timer.place(query.by_id).into()).clone();
            bytes += publication.encoded_len();
            let topic = TopicName::parse(publication.topic.as_str().into());
            if has_author(query, &publication)
                && filter
                    .as_ref()
                    .is_none_or(|filter| topic.is_ok_and(|topic| filter.matches(&topic)))
            {
                publication.timer.get_or_insert_default().due_ms = timer.due_ms;
                page.timers.push(ListedTimer {
                    place,
                    publication: Some(publication),
                });
            }
        }
        page.next = None;
        Ok(page)
    }
}
