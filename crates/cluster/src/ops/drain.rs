//! Taking this node out of service for a while.

use super::Ops;

impl Ops {
    /// Takes this node out of service: transfers its leaderships and takes no new ones until
    /// `undrain`. Returns after four seconds at the latest; leaderships that remain are transferred
    /// later.
    pub async fn drain(&self) {
        self.membership.draining.set(true);
        self.leadership.hand_over().await;
    }

    /// Puts this node back into service. Its preferred leaderships return by themselves.
    pub fn undrain(&self) {
        self.membership.draining.set(false);
    }

    /// Whether clients can be sent to another node: a member that is not down, leaving or out of
    /// service.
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
