//! `cargo xtask`: tasks for checking, testing, fuzzing, measuring and trying out the project.

mod check;
mod fuzz;
mod loads;
mod measure;
mod release;
mod simulate;
mod step;
mod tools;
mod upgrade;

use std::process::ExitCode;

use anyhow::Result;
use clap::builder::PossibleValuesParser;
use clap::{CommandFactory, Parser};

/// The tasks that this program runs itself. The usual tests run with plain `cargo test`.
#[derive(Parser)]
#[command(bin_name = "cargo xtask", args_override_self = true, about = None)]
#[command(help_template = "{usage}\n{subcommands}{after-help}")]
#[command(after_help = format!("See also: {}", measure::TASKS.join(", ")))]
enum Task {
    /// Builds and runs the tests whose full names contain a NAME.
    Test {
        /// Runs them one by one, prints their output, and includes measurements.
        #[arg(long)]
        show: bool,
        /// Any part of a full name, such as `tests/access::tls`.
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// Checks format, dependencies, clippy and documentation.
    Lint,
    /// Applies the automatic fixes of clippy and rustfmt.
    Fix,
    /// Writes all generated files: code, lists, references, chart.
    Update,
    /// Runs the lints, and the tests that CI adds. Needs root.
    Ci,
    /// Runs all other tests, for hours. Needs root.
    Full {
        /// Runs only these parts.
        #[arg(value_name = "PART", value_parser = PossibleValuesParser::new(check::part_names()))]
        parts: Vec<String>,
    },
    /// Installs the tools of the tests.
    Tools(tools::Options),
    /// Runs every simulation with many seeds, and prints a table.
    Simulate(simulate::Options),
    /// Kills a broker under load, and checks all guarantees.
    Crash(loads::Crash),
    /// Upgrades three nodes of an older version under load.
    Upgrade(upgrade::Options),
    /// Runs the fuzz targets.
    Fuzz(fuzz::Options),
    /// Runs the tests with hostile clients one by one.
    Hostile(loads::Hostile),
    /// Checks the memory budget in rollouts and for a new node.
    Budget(loads::Budget),
    /// Restarts a broker, and reconnects all clients at once.
    Storm(loads::RestartStorm),
    /// Imports and exports a million users, and replaces a node.
    Users(loads::Program),
    /// Restores a million sessions into three nodes, and backs them up.
    Restore(loads::Program),
    /// Builds the last commit as an archive, a package and an image.
    Release(release::Options),
    /// Builds the working tree as a profile-guided binary.
    Pgo(release::PgoOptions),
}

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let done = if fuzz::is_compiling() {
        fuzz::compile(&args)
    } else {
        dispatch(&args)
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Passes the tasks of `measure` on with their options, and runs the others.
fn dispatch(args: &[String]) -> Result<()> {
    std::env::set_current_dir(step::root())?;
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match &args[..] {
        [] => Ok(Task::command().print_help()?),
        ["help", task] if measure::TASKS.contains(task) => measure::run(task, &["--help"]),
        [task, options @ ..] if measure::TASKS.contains(task) => measure::run(task, options),
        _ => run(Task::parse()),
    }
}

fn run(task: Task) -> Result<()> {
    match task {
        Task::Test { show, names } => check::test(&names, show),
        Task::Lint => check::lint(),
        Task::Fix => check::fix(),
        Task::Update => check::update(),
        Task::Ci => check::ci(),
        Task::Full { parts } => check::full(&parts),
        Task::Tools(options) => tools::run(&options),
        Task::Simulate(options) => simulate::run(&options),
        Task::Crash(options) => loads::crash(&options),
        Task::Upgrade(options) => upgrade::run(&options),
        Task::Fuzz(options) => fuzz::run(&options),
        Task::Hostile(options) => loads::hostile(&options),
        Task::Budget(options) => loads::budget(&options),
        Task::Storm(options) => loads::restart_storm(&options),
        Task::Users(program) => loads::users(&program),
        Task::Restore(program) => loads::restore(&program),
        Task::Release(options) => release::run(&options),
        Task::Pgo(options) => release::pgo(&options),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_overview_names_every_task_on_a_screen_of_80_by_24() {
        Task::command().debug_assert();
        let overview = Task::command().render_help().to_string();
        assert!(overview.lines().count() < 24, "{overview}");
        assert!(overview.lines().all(|line| line.len() <= 80), "{overview}");
        for task in measure::TASKS {
            assert!(overview.contains(task), "{task}");
        }
    }
}
