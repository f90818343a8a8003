//! Wakes idle connections after the cluster's users, rules or bans have changed, so that they check
//! themselves. Active connections notice a change without this. A change of users wakes only
//! their connections.

use std::sync::Arc;
use std::time::Duration;

use crate::node::Node;

/// Connections woken between two pauses: at most 50,000 per second, however often users change.
const WOKEN_PER_BATCH: usize = 500;
/// Connections that are searched for each pause, so that frequent changes do not occupy a core.
const SEARCHED_PER_PAUSE: usize = 10_000;
const PAUSE: Duration = Duration::from_millis(10);

pub(crate) async fn run(node: Arc<Node>) {
    let mut generation = 0;
    loop {
        node.cluster.access_changed().await;
        let users = std::mem::take(&mut *node.registry.changed_users.lock());
        let earlier = std::mem::replace(&mut generation, node.cluster.access_generation());
        // The registry knows the user of a connection only if there are access rules. If it does
        // not know the user, or the change concerns all clients, the connection is woken.
        let concerned = node.registry.select(|facts| match &facts.principal {
            Some(principal) if earlier == generation => {
                principal.user.as_ref().is_some_and(|user| users.contains(user))
            }
            _ => true,
        });
        for mailboxes in concerned.chunks(WOKEN_PER_BATCH) {
            mailboxes.iter().for_each(|mailbox| mailbox.wake());
            tokio::time::sleep(PAUSE).await;
        }
        tokio::time::sleep(PAUSE * (node.registry.len() / SEARCHED_PER_PAUSE) as u32).await;
    }
}
