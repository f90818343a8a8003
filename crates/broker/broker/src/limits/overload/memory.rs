//! Resident memory of this process, and memory of the machine.

use std::fs;

/// Resident memory of this process in bytes; `None` if the system does not report it.
pub(crate) fn resident_bytes() -> Option<u64> {
    kilobytes(&fs::read_to_string("/proc/self/status").ok()?, "VmRSS:")
}

/// Memory of the machine in bytes.
pub(super) fn machine_bytes() -> Option<u64> {
    kilobytes(&fs::read_to_string("/proc/meminfo").ok()?, "MemTotal:")
}

/// Value of a line in a kernel file that counts in kB, in bytes.
fn kilobytes(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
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
    fn kilobytes_are_converted_to_bytes() {
        assert_eq!(
            kilobytes("Name:\tx\nVmRSS:\t    12 kB\n", "VmRSS:"),
            Some(12 * 1024)
        );
        assert_eq!(kilobytes("", "VmRSS:"), None);
    }
}
