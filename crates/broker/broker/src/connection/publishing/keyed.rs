//! Publishes a client's messages that have an idempotency key.
//!
//! They travel through an outbox, on another path than the client's other messages. So they are
//! pending until the earlier ones have arrived, and then leave as one batch, for which all later
//! ones wait.

use std::sync::Arc;

use super::{PendingPublish, Publishing};
use crate::connection::Client;
use crate::node::idempotency::{IdempotencyKey, KEY_PROPERTY, KeyUse, KeyedMessage};
use crate::routing::distribute::RoutingResult;
use crate::routing::mailbox::LiveMessage;

/// The key of a message that was just read. It belongs to the user, because a program may return
/// with another client id. Until all nodes know keys, the property has no meaning.
#[cold]
pub(super) fn key_of(client: &Client, message: &LiveMessage) -> Option<Box<KeyUse>> {
    if !client.node.has_keys() {
        return None;
    }
    let principal = &client.access.login.principal;
    let tenant = client.access.tenant.as_ref().map_or("", |tenant| tenant.name());
    let key = IdempotencyKey {
        tenant: tenant.to_owned(),
        sender: match &principal.user {
            Some(user) => format!("user:{user}"),
            None => format!("client:{}", principal.client_id),
        },
        text: message.publication.user_property(KEY_PROPERTY)?.to_owned(),
    };
    Some(KeyUse::new(key, message))
}

impl Publishing {
    /// Publishes the leading pending messages that have a key, once the session's outbox has sent
    /// the client's messages up to `behind`.
    pub(super) fn publish_keyed(&mut self, client: &Client, behind: u64) {
        let keyed = self.work.pending.iter().take_while(|one| one.key.is_some());
        let (length, _) = self.fill_entry(client.handle.shards(), keyed.count());
        let batch: Vec<PendingPublish> = self.work.pending.drain(..length).collect();
        let summaries = batch.iter().map(PendingPublish::summary).collect();
        self.order.has_earlier = true;
        let mut messages = Vec::new();
        for one in batch {
            self.follows_backlog(&client.node, &one.message);
            let stored = one.position.stamp(one.stored(client.id()));
            let message = one.message;
            messages.extend(one.key.map(|key| KeyedMessage { key, message, stored }));
        }
        let node = Arc::clone(&client.node);
        let user = client.access.user().unwrap_or_default().to_owned();
        let published = async move {
            let replies = node.publish_once(&user, messages).await.into_iter();
            replies.map(|(reply, _)| RoutingResult::failed(reply)).collect()
        };
        self.await_batch(client, summaries, behind, Box::pin(published));
    }
}
