//! Estimate of the resident memory that is in use. The allocator keeps much of the freed memory and
//! reuses it before the process grows. A node whose queues were emptied therefore has room,
//! although its resident memory is unchanged.
//!
//! For example, queues shrink from 600 MB to 100 MB while 800 MB stay resident. Then 300 MB count
//! as in use.

/// Highest values since the start, in bytes.
#[derive(Default, Debug)]
pub(super) struct Usage {
    resident_max: u64,
    /// Highest value of `held`, minus the growth of the process since then. The process grows only
    /// when the allocator cannot reuse freed memory, so that much does not count as free.
    held_max: u64,
}

impl Usage {
    /// Resident memory without the part that is free for reuse. `held` is the memory of queues and
    /// retained messages.
    pub(super) fn in_use(&mut self, resident: u64, held: u64) -> u64 {
        let grown = resident.saturating_sub(self.resident_max);
        self.resident_max += grown;
        self.held_max = self.held_max.saturating_sub(grown).max(held);
        let returned_to_system = self.resident_max - resident;
        let free = (self.held_max - held).saturating_sub(returned_to_system);
        resident.saturating_sub(free)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn freed_memory_is_not_in_use_although_resident() {
        let mut usage = Usage::default();
        assert_eq!(usage.in_use(50, 0), 50);
        assert_eq!(usage.in_use(150, 100), 150);
        assert_eq!(usage.in_use(150, 20), 70);
        assert_eq!(usage.in_use(150, 90), 140, "free memory is reused");
        assert_eq!(usage.in_use(70, 20), 70, "free memory was returned to the system");
    }

    #[test]
    fn growth_beyond_free_memory_counts_as_in_use() {
        let mut usage = Usage::default();
        usage.in_use(150, 100);
        assert_eq!(
            usage.in_use(151, 0),
            52,
            "small growth reduces free memory only a little"
        );
        assert_eq!(
            usage.in_use(250, 0),
            250,
            "the free memory is not reused, so it does not count"
        );
        assert_eq!(usage.in_use(250, 0), 250);
    }
}
