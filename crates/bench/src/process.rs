//! CPU time and resident memory of a process on this machine, from `/proc`.

use std::fs;

use anyhow::Context;

/// Clock ticks per second in `/proc/PID/stat`; Linux always reports 100 to user space.
const TICKS_PER_SECOND: f64 = 100.0;

/// Resource use of a process at one time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ProcessSample {
    /// Total user and system time of all threads.
    pub(crate) cpu_seconds: f64,
    /// Resident memory.
    pub(crate) resident_bytes: u64,
    /// Highest resident memory since the start.
    pub(crate) resident_bytes_peak: u64,
    /// Bytes written to disks. `None`: the process belongs to another user.
    pub(crate) written_bytes: Option<u64>,
}

/// Reads the resource use of a process.
pub(crate) fn sample(pid: u32) -> anyhow::Result<ProcessSample> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))
        .with_context(|| format!("cannot read the CPU time of process {pid}"))?;
    let status = fs::read_to_string(format!("/proc/{pid}/status"))
        .with_context(|| format!("cannot read the memory of process {pid}"))?;
    let cpu_seconds = cpu_seconds(&stat).with_context(|| format!("cannot parse /proc/{pid}/stat"))?;
    Ok(ProcessSample {
        cpu_seconds,
        resident_bytes: number(&status, "VmRSS:").unwrap_or(0) * 1024,
        resident_bytes_peak: number(&status, "VmHWM:").unwrap_or(0) * 1024,
        written_bytes: fs::read_to_string(format!("/proc/{pid}/io"))
            .ok()
            .and_then(|io| number(&io, "write_bytes:")),
    })
}

fn cpu_seconds(stat: &str) -> Option<f64> {
    // The process name is in brackets and may itself contain brackets and spaces. `utime` and
    // `stime` are the 12th and 13th fields after it.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
    let (user, system): (f64, f64) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
    Some((user + system) / TICKS_PER_SECOND)
}

/// The number in the line with this name.
fn number(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_parsed_after_any_process_name() {
        let stat = "42 (a) b (c) S 1 42 42 0 -1 4194560 100 0 0 0 250 50 0 0 20 0 4 0 100 1 1";
        assert_eq!(cpu_seconds(stat), Some(3.0));
    }

    #[test]
    fn this_process_has_resident_memory() {
        assert!(sample(std::process::id()).unwrap().resident_bytes > 0);
    }
}
