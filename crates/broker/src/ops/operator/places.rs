//! The places of the API requests that wait for receipts, or watch messages.
//!
//! If all are taken, a tenant gets one from the tenant that holds the most. A watch that loses its
//! place ends. A waiting request has published its messages, so it gets the receipts so far.

use cluster::TenantKey;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::Operator;

/// The holders of the places, oldest first. A cancelled token stands for a free place.
#[derive(Default)]
pub(super) struct Places(Mutex<Vec<Holder>>);

struct Holder {
    tenant: TenantKey,
    ended: CancellationToken,
}

/// The right to wait or watch, until this is dropped or another tenant needs it.
#[derive(Debug)]
pub struct WaitingPlace {
    pub(super) ended: CancellationToken,
}

impl Drop for WaitingPlace {
    fn drop(&mut self) {
        self.ended.cancel();
    }
}

impl Places {
    pub(super) fn take(&self, tenant: TenantKey, max: usize) -> Option<WaitingPlace> {
        let mut holders = self.0.lock();
        holders.retain(|holder| !holder.ended.is_cancelled());
        if holders.len() >= max {
            let held_by = |tenant| holders.iter().filter(|holder| holder.tenant == tenant).count();
            let oldest_last = holders.iter().rev();
            let largest = oldest_last.max_by_key(|holder| held_by(holder.tenant))?;
            if held_by(largest.tenant) <= held_by(tenant) + 1 {
                return None;
            }
            largest.ended.cancel();
        }
        let ended = CancellationToken::new();
        holders.push(Holder {
            tenant,
            ended: ended.clone(),
        });
        Some(WaitingPlace { ended })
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
        let places = Places::default();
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
