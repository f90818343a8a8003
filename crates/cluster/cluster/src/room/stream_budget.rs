//! The disk space that all streams on a node may take. By default, that is half of the volume, or
//! half of the usable space if other programs' files take much of it.
//!
//! Nothing is deleted because of such files. That needs no memory of earlier budgets, so it also
//! holds after a restart.

/// Other files may take this part of a volume without effect. A file system needs some for itself.
const TOLERATED_PART: u64 = 8;

/// The budget of a node's streams, in bytes. It is 0 until the disk is measured.
#[derive(Clone, Copy, Default, PartialEq, Debug)]
pub(crate) struct StreamBudget {
    /// The size above which streams lose messages.
    pub(crate) bytes_max: u64,
    /// The size above which they only stop growing, if other files have made the budget shrink.
    pub(crate) shrunk_bytes_max: Option<u64>,
}

impl StreamBudget {
    pub(super) fn fixed(bytes_max: u64) -> Self {
        Self {
            bytes_max,
            shrunk_bytes_max: None,
        }
    }

    pub(super) fn default_for(total_bytes: u64, usable_bytes: u64) -> Self {
        let has_shrunk = usable_bytes < total_bytes - total_bytes / TOLERATED_PART;
        Self {
            bytes_max: total_bytes / 2,
            shrunk_bytes_max: has_shrunk.then_some(usable_bytes / 2),
        }
    }

    /// The size at which streams stop growing.
    pub(crate) fn present_bytes(self) -> u64 {
        self.shrunk_bytes_max.unwrap_or(self.bytes_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_files_stop_growth_earlier_but_make_nothing_go_earlier() {
        for (usable_bytes, present_bytes) in [(1000, 500), (900, 500), (800, 400), (100, 50)] {
            let budget = StreamBudget::default_for(1000, usable_bytes);
            assert_eq!((budget.bytes_max, budget.present_bytes()), (500, present_bytes));
        }
    }
}
