//! Sends the keys for TLS session tickets to each member that lacks some: after a new key, and
//! after its restart.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_proto::{Empty, NodeId, ShareTicketKeys, call_response, failed::Reason};
use futures_util::future::join_all;

use super::TicketKeys;
use crate::base::Ask;
use crate::local::{LocalNode, failed};
use crate::meta::MetaGroup;
use crate::time::{Clock, next_tick};

/// Interval for noticing restarted members, repeating failed calls and dropping keys.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The incarnation of each member, and the version of the keys that it has confirmed.
type Confirmed = BTreeMap<NodeId, (u64, u64)>;

/// The exchange of ticket keys with the other members.
pub(crate) struct KeySharing<'a> {
    pub(crate) local: &'a LocalNode,
    pub(crate) meta: &'a MetaGroup,
    pub(crate) keys: &'a TicketKeys,
}

impl KeySharing<'_> {
    pub(crate) async fn run(&self) {
        let mut confirmed = Confirmed::new();
        loop {
            self.prune();
            self.send(&mut confirmed).await;
            let _ = tokio::time::timeout_at(next_tick(CHECK_INTERVAL), self.keys.created.notified()).await;
        }
    }

    /// Takes the keys of another member.
    pub(crate) fn answer(&self, message: ShareTicketKeys) -> call_response::Body {
        self.prune();
        if self.keys.import(message, self.local.clock.now_ms()) {
            call_response::Body::Done(Empty {})
        } else {
            failed(Reason::Refused, None)
        }
    }

    fn prune(&self) {
        let retired_nodes = self.meta.read(|state| state.retired_count());
        self.keys.prune(retired_nodes as u64, self.local.clock.now_ms());
    }

    async fn send(&self, confirmed: &mut Confirmed) {
        let (Some(peers), Some((version, message))) = (&self.local.links.peers, self.keys.export()) else {
            return;
        };
        let live = self.meta.live_members();
        confirmed.retain(|node, _| live.contains(node));
        let calls = live.into_iter().filter_map(|node| {
            let state = (self.meta.member(node)?.incarnation, version);
            (confirmed.get(&node) != Some(&state)).then(|| {
                let call = peers.ask(node, message.clone());
                async move { call.await.is_ok().then_some((node, state)) }
            })
        });
        let calls: Vec<_> = calls.collect();
        confirmed.extend(join_all(calls).await.into_iter().flatten());
    }
}
