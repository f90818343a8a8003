//! Warnings about rules that are valid, but probably do not do what their author means.

use std::collections::HashSet;

use access::LineError;
use access::rules::{Rules, mosquitto_syntax_warnings, syntax_warnings};
use config::{ClientIds, Config, Listener};

/// Maximum number of lines with a warning of their own.
const LINES_MAX: usize = 10;

/// Whether a client can connect with a client id that is meant for another one. `first-user` does
/// not prevent that: it protects an id only while it has a session.
pub fn are_client_ids_free(config: &Config) -> bool {
    let follow_users = matches!(config.auth.client_ids, ClientIds::User | ClientIds::UserPrefix);
    let follow_certificates = config.auth.certificate_client_id.is_some()
        && config.listeners.iter().all(Listener::demands_certificates);
    !follow_users && !follow_certificates
}

/// Warnings about a list of rules, without the lines that the text `known` has, too.
pub fn of_text(text: &str, known: &str, are_client_ids_free: bool) -> Vec<String> {
    let (lines, known): (Vec<&str>, HashSet<&str>) = (text.lines().collect(), known.lines().collect());
    let is_new = |line: usize| !known.contains(lines[line - 1]);
    let rules = Rules::parse(text).ok().filter(|_| are_client_ids_free);
    let mut trusting = rules.map_or_else(Vec::new, |rules| rules.lines_trusting_client_ids());
    trusting.retain(|line| is_new(*line as usize));
    describe(
        syntax_warnings(text).filter(|found| is_new(found.line)),
        &trusting,
    )
}

/// Warnings about all rules files of a configuration, each with its path. Files that cannot be read
/// are left out, since they are errors. Blocks.
pub fn of_files(config: &Config) -> Vec<String> {
    let own = config
        .listeners
        .iter()
        .map(|one| (&one.rules, &one.mosquitto_acl));
    let (mut warnings, mut seen) = (Vec::new(), HashSet::new());
    let are_free = are_client_ids_free(config);
    for (rules, mosquitto_acl) in
        std::iter::once((&config.access.rules, &config.access.mosquitto_acl)).chain(own)
    {
        let Some(path) = rules
            .as_ref()
            .or(mosquitto_acl.as_ref())
            .filter(|path| seen.insert(*path))
        else {
            continue;
        };
        let text = text_file::read_regular(path).unwrap_or_default();
        let found = if rules.is_some() {
            of_text(&text, "", are_free)
        } else {
            let rules = Rules::parse_mosquitto(&text).ok().filter(|_| are_free);
            let trusting = rules.map_or_else(Vec::new, |rules| rules.lines_trusting_client_ids());
            describe(mosquitto_syntax_warnings(&text), &trusting)
        };
        warnings.extend(
            found
                .iter()
                .map(|warning| format!("{}, {warning}", path.display())),
        );
    }
    warnings
}

fn describe(mut syntax: impl Iterator<Item = LineError>, trusting: &[u32]) -> Vec<String> {
    let mut warnings = Vec::new();
    if !trusting.is_empty() {
        warnings.push(format!(
            "{}: clients choose their ids, so any user can pose as another device. Use ${{user}} or ${{cn}} in \
             place of the client id, or set auth.client_ids to \"user\" or \"user-prefix\" (\"first-user\" protects \
             an id only while it has a session)",
            super::line_numbers(trusting)
        ));
    }
    warnings.extend(syntax.by_ref().take(LINES_MAX).map(|found| found.to_string()));
    if let Some(next) = syntax.next() {
        let more = syntax.count() + 1;
        warnings.push(format!(
            "line {} and later: {more} more rules look like another syntax",
            next.line
        ));
    }
    warnings
}
