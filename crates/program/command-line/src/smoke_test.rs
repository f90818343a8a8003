//! `flotilla smoke-test`: tests an installation from outside, for example in `helm test`. Each step
//! prints its result. A failed step does not prevent the next ones.

use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use flotilla_bench::{Refused, SmokeTest};

use crate::arguments::SmokeTestArguments;
use ctl::{CtlArguments, http};
use terminal::EXIT_PROBLEM_FOUND;

/// One step of the test. Returns the line to print.
type Step = fn(&SmokeTestArguments) -> anyhow::Result<String>;

pub(crate) fn run(arguments: &SmokeTestArguments) -> anyhow::Result<ExitCode> {
    let steps: [(&str, Step); 4] = [
        ("ready", ready),
        ("shards", shards),
        ("members", members),
        ("messages", messages),
    ];
    let mut code = ExitCode::SUCCESS;
    for (name, step) in steps {
        match step(arguments) {
            Ok(answer) => println!("{name}: {answer}"),
            Err(error) => {
                println!("{name}: FAILED: {error:#}");
                code = ExitCode::from(EXIT_PROBLEM_FOUND);
            }
        }
    }
    Ok(code)
}

fn ready(SmokeTestArguments { admin, tls, .. }: &SmokeTestArguments) -> anyhow::Result<String> {
    let endpoint = ctl::Endpoint::new(admin, tls)?;
    let answer = http::ask(&http::Request::get(&endpoint, "/readyz"))?;
    let result = format!(
        "{endpoint}/readyz returned {}: {}",
        answer.status,
        answer.body.trim()
    );
    anyhow::ensure!(answer.status == 200, result);
    Ok(result)
}

/// Checks the shards' majorities in the metrics, which need no API token.
fn shards(SmokeTestArguments { admin, tls, .. }: &SmokeTestArguments) -> anyhow::Result<String> {
    const SERIES: &str = "flotilla_cluster_shards_without_majority ";
    let endpoint = ctl::Endpoint::new(admin, tls)?;
    let answer = http::ask(&http::Request::get(&endpoint, "/metrics"))?;
    match answer.body.lines().find_map(|line| line.strip_prefix(SERIES)) {
        Some("0") => Ok("all have a majority".to_owned()),
        Some(count) => anyhow::bail!("{count} without a majority: see `flotilla ctl cluster status`"),
        None => Ok("skipped: the node does not report their majorities".to_owned()),
    }
}

/// Prints the output of `flotilla ctl cluster status`.
fn members(arguments: &SmokeTestArguments) -> anyhow::Result<String> {
    if arguments.token_file.is_none() {
        return Ok("skipped: no API token given (--token-file)".to_owned());
    }
    let command = CtlArguments::cluster_status(
        &arguments.admin,
        arguments.tls.clone(),
        arguments.token_file.clone(),
    );
    let code = ctl::run(&command).context("cluster status")?;
    anyhow::ensure!(
        code == ExitCode::SUCCESS,
        "the cluster has a problem: see the status above"
    );
    Ok("all are up".to_owned())
}

fn messages(arguments: &SmokeTestArguments) -> anyhow::Result<String> {
    let Some(address) = &arguments.mqtt else {
        return Ok("skipped: no MQTT listener given (--mqtt)".to_owned());
    };
    let user = arguments.user_dir.as_deref().map(read_user).transpose()?;
    let who = match &user {
        Some((name, _)) => format!("{address} as user `{name}`, topic `{}`", arguments.topic),
        None => format!("{address} as anonymous client, topic `{}`", arguments.topic),
    };
    let is_anonymous = user.is_none();
    let test = SmokeTest {
        address: address.clone(),
        topic: arguments.topic.clone(),
        user,
    };
    match test.run() {
        Ok(count) => Ok(format!("{who}: {count} messages sent and received")),
        Err(error) => match error.downcast_ref::<Refused>().copied() {
            Some(refused) if refused.is_about_access() && is_anonymous => Ok(format!(
                "{who}: {refused}. The listener works, but does not admit anonymous clients. To \
                 test message delivery, provide a user (--user-dir; in the chart: \
                 test.user.existingSecret)"
            )),
            Some(refused) if refused.is_about_access() => Err(error).context(format!(
                "{who}: check the password, and whether the access rules permit this topic \
                 (--topic; in the chart: test.topic)"
            )),
            _ => Err(error).context(who),
        },
    }
}

/// Reads the files `username` and `password`, as Kubernetes mounts a secret of type `basic-auth`.
fn read_user(directory: &Path) -> anyhow::Result<(String, String)> {
    let read = |name: &str| {
        let text = text_file::read(&directory.join(name))?;
        Ok::<_, anyhow::Error>(text.trim_end_matches('\n').to_owned())
    };
    Ok((read("username")?, read("password")?))
}
