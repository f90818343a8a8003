//! Stores the QoS 2 messages that persistent members have refused as dead letters of their groups.

use cluster::proto::{OutboxGaps, shard_response::Response};
use cluster::{OutboxMessage, ProposeError, Streams};
use futures_util::future::try_join_all;

use super::OutboxSender;
use super::overtaking::OrderKeys;
use crate::observe::drops::Loss;
use crate::routing::backlog::Appending;
use crate::routing::message::from_stored;
use crate::routing::outbox_dedup::{OutboxId, PLACEHOLDER_TOPIC};

impl OutboxSender<'_> {
    /// Stores the refused messages of a batch. They stay in it as placeholders, which go to nobody
    /// and are marked as done with the rest.
    pub(super) async fn store_refused(
        &mut self,
        messages: &mut [OutboxMessage],
        gaps: Option<OutboxGaps>,
    ) -> Result<(), ProposeError> {
        let node = self.node;
        let streams = node.cluster.streams();
        let mut stores = Vec::new();
        for message in messages {
            let Some(group) = message.share() else { continue };
            let Some(letter) = streams.refusal_in_outbox(self.shard, message.number)? else {
                continue;
            };
            let source = OutboxId {
                shard: self.shard,
                number: message.number,
                gaps,
            };
            let stored = &message.publication;
            let appending = streams
                .find(group)
                .zip(from_stored(stored))
                .map(|(stream, live)| Appending::new(&stream, &live, &stored.publisher, Some(source)));
            match appending {
                None => node.metrics.lost(Loss::Declined, &letter.member, 1),
                Some(appending) if self.overtaking.is_lost(appending.shard) => {
                    self.overtaking.make_wait(OrderKeys::of(message));
                }
                Some(appending) => stores.push(async move {
                    let shard = appending.shard;
                    let command =
                        Streams::as_dead_letter(appending.command(&node.dispatcher), letter.clone());
                    let answer = node.cluster.shards().request(shard, command).await?;
                    // The group was deleted meanwhile.
                    if let Some(Response::Rejected(_)) = answer.response {
                        node.metrics.lost(Loss::Declined, &letter.member, 1);
                    }
                    Ok(())
                }),
            }
            PLACEHOLDER_TOPIC.clone_into(&mut message.publication.topic);
        }
        try_join_all(stores).await.map(drop)
    }
}
