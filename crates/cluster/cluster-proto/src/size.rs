//! Arithmetic with amounts of disk space and memory.

use std::fmt;
use std::iter::Sum;
use std::ops::Add;

use crate::Size;

impl Size {
    /// These bytes of disk space and of memory.
    pub const fn new(disk_bytes: u64, memory_bytes: u64) -> Self {
        Self {
            disk_bytes,
            memory_bytes,
        }
    }

    /// The size of `count` things of this size.
    #[must_use]
    pub fn times(self, count: u64) -> Self {
        Self::new(
            self.disk_bytes.saturating_mul(count),
            self.memory_bytes.saturating_mul(count),
        )
    }

    /// The larger disk space and the larger memory of two sizes.
    #[must_use]
    pub fn larger(self, other: Self) -> Self {
        Self::new(
            self.disk_bytes.max(other.disk_bytes),
            self.memory_bytes.max(other.memory_bytes),
        )
    }

    /// Whether both amounts are 0.
    pub fn is_zero(self) -> bool {
        self == Self::default()
    }
}

impl Add for Size {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self::new(
            self.disk_bytes.saturating_add(other.disk_bytes),
            self.memory_bytes.saturating_add(other.memory_bytes),
        )
    }
}

impl Sum for Size {
    fn sum<I: Iterator<Item = Self>>(sizes: I) -> Self {
        sizes.fold(Self::default(), Add::add)
    }
}

/// Writes the size rounded up, such as "12 MiB of disk space and 3 MiB of memory".
impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (
            self.disk_bytes.div_ceil(1 << 20),
            self.memory_bytes.div_ceil(1 << 20),
        ) {
            (disk, 0) => write!(f, "{disk} MiB of disk space"),
            (0, memory) => write!(f, "{memory} MiB of memory"),
            (disk, memory) => write!(f, "{disk} MiB of disk space and {memory} MiB of memory"),
        }
    }
}
