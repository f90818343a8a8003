//! The conditions of a search for sessions.

impl crate::SessionQuery {
    /// Whether a session meets them. `node` is the node that its client is connected to.
    pub fn selects(&self, client: &str, user: &str, node: Option<u64>) -> bool {
        client.contains(&self.client_part)
            && self.user.as_ref().is_none_or(|wanted| wanted == user)
            && self.connected.is_none_or(|wanted| wanted == node.is_some())
            && self.node.is_none_or(|wanted| Some(wanted) == node)
    }
}
