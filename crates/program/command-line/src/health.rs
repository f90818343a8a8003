//! `flotilla health`: health check for containers whose image has neither a shell nor `curl`.

use std::process::ExitCode;

use crate::arguments::HealthArguments;
use ctl::http;
use terminal::EXIT_PROBLEM_FOUND;

pub(crate) fn run(arguments: &HealthArguments) -> anyhow::Result<ExitCode> {
    let path = match (arguments.live, arguments.started) {
        (true, _) => "/livez",
        (false, true) => "/startupz",
        (false, false) => "/readyz",
    };
    let answer = http::ask(&http::Request::get(
        &ctl::Endpoint::new(&arguments.admin, &arguments.tls)?,
        path,
    ))?;
    print!("{}", answer.body);
    match answer.status {
        200 => Ok(ExitCode::SUCCESS),
        _ => Ok(ExitCode::from(EXIT_PROBLEM_FOUND)),
    }
}
