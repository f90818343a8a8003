//! Import from EMQX 4 to 6. Each setting is converted or reported, and the result never permits
//! more than the source.

mod acl;
mod authentication;
mod authorization;
mod auto_subscribe;
mod denials;
mod erlang;
mod hashes;
mod headers;
mod hocon;
mod installation;
mod integrations;
mod jwt;
mod keys;
mod limits;
mod listeners;
mod methods;
mod object;
mod placeholders;
mod profile;
mod request;
mod service;
mod settings;
mod topic_service;
mod users;
mod variables;
mod version_4;

use std::path::Path;

use super::Check;
use super::findings::Findings;
use super::output::{Destination, Output};
use super::version::Version;
use authentication::Authentication;
use authorization::Authorization;
use hashes::Algorithm;
use installation::Installation;
use listeners::Listener;
pub(crate) use object::SYSTEM_CAS;
use users::Users;
use variables::Variables;

/// The files to import. Each one is optional.
#[derive(Debug, Default)]
pub(super) struct Files<'a> {
    pub(super) conf: Option<&'a Path>,
    pub(super) users: Option<&'a Path>,
    pub(super) acl: Option<&'a Path>,
    /// A file of `EMQX_…` variables, which override those of `environment`.
    pub(super) env_file: Option<&'a Path>,
    pub(super) environment: &'a [(String, String)],
    pub(super) version: Option<Version>,
}

/// Converts the files.
///
/// # Errors
/// A file cannot be read.
pub(super) fn import(
    files: &Files<'_>,
    destination: Destination,
    check: Check,
) -> anyhow::Result<(Output, Findings)> {
    anyhow::ensure!(
        files.env_file.is_none() || files.conf.is_some(),
        "`--env-file` needs the files that it overrides: copy them with `docker cp CONTAINER:/opt/emqx/etc .` \
         and `docker cp CONTAINER:/opt/emqx/data .`, and add `--conf etc/emqx.conf`"
    );
    let (mut output, mut findings) = (Output::new("files of EMQX"), Findings::default());
    let variables = Variables::read(files.environment, files.env_file, &mut findings)?;
    let users = match files.conf {
        Some(conf) => {
            let node = Installation::read(conf, files.version, variables, check, &mut findings)?;
            with_configuration(&node, files, destination, &mut output, &mut findings)?
        }
        None => {
            variables.report_without_configuration(&mut findings);
            without_configuration(files, &mut output, &mut findings)?
        }
    };
    if files.users.is_some() || !users.list.is_empty() {
        output.users = Some(users.list);
    }
    Ok((output, findings))
}

fn with_configuration(
    node: &Installation,
    files: &Files<'_>,
    destination: Destination,
    output: &mut Output,
    findings: &mut Findings,
) -> anyhow::Result<Users> {
    let mut authentication = Authentication::read(node, files.users, output, findings)?;
    let mut listeners = listeners::convert(node, findings);
    listeners.retain_mut(|listener| authentication.decide_login(node, listener, output, findings));
    limits::convert(&node.settings, &listeners, output, findings);
    limits::convert_delayed(&node.settings, output, findings);
    limits::convert_strict_mode(&listeners, output, findings);
    auto_subscribe::convert(node, output, findings);
    integrations::convert(node, output, findings);
    let (checked, unchecked) = split_by_rules(node, listeners, output, findings);
    denials::convert(node, &checked, output, findings);
    let mut authorization = Authorization::read(Some(node), &checked, files.acl, findings)?;
    topic_service::convert(
        node,
        &mut authorization,
        &mut authentication.methods.service,
        findings,
    );
    authorization.report_missing(node, findings);
    let is_open = |listener: &Listener<'_>| {
        listener.lines.get("allow_anonymous") == Some("true") && listener.lines.get("auth_order").is_none()
    };
    // A client that sends a name needs its password if there are users.
    if !authentication.has_logins() && checked.iter().any(is_open) {
        authorization.report_unverified_names(findings);
    }
    let accepts_nobody = !authentication.has_logins()
        && checked
            .iter()
            .all(|listener| !is_open(listener) && listener.lines.get("auth_order").is_none());
    node.report_missing_includes(accepts_nobody && unchecked.is_empty(), findings);
    // Standard output has no room for a file, and without clients, the denial has no effect.
    if !(authorization.is_missing && accepts_nobody && destination == Destination::Configuration) {
        output.rules = authorization.text(
            &authentication.users,
            authentication.methods.are_external(),
            findings,
        );
    }
    authentication.methods.service.write(node, output, findings);
    let listeners: Vec<_> = checked.into_iter().chain(unchecked).collect();
    keys::dismiss_unused_zones(&node.settings, &listeners);
    for listener in listeners {
        output.add_listener(listener.lines);
    }
    if output.listeners.is_empty() {
        let text =
            "no listener could be converted, and without any, Flotilla would open its default listeners";
        let is_plugin = node.is_version_4 && node.settings.first("listeners").is_none();
        let hint = if is_plugin {
            ": pass `emqx.conf` as `--conf`, which finds the files of plug-ins"
        } else {
            ""
        };
        findings.error(&node.main, "", format!("{text}{hint}"));
    } else {
        // Without a listener, nothing has read the settings of its clients.
        keys::report_rest(&node.settings, findings);
    }
    Ok(authentication.users)
}

/// The listeners that check the rules, and those that allow everything.
fn split_by_rules<'a>(
    node: &Installation,
    listeners: Vec<Listener<'a>>,
    output: &mut Output,
    findings: &mut Findings,
) -> (Vec<Listener<'a>>, Vec<Listener<'a>>) {
    // A zone of EMQX 4 can turn the rules off.
    let has_rules = |listener: &Listener<'_>| {
        !node.is_version_4
            || listener
                .mqtt("enable_acl")
                .is_none_or(|switch| switch.flag(findings))
    };
    let (checked, mut unchecked): (Vec<_>, Vec<_>) = listeners.into_iter().partition(has_rules);
    for listener in &mut unchecked {
        listener.mqtt("acl_nomatch");
        listener.mqtt("acl_deny_action");
        let file = output.add_file(
            "rules-unchecked",
            "allow all #\nallow subscribe $SYS/#\n".to_owned(),
        );
        listener.lines.path("rules", &file);
    }
    (checked, unchecked)
}

fn without_configuration(
    files: &Files<'_>,
    output: &mut Output,
    findings: &mut Findings,
) -> anyhow::Result<Users> {
    let mut users = Users::default();
    if let Some(path) = files.users {
        users.read(path, &Algorithm::Unknown, findings)?;
    }
    if files.acl.is_some() {
        let authorization = Authorization::read(None, &[], files.acl, findings)?;
        output.rules = authorization.text(&users, false, findings);
    }
    Ok(users)
}

#[cfg(test)]
mod tests;
