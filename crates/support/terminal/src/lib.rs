//! Input and output that the commands share: tables, output formats, exit codes and passwords.

mod password;
mod print;
mod table;

use std::process::ExitCode;

pub use password::read_password;
pub use print::plain_lines;
pub use table::{Cell, cell, facts, plain, span, table};

/// Exit code for a wrong command line or configuration, the same as clap uses.
pub const EXIT_WRONG_CONFIGURATION: u8 = 2;
/// Exit code if the command worked but found a problem, such as a critical alarm or a member that
/// is down.
pub const EXIT_PROBLEM_FOUND: u8 = 3;
/// Exit code if the node, client, topic or other object does not exist.
pub const EXIT_NOT_FOUND: u8 = 4;
/// Exit code if the API token is missing or not sufficient.
pub const EXIT_NOT_PERMITTED: u8 = 5;

/// Output format of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Output {
    /// Text and tables.
    Table,
    /// JSON, for scripts.
    Json,
}

/// The exit code of a command that worked, and may have found a problem.
pub fn exit_code(is_ok: bool) -> ExitCode {
    if is_ok {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(EXIT_PROBLEM_FOUND)
    }
}
