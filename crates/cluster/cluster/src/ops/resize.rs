//! Requests of the Helm chart's hook. They arrive at the port for peers, so that the hook needs
//! neither an API token nor rights in Kubernetes.

use cluster_proto::Resize;
use transport::Proof;

use super::{LeaveState, LeaveTerms, MemberRefusal, Ops};
use crate::membership::is_surplus_pod;

impl Ops {
    /// Notes the next size of the StatefulSet, and begins to leave if it is this node's turn.
    pub(crate) async fn resize(&self, resize: Resize, proof: &Proof) -> Result<(), MemberRefusal> {
        let me = self.membership.own_member();
        if !proof.covers(&me.address) {
            return Err(MemberRefusal::Other(format!(
                "the caller's certificate is not valid for {}",
                me.address
            )));
        }
        let planned = &self.membership.planned_size;
        let stays = !is_surplus_pod(&me.name, resize.pods);
        planned.announce(resize.pods);
        planned.set_recalled(stays && self.leaving() != LeaveState::Staying);
        if stays || resize.leaving != me.node {
            return Ok(());
        }
        self.leave(self.local.id, LeaveTerms::default()).await
    }
}
