//! `flotilla check-config`: prints the effective configuration with the source of each value, or
//! the reference of all keys.

use std::io::{self, Write};
use std::process::ExitCode;

use broker::certificates::{Inventory, Status, now_s};
use broker::config::Config;
use terminal::EXIT_PROBLEM_FOUND;

use crate::arguments::CheckConfigArguments;
use crate::start::security::needs_cluster_users;
use crate::{config, end_entities};

/// Runs `flotilla check-config`.
pub fn run(arguments: &CheckConfigArguments) -> anyhow::Result<ExitCode> {
    let mut code = ExitCode::SUCCESS;
    let text = if arguments.reference {
        config::reference()
    } else {
        let loaded = config::load(&arguments.flags)?;
        for warning in loaded.warnings() {
            eprintln!("warning: {warning}");
        }
        for listener in &loaded.config.listeners {
            for risk in listener.risks(&loaded.config.auth) {
                eprintln!("warning: listener {} on {}: {risk}", listener.name, listener.bind);
            }
            if needs_cluster_users(&loaded.config, listener) {
                eprintln!(
                    "note: listener {} on {}: only the users of `flotilla ctl users` can connect",
                    listener.name, listener.bind
                );
            }
            if let Some(risk) = broker::certificate_risk(listener) {
                eprintln!("warning: listener {} on {}: {risk}", listener.name, listener.bind);
            }
        }
        let (auth, access) = (&loaded.config.auth, &loaded.config.access);
        let risks = auth.risks().into_iter();
        for risk in risks.chain(access.risks(auth, &loaded.config.listeners)) {
            eprintln!("warning: {risk}");
        }
        for warning in access_lists::rule_warnings::of_files(&loaded.config) {
            eprintln!("warning: {warning}");
        }
        for warning in end_entities::warnings(&loaded.config, usize::MAX) {
            eprintln!("warning: {warning}");
        }
        for risk in loaded.config.cluster.risks() {
            eprintln!("warning: cluster: {risk}");
        }
        for risk in loaded.config.admin.risks() {
            eprintln!("warning: admin: {risk}");
        }
        code = report_certificates(&loaded.config);
        if let (Some(file), None) = (&loaded.file, &arguments.flags.config) {
            eprintln!("configuration: {}", file.display());
        }
        loaded.to_string()
    };
    io::stdout().write_all(text.as_bytes())?;
    Ok(code)
}

/// Prints the certificates that need attention. One that others refuse is no mistake of the
/// configuration, because the node starts with it, but it changes the exit code.
fn report_certificates(config: &Config) -> ExitCode {
    let mut code = ExitCode::SUCCESS;
    for notice in Inventory::read(config).notices(now_s()) {
        if notice.status == Status::Unusable {
            eprintln!("error: {}", notice.text);
            code = ExitCode::from(EXIT_PROBLEM_FOUND);
        } else {
            eprintln!("warning: {}", notice.text);
        }
    }
    code
}
