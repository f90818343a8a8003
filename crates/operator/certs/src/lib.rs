//! `flotilla certs`: creates, lists, renews and revokes the certificates in one directory.
//!
//! There are two authorities. One signs the server and its clients, the other only nodes, so that
//! the certificate of a device never gives access to the cluster.

// These printing macros escape control characters, and replace those of `std`.
#[macro_use]
extern crate terminal;

mod arguments;
mod authority;
mod create;
mod directory;
mod entry;
mod list;
mod renew;
mod revoke;
mod shared;
#[doc(hidden)]
pub mod test_files;

use std::io::{self, Write};
use std::process::ExitCode;

use time::OffsetDateTime;

pub use arguments::CertsArguments;
use arguments::CertsCommand;
pub use directory::Directory;
pub use entry::Entry;
pub use shared::SharedCertificate;

const DAY_S: i64 = 86_400;

/// Runs the command.
pub fn run(arguments: &CertsArguments) -> anyhow::Result<ExitCode> {
    run_at(arguments, OffsetDateTime::now_utc())
}

fn run_at(arguments: &CertsArguments, now: OffsetDateTime) -> anyhow::Result<ExitCode> {
    let directory = Directory::new(&arguments.dir);
    match &arguments.command {
        CertsCommand::Create(arguments) => create::run(&directory, arguments, now)?,
        CertsCommand::List { output } => return list::run(&directory, *output, now),
        CertsCommand::Renew(arguments) => renew::run(&directory, arguments, now)?,
        CertsCommand::Revoke { clients } => revoke::run(&directory, clients, now)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints a line. A closed pipe must not interrupt the work on the files.
fn print(line: &str) {
    let _ = writeln!(io::stdout(), "{}", terminal::plain_lines(line));
}

/// Prints what was done with a certificate, and its content as read back from the file.
fn report(action: &str, directory: &Directory, entry: &Entry) -> anyhow::Result<()> {
    let fields = directory.read(entry)?;
    print(&format!(
        "{action:8} {}: {}, until {}",
        directory.certificate(entry).display(),
        entry.purpose(&fields),
        date(fields.not_after_s)
    ));
    Ok(())
}

/// Formats seconds since 1970 as a date in UTC.
fn date(seconds: i64) -> String {
    OffsetDateTime::from_unix_timestamp(seconds).map_or("-".to_owned(), |time| time.date().to_string())
}

#[cfg(test)]
mod tests;
