//! The places of the API requests that wait for receipts or a reply, or watch messages.
//!
//! If all are taken, a tenant gets one from the tenant that holds the most. A watch that loses its
//! place ends. A waiting request has published its messages, so it gets the receipts so far.

use std::cmp::Reverse;
use std::sync::Arc;

use cluster::TenantKey;
use fair_queue::FairQueue;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::Operator;

#[derive(Default)]
pub(super) struct Places(Mutex<Holders>);

#[derive(Default)]
struct Holders {
    /// Sorted by number, so that a tenant's oldest place is its last.
    lines: FairQueue<TenantKey, Reverse<u64>, CancellationToken>,
    last_number: u64,
}

/// The right to wait or watch, until this is dropped or another tenant needs it.
pub struct WaitingPlace {
    pub(super) ended: CancellationToken,
    places: Arc<Places>,
    tenant: TenantKey,
    number: Reverse<u64>,
}

impl Drop for WaitingPlace {
    fn drop(&mut self) {
        self.places.0.lock().lines.remove(self.tenant, self.number);
    }
}

impl Places {
    pub(super) fn take(self: &Arc<Self>, tenant: TenantKey, max: usize) -> Option<WaitingPlace> {
        let mut holders = self.0.lock();
        if holders.lines.len() >= max {
            if !holders.lines.would_displace(tenant) {
                return None;
            }
            holders.lines.drop_from_longest()?.cancel();
        }
        holders.last_number += 1;
        let number = Reverse(holders.last_number);
        let ended = CancellationToken::new();
        holders.lines.insert(tenant, number, ended.clone());
        Some(WaitingPlace {
            ended,
            places: Arc::clone(self),
            tenant,
            number,
        })
    }
}

impl Operator {
    /// One of `max` places for a request with this topic, unless its tenant has its share of them.
    pub fn waiting_place(&self, topic: &str, max: usize) -> Option<WaitingPlace> {
        let tenant = self.node.cluster.tenant_key(topic);
        self.places.take(tenant, max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_gets_places_from_the_largest_holder_until_they_are_level() {
        let places = Arc::<Places>::default();
        let take = |tenant| places.take(TenantKey(tenant), 4);
        let greedy: Vec<_> = (0..5).map_while(|_| take(1)).collect();
        assert_eq!(greedy.len(), 4);
        let mut modest: Vec<_> = (0..5).map_while(|_| take(2)).collect();
        assert_eq!(modest.len(), 2);
        let ended: Vec<_> = greedy.iter().map(|place| place.ended.is_cancelled()).collect();
        assert_eq!(ended, [true, true, false, false]);
        assert!(take(1).is_none());
        modest.pop();
        assert!(take(1).is_some(), "a place is free again");
    }
}
