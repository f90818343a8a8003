//! Moves the QoS 2 messages of a worker group into the session of one member.
//!
//! A group only *lends* its messages, and gives them to another member if a connection breaks. With
//! QoS 2, that would deliver a message twice. So before it is sent, an entry in the partition's log
//! *transfers* it to this member for good. For example, if two members hold offset 7 after a change
//! of leader, only the first transfer *wins*, and the other member sends nothing.
//!
//! A persistent session gets the message in its queue, through the outbox of the partition's shard.
//! A session in memory gets it directly. A connection commits one transfer at a time.
//!
//! A transfer takes a replicated write, so it passes over the QoS 1 messages between those with
//! QoS 2. Later messages with the same publisher stay behind too, which keeps its order.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use cluster::proto::{self, Publication, ShardCommand, partition_command::Action, shard_response::Response};
use cluster::{ProposeError, ShardId, fault};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, try_join_all};
use hash_maps::HashSet;
use mqtt_session::Delivery;

use super::membership::Membership;
use super::partition::LoanOutcome;
use super::sending::{decode, delivery_of};
use super::{Borrower, Borrowing, Loan};
use crate::connection::{Client, Delivering, End};
use crate::observe::drops::Loss;

/// Time that an ending connection waits for a transfer, so that it can pass its messages on.
const END_TIMEOUT: Duration = Duration::from_millis(500);

struct Transferred {
    /// One flag for each message, set if the partition has given the message to this member.
    is_won: Vec<bool>,
    /// The end of a persistent session's queue after the transfer, or 0 if it is unknown.
    queue_end: u64,
}

/// Messages that are transferred together. The member holds their loans until its client has
/// finished them, so that no other member gets later messages with the same keys before that.
pub(super) struct Transfer {
    membership: u64,
    loans: Vec<Loan>,
    /// The messages, for a session in memory.
    deliveries: Vec<Delivery>,
    /// The commit, while it is in progress.
    commit: Option<BoxFuture<'static, Result<Transferred, ProposeError>>>,
    /// A range of the session's sequence numbers that includes these messages.
    sequences: Range<u64>,
}

/// The unsent messages that a transfer has passed over.
#[derive(Default)]
struct Passed {
    count: usize,
    publisher_keys: HashSet<u32>,
    /// Only for a group that keeps the order of each topic.
    topic_keys: HashSet<u32>,
}

impl Passed {
    /// Takes the next QoS 2 message that may overtake all passed ones, with its partition's shard.
    fn take_next(
        &mut self,
        membership: &mut Membership,
    ) -> Result<Option<(Loan, Publication, ShardId)>, End> {
        while let Some((next, stream)) = membership.peek_at(self.count).zip(membership.stream.as_ref()) {
            let record = &next.record;
            if !self.publisher_keys.contains(&record.publisher_key)
                && !self.topic_keys.contains(&record.topic_key)
            {
                let stored = decode(record)?;
                if stored.qos == 2 {
                    let shard = stream.shard(next.partition);
                    return Ok(membership.take_at(self.count).map(|loan| (loan, stored, shard)));
                }
            }
            self.count += 1;
            self.publisher_keys.insert(record.publisher_key);
            if membership.keeps_order_of_topics() {
                self.topic_keys.insert(record.topic_key);
            }
        }
        Ok(None)
    }
}

impl Borrowing {
    pub(super) fn is_transferring(&self) -> bool {
        self.transfers
            .last()
            .is_some_and(|transfer| transfer.commit.is_some())
    }

    /// Transfers the unsent QoS 2 messages of a subscription, as far as the client's window and its
    /// network link have room.
    pub(super) fn begin_transfer(
        &mut self,
        client: &Client,
        index: usize,
        count_max: usize,
    ) -> Result<(), End> {
        let membership = &mut self.memberships[index];
        let mut loans = Vec::new();
        let mut deliveries = Vec::new();
        let mut commands = Vec::new();
        let name: Arc<str> = (*membership.name).into();
        let persistent = client.session.is_durable();
        let mut bytes = 0;
        let mut passed = Passed::default();
        // A slow link does not limit a persistent session, whose messages can wait in its queue.
        while loans.len() < count_max.min(client.session.lend_quota())
            && (persistent || bytes < client.line_room as usize)
            && let Some((loan, stored, shard)) = passed.take_next(membership)?
        {
            bytes += stored.topic.len() + stored.payload.len();
            let delivery = delivery_of(client, membership, &loan, &stored);
            let Some(delivery) = delivery.filter(|delivery| client.session.accepts_size(delivery)) else {
                membership.end(&loan, LoanOutcome::Declined);
                continue;
            };
            let transfer = proto::Transfer {
                offset: loan.offset,
                share_filter: name.to_string(),
                client: client.id().to_string(),
                shard: persistent.then_some(client.handle.shard.into()),
            };
            let body = persistent.then_some(stored);
            let command = Action::Transfer(transfer).command(loan.stream, loan.rewinds, body);
            commands.push((shard, command));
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

    /// Delivers committed transfers, and ends the loans of finished ones. Returns true if a commit
    /// has ended.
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
            let Transferred { is_won, queue_end } = result.map_err(|_| End::UNCONFIRMED)?;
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
            for loan in &transfer.loans {
                self.end(transfer.membership, loan, LoanOutcome::Transferred);
            }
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
        match cluster::timeout_despite_stall(END_TIMEOUT, commit).await {
            Ok(Ok(Transferred { is_won, .. })) => transfer.take_won(&is_won),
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

async fn commit(
    borrower: Arc<Borrower>,
    commands: Vec<(ShardId, ShardCommand)>,
) -> Result<Transferred, ProposeError> {
    let cluster = &borrower.node.cluster;
    let mut is_won = vec![false; commands.len()];
    fault!(cluster.faults(), transfers_twice => is_won.fill(true));
    let mut batches: BTreeMap<ShardId, (Vec<usize>, Vec<ShardCommand>)> = BTreeMap::new();
    for (index, (shard, command)) in commands.into_iter().enumerate() {
        let (indexes, batch) = batches.entry(shard).or_default();
        indexes.push(index);
        batch.push(command);
    }
    let transfers = batches
        .into_iter()
        .map(|(shard, (indexes, commands))| async move {
            let mut won = Vec::new();
            let mut last = 0;
            let responses = cluster.shards().request_batch(shard, commands).await?;
            for (index, response) in indexes.into_iter().zip(responses) {
                if let Some(Response::Done(done)) = response.response {
                    won.push(index);
                    last = last.max(done.outbox_number);
                }
            }
            // If the outbox is late, the messages still reach the session.
            if last > 0 {
                cluster.shards().outbox_delivered(shard, last).await;
            }
            Ok::<_, ProposeError>(won)
        });
    for index in try_join_all(transfers).await?.into_iter().flatten() {
        is_won[index] = true;
    }
    let queue_end = if borrower.is_persistent {
        let end = cluster.shards().queue_end(&borrower.client, None).await;
        end.unwrap_or(0)
    } else {
        0
    };
    Ok(Transferred { is_won, queue_end })
}
