//! Finds the timers of an author or a tenant. An error says what could not be reached.

use cluster::ShardId;
use cluster::proto::{Publication, TimerQuery};

use super::Operator;

const PAGE_MAX: u64 = 1000;
/// A search is repeated if a timer has fired between its listing and its cancellation.
const PASSES_MAX: usize = 5;

impl Operator {
    /// Cancels the timers that a query selects, and returns their number. Those that fired
    /// meanwhile have been published when it returns.
    pub async fn cancel_all_timers(&self, query: TimerQuery) -> Result<usize, String> {
        // The last page by id waits for the timers that have fired.
        let query = TimerQuery { by_id: true, ..query };
        let mut cancelled = 0;
        for _ in 0..PASSES_MAX {
            let mut missed = 0;
            for shard in 0..self.cluster().shards().count() {
                let mut pages = TimerPages::new(ShardId(shard), &query);
                while let Some(messages) = pages.next(self).await? {
                    let found = messages.len();
                    let ids = messages.into_iter().filter_map(|message| Some(message.timer?.id));
                    let done = self.cancel_timers(ids.collect()).await;
                    let done = done.map_err(|error| error.to_string())?;
                    cancelled += done;
                    missed += found.saturating_sub(done);
                }
            }
            if missed == 0 {
                return Ok(cancelled);
            }
        }
        Err("timers keep firing while they are cancelled: disconnect their client, and try again".to_owned())
    }

    /// Calls `visit` with the message of each timer that a query selects.
    pub async fn visit_timers(
        &self,
        query: &TimerQuery,
        mut visit: impl FnMut(Publication),
    ) -> Result<(), String> {
        for shard in 0..self.cluster().shards().count() {
            let mut pages = TimerPages::new(ShardId(shard), query);
            while let Some(messages) = pages.next(self).await? {
                messages.into_iter().for_each(&mut visit);
            }
        }
        Ok(())
    }
}

/// Pages through the timers of one shard.
pub struct TimerPages {
    shard: ShardId,
    /// `None` after the last page.
    query: Option<TimerQuery>,
}

impl TimerPages {
    /// Starts at the first timer.
    pub fn new(shard: ShardId, query: &TimerQuery) -> Self {
        let query = Some(TimerQuery {
            limit: PAGE_MAX,
            ..query.clone()
        });
        Self { shard, query }
    }

    /// The messages of the next page that is not empty.
    pub async fn next(&mut self, operator: &Operator) -> Result<Option<Vec<Publication>>, String> {
        while let Some(query) = self.query.take() {
            let page = operator.cluster().ops().timers_in(self.shard, &query).await;
            let page =
                page.map_err(|_| format!("the timers of shard {} cannot be read: try again", self.shard.0))?;
            self.query = page.next.map(|after| TimerQuery { after, ..query });
            if !page.timers.is_empty() {
                let messages = page.timers.into_iter().filter_map(|listed| listed.publication);
                return Ok(Some(messages.collect()));
            }
        }
        Ok(None)
    }
}
