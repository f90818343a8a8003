//! `flotilla ctl`: inspects and controls a running node through the HTTP API on its admin listener.

// These printing macros escape control characters, and replace those of `std`.
#[macro_use]
extern crate terminal;

mod arguments;
mod backup;
mod backup_lines;
mod backup_output;
mod backup_pace;
mod backup_payloads;
mod backup_streams;
mod bans;
mod cancel;
mod claims;
mod clients;
mod cluster;
mod columns;
mod comparison;
mod connection;
mod dead_letters;
mod deletion;
mod drain;
mod endpoint;
mod harm;
pub mod http;
mod integrations;
pub mod kubernetes;
mod leave;
mod list;
mod local_token;
mod login_time;
mod message;
mod migration;
mod node;
mod one_node;
mod overview;
mod progress;
mod publish;
mod refusals;
mod retained;
mod rules;
mod scale_in;
mod search;
mod sessions;
mod shares;
mod story;
mod streams;
mod tenants;
mod timers;
mod top;
mod topics;
mod trace;
mod transfer;
mod users;

use std::io::{self, IsTerminal as _, Write as _};
use std::marker::PhantomData;
use std::path::Path;
use std::process::ExitCode;
use std::sync::{Mutex, MutexGuard, PoisonError};

use access::secret_text::{secret_mistake, split_name};
use anyhow::{Context, bail};
use api::{Call, routes};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use terminal::{EXIT_NOT_FOUND, EXIT_NOT_PERMITTED, Output, exit_code};

pub use arguments::CtlArguments;
use arguments::{ClusterCommand, ConfigCommand, CtlAbout};
pub use backup::imported::write_backup;
pub use endpoint::{Endpoint, TlsFlags};
use http::Request;
pub use migration::store_access;
use progress::Progress;

/// The node rejected the request.
#[derive(Debug, thiserror::Error)]
#[error("the node refused the request ({status}): {reason}")]
pub struct Refused {
    status: u16,
    reason: String,
}

impl Refused {
    /// The exit code for this refusal.
    pub fn exit_code(&self) -> ExitCode {
        match self.status {
            401 | 403 => ExitCode::from(EXIT_NOT_PERMITTED),
            404 if !self.reason.starts_with(api::UNKNOWN_PATH) => ExitCode::from(EXIT_NOT_FOUND),
            _ => ExitCode::FAILURE,
        }
    }
}

/// Runs the command.
pub fn run(arguments: &CtlArguments) -> anyhow::Result<ExitCode> {
    let ctl = Ctl::new(arguments)?;
    match &arguments.about {
        CtlAbout::Overview => overview::show(&ctl),
        CtlAbout::Cluster { command } => {
            cluster::run(&ctl, command.as_ref().unwrap_or(&ClusterCommand::Status))
        }
        CtlAbout::Dashboard => node::dashboard(&ctl),
        CtlAbout::Node => node::show(&ctl),
        CtlAbout::Drain { rate, wait, within } => drain::run(&ctl, *rate, wait.then_some(*within)),
        CtlAbout::Rebalance { rate, progress } => {
            drain::rebalance(&ctl, *rate, Progress::new(progress.progress))
        }
        CtlAbout::ClearAuthCache => ctl.change(routes::clear_auth_cache()),
        CtlAbout::Undrain => drain::undo(&ctl),
        CtlAbout::Clients(noun) => clients::run(&ctl, noun),
        CtlAbout::Sessions(noun) => sessions::run(&ctl, noun),
        CtlAbout::Backup(flags) => backup::back_up(&ctl, flags),
        CtlAbout::Restore(flags) => backup::restore::run(&ctl, flags),
        CtlAbout::Users(noun) => users::run(&ctl, noun),
        CtlAbout::Claims { command } => claims::run(&ctl, command),
        CtlAbout::Groups(noun) => users::run_groups(&ctl, noun),
        CtlAbout::Rules { command } => rules::run(&ctl, command.as_ref()),
        CtlAbout::Bans(noun) => bans::run(&ctl, noun),
        CtlAbout::Tenants(noun) => tenants::run(&ctl, noun),
        CtlAbout::Top(flags) => top::show(&ctl, flags),
        CtlAbout::Refusals(noun) => refusals::list(&ctl, noun.list_flags()),
        CtlAbout::Subscriptions(noun) => topics::subscriptions(&ctl, noun.list_flags()),
        CtlAbout::Integrations { command } => integrations::run(&ctl, command.as_ref()),
        CtlAbout::Shares(noun) => shares::run(&ctl, noun),
        CtlAbout::Streams(noun) => streams::run(&ctl, noun),
        CtlAbout::Routes(noun) => topics::routes(&ctl, noun.list_flags()),
        CtlAbout::Explain(flags) => topics::explain(&ctl, flags),
        CtlAbout::Retained(noun) => retained::run(&ctl, noun),
        CtlAbout::Message { command } => message::run(&ctl, command),
        CtlAbout::Cancel(flags) => cancel::run(&ctl, flags),
        CtlAbout::Timers(noun) => timers::run(&ctl, noun),
        CtlAbout::Publish(flags) => publish::run(&ctl, flags),
        CtlAbout::Watch { filter, client } => publish::watch(&ctl, filter, client.as_deref()),
        CtlAbout::Trace(flags) => trace::run(&ctl, flags),
        CtlAbout::Log { level } => node::log(&ctl, level.as_deref()),
        CtlAbout::Config { set, command } => match command {
            None => node::config(&ctl, *set),
            Some(ConfigCommand::List { set }) => node::config(&ctl, *set),
            Some(ConfigCommand::Compare) => comparison::show(&ctl),
            Some(ConfigCommand::Reload) => node::reload(&ctl),
        },
        CtlAbout::Certificates(_) => node::certificates(&ctl),
        CtlAbout::Api => ctl
            .write_json(&ctl.ask_json(routes::openapi())?.json)
            .map(success),
    }
}

