//! QoS 2 messages of a group. One entry of the partition gives such a message to this member for
//! good. A persistent session then gets it through the outbox, like any other QoS 2 message.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use cluster::proto::{self, ShardCommand, partition_command::Action, shard_response::Response};
use cluster::{ProposeError, ShardId, fault};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, try_join_all};
use mqtt_session::Delivery;

use super::partition::Outcome;
use super::sending::{decode, delivery_of};
use super::{Borrower, Borrowing, Loan};
use crate::connection::{Client, Delivering, End};
use crate::observe::drops::Loss;

/// Time that an ending connection waits for a transfer, so that it can pass its messages on.
const END_TIMEOUT: Duration = Duration::from_millis(500);

/// Whether this member has got each message, and the end of its queue after that.
type Transferred = Result<(Vec<bool>, u64), ProposeError>;

/// Messages that are transferred together. The member holds their loans until its client has
/// finished them, so that their keys do not move earlier.
pub(super) struct Transfer {
    membership: u64,
    loans: Vec<Loan>,
    /// The messages, for a session in memory.
    deliveries: Vec<Delivery>,
    /// `None`: it is committed.
    commit: Option<BoxFuture<'static, Transferred>>,
    /// The session's deliveries with these numbers include the messages.
    sequences: Range<u64>,
}

impl Borrowing {
    pub(super) fn is_transferring(&self) -> bool {
        self.transfers
            .last()
            .is_some_and(|transfer| transfer.commit.is_some())
    }

    /// Transfers the leading QoS 2 messages of a membership, as far as window and line have room.
    pub(super) fn begin_transfer(
        &mut self,
        client: &Client,
        place: usize,
        count_max: usize,
    ) -> Result<(), End> {
        let membership = &mut self.memberships[place];
        let (mut loans, mut deliveries, mut commands) = (Vec::new(), Vec::new(), Vec::new());
        let name: Arc<str> = (*membership.name).into();
        let persistent = client.session.is_durable();
        let mut bytes = 0;
        // A persistent session's messages wait for the line in its queue.
        while loans.len() < count_max.min(client.session.lend_quota())
            && (persistent || bytes < client.line_room as usize)
            && let Some(next) = membership.peek()
        {
            let stored = decode(&next.record)?;
            bytes += stored.topic.len() + stored.payload.len();
            let shard = membership
                .stream
                .as_ref()
                .map(|stream| stream.shard(next.partition));
            let Some((shard, loan)) = shard
                .filter(|_| stored.qos == 2)
                .and_then(|shard| Some((shard, membership.pop()?)))
            else {
                break;
            };
            let delivery = delivery_of(client, membership, &stored);
            let Some(delivery) = delivery.filter(|delivery| client.session.accepts_size(delivery)) else {
                membership.end(&loan, Outcome::Declined);
                continue;
            };
            let transfer = proto::Transfer {
                offset: loan.offset,
                share_filter: name.to_string(),
                client: client.id().to_string(),
                shard: persistent.then_some(client.handle.shard.into()),
            };
            commands.push((
                shard,
                Action::Transfer(transfer).command(loan.stream, loan.rewinds, persistent.then_some(stored)),
            ));
            deliveries.extend((!persistent).then(|| Delivery {
                share: Some(Arc::clone(&name)),
                ..delivery
            }));
            loans.push(Loan {
                record: Default::default(),
                ..loan
            });
        }
        self.transfers.push(Transfer {
            membership: membership.id,
            loans,
            deliveries,
            commit: Some(commit(Arc::clone(&self.borrower), commands).boxed()),
            sequences: client.session.next_sequence()..u64::MAX,
        });
        Ok(())
    }

    /// Continues the transfers. True: one was committed.
    pub(super) fn poll_transfers(
        &mut self,
        client: &mut Client,
        delivering: &mut Delivering,
        cx: &mut Context<'_>,
    ) -> Result<bool, End> {
        let mut any = false;
        if let Some(transfer) = self.transfers.last_mut()
            && let Some(Poll::Ready(result)) = transfer.commit.as_mut().map(|commit| commit.poll_unpin(cx))
        {
            transfer.commit = None;
            let (is_won, queue_end) = result.map_err(|_| End::Unavailable)?;
            let won = transfer.take_won(&is_won);
            for delivery in client.in_cluster_view(won) {
                delivering.deliver(client, delivery);
            }
            transfer.sequences.end = queue_end.max(client.session.next_sequence());
            if client.session.is_durable() {
                self.queue_end = queue_end;
                delivering.queue_grew();
            }
            any = true;
        }
        let is_sent = delivering.has_sent_before(self.queue_end);
        let is_finished = |transfer: &mut Transfer| {
            is_sent && transfer.commit.is_none() && !client.session.has_in_flight(transfer.sequences.clone())
        };
        for transfer in self.transfers.extract_if(.., is_finished).collect::<Vec<_>>() {
            transfer
                .loans
                .iter()
                .for_each(|loan| self.end(transfer.membership, loan, Outcome::Transferred));
        }
        Ok(any)
    }

    /// Completes the transfer of an ending connection. Returns the messages that a session in
    /// memory has got. A persistent one hands over its unsent messages itself.
    pub(in crate::connection) async fn end_transfer(&mut self) -> Vec<Delivery> {
        let last = self.transfers.pop();
        let Some((Some(commit), mut transfer)) = last.map(|mut transfer| (transfer.commit.take(), transfer))
        else {
            return Vec::new();
        };
        match tokio::time::timeout(END_TIMEOUT, commit).await {
            Ok(Ok((is_won, _))) => transfer.take_won(&is_won),
            _ => {
                let Borrower { node, client, .. } = &*self.borrower;
                let count = transfer.deliveries.len() as u64;
                node.metrics.lost(Loss::SessionEnded, client, count);
                Vec::new()
            }
        }
    }
}

impl Transfer {
    fn take_won(&mut self, is_won: &[bool]) -> Vec<Delivery> {
        let deliveries = self.deliveries.drain(..).zip(is_won);
        deliveries
            .filter_map(|(delivery, is_won)| is_won.then_some(delivery))
            .collect()
    }
}

async fn commit(borrower: Arc<Borrower>, commands: Vec<(ShardId, ShardCommand)>) -> Transferred {
    let cluster = &borrower.node.cluster;
    let mut is_won = vec![false; commands.len()];
    fault!(cluster.faults(), transfers_twice => is_won.fill(true));
    let mut batches: BTreeMap<ShardId, (Vec<usize>, Vec<ShardCommand>)> = BTreeMap::new();
    for (place, (shard, command)) in commands.into_iter().enumerate() {
        let batch = batches.entry(shard).or_default();
        batch.0.push(place);
        batch.1.push(command);
    }
    let transfers = batches.into_iter().map(|(shard, (places, commands))| async move {
        let mut won = Vec::new();
        let mut last = 0;
        for (place, response) in places
            .into_iter()
            .zip(cluster.shards().request_batch(shard, commands).await?)
        {
            if let Some(Response::Done(done)) = response.response {
                won.push(place);
                last = last.max(done.outbox_number);
            }
        }
        // If the outbox is late, the messages still reach the session.
        if last > 0 {
            cluster.shards().outbox_delivered(shard, last).await;
        }
        Ok::<_, ProposeError>(won)
    });
    try_join_all(transfers)
        .await?
        .into_iter()
        .flatten()
        .for_each(|place| is_won[place] = true);
    let queue_end = if borrower.is_persistent {
        let end = cluster.shards().queue_end(&borrower.client, None).await;
        end.unwrap_or(0)
    } else {
        0
    };
    Ok((is_won, queue_end))
}
