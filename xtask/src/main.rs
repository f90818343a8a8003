//! `cargo xtask`: tasks for checking, testing, fuzzing, measuring and trying out the project.

mod check;
mod flags;
mod fuzz;
mod help;
mod loads;
mod measure;
mod release;
mod simulate;
mod step;
mod tools;
mod upgrade;

use std::process::ExitCode;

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

fn dispatch(args: &[String]) -> anyhow::Result<()> {
    let (command, rest) = match args.split_first() {
        Some((command, rest)) => (command.as_str(), rest),
        None => ("help", &[][..]),
    };
    std::env::set_current_dir(step::root())?;
    if rest
        .iter()
        .any(|argument| argument == "--help" || argument == "-h")
    {
        return help::of_command(command);
    }
    match command {
        "test" => check::test(rest),
        "lint" => check::lint(),
        "fix" => check::fix(),
        "update" => check::update(),
        "ci" => check::ci(),
        "full" => check::full(rest),
        "tools" => tools::run(rest),
        "crash" => loads::crash(rest),
        "hostile" => loads::hostile(rest),
        "budget" => loads::budget(rest),
        "storm" => match rest {
            [first, flags @ ..] if first == "--restart" => loads::restart_storm(flags),
            _ => measure::run(command, rest),
        },
        "simulate" => simulate::run(rest),
        "upgrade" => upgrade::run(rest),
        "fuzz" => fuzz::run(rest),
        task if measure::TASKS.contains(&task) => measure::run(task, rest),
        "integrations" => loads::integrations(rest),
        "users" => loads::users(rest),
        "restore" => loads::restore(rest),
        "pgo" => release::pgo(rest),
        "release" => release::run(rest),
        "help" | "-h" | "--help" => help::run(rest),
        unknown => Err(help::unknown(unknown)),
    }
}