/// The API client of one command, with its token and output format.
struct Ctl<'a> {
    arguments: &'a CtlArguments,
    token: Option<String>,
    /// The file that the token was read from.
    token_file: Option<&'a Path>,
    /// The token from the node's data directory, once the node has asked for it.
    local_token: Mutex<Option<String>>,
    endpoint: Endpoint,
}

/// Sends a request, and reads its response in one of two ways.
type Sender<'a> = &'a mut dyn FnMut(&Request<'_>) -> anyhow::Result<http::Answer>;

impl<'a> Ctl<'a> {
    fn new(arguments: &'a CtlArguments) -> anyhow::Result<Self> {
        let file = arguments
            .token_file
            .as_deref()
            .filter(|file| !file.as_os_str().is_empty());
        let (token, token_file) = match (&arguments.token, file) {
            (Some(token), _) if !token.trim().is_empty() => (Some(checked_token(token, "the token")?), None),
            (_, Some(file)) => (Some(token_of(file)?), Some(file)),
            _ => (None, None),
        };
        Ok(Self {
            arguments,
            token,
            token_file,
            local_token: Mutex::default(),
            endpoint: Endpoint::new(&arguments.admin, &arguments.tls)?,
        })
    }

    fn is_json(&self) -> bool {
        self.arguments.output == Output::Json
    }

    fn local_token(&self) -> MutexGuard<'_, Option<String>> {
        self.local_token.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a request. Returns the response with any status.
    fn answer<R>(&self, call: Call<R>) -> anyhow::Result<http::Answer> {
        self.exchange(call, &mut http::ask)
    }

    /// Sends a request, and passes the JSON of each event in the response to `show` as it arrives.
    fn follow(&self, call: Call, mut show: impl FnMut(&str) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let mut show_event = |line: &str| line.strip_prefix("data: ").map_or(Ok(()), &mut show);
        let answer = self.exchange(call, &mut |request| http::follow(request, &mut show_event))?;
        success_body(answer).map(drop)
    }

    /// Sends a request with its name in a form that no proxy rewrites, if the node knows that form.
    fn exchange<R>(&self, mut call: Call<R>, send: Sender<'_>) -> anyhow::Result<http::Answer> {
        let body = call.body.take();
        let request = |path| Request {
            method: &call.method,
            body: body.as_deref(),
            headers: &call.headers,
            ..Request::get(&self.endpoint, path)
        };
        let hex_target = call.hex_target();
        if let Some(target) = &hex_target {
            let answer = self.send_with_token(&request(target), send)?;
            // A node of 0.7.0 refuses the unknown path: to a tenant with 403, in an outage with 503.
            if answer.is_name_decoded || !matches!(answer.status, 403 | 404 | 503) {
                return Ok(answer);
            }
        }
        self.send_with_token(&request(&call.target), send)
    }

    /// Sends a request. Repeats it if the node asks for its local token, which a restart changes.
    fn send_with_token(&self, request: &Request<'_>, send: Sender<'_>) -> anyhow::Result<http::Answer> {
        let known = self.local_token().clone();
        let token = known.as_deref().or(self.token.as_deref());
        let answer = send(&Request { token, ..*request })?;
        let reason = answer.body.trim_end();
        let (401, Some(file)) = (answer.status, reason.strip_prefix(api::LOCAL_TOKEN_NEEDED)) else {
            return Ok(self.explain_token(answer));
        };
        match local_token::read(file, &self.endpoint) {
            Ok(found) => {
                *self.local_token() = Some(found.clone());
                let token = Some(found.as_str());
                send(&Request { token, ..*request })
            }
            Err(error) => {
                let body = format!("{reason}: {error:#}");
                Ok(http::Answer { body, ..answer })
            }
        }
    }

    /// Replaces the node's message about a missing or wrong token by one that names the flags.
    fn explain_token(&self, answer: http::Answer) -> http::Answer {
        if answer.status != 401 {
            return answer;
        }
        let source = self
            .token_file
            .map_or("--token or FLOTILLA_TOKEN".into(), Path::to_string_lossy);
        let body = match self.token {
            None => "a token is required, and none was sent: use --token-file or FLOTILLA_TOKEN".to_owned(),
            Some(_) => format!(
                "the token from {source} is wrong: {} does not know it. Compare it with the tokens in \
                 [admin] of that node",
                self.endpoint
            ),
        };
        http::Answer { body, ..answer }
    }

    /// Sends a request. Returns the response body, or the node's message as an error.
    fn send<R>(&self, call: Call<R>) -> anyhow::Result<String> {
        success_body(self.answer(call)?)
    }

    /// Sends a request, and reads the response.
    fn ask<R: DeserializeOwned>(&self, call: Call<R>) -> anyhow::Result<R> {
        parse(&self.send(call)?)
    }

    /// Like `ask`, for a response that is passed on as JSON.
    fn ask_json<R>(&self, call: Call<R>) -> anyhow::Result<Reply<R>> {
        Reply::parse(&self.send(call)?)
    }

    /// Sends a request, and prints the response as JSON, or as `text` formats it.
    fn show<R: DeserializeOwned>(&self, call: Call<R>, text: impl FnOnce(&R) -> String) -> anyhow::Result<R> {
        let reply = self.ask_json(call)?;
        let response = reply.typed()?;
        if self.is_json() {
            self.write_json(&reply.json)?;
        } else {
            self.write(&text(&response))?;
        }
        Ok(response)
    }

    /// Sends a request whose response has no content.
    fn change(&self, call: Call) -> anyhow::Result<ExitCode> {
        self.send(call)?;
        self.done()
    }

    fn done(&self) -> anyhow::Result<ExitCode> {
        self.write(if self.is_json() {
            "{\"done\": true}\n"
        } else {
            "done\n"
        })
        .map(success)
    }

    /// Prints the form that `--output` asks for.
    fn print(&self, json: &impl Serialize, text: &str) -> anyhow::Result<()> {
        if self.is_json() {
            self.write_json(json)
        } else {
            self.write(text)
        }
    }

    fn write_json(&self, value: &impl Serialize) -> anyhow::Result<()> {
        self.write(&(serde_json::to_string_pretty(value)? + "\n"))
    }

    /// Prints text, escaped for a terminal. A pipe gets a payload as it is, unless it is in JSON.
    fn write(&self, text: &str) -> anyhow::Result<()> {
        let text = if self.is_json() || io::stdout().is_terminal() {
            terminal::plain_lines(text)
        } else {
            text.into()
        };
        Ok(io::stdout().write_all(text.as_bytes())?)
    }
}

/// The exit code of a command that has printed its answer.
fn success((): ()) -> ExitCode {
    ExitCode::SUCCESS
}

/// A response of the type `R`. Its JSON is passed on unchanged, since a newer node may send more
/// keys.
struct Reply<R> {
    json: Value,
    response: PhantomData<R>,
}

impl<R> Reply<R> {
    fn parse(body: &str) -> anyhow::Result<Self> {
        Ok(Self {
            json: parse(body)?,
            response: PhantomData,
        })
    }
}

impl<R: DeserializeOwned> Reply<R> {
    fn typed(&self) -> anyhow::Result<R> {
        typed(&self.json)
    }
}

fn parse<T: DeserializeOwned>(body: &str) -> anyhow::Result<T> {
    serde_json::from_str(body).context("reading the node's response")
}

/// Reads a part of a response that is also needed as JSON.
fn typed<T: DeserializeOwned>(json: &Value) -> anyhow::Result<T> {
    T::deserialize(json).context("reading the node's response")
}

/// The list stored under `items`, for commands that pass entries on unchanged.
fn items(json: &Value) -> &[Value] {
    json["items"].as_array().map_or(&[], Vec::as_slice)
}

/// Reads the token from the first line that is not a comment.
fn token_of(file: &Path) -> anyhow::Result<String> {
    let text = text_file::read(file)?;
    let mut lines = text_file::lines(&text).map(|(number, line)| (number, line.trim_start()));
    let first = lines.find(|(_, line)| !line.starts_with('#'));
    let (number, token) = first.with_context(|| format!("{}: contains no token", file.display()))?;
    checked_token(
        split_name(token).1,
        &format!("{}, line {number}: the token", file.display()),
    )
}

/// Removes surrounding blanks, and reports typical mistakes, such as quotes. The node would reject
/// such a token without a reason.
fn checked_token(token: &str, named: &str) -> anyhow::Result<String> {
    let token = token.trim();
    match secret_mistake(token) {
        Some(reason) => bail!("{named} {reason}"),
        None => Ok(token.to_owned()),
    }
}

fn success_body(answer: http::Answer) -> anyhow::Result<String> {
    match answer.status {
        200..300 => Ok(answer.body),
        status => Err(Refused {
            status,
            reason: answer.body.trim().to_owned(),
        }
        .into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_path_does_not_mean_that_the_object_is_missing() {
        let code = |reason: &str| {
            let reason = reason.to_owned();
            Refused { status: 404, reason }.exit_code()
        };
        assert_eq!(code("no such client"), ExitCode::from(EXIT_NOT_FOUND));
        assert_eq!(code("unknown path: see /api/v1/openapi.json"), ExitCode::FAILURE);
    }
}
