//! `cargo xtask integrations`: measures each kind of target, with a release build as the broker.

use anyhow::Result;

use crate::step::{self, cargo};
use crate::{flags, measure, tools, verify};

/// Prints the table of `docs/benchmarks.md`.
pub(crate) fn run(args: &[String]) -> Result<()> {
    tools::install()?;
    verify::build()?;
    let given = flags::value(args, &["--flotilla"], "--flotilla")?;
    let built = step::target_dir().join("release/flotilla");
    if given.is_none() {
        step::run(
            "release build",
            cargo().args(["build", "--release", "-p", "flotilla", "--features", "kafka"]),
        )?;
    }
    let mut command = cargo();
    command.args([
        "test",
        "--workspace",
        "--locked",
        "--test",
        "integration-stories",
        "--",
    ]);
    command.args(["--ignored", "--nocapture", "what_each_target_carries"]);
    command.env("FLOTILLA_MEASURED", measure::flotilla(given.or(built.to_str()))?);
    step::run("integrations", &mut command)
}
