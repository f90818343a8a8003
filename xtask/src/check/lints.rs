//! The checks of the source code: format, dependencies, clippy, documentation and the dashboard's
//! scripts.

use std::process::Command;

use anyhow::Result;

use super::job::Job;
use super::plan::{KAFKA, Load};
use crate::step::{self, cargo};
use crate::tools;

/// The C libraries of the feature `kafka`. Clippy links nothing, so it need not build them.
const KAFKA_LIBRARIES: [&str; 4] = ["curl", "rdkafka", "z", "zstd"];

/// The lints that are tools of the catalog, with their arguments.
const TOOL_LINTS: [(&str, &str); 3] = [
    // The database of advisories comes from the network: `cargo deny check advisories`.
    ("cargo-deny", "--locked check bans licenses sources"),
    (
        "eslint",
        "--config crates/operator/admin/eslint.config.cjs --max-warnings 0 \
         crates/operator/admin/src/dashboard docs/guides/customer-app",
    ),
    ("tsc", "--project crates/operator/admin"),
];

/// One job for each lint that can run, and a line for each that lacks a tool.
pub(crate) fn jobs() -> Result<(Vec<Job>, Vec<String>)> {
    let mut skipped = Vec::new();
    let mut clippy = cargo_job("clippy", "clippy --workspace --all-targets --locked");
    if tools::find("libssl").and(tools::find("pkg-config")).is_some() {
        clippy.command.args(["--features", &KAFKA.join(",")]);
        let host = step::host()?;
        for library in KAFKA_LIBRARIES {
            clippy
                .command
                .arg(format!("--config=target.{host}.{library}.rustc-link-lib=[]"));
        }
    } else {
        skipped.push(lacking("clippy for Kafka", "libssl pkg-config"));
    }
    add_fuzz_targets(&mut clippy.command).args(["-D", "warnings"]);
    let mut docs = cargo_job("rustdoc", "doc --workspace --no-deps --locked");
    docs.command.env("RUSTDOCFLAGS", "-D warnings");
    let mut jobs = vec![cargo_job("rustfmt", "fmt --all --check"), clippy, docs];
    for (tool, arguments) in TOOL_LINTS {
        match tools::find(tool) {
            Some(program) => jobs.push(job(tool, program, arguments)),
            None => skipped.push(lacking(tool, tool)),
        }
    }
    Ok((jobs, skipped))
}

/// Lets clippy see the fuzz targets, which no other check of CI compiles. Further arguments go to the
/// compiler.
fn add_fuzz_targets(clippy: &mut Command) -> &mut Command {
    // Any path keeps libFuzzer itself from being built.
    clippy.env("CUSTOM_LIBFUZZER_PATH", "unused/libfuzzer.a");
    clippy.args(["--features", "fuzz/libfuzzer", "--", "--cfg=fuzzing"])
}

fn lacking(lint: &str, tools: &str) -> String {
    format!("{lint}: needs `cargo xtask tools {tools}`")
}

/// `cargo xtask fix`. Clippy runs first, because its fixes need formatting.
pub(crate) fn fix() -> Result<()> {
    let clippy = "clippy --workspace --all-targets --fix --allow-dirty --allow-staged";
    step::run("clippy --fix", add_fuzz_targets(cargo().args(clippy.split(' '))))?;
    step::run("format", cargo().args(["fmt", "--all"]))
}

fn cargo_job(name: &str, arguments: &str) -> Job {
    job(name, cargo().get_program(), arguments)
}

fn job(name: &str, program: impl AsRef<std::ffi::OsStr>, arguments: &str) -> Job {
    let mut command = Load::Background.command("timeout");
    command.args(["--foreground", "--verbose", "45m"]).arg(program);
    test_tools::cargo::hide_own_package(&mut command);
    command.args(arguments.split(' '));
    Job {
        name: name.to_owned(),
        tests: 0,
        load: Load::Background,
        command,
    }
}
