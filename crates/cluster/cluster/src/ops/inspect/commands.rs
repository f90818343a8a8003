//! Finds a command (a message that has receipts) in the queues, and cancels it. The search sees
//! every delivery that was acknowledged before the request.

use cluster_proto::inspect::Question;
use cluster_proto::inspected::Answer;
use cluster_proto::{
    Bar, CancelDeliveries, Cancellation, CommandQuery, Inspected, QueuedCopies, ShardId,
    shard_command::Command, shard_response::Response,
};
use cluster_state::placement::hash_of;
use futures_util::future::join_all;

use super::super::Ops;
use super::ShardUnavailable;
use crate::base::{fault, simulation_env};
use crate::shard::{READ_TIMEOUT, Slot, command};

/// Most queues in one log entry.
const QUEUES_MAX: usize = 1000;
/// The beginning of the ids of commands that an integration may publish again.
pub const REPEATABLE_ID_PREFIX: &str = "r";

impl Ops {
    /// Cancels a command, and calls `report` for each queue that has it, once that is committed.
    ///
    /// # Errors
    /// A shard has no quorum, or cannot read a message. The others have done their part.
    pub async fn cancel_command(
        &self,
        query: &CommandQuery,
        report: &(dyn Fn(&str, Cancellation) + Sync),
    ) -> Result<(), ShardUnavailable> {
        let mut shards: Vec<ShardId> = self.shards.slots.iter().map(|slot| slot.id).collect();
        if !query.client.is_empty() {
            shards = vec![self.shards.shard_of_client(&query.client)];
        }
        let cancelling = shards.into_iter().map(|shard| async move {
            let cancelled = self.cancel_in(shard, query.clone(), report).await;
            cancelled.ok_or(ShardUnavailable(shard))
        });
        join_all(cancelling).await.into_iter().collect()
    }

    async fn cancel_in(
        &self,
        shard: ShardId,
        mut query: CommandQuery,
        report: &(dyn Fn(&str, Cancellation) + Sync),
    ) -> Option<()> {
        let mut bar = self.bar_for(&query);
        let mut unfinished = None;
        loop {
            let found = self.ask_shard(shard, Question::Command(query.clone())).await;
            let Answer::Command(page) = found?.answer? else {
                return None;
            };
            if !page.queues.is_empty() && bar.is_some() {
                // A repeat may arrive until the bar is committed, so the page is read again.
                self.cancel_copies(shard, Vec::new(), bar.take()).await?;
                continue;
            }
            let complete = complete_queues(&mut unfinished, page.queues, page.next.as_deref());
            for queues in complete.chunks(QUEUES_MAX) {
                let results = self.cancel_copies(shard, queues.to_vec(), None).await?;
                for (queue, result) in queues.iter().zip(results) {
                    report(&queue.client, result);
                }
            }
            match page.next {
                Some(next) => query.after = next,
                None => return Some(()),
            }
        }
    }

    /// The bar that keeps a command's repeats out of the queues, if it can have any.
    fn bar_for(&self, query: &CommandQuery) -> Option<Bar> {
        fault!(self.local.config.faults, no_bars => return None);
        if !query.id.starts_with(REPEATABLE_ID_PREFIX) {
            return None;
        }
        let receivers = if query.client.is_empty() {
            &query.prefix
        } else {
            &query.client
        };
        Some(Bar {
            command: hash_of(&query.id),
            receivers: hash_of(receivers),
            until_ms: 0,
        })
    }

    async fn cancel_copies(
        &self,
        shard: ShardId,
        queues: Vec<QueuedCopies>,
        bar: Option<Bar>,
    ) -> Option<Vec<Cancellation>> {
        let command = command(Command::CancelDeliveries(CancelDeliveries { queues, bar }));
        match self.shards.request(shard, command).await.ok()?.response? {
            Response::Cancellations(answer) => Some(answer.results().collect()),
            _ => None,
        }
    }

    pub(super) async fn command_here(&self, slot: &Slot, query: CommandQuery) -> Option<Inspected> {
        let index = self.shards.read_index(slot.id, READ_TIMEOUT).await.ok()?;
        let replica = self.shards.replica_at(slot, index).await?;
        let observer = self.local.observer.clone();
        let page = simulation_env::blocking(move || replica.machine.command_page(&query, &*observer));
        let page = page.await.ok()?.inspect_err(|error| {
            tracing::error!(%error, shard = slot.id.0, "reading a queued message failed");
        });
        Some(Answer::Command(page.ok()?).into())
    }
}

/// The queues whose search ends with this page. One that continues on the next page waits in
/// `unfinished`, because all its copies of a command are cancelled together or not at all.
fn complete_queues(
    unfinished: &mut Option<QueuedCopies>,
    mut page: Vec<QueuedCopies>,
    next: Option<&str>,
) -> Vec<QueuedCopies> {
    if let Some(mut earlier) = unfinished.take() {
        if page.first().is_some_and(|first| first.client == earlier.client) {
            let rest = page.remove(0);
            earlier.messages.extend(rest.messages);
            earlier.sequences.extend(rest.sequences);
        }
        page.insert(0, earlier);
    }
    if let Some((client, _)) = next.and_then(|next| next.split_once('\0')) {
        *unfinished = page.pop_if(|last| last.client == client);
    }
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copies(client: &str, sequences: &[u64]) -> QueuedCopies {
        QueuedCopies {
            client: client.to_owned(),
            messages: vec![cluster_proto::MessageReference::default(); sequences.len()],
            sequences: sequences.to_vec(),
        }
    }

    #[test]
    fn copies_on_several_pages_of_a_queue_are_cancelled_together() {
        let mut unfinished = None;
        let mut page = |queues, next| complete_queues(&mut unfinished, queues, next);
        assert_eq!(
            page(vec![copies("a", &[1]), copies("b", &[2])], Some("b\x003")),
            [copies("a", &[1])]
        );
        assert_eq!(page(Vec::new(), Some("b\x007")), []);
        assert_eq!(
            page(vec![copies("b", &[8]), copies("c", &[1])], Some("c\x002")),
            [copies("b", &[2, 8])]
        );
        assert_eq!(page(Vec::new(), None), [copies("c", &[1])]);
    }
}
