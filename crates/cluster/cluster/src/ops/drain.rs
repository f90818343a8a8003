//! The cluster's part of a drain, which takes this node out of service for maintenance. It moves
//! only Raft leaderships: the replicas stay, and the broker moves the clients.

use super::Ops;

impl Ops {
    /// Takes this node out of service: transfers its leaderships and takes no new ones until
    /// `undrain`. Returns after four seconds at the latest; leaderships that remain are transferred
    /// in the background.
    pub async fn drain(&self) {
        self.membership.draining.set(true);
        self.leadership.hand_over().await;
    }

    /// Puts this node back into service. The groups that prefer it as their leader move back to it
    /// in the background.
    pub fn undrain(&self) {
        self.membership.draining.set(false);
    }

    /// Whether clients can be sent to another node: a member that is not down, leaving for good or
    /// out of service.
    pub fn others_serve(&self) -> bool {
        self.meta.read(|state| {
            let mut members = state.members();
            members.any(|member| {
                let stays = !member.down && !member.leaving;
                stays && member.node_id() != self.local.id && !self.membership.is_draining(member.node_id())
            })
        })
    }
}
