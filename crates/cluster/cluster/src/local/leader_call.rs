//! Requests to the leader of a group on another node. All callers follow a change of leader in the
//! same way.
//!
//! For example, node B refuses a request and names C as the leader, so the next attempt goes to C.
//! If B does not answer, it is no longer presumed to lead.

use std::time::Duration;

use cluster_proto::{Failed, NodeId, call_response, failed::Reason};
use tokio::time::{Instant, sleep};
use transport::PeerError;

use super::links::Links;
use crate::base::{Ask, Call, ProposeError};

/// A group whose leader can be asked.
pub(crate) trait KnowsLeader {
    /// The presumed leader, or another node that may know it.
    fn leader(&self) -> Option<NodeId>;
    /// Records what an answer says about the leader. `leader` is `None` if the node that was asked
    /// neither leads nor knows the leader.
    fn learn_leader(&self, leader: Option<NodeId>);
}

impl Links {
    /// Sends one request to the presumed leader of a group. Without an answer,
    /// the next request goes to the leader that the refusal names, or to another node.
    ///
    /// # Errors
    /// The refusal, if the node sent one.
    pub(crate) async fn ask_leader<C: Call>(
        &self,
        group: &impl KnowsLeader,
        request: C,
    ) -> Result<C::Answer, Option<Failed>> {
        self.ask_leader_within(group, request, C::TIMEOUT).await
    }

    /// Like `ask_leader`, with another time limit.
    pub(crate) async fn ask_leader_within<C: Call>(
        &self,
        group: &impl KnowsLeader,
        request: C,
        within: Duration,
    ) -> Result<C::Answer, Option<Failed>> {
        let (Some(leader), Some(peers)) = (group.leader(), &self.peers) else {
            return Err(None);
        };
        if leader == self.node_id {
            // The hint is out of date: the caller has found that this node does not lead.
            group.learn_leader(None);
            return Err(None);
        }
        let answer = peers.ask_within(leader, request, within).await;
        leader_answer(group, leader, answer)
    }
}

/// Accepts the answer of a presumed leader, or records what its failure says about the leader.
///
/// # Errors
/// The refusal, if the node sent one.
pub(crate) fn leader_answer<T>(
    group: &impl KnowsLeader,
    asked: NodeId,
    answer: Result<T, PeerError>,
) -> Result<T, Option<Failed>> {
    let refusal = match answer {
        Ok(answer) => return Ok(answer),
        Err(PeerError::Failed(failed)) => Some(failed),
        // The request has not left this node.
        Err(PeerError::Busy | PeerError::TooLarge(_)) => return Err(None),
        Err(_) => None,
    };
    let named = refusal.as_ref().and_then(|failed| NodeId::known(failed.leader));
    // A late failure of the previous leader says nothing about its successor.
    if named.is_some() || group.leader() == Some(asked) {
        group.learn_leader(named);
    }
    Err(refusal)
}

/// Repeats an attempt until it has a result.
///
/// # Errors
/// `NoQuorum`: the time limit is over. The limit is checked between attempts, so there is at least
/// one.
pub(crate) async fn retry<T, F: Future<Output = Option<T>>>(
    within: Duration,
    pause: Duration,
    mut attempt: impl FnMut() -> F,
) -> Result<T, ProposeError> {
    let begun = Instant::now();
    loop {
        if let Some(result) = attempt().await {
            return Ok(result);
        }
        if begun.elapsed() > within {
            return Err(ProposeError::NoQuorum);
        }
        sleep(pause).await;
    }
}

/// A refusal that may name the leader.
pub(crate) fn failed(reason: Reason, leader: Option<NodeId>) -> call_response::Body {
    call_response::Body::Failed(Failed {
        reason: reason.into(),
        leader: leader.map_or(0, |leader| leader.0),
        detail: String::new(),
    })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    impl KnowsLeader for Cell<Option<NodeId>> {
        fn leader(&self) -> Option<NodeId> {
            self.get()
        }

        fn learn_leader(&self, leader: Option<NodeId>) {
            self.set(leader);
        }
    }

    #[test]
    fn only_its_own_failure_discards_a_leader() {
        let keeps_leader = |asked, error| {
            let group = Cell::new(Some(NodeId(1)));
            assert!(leader_answer::<()>(&group, NodeId(asked), Err(error)).is_err());
            group.get().is_some()
        };
        assert!(keeps_leader(1, PeerError::Busy));
        assert!(keeps_leader(2, PeerError::Late));
        assert!(!keeps_leader(1, PeerError::Late));
    }
}
