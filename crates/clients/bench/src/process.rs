//! CPU time and resident memory of a process on this machine.

use std::time::Duration;

use anyhow::Context;
use procfs_core::FromRead;
use procfs_core::process::{Io, StatM, Status};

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

/// Resource use of both sides of a run at one time.
#[derive(Clone, Copy)]
pub(crate) struct RunSample {
    pub(crate) broker: Option<ProcessSample>,
    pub(crate) generator: ProcessSample,
}

/// Reads the resource use of a process.
pub(crate) fn sample(pid: u32) -> anyhow::Result<ProcessSample> {
    let cpu = cpu_time(pid).with_context(|| format!("cannot read the CPU time of process {pid}"))?;
    let pages = StatM::from_file(format!("/proc/{pid}/statm"))
        .with_context(|| format!("cannot read the memory of process {pid}"))?;
    let status = Status::from_file(format!("/proc/{pid}/status")).ok();
    let io = Io::from_file(format!("/proc/{pid}/io")).ok();
    Ok(ProcessSample {
        cpu_seconds: cpu.as_secs_f64(),
        resident_bytes: pages.resident * rustix::param::page_size() as u64,
        resident_bytes_peak: status.and_then(|status| status.vmhwm).unwrap_or(0) * 1024,
        written_bytes: io.map(|io| io.write_bytes),
    })
}

/// The process's CPU clock. `/proc` counts in steps of 10 ms, which is too coarse for short phases.
#[cfg(target_os = "linux")]
fn cpu_time(pid: u32) -> anyhow::Result<Duration> {
    let pid = nix::unistd::Pid::from_raw(pid.try_into()?);
    Ok(nix::time::ClockId::pid_cpu_clock_id(pid)?.now()?.into())
}

#[cfg(not(target_os = "linux"))]
fn cpu_time(_: u32) -> anyhow::Result<Duration> {
    anyhow::bail!("`flotilla bench` measures processes only on Linux: run it there")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_process_is_named() {
        let error = sample(5_000_000).unwrap_err();
        assert!(error.to_string().contains("process 5000000"), "{error}");
    }

    #[test]
    fn this_process_has_cpu_time_and_resident_memory() {
        let own = sample(std::process::id()).unwrap();
        assert!(own.cpu_seconds > 0.0 && own.resident_bytes > 0, "{own:?}");
        assert!(own.resident_bytes_peak > own.resident_bytes / 2, "{own:?}");
    }
}
