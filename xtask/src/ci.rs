//! `cargo xtask ci`: the checks of `verify` and `test`, in the order that takes the least time on a
//! new machine.

use anyhow::{Result, ensure};

use crate::{step, test, tools, verify};

/// Runs all checks and tests. It fails if a test was ignored because it lacks a tool or a right.
pub(crate) fn run() -> Result<()> {
    // Both sides may call apt-get, which does not run twice at a time.
    tools::kafka_build()?;
    // Downloads wait while the lints compute. Tests that need a tool are then compiled only once.
    step::beside(tools::install_all, verify::check_sources)?;
    test::run()?;
    let missing = test_tools::missing(&tools::dir());
    ensure!(
        missing.is_empty(),
        "tests that need {} did not run: run as root, on a machine with IPv6 on its loopback interface",
        missing.join(", ")
    );
    Ok(())
}
