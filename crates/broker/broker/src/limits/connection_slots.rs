//! Limits on concurrent connections: of this node, an address, a user and a tenant.

use std::net::IpAddr;
use std::sync::Arc;

use access::backoff::Key;
use hash_maps::HashMap;
use parking_lot::Mutex;

/// Scope in which connections are counted.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum QuotaScope {
    /// The whole node.
    Node,
    /// A client address, grouped as for failed logins.
    Address(Key),
    /// A user, within its tenant if it has one.
    User(Option<Arc<str>>, Arc<str>),
    Tenant(Arc<str>),
}

/// Number of connections by scope; scopes without connections have no entry.
#[derive(Default, Debug)]
pub(crate) struct ConnectionSlots {
    taken: Mutex<HashMap<QuotaScope, u32>>,
}

/// A connection slot; released on drop.
#[derive(Debug)]
pub(crate) struct ConnectionSlot {
    slots: Arc<ConnectionSlots>,
    of: QuotaScope,
}

impl QuotaScope {
    /// The scope of an address. An IPv6 client controls a whole /64 block, so the block counts as
    /// one address.
    pub(crate) fn address(address: IpAddr) -> Self {
        Self::Address(Key::address(address))
    }
}

impl ConnectionSlots {
    /// Takes a slot, unless `max` are taken.
    pub(crate) fn take(self: &Arc<Self>, of: QuotaScope, max: u32) -> Option<ConnectionSlot> {
        let mut taken = self.taken.lock();
        let count = taken.get(&of).copied().unwrap_or_default();
        if count >= max {
            return None;
        }
        taken.insert(of.clone(), count + 1);
        Some(ConnectionSlot {
            slots: Arc::clone(self),
            of,
        })
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut taken = self.slots.taken.lock();
        if let Some(count) = taken.get_mut(&self.of) {
            *count -= 1;
            if *count == 0 {
                taken.remove(&self.of);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_counted_by_scope_and_released_on_drop() {
        let slots = Arc::new(ConnectionSlots::default());
        let user = || QuotaScope::User(None, "anna".into());
        let address = QuotaScope::address(IpAddr::from([10, 0, 0, 1]));
        let first = slots.take(user(), 2);
        let second = slots.take(user(), 2);
        assert!(first.is_some() && second.is_some());
        assert!(slots.take(user(), 2).is_none());
        assert!(slots.take(address, 2).is_some());
        drop(second);
        assert!(slots.take(user(), 2).is_some());
        drop(first);
        assert!(slots.taken.lock().is_empty());
    }

    #[test]
    fn ipv6_addresses_count_by_64_bit_prefix() {
        let of = |text: &str| QuotaScope::address(text.parse().unwrap());
        assert_eq!(of("2001:db8::1"), of("2001:db8::ffff:0:0:2"));
        assert_ne!(of("2001:db8::1"), of("2001:db8:0:1::1"));
        assert_eq!(of("::ffff:10.0.0.1"), of("10.0.0.1"));
        assert_ne!(of("10.0.0.1"), of("10.0.0.2"));
    }
}
