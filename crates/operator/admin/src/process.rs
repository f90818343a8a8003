//! Metrics of the process, read from `/proc` for each request. Unavailable values are left out.

use std::fmt::{Display, Write};
use std::time::Duration;

use tokio::runtime::RuntimeMetrics;

use crate::BuildInfo;

/// Appends `flotilla_build_info`.
pub(crate) fn write_build_info(text: &mut String, build: &BuildInfo) {
    head(
        text,
        "flotilla_build_info",
        "gauge",
        "Always 1. The labels contain the version.",
    );
    let BuildInfo {
        version,
        commit,
        rustc,
        ..
    } = build;
    // Writing to a String cannot fail.
    let _ = writeln!(
        text,
        "flotilla_build_info{{version=\"{version}\",commit=\"{commit}\",rustc=\"{rustc}\"}} 1"
    );
}

/// Appends the values from `/proc`, and the uptime.
pub(crate) fn write_metrics(text: &mut String, uptime: Duration) {
    let process = metrics_process::collector::collect();
    let name = "flotilla_uptime_seconds";
    let help = "Seconds since the start of the process.";
    sample(text, name, "gauge", help, Some(uptime.as_secs_f64()));
    let name = "process_cpu_seconds_total";
    let help = "User and system CPU time in seconds.";
    sample(text, name, "counter", help, process.cpu_seconds_total);
    let mut gauge = |name, help, value| sample(text, name, "gauge", help, value);
    gauge(
        "process_resident_memory_bytes",
        "Resident memory in bytes.",
        process.resident_memory_bytes,
    );
    gauge(
        "process_virtual_memory_bytes",
        "Virtual memory in bytes.",
        process.virtual_memory_bytes,
    );
    gauge(
        "process_start_time_seconds",
        "Start time of the process in seconds since 1970.",
        process.start_time_seconds,
    );
    gauge("process_threads", "Number of threads.", process.threads);
    gauge(
        "process_open_fds",
        "Number of open file descriptors.",
        process.open_fds,
    );
    // 0 stands for no limit.
    let limit = process.max_fds.filter(|limit| *limit > 0);
    gauge(
        "process_max_fds",
        "Maximum number of open file descriptors.",
        limit,
    );
}

/// Appends the load of the Tokio runtime. The busy time grows by at most one second per second and
/// worker thread.
pub(crate) fn write_runtime(text: &mut String, runtime: &RuntimeMetrics) {
    let workers = runtime.num_workers();
    let busy: Duration = (0..workers)
        .map(|worker| runtime.worker_total_busy_duration(worker))
        .sum();
    let samples = [
        (
            "flotilla_tokio_workers",
            "gauge",
            "Worker threads of the Tokio runtime.",
            workers as f64,
        ),
        (
            "flotilla_tokio_busy_seconds_total",
            "counter",
            "Total busy time of the worker threads of the Tokio runtime.",
            busy.as_secs_f64(),
        ),
        (
            "flotilla_tokio_tasks",
            "gauge",
            "Running tasks of the Tokio runtime.",
            runtime.num_alive_tasks() as f64,
        ),
        (
            "flotilla_tokio_queued_tasks",
            "gauge",
            "Tasks waiting for a worker thread of the Tokio runtime.",
            runtime.global_queue_depth() as f64,
        ),
    ];
    for (name, kind, help, value) in samples {
        sample(text, name, kind, help, Some(value));
    }
}

/// Appends the description and the type of a metric.
pub(crate) fn head(text: &mut String, name: &str, kind: &str, help: &str) {
    let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");
}

/// Appends a metric without labels, if it has a value.
pub(crate) fn sample(text: &mut String, name: &str, kind: &str, help: &str, value: Option<impl Display>) {
    if let Some(value) = value {
        head(text, name, kind, help);
        let _ = writeln!(text, "{name} {value}");
    }
}
