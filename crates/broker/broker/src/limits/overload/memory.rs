//! Resident memory of this process, and memory of the machine.

use std::fs;

use procfs_core::FromRead;
use procfs_core::process::StatM;

/// Resident memory of this process in bytes; `None` if the system does not report it.
pub(crate) fn resident_bytes() -> Option<u64> {
    let pages = StatM::from_file("/proc/self/statm").ok()?.resident;
    Some(pages * rustix::param::page_size() as u64)
}

/// Memory of the machine in bytes.
pub(super) fn machine_bytes() -> Option<u64> {
    total_bytes(&fs::read_to_string("/proc/meminfo").ok()?)
}

/// `procfs_core::Meminfo` would refuse the file of a sandbox such as gVisor, which lacks other lines.
fn total_bytes(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kilobytes: u64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kilobytes * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resident_memory_is_below_machine_memory() {
        let (resident, machine) = (resident_bytes().unwrap(), machine_bytes().unwrap());
        assert!(0 < resident && resident < machine, "{resident} of {machine}");
    }

    #[test]
    fn machine_memory_needs_only_its_own_line() {
        assert_eq!(
            total_bytes("MemTotal:   12 kB\nMemFree:   3 kB\n"),
            Some(12 * 1024)
        );
        assert_eq!(total_bytes(""), None);
    }
}
