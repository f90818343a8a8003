//! Compares memory in use with its budget, which follows from `overload.memory_max`, the limits of
//! control groups, or the machine's memory.

use cluster::proto::words;
use tracing::warn;

use super::control_group::{Charge, ControlGroup, limited_groups};
use super::memory::{machine_bytes, resident_bytes};
use super::usage::Usage;

/// Part of a limit that the node may use, in tenths, for limits of control groups and the machine's
/// memory.
const ALLOWED_TENTHS: u64 = 9;
/// Number of checks after which the limits are read again, since they can change while the process
/// runs.
const CHECKS_PER_LIMITS: u64 = 100;

words! {
    /// Kind of memory that is compared with the budget, as the metric's label `counted`.
    pub(crate) enum MemoryKind {
        /// Resident memory of this process.
        Resident = "resident",
        /// All memory that a control group is charged for: resident memory, socket buffers and
        /// other kernel memory.
        ControlGroup = "control_group",
    }
}

/// Memory in use and its budget, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Account {
    pub(crate) kind: MemoryKind,
    pub(crate) in_use: u64,
    pub(crate) budget: u64,
}

impl Account {
    /// Whether a larger part of the budget is in use than for `other`.
    fn is_fuller_than(&self, other: &Self) -> bool {
        let part = |one: &Self, other: &Self| u128::from(one.in_use) * u128::from(other.budget);
        part(self, other) > part(other, self)
    }
}

/// Resident memory of the process in bytes: the part in use, and the part free for reuse.
#[derive(Clone, Copy, Debug)]
struct Resident {
    in_use: u64,
    /// Freed by the program but kept by the allocator, which reuses it before the process grows.
    free: u64,
}

/// State of the regular memory checks.
#[derive(Default, Debug)]
pub(crate) struct Accountant {
    usage: Usage,
    checks: u64,
    /// Memory of the machine, if it is known.
    machine: Option<u64>,
    groups: Vec<ControlGroup>,
    warned_of_unknown_budget: bool,
    warned_of_unknown_usage: bool,
}

impl Accountant {
    /// The account that is closest to its budget, or `None` if resident memory cannot be read.
    /// `memory_max` is 0 if it is not configured; `held` is the memory of queues and retained
    /// messages.
    pub(crate) fn update(&mut self, memory_max: u64, held: u64) -> Option<Account> {
        let resident = resident_bytes()?;
        let in_use = self.usage.in_use(resident, held);
        let free = resident - in_use;
        if self.checks.is_multiple_of(CHECKS_PER_LIMITS) {
            self.machine = machine_bytes();
            self.groups = limited_groups(self.machine.unwrap_or(u64::MAX));
        }
        self.checks += 1;
        let charges: Vec<Charge> = self.groups.iter().map(ControlGroup::charge).collect();
        let unreadable = charges.iter().any(|charge| charge.charged.is_none());
        if unreadable && !std::mem::replace(&mut self.warned_of_unknown_usage, true) {
            warn!(
                "cannot read the memory usage of the control group: comparing resident memory with its limit \
                 instead"
            );
        }
        let account = fullest(Resident { in_use, free }, memory_max, &charges, self.machine);
        if account.budget == u64::MAX && !std::mem::replace(&mut self.warned_of_unknown_budget, true) {
            warn!(
                "the size of the machine's memory is unknown, so there is no memory budget: set \
                 overload.memory_max"
            );
        }
        Some(account)
    }
}

/// The lowest budget of all accounts, in bytes. It does not depend on the memory in use. Returns
/// `None` if the machine's memory is unknown, and nothing else limits it.
pub fn lowest_budget(memory_max: u64) -> Option<u64> {
    let machine = machine_bytes();
    let groups = limited_groups(machine.unwrap_or(u64::MAX));
    let of_groups = groups.iter().map(|group| allowed(group.charge().limit));
    let configured = (memory_max > 0).then_some(memory_max);
    of_groups.chain(configured).min().or(machine.map(allowed))
}

fn allowed(limit: u64) -> u64 {
    limit / 10 * ALLOWED_TENTHS
}

/// Chooses the account that is closest to its budget. Limits of control groups always count,
/// because the kernel kills a process that exceeds them. The machine's memory counts only without
/// any other limit.
fn fullest(resident: Resident, memory_max: u64, groups: &[Charge], machine: Option<u64>) -> Account {
    let of_process = |budget| Account {
        kind: MemoryKind::Resident,
        in_use: resident.in_use,
        budget,
    };
    let of_group = |group: &Charge| match group.charged {
        Some(charged) => Account {
            kind: MemoryKind::ControlGroup,
            in_use: charged.saturating_sub(resident.free),
            budget: allowed(group.limit),
        },
        None => of_process(allowed(group.limit)),
    };
    let configured = (memory_max > 0).then(|| of_process(memory_max));
    let accounts = configured.into_iter().chain(groups.iter().map(of_group));
    accounts
        .reduce(|one, other| if other.is_fuller_than(&one) { other } else { one })
        .unwrap_or_else(|| of_process(machine.map_or(u64::MAX, allowed)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESIDENT: Resident = Resident {
        in_use: 300,
        free: 50,
    };

    fn group(limit: u64, charged: u64) -> Charge {
        Charge {
            limit,
            charged: Some(charged),
        }
    }

    fn chosen(memory_max: u64, groups: &[Charge]) -> (MemoryKind, u64, u64) {
        let account = fullest(RESIDENT, memory_max, groups, Some(10_000));
        (account.kind, account.in_use, account.budget)
    }

    #[test]
    fn limited_group_counts_its_charge_without_free_memory() {
        assert_eq!(
            chosen(0, &[group(1_000, 650)]),
            (MemoryKind::ControlGroup, 600, 900)
        );
    }

    #[test]
    fn without_a_limited_group_resident_memory_counts() {
        assert_eq!(chosen(0, &[]), (MemoryKind::Resident, 300, 9_000));
        assert_eq!(chosen(500, &[]), (MemoryKind::Resident, 300, 500));
        let unknown = fullest(RESIDENT, 0, &[], None);
        assert_eq!((unknown.in_use, unknown.budget), (300, u64::MAX));
    }

    #[test]
    fn limit_closest_to_exhaustion_counts() {
        let (container, pod) = (group(1_000, 450), group(2_000, 1_850));
        assert_eq!(
            chosen(0, &[container, pod]),
            (MemoryKind::ControlGroup, 1_800, 1_800)
        );
        assert_eq!(chosen(0, &[container]), (MemoryKind::ControlGroup, 400, 900));
        assert_eq!(chosen(400, &[container]), (MemoryKind::Resident, 300, 400));
        assert_eq!(
            chosen(5_000, &[container]),
            (MemoryKind::ControlGroup, 400, 900),
            "a larger memory_max does not keep the container alive"
        );
    }

    #[test]
    fn resident_memory_counts_if_group_usage_is_unknown() {
        let unreadable = Charge {
            limit: 1_000,
            charged: None,
        };
        assert_eq!(chosen(0, &[unreadable]), (MemoryKind::Resident, 300, 900));
    }
}
