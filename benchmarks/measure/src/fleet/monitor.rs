//! Watches the processes and the machine: samples, progress lines, health checks, and the guard
//! that ends a run before memory or disk space runs out.

use std::fs;
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};

use super::Scene;
use super::results::{Sample, StepResult};
use crate::server::cpu_seconds;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
const PROGRESS_SECONDS: f64 = 5.0;
const FREE_MEMORY_MIN: u64 = 600 << 20;
const FREE_DISK_MIN: u64 = 2 << 30;
const HEALTH_INTERVAL: Duration = Duration::from_millis(500);
/// Failed health checks in a row after which a node gets no new devices, as with HAProxy.
const HEALTH_FAILURES_MAX: u32 = 3;

/// The resources of a process at the last sample.
#[derive(Clone, Default)]
pub(super) struct ProcessUsage {
    /// It is cleared before the process is reaped, so it never names another process.
    pid: Option<u32>,
    resident: u64,
    cpu_seconds: f64,
    /// The CPU time at the last progress line.
    shown_cpu_seconds: f64,
}

impl ProcessUsage {
    pub(super) fn of(pid: Option<u32>) -> Self {
        Self {
            pid,
            ..Self::default()
        }
    }

    pub(super) fn signal(&self, signal: Signal) {
        if let Some(pid) = self.pid.and_then(|pid| Pid::from_raw(pid.cast_signed())) {
            kill_process(pid, signal).ok();
        }
    }

    /// The wait status, if the process has ended. It is not reaped, so its CPU time stays readable.
    pub(super) fn wait_status(&self) -> Option<i32> {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.pid?)).ok()?;
        stat.split_once(") Z ")?
            .1
            .split_whitespace()
            .nth(48)?
            .parse()
            .ok()
    }

    fn update(&mut self) {
        let Some(pid) = self.pid else { return };
        self.resident = harness::resident(self.pid).unwrap_or(0);
        self.cpu_seconds = self.cpu_seconds.max(cpu_seconds(&[pid]).unwrap_or(0.0));
    }

    fn show(&mut self, seconds: f64) -> String {
        let percent = 100.0 * (self.cpu_seconds - self.shown_cpu_seconds) / seconds;
        self.shown_cpu_seconds = self.cpu_seconds;
        format!("{} MiB {percent:.0}%", self.resident >> 20)
    }
}

/// The measurements so far.
#[derive(Default)]
pub(super) struct Meter {
    pub(super) nodes: Vec<ProcessUsage>,
    pub(super) step: StepResult,
    pub(super) samples: Vec<Sample>,
}

impl Meter {
    pub(super) fn resident(&self) -> u64 {
        self.nodes.iter().map(|node| node.resident).sum()
    }

    /// Takes a sample, and adds the usage since the last one to the present step.
    pub(super) fn sample(&mut self, scene: &Scene) {
        for node in &mut self.nodes {
            let before = node.cpu_seconds;
            node.update();
            self.step.cpu_seconds += node.cpu_seconds - before;
        }
        let pings = scene
            .nodes
            .iter()
            .map(|node| node.slowest_ping_ms.swap(0, SeqCst));
        let sample = Sample {
            seconds: scene.begun.elapsed().as_secs_f64(),
            connected: scene
                .devices
                .lock()
                .backends
                .iter()
                .map(|node| node.connected)
                .sum(),
            resident_bytes: self.resident(),
            slowest_ping_ms: pings.max().unwrap_or(0),
        };
        self.step.seconds = sample.seconds - self.step.begun_seconds;
        self.step.peak_resident_bytes = self.step.peak_resident_bytes.max(sample.resident_bytes);
        self.step.slowest_ping_ms = self.step.slowest_ping_ms.max(sample.slowest_ping_ms);
        self.samples.push(sample);
    }

    fn progress_line(&mut self, scene: &Scene, generator: &mut ProcessUsage, since: f64) -> String {
        let seconds = scene.begun.elapsed().as_secs_f64() - since;
        let recent = self
            .samples
            .iter()
            .rev()
            .take_while(|sample| sample.seconds > since);
        let ping_ms = recent.map(|sample| sample.slowest_ping_ms).max().unwrap_or(0);
        let connected = self.samples.last().map_or(0, |sample| sample.connected);
        let (awaited, left) = *scene.awaited.lock();
        generator.update();
        let devices = scene.devices.lock();
        let mut parts = vec![
            format!("{} {:.0} s", self.step.name, self.step.seconds),
            format!(
                "{connected} connected, {} online, {left} {awaited}",
                devices.online
            ),
        ];
        for (usage, backend) in self.nodes.iter_mut().zip(&devices.backends) {
            let state = if backend.is_ready { "" } else { " unready" };
            parts.push(format!("{}: {}{state}", backend.connected, usage.show(seconds)));
        }
        parts.push(format!("generator {}", generator.show(seconds)));
        parts.push(format!("ping {ping_ms} ms"));
        parts.push(devices.incidents.summary());
        parts.join(" | ")
    }
}

/// Samples and prints the progress, until the guard ends the run.
pub(super) fn run(scene: &Scene, data: &Path) {
    let mut generator = ProcessUsage::of(Some(std::process::id()));
    let mut shown_at = 0.0;
    loop {
        sleep(SAMPLE_INTERVAL);
        let mut meter = scene.meter.lock();
        if let Err(error) = guard(scene, &meter, data) {
            scene.abort(format!("{error:#}"));
            for backend in &mut scene.devices.lock().backends {
                backend.is_stopped = true;
            }
            for (node, usage) in scene.nodes.iter().zip(&meter.nodes) {
                node.healthy_pid.store(0, SeqCst);
                usage.signal(Signal::KILL);
            }
            return;
        }
        meter.sample(scene);
        let now = scene.begun.elapsed().as_secs_f64();
        if now - shown_at >= PROGRESS_SECONDS {
            println!("{}", meter.progress_line(scene, &mut generator, shown_at));
            shown_at = now;
        }
    }
}

fn guard(scene: &Scene, meter: &Meter, data: &Path) -> Result<()> {
    let used_mib = meter.resident() >> 20;
    ensure!(
        available_memory()? > FREE_MEMORY_MIN,
        "the machine's memory is nearly full: the nodes have {used_mib} MiB"
    );
    let disk = rustix::fs::statvfs(data)?;
    ensure!(
        disk.f_bavail * disk.f_frsize > FREE_DISK_MIN,
        "the disk is nearly full"
    );
    for (number, usage) in meter.nodes.iter().enumerate() {
        let is_expected = usage.wait_status().is_none() || scene.nodes[number].is_stopped();
        ensure!(
            is_expected,
            "node-{} has ended by itself: see its log",
            number + 1
        );
    }
    Ok(())
}

/// Runs the load balancer's health check of a node.
pub(super) fn check_health(scene: &Scene, node: usize) {
    let mut failures = HEALTH_FAILURES_MAX;
    loop {
        failures = if scene.nodes[node].is_ready() {
            0
        } else {
            failures + 1
        };
        scene.devices.lock().backends[node].is_ready = failures < HEALTH_FAILURES_MAX;
        sleep(HEALTH_INTERVAL);
    }
}

pub(super) fn available_memory() -> Result<u64> {
    let text = fs::read_to_string("/proc/meminfo")?;
    let rest = text.lines().find_map(|line| line.strip_prefix("MemAvailable:"));
    let kibibytes = rest.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok());
    Ok(kibibytes.context("reading the available memory")? << 10)
}
