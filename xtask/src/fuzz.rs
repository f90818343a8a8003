//! `cargo xtask fuzz`: builds the targets of `fuzz/` with coverage instrumentation, and runs them
//! for a limited time.
//!
//! The instrumentation is an LLVM pass that stable compilers have too, so neither nightly nor
//! cargo-fuzz is needed. This program runs as a compiler wrapper and instruments only the
//! workspace's own crates. Dependencies are shared with all other builds, because compiling them
//! again would take minutes.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use crate::step::{self, cargo};

/// Fuzz targets. Each is a file in `fuzz/targets` with seeds in `fuzz/seeds`.
const TARGETS: [&str; 10] = [
    "codec",
    "split",
    "filters",
    "session",
    "configuration",
    "proxy_protocol",
    "websocket",
    "peers",
    "access",
    "mosquitto_db",
];

/// The flags of cargo-fuzz without the address sanitizer, which would find nothing: the workspace
/// has no unsafe code.
const INSTRUMENTATION: [&str; 6] = [
    "--cfg=fuzzing",
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=4",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
    "-Cllvm-args=-sanitizer-coverage-trace-compares",
];

/// Instrumented crates besides the targets: those that decode data or process decoded data.
const INSTRUMENTED: [&str; 9] = [
    "mqtt_topic",
    "mqtt_codec",
    "mqtt_session",
    "access",
    "cluster_proto",
    "cluster_state",
    "broker",
    "import",
    "flotilla_server",
];

/// Longest run for which an optimized build does not pay off.
const SHORT_SECONDS: u64 = 60;

/// Environment variable that is set when cargo runs this program as a compiler wrapper.
const COMPILING: &str = "FLOTILLA_FUZZ_COMPILING";

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The CPU time of all targets together.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Runs only this target.
    #[arg(long, value_parser = TARGETS)]
    target: Option<String>,
}

/// Fuzzes all targets, or the named one.
pub(crate) fn run(options: &Options) -> Result<()> {
    let Some(name) = &options.target else {
        return all(options.seconds);
    };
    build(options.seconds)?;
    target(name, options.seconds.max(1))
}

/// Fuzzes every target for an equal part of the time. A target uses one core, so two run at once.
pub(crate) fn all(seconds: u64) -> Result<()> {
    build(seconds)?;
    let share = (seconds / TARGETS.len() as u64).max(1);
    let run = |names: &[&str]| names.iter().try_for_each(|name| target(name, share));
    let (some, others) = TARGETS.split_at(TARGETS.len() / 2);
    step::beside(|| run(some), || run(others))
}

/// Whether cargo runs this program as a compiler wrapper.
pub(crate) fn is_compiling() -> bool {
    std::env::var_os(COMPILING).is_some()
}

/// Runs the compiler, which is the first argument, and adds the instrumentation for the chosen
/// crates.
pub(crate) fn compile(args: &[String]) -> Result<()> {
    let (compiler, rest) = args.split_first().context("no compiler")?;
    let names = rest.iter().skip_while(|arg| *arg != "--crate-name");
    let is_part = |name: &String| INSTRUMENTED.contains(&name.as_str()) || name.starts_with("fuzz_");
    let mut command = Command::new(compiler);
    command.args(rest);
    if names.skip(1).take(1).any(is_part) {
        command.args(INSTRUMENTATION);
    }
    match command.status().context("the compiler does not start")?.code() {
        Some(0) => Ok(()),
        code => std::process::exit(code.unwrap_or(1)),
    }
}

fn work_dir() -> PathBuf {
    step::target_dir().join("fuzz")
}

/// Builds the targets. A short run is mostly build time, so it is not optimized, although that slows
/// the targets down.
fn build(seconds: u64) -> Result<()> {
    let mut command = cargo();
    command.args(["build", "--workspace", "--locked", "--features", "fuzz/libfuzzer"]);
    for name in TARGETS {
        command.args(["--example", &format!("fuzz_{name}")]);
    }
    if seconds > SHORT_SECONDS {
        command
            .arg("--config")
            .arg(step::root().join(".cargo/optimized.toml"));
    }
    // Named by its path, because a build of the workspace may have replaced this program's file
    // since it started.
    command
        .env("RUSTC_WORKSPACE_WRAPPER", step::target_dir().join("debug/xtask"))
        .env(COMPILING, "1");
    step::run("fuzz build", &mut command)
}

/// Runs a target. New inputs go to `target/`, and the seeds are only read. An input that fails is
/// stored, and the error says how to repeat it.
fn target(name: &str, seconds: u64) -> Result<()> {
    let program = step::target_dir()
        .join("debug/examples")
        .join(format!("fuzz_{name}"));
    let corpus = work_dir().join("corpus").join(name);
    let findings = work_dir().join("findings");
    std::fs::create_dir_all(&corpus)?;
    std::fs::create_dir_all(&findings)?;
    let mut command = Command::new(&program);
    command.arg(format!("-max_total_time={seconds}"));
    command.args([
        "-timeout=5",
        "-rss_limit_mb=1024",
        "-max_len=4096",
        "-print_final_stats=1",
        "-verbosity=0",
    ]);
    command.arg(format!("-artifact_prefix={}/{name}-", findings.display()));
    command
        .arg(&corpus)
        .arg(step::root().join("fuzz/seeds").join(name));
    step::run(&format!("fuzz {name}"), &mut command).with_context(|| {
        format!(
            "the failing input is in {}; repeat with: {} FILE",
            findings.display(),
            program.display()
        )
    })
}
