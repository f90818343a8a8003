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
            for queues in page.queues.chunks(QUEUES_MAX) {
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
