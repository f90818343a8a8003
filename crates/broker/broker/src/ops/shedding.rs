//! Ends a shortage of queue memory at the cost of those who caused it: the largest tenants first,
//! within a tenant QoS 0 before acknowledged messages, and of each kind the largest holders first.
//!
//! A round cuts all holders down to a common level, and asks the connections above it to drop the
//! rest. For example, to free 6 MB from queues of 10, 6 and 1 MB, the level is 5 MB. The small
//! queue loses nothing, and no queue is cut below its guaranteed share.

use std::sync::Arc;

use hash_maps::HashMap;

use crate::limits::queue_memory::{QueueMemory, SHARE_BYTES};
use crate::routing::mailbox::{Mailbox, Waiting};

/// A shortage that lasts this many checks is blamed on data in sockets, which cannot be dropped.
const CHECKS_MAX: u32 = 16;
/// Connections that a check visits on average. With more of them, rounds are several checks apart.
const VISITS_PER_CHECK: usize = 25_000;

/// The state of a shortage.
#[derive(Default)]
pub(super) struct Shedding {
    /// The number of checks since the shortage's first round. A shared message is freed only with
    /// its last holder, so each check doubles the bytes that a round asks for.
    checks: Option<u32>,
    /// The connections that the last round has visited, less `VISITS_PER_CHECK` for each check
    /// since. The next round waits until this is 0.
    visits: usize,
}

/// One tenant, with those of its connections that have messages waiting.
struct Holders {
    /// Memory of the tenant, in which shared bytes count once.
    used: u64,
    waiting: Vec<(Arc<Mailbox>, Waiting)>,
}

impl Shedding {
    /// Asks connections to drop messages, if the memory is above its limit.
    pub(super) fn check(&mut self, memory: &QueueMemory, mailboxes: impl FnOnce() -> Vec<Arc<Mailbox>>) {
        self.visits = self.visits.saturating_sub(VISITS_PER_CHECK);
        let Some(excess) = memory.excess() else {
            self.checks = None;
            return memory.set_shortage(SHARE_BYTES, false);
        };
        self.checks = self.checks.map(|checks| CHECKS_MAX.min(checks + 1));
        if self.visits > 0 {
            return;
        }
        let checks = *self.checks.get_or_insert(0);
        let mailboxes = mailboxes();
        self.visits = mailboxes.len();
        let tenants = by_tenant(mailboxes);
        let tenant_level = level(tenants.iter().map(|tenant| tenant.used).collect(), excess);
        let mut lowest_share = SHARE_BYTES;
        for tenant in tenants.iter().filter(|tenant| tenant.used > tenant_level) {
            let share = SHARE_BYTES.min(tenant_level / tenant.waiting.len().max(1) as u64);
            lowest_share = lowest_share.min(share);
            let bytes = (tenant.used - tenant_level).saturating_mul(1 << checks);
            tenant.shed(bytes, share);
        }
        memory.set_shortage(lowest_share, checks == CHECKS_MAX);
    }
}

fn by_tenant(mailboxes: Vec<Arc<Mailbox>>) -> Vec<Holders> {
    let mut tenants = Vec::new();
    let mut places = HashMap::default();
    for mailbox in mailboxes {
        let (waiting, part) = mailbox.waiting();
        // A tenant counts even if only its sockets hold memory.
        let place = *places.entry(Arc::as_ptr(&part)).or_insert_with(|| {
            tenants.push(Holders {
                used: 0,
                waiting: Vec::new(),
            });
            tenants.len() - 1
        });
        tenants[place].used = part.used();
        if waiting != [0, 0] {
            tenants[place].waiting.push((mailbox, waiting));
        }
    }
    tenants
}

impl Holders {
    /// Takes `bytes` from the largest holders, but leaves each its share.
    fn shed(&self, mut bytes: u64, share: u64) {
        let kept = [0, 1].map(|kind| {
            let sizes = || self.waiting.iter().map(|(_, waiting)| waiting[kind]);
            let kept = level(sizes().collect(), bytes).max(share);
            bytes = bytes.saturating_sub(sizes().map(|size| size.saturating_sub(kept)).sum());
            kept
        });
        for (mailbox, waiting) in &self.waiting {
            if waiting[0] > kept[0] || waiting[1] > kept[1] {
                mailbox.shed_to(kept);
            }
        }
    }
}

