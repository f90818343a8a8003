//! The `flotilla` command line: parses the arguments and runs the module of the command.

// These printing macros escape control characters, and replace those of `std`.
#[macro_use]
extern crate terminal;

mod arguments;
mod completions;
mod create_secret;
mod health;
mod man;
mod passwd;
mod prepare_upgrade;
mod recover;
mod smoke_test;

use std::io::{self, Write as _};
use std::process::ExitCode;

use admin::SharedBroker;
pub use admin::{BuildInfo, Manual};
use clap::{CommandFactory, FromArgMatches};
use flotilla_server::{Mistakes, print_error};
use terminal::EXIT_WRONG_CONFIGURATION;

use arguments::{Arguments, Command};

/// All commands and flags.
pub fn command() -> clap::Command {
    Arguments::command()
}

/// Exits if the command line is wrong.
fn parse_command_line(commit: &str) -> Command {
    let long_version: &str = flotilla_server::long_version(commit).leak();
    let matches = command().long_version(long_version).get_matches();
    let parsed = Arguments::from_arg_matches(&matches);
    let mut parsed = parsed.unwrap_or_else(|error| error.format(&mut command()).exit());
    if let (Command::Ctl(arguments), Some((_, matches))) = (&mut parsed.command, matches.subcommand()) {
        arguments.prefer_flags(matches);
    }
    parsed.command
}

/// Runs the command given on the command line.
///
/// Exit codes:
/// - 1: the command failed
/// - 2: wrong command line or configuration
/// - 3: `ctl`, `health` or `smoke-test` found a problem in the cluster, or `certs list` or
///   `check-config` in a certificate
/// - 4: the node, client, topic or other object does not exist
/// - 5: the API token is missing or not sufficient
/// - 101: a panic
pub fn main(build: BuildInfo) -> ExitCode {
    main_with(build, drop)
}

/// Like [`main`], for programs that add to a node. `flotilla start` calls `on_start` within its
/// runtime, before the node reports that it is ready.
pub fn main_with(build: BuildInfo, on_start: fn(SharedBroker)) -> ExitCode {
    let result = match parse_command_line(build.commit) {
        Command::Start(flags) => flotilla_server::start(&flags, build, on_start).map(|()| ExitCode::SUCCESS),
        Command::CheckConfig(arguments) => flotilla_server::check_config(&arguments),
        Command::Certs(arguments) => certs::run(&arguments),
        Command::Passwd(arguments) => passwd::run(&arguments).map(|()| ExitCode::SUCCESS),
        Command::Recover(arguments) => recover::run(&arguments),
        Command::Ctl(arguments) => ctl::run(&arguments),
        Command::Health(arguments) => health::run(&arguments),
        Command::SmokeTest(arguments) => smoke_test::run(&arguments),
        Command::PrepareUpgrade(arguments) => prepare_upgrade::run(&arguments).map(|()| ExitCode::SUCCESS),
        Command::CreateSecret(arguments) => create_secret::run(&arguments).map(|()| ExitCode::SUCCESS),
        Command::Completions { shell } => print_document(&completions::script(shell)),
        Command::Man => print_document(man::page(command()).as_bytes()),
        Command::Pub(arguments) => Ok(flotilla_client::publish(&arguments)),
        Command::Sub(arguments) => Ok(flotilla_client::subscribe(&arguments)),
        Command::Import(arguments) => import::run(&arguments, flotilla_server::check_configuration),
        Command::Bench(arguments) => flotilla_bench::run(arguments).map(|()| ExitCode::SUCCESS),
    };
    match result {
        Ok(code) => code,
        Err(error) if error.is::<Mistakes>() => {
            print_error(&error.to_string());
            ExitCode::from(EXIT_WRONG_CONFIGURATION)
        }
        Err(error) => {
            print_error(&format!("{error:#}"));
            let refused = error.downcast_ref::<ctl::Refused>();
            refused.map_or(ExitCode::FAILURE, ctl::Refused::exit_code)
        }
    }
}

/// Prints a text as it is. A reader that has left is no failure.
fn print_document(text: &[u8]) -> anyhow::Result<ExitCode> {
    match io::stdout().write_all(text) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(ExitCode::SUCCESS),
    }
}
