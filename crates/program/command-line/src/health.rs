//! `flotilla health`: health check for containers whose image has neither a shell nor `curl`.

use std::process::ExitCode;

use crate::arguments::HealthArguments;
use ctl::http;
use terminal::exit_code;

pub(crate) fn run(arguments: &HealthArguments) -> anyhow::Result<ExitCode> {
    let path = match (arguments.live, arguments.started) {
        (true, _) => "/livez",
        (false, true) => "/startupz",
        (false, false) => "/readyz",
    };
    let endpoint = ctl::Endpoint::new(&arguments.admin, &arguments.tls)?;
    let answer = http::ask(&http::Request::get(&endpoint, path))?;
    print!("{}", answer.body);
    Ok(exit_code(answer.status == 200))
}
