//! Rate limit usage of disconnected clients. Reconnecting does not reset a client's rate limits.

use bytestring::ByteString;
use hash_maps::HashMap;
use parking_lot::Mutex;

/// Maximum number of clients remembered. Beyond it, further clients start with unused rate limits
/// when they reconnect.
const CLIENTS_MAX: usize = 65_536;
/// Interval between two removals of clients whose usage is paid off.
const SWEEP_INTERVAL_US: u64 = 1_000_000;

/// Times at which a client's usage is paid off, for messages and for bytes, in microseconds of the
/// node's steady clock.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Carryover {
    pub(crate) published: [u64; 2],
    pub(crate) delivered: [u64; 2],
}

impl Carryover {
    fn paid_at_us(&self) -> u64 {
        let all = self.published.into_iter().chain(self.delivered);
        all.max().unwrap_or_default()
    }
}

/// Usage of the clients that are not connected to this node.
#[derive(Default, Debug)]
pub(crate) struct RateLimitCarryover(Mutex<DebtTable>);

#[derive(Default, Debug)]
struct DebtTable {
    by_client: HashMap<ByteString, Carryover>,
    sweep_at_us: u64,
}

impl RateLimitCarryover {
    /// Stores a client's usage when its connection ends.
    pub(crate) fn note(&self, client: &ByteString, debt: Carryover, now_us: u64) {
        if debt.paid_at_us() <= now_us {
            return;
        }
        let mut table = self.0.lock();
        if now_us >= table.sweep_at_us {
            table.sweep_at_us = now_us + SWEEP_INTERVAL_US;
            table.by_client.retain(|_, debt| debt.paid_at_us() > now_us);
        }
        if table.by_client.len() < CLIENTS_MAX || table.by_client.contains_key(client) {
            table.by_client.insert(client.clone(), debt);
        }
    }

    /// Removes and returns the usage of a client that connects.
    pub(crate) fn take(&self, client: &str) -> Carryover {
        self.0.lock().by_client.remove(client).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn until(paid_at_us: u64) -> Carryover {
        Carryover {
            published: [0, paid_at_us],
            ..Carryover::default()
        }
    }

    #[test]
    fn debt_is_kept_until_paid_or_taken() {
        let (debts, second) = (RateLimitCarryover::default(), 1_000_000);
        debts.note(&"a".into(), until(5 * second), second);
        debts.note(&"paid".into(), until(second), second);
        assert_eq!(debts.take("a"), until(5 * second));
        assert_eq!([debts.take("a"), debts.take("paid")], [Carryover::default(); 2]);
        debts.note(&"a".into(), until(5 * second), second);
        debts.note(&"b".into(), until(9 * second), 6 * second);
        assert_eq!(debts.0.lock().by_client.len(), 1);
    }

    #[test]
    fn remembered_clients_are_bounded() {
        let debts = RateLimitCarryover::default();
        for number in 0..CLIENTS_MAX + 10 {
            debts.note(&number.to_string().into(), until(2), 1);
        }
        debts.note(&"0".into(), until(3), 1);
        assert_eq!(debts.0.lock().by_client.len(), CLIENTS_MAX);
        assert_eq!(debts.take("0"), until(3));
    }
}