/// The highest level such that cutting all sizes down to it removes `bytes`.
fn level(mut sizes: Vec<u64>, bytes: u64) -> u64 {
    if bytes == 0 {
        return u64::MAX;
    }
    sizes.sort_unstable();
    let mut sum = 0;
    let mut count = 0;
    while let Some(size) = sizes.pop() {
        (sum, count) = (sum + size, count + 1);
        let level = sum.saturating_sub(bytes) / count;
        if sum >= bytes && sizes.last().is_none_or(|next| *next <= level) {
            return level;
        }
    }
    0
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use mqtt_codec::QoS::{self, AtLeastOnce, AtMostOnce};

    use super::*;
    use crate::routing::mailbox::{Batch, LiveMessage};
    use crate::routing::message::from_stored;
    use crate::testing::{grant, message};

    /// Fills mailboxes with their own kilobytes, then lowers the limit. Returns the kilobytes that
    /// each has to drop.
    fn losses(holders: &[(&str, QoS, usize)], limit_kb: u64) -> Vec<u64> {
        let memory = QueueMemory::new(u64::MAX, Arc::default());
        let fill = |&(tenant, qos, kilobytes): &(&str, QoS, usize)| {
            let mailbox = Mailbox::new(1, "c".into(), usize::MAX, usize::MAX, &memory.holder(tenant));
            let payload = format!("{kilobytes}{}", " ".repeat(kilobytes * 1000));
            let message: LiveMessage =
                from_stored(&message("p", "t", &payload, 1).publication.unwrap()).unwrap();
            let batch = Arc::new(Batch::new([message].into(), None));
            mailbox.peek(Waker::noop());
            assert!(mailbox.deliver(&batch, &Arc::new(grant(qos)), &mut Vec::new()));
            mailbox
        };
        let mailboxes: Vec<_> = holders.iter().map(fill).collect();
        memory.limit_to(limit_kb * 1000);
        Shedding::default().check(&memory, || mailboxes.clone());
        let loss = |mailbox: &Arc<Mailbox>| {
            let (kept, (waiting, _)) = (mailbox.peek(Waker::noop()).shed_to, mailbox.waiting());
            assert_eq!(kept.is_some(), mailbox.caused_shortage());
            let each = waiting.into_iter().zip(kept.unwrap_or([u64::MAX; 2]));
            // Rounded, for the overhead of a message.
            each.map(|(waiting, kept)| waiting.saturating_sub(kept))
                .sum::<u64>()
                / 10_000
                * 10
        };
        mailboxes.iter().map(loss).collect()
    }

    #[test]
    fn the_largest_holders_lose_first() {
        let holders = [900, 700, 200].map(|kilobytes| ("", AtLeastOnce, kilobytes));
        assert_eq!(losses(&holders, 1900), [0, 0, 0]);
        assert_eq!(losses(&holders, 1600), [300, 100, 0]);
    }

    #[test]
    fn qos_0_goes_before_acknowledged_messages_but_keeps_its_share() {
        let holders = [("", AtLeastOnce, 1300), ("", AtMostOnce, 500)];
        assert_eq!(losses(&holders, 1600), [0, 400]);
        assert_eq!(losses(&holders, 800), [660, 430]);
    }

    #[test]
    fn memory_in_the_sockets_of_one_tenant_does_not_cost_another_anything() {
        let memory = QueueMemory::new(4_000_000, Arc::default());
        let [loud, quiet] =
            ["loud", "quiet"].map(|tenant| Mailbox::new(1, "c".into(), 0, 0, &memory.holder(tenant)));
        let (mut in_sockets, mut in_session) = (loud.memory(), quiet.memory());
        in_sockets.set(3_500_000);
        in_session.set(200_000);
        quiet.note_session(200_000, false);
        let mut shedding = Shedding::default();
        for _ in 0..=CHECKS_MAX {
            shedding.check(&memory, || vec![Arc::clone(&loud), Arc::clone(&quiet)]);
        }
        assert!(!quiet.caused_shortage() && memory.is_wanted());
    }

    #[test]
    fn a_tenant_with_many_small_holders_does_not_cost_another_anything() {
        let mut holders = vec![("quiet", AtMostOnce, 500)];
        holders.extend((200..210).map(|kilobytes| ("loud", AtLeastOnce, kilobytes)));
        let losses = losses(&holders, 2000);
        assert!(
            losses[0] == 0 && losses[1..].iter().all(|loss| *loss >= 70),
            "{losses:?}"
        );
    }

    #[test]
    fn a_shortage_does_not_visit_a_large_fleet_at_every_check() {
        let memory = QueueMemory::new(1000, Arc::default());
        let mailbox = Mailbox::new(1, "c".into(), 0, 0, &memory.holder(""));
        let mut held = mailbox.memory();
        held.set(1_000_000);
        let mut shedding = Shedding::default();
        let mut rounds = 0;
        for _ in 0..=CHECKS_MAX {
            assert!(!memory.is_wanted());
            shedding.check(&memory, || {
                rounds += 1;
                vec![Arc::clone(&mailbox); 4 * VISITS_PER_CHECK]
            });
        }
        assert_eq!(rounds, 5);
        assert!(memory.is_wanted(), "as early as with few connections");
    }
}
