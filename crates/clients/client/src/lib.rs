//! `flotilla pub` and `flotilla sub`: MQTT clients for the terminal. They work with any broker.
//!
//! `settings` checks the command line. `job` connects and reconnects, and runs a job on each
//! connection: the `publisher` or the `subscriber`. The job holds the state of the QoS flows, so
//! that it outlives a connection.

mod address;
mod arguments;
mod console;
mod diagnosis;
mod failure;
mod format;
mod input;
mod job;
mod json;
mod link;
mod marker;
pub mod net;
mod outbox;
mod output;
mod properties;
mod publisher;
mod refusal;
mod settings;
mod stop;
mod subscriber;
mod subscriptions;

use std::process::ExitCode;

pub use arguments::{PubArguments, SubArguments};

use failure::Failure;
use job::Job;
use settings::Settings;

/// Runs `flotilla pub`. Errors go to standard error.
pub fn publish(arguments: &PubArguments) -> ExitCode {
    run(publisher::prepare(arguments))
}

/// Runs `flotilla sub`. Errors go to standard error.
pub fn subscribe(arguments: &SubArguments) -> ExitCode {
    run(subscriber::prepare(arguments))
}

fn run(prepared: anyhow::Result<(Settings, impl Job)>) -> ExitCode {
    let (console, result) = match prepared {
        Ok((settings, job)) => (settings.console, job::run(settings, job)),
        Err(error) => (
            console::Console::default(),
            Err(Failure::Usage(format!("{error:#}"))),
        ),
    };
    let Err(failure) = result else {
        return ExitCode::SUCCESS;
    };
    console.warn(&failure);
    ExitCode::from(failure.exit_code())
}
