//! Collects the repeated heartbeats of all Raft groups for a moment, and sends them in one call to
//! each node.
//!
//! A heartbeat only joins a call that is not sent yet. So the follower receives it after the leader
//! has issued it, and the leader's lease never outlasts the follower's promise.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_proto::{AppendEntries, NodeId, RepeatHeartbeats, call_request, call_response};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::error::PeerError;
use crate::limits::{CALLS_MAX, HEARTBEAT_LINGER};
use crate::peers::{Channel, Peers};

type Answer = oneshot::Sender<Result<bool, PeerError>>;

/// The heartbeats that are not sent yet, by node.
#[derive(Default)]
pub(crate) struct Heartbeats(Mutex<BTreeMap<NodeId, Batch>>);

#[derive(Default)]
struct Batch {
    heartbeats: Vec<AppendEntries>,
    answers: Vec<Answer>,
    within: Duration,
}

impl Peers {
    /// Repeats a heartbeat that a node has accepted before, together with those of other groups.
    /// False: it had no effect, and must be sent by itself.
    ///
    /// # Errors
    /// As for [`Self::call`].
    pub async fn repeat_heartbeat(
        &self,
        node: NodeId,
        heartbeat: AppendEntries,
        within: Duration,
    ) -> Result<bool, PeerError> {
        let (answer, answered) = oneshot::channel();
        {
            let mut batches = self.heartbeats().0.lock();
            if batches.is_empty() {
                tokio::spawn(self.clone().send_heartbeats());
            }
            let batch = batches.entry(node).or_default();
            if batch.heartbeats.len() >= CALLS_MAX {
                return Err(PeerError::Busy);
            }
            batch.heartbeats.push(heartbeat);
            batch.answers.push(answer);
            batch.within = batch.within.max(within);
        }
        answered.await.unwrap_or(Err(PeerError::Gone))
    }

    async fn send_heartbeats(self) {
        tokio::time::sleep(HEARTBEAT_LINGER).await;
        let batches = std::mem::take(&mut *self.heartbeats().0.lock());
        let calls = batches.into_iter().map(|(node, batch)| {
            let heartbeats = batch.heartbeats;
            let body = call_request::Body::RepeatHeartbeats(RepeatHeartbeats { heartbeats });
            let call = self.call(node, Channel::Signals, body, batch.within);
            async move { distribute(call.await, batch.answers) }
        });
        join_all(calls).await;
    }
}

fn distribute(result: Result<call_response::Body, PeerError>, answers: Vec<Answer>) {
    let accepted = result.and_then(|body| match body {
        call_response::Body::HeartbeatsRepeated(repeated) if repeated.accepted.len() == answers.len() => {
            Ok(repeated.accepted)
        }
        _ => Err(PeerError::Lost(
            "the answer does not match the heartbeats".to_owned(),
        )),
    });
    for (index, answer) in answers.into_iter().enumerate() {
        let own = accepted.as_ref().map(|accepted| accepted[index]);
        // The group may have stopped.
        let _ = answer.send(own.map_err(PeerError::clone));
    }
}
