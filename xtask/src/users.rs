//! `cargo xtask users`: measures three nodes with a million stored users.

use anyhow::Result;

use crate::step::{self, cargo};
use crate::{flags, measure, verify};

pub(crate) fn run(args: &[String]) -> Result<()> {
    let program = measure::flotilla(flags::value(args, &["--flotilla"], "--flotilla")?)?;
    verify::build()?;
    let mut test = cargo();
    test.args([
        "test",
        "--workspace",
        "--locked",
        "--test",
        "cluster-stories",
        "many_users::",
    ]);
    test.args(["--", "--ignored", "--nocapture"]);
    step::run("a million users", test.env("FLOTILLA_PROGRAM", program))
}
