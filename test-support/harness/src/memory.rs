//! The memory of a process, as the kernel reports it.

use anyhow::{Context, Result};

/// Resident memory of a process in bytes.
///
/// # Errors
/// The process is not running.
pub fn resident(pid: Option<u32>) -> Result<u64> {
    status_bytes(pid, "VmRSS:")
}

/// Highest resident memory since a process started, in bytes.
///
/// # Errors
/// The process is not running.
pub fn resident_peak(pid: Option<u32>) -> Result<u64> {
    status_bytes(pid, "VmHWM:")
}

fn status_bytes(pid: Option<u32>, name: &'static str) -> Result<u64> {
    let pid = pid.context("the process is not running")?;
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    let kilobytes = line.and_then(|line| line.split_whitespace().next());
    Ok(kilobytes.context(name)?.parse::<u64>()? * 1024)
}
