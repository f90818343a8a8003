//! Metrics of the process, read from `/proc` for each request. Unavailable values are left out.

use std::time::Duration;

use tokio::runtime::RuntimeMetrics;

use crate::BuildInfo;
use crate::exposition::{head, labels, sample, series};

/// Appends `flotilla_build_info`.
pub(crate) fn write_build_info(text: &mut String, build: &BuildInfo) {
    let name = "flotilla_build_info";
    head(text, name, "Always 1. The labels contain the version.");
    let pairs = [
        ("version", build.version),
        ("commit", build.commit),
        ("rustc", build.rustc),
    ];
    series(text, name, &labels(&pairs), 1);
}

/// Appends the values from `/proc`, and the uptime.
pub(crate) fn write_metrics(text: &mut String, uptime: Duration) {
    let process = metrics_process::collector::collect();
    let name = "flotilla_uptime_seconds";
    let help = "Seconds since the start of the process.";
    sample(text, name, help, Some(uptime.as_secs_f64()));
    let name = "process_cpu_seconds_total";
    let help = "User and system CPU time in seconds.";
    sample(text, name, help, process.cpu_seconds_total);
    let name = "process_resident_memory_bytes";
    let help = "Resident memory in bytes.";
    sample(text, name, help, process.resident_memory_bytes);
    let name = "process_virtual_memory_bytes";
    let help = "Virtual memory in bytes.";
    sample(text, name, help, process.virtual_memory_bytes);
    let name = "process_start_time_seconds";
    let help = "Start time of the process in seconds since 1970.";
    sample(text, name, help, process.start_time_seconds);
    sample(text, "process_threads", "Number of threads.", process.threads);
    let help = "Number of open file descriptors.";
    sample(text, "process_open_fds", help, process.open_fds);
    // 0 stands for no limit.
    let limit = process.max_fds.filter(|limit| *limit > 0);
    let help = "Maximum number of open file descriptors.";
    sample(text, "process_max_fds", help, limit);
}

/// Appends the load of the Tokio runtime. The busy time grows by at most one second per second and
/// worker thread.
pub(crate) fn write_runtime(text: &mut String, runtime: &RuntimeMetrics) {
    let workers = runtime.num_workers();
    let busy: Duration = (0..workers)
        .map(|worker| runtime.worker_total_busy_duration(worker))
        .sum();
    let help = "Worker threads of the Tokio runtime.";
    sample(text, "flotilla_tokio_workers", help, Some(workers));
    let name = "flotilla_tokio_busy_seconds_total";
    let help = "Total busy time of the worker threads of the Tokio runtime.";
    sample(text, name, help, Some(busy.as_secs_f64()));
    let name = "flotilla_tokio_tasks";
    let help = "Running tasks of the Tokio runtime.";
    sample(text, name, help, Some(runtime.num_alive_tasks()));
    let name = "flotilla_tokio_queued_tasks";
    let help = "Tasks waiting for a worker thread of the Tokio runtime.";
    sample(text, name, help, Some(runtime.global_queue_depth()));
}
