//! Warnings about rules that are valid, but probably do not do what their author means.

use std::collections::HashSet;

use access::LineError;
use access::rules::{Rules, mosquitto_syntax_warnings, syntax_warnings};
use config::{ClientIds, Config, WithoutTenant};

/// Maximum number of lines with a warning of their own.
const LINES_MAX: usize = 10;

/// The settings under which a valid rule can be dangerous.
#[derive(Debug, Clone, Copy, Default)]
pub struct RuleHazards {
    /// Whether a client can connect with a client id that is meant for another one. `first-user`
    /// does not prevent that: it protects an id only while it has a session.
    pub are_client_ids_free: bool,
    /// Whether there are tenants, and clients without one are accepted.
    pub has_clients_without_tenant: bool,
}

impl RuleHazards {
    /// The hazards of a configuration.
    pub fn of(config: &Config) -> Self {
        let follow_users = matches!(config.auth.client_ids, ClientIds::User | ClientIds::UserPrefix);
        let follow_certificates = config.listeners.iter().all(|listener| {
            listener.demands_certificates() && config.certificate_client_id(&listener.name).is_some()
        });
        Self {
            are_client_ids_free: !follow_users && !follow_certificates,
            has_clients_without_tenant: config.tenants.is_on()
                && config.tenants.without == WithoutTenant::Allow,
        }
    }

    /// Warnings about the dangerous lines for which `is_new` holds.
    fn warnings(self, rules: &Rules, is_new: impl Fn(usize) -> bool) -> Vec<String> {
        let new = |mut lines: Vec<u32>| {
            lines.retain(|line| is_new(*line as usize));
            lines
        };
        let mut warnings = Vec::new();
        if self.has_clients_without_tenant {
            warnings.extend(of_open_tenants(&new(rules.lines_opening_tenants())));
        }
        if self.are_client_ids_free {
            warnings.extend(of_trusted_ids(&new(rules.lines_trusting_client_ids())));
        }
        warnings
    }
}

/// The warning about the lines that open all tenants, if there are any.
pub fn of_open_tenants(lines: &[u32]) -> Option<String> {
    (!lines.is_empty()).then(|| {
        format!(
            "{}: any client without a tenant, such as a user with a mistyped name, may use these topics of all \
             tenants. Limit the rule to tenants with tenant=*, or to a back end with user=",
            super::line_numbers(lines)
        )
    })
}

fn of_trusted_ids(lines: &[u32]) -> Option<String> {
    (!lines.is_empty()).then(|| {
        format!(
            "{}: clients choose their ids, so any user can pose as another device. Use ${{user}} or ${{cn}} in \
             place of the client id, or set auth.client_ids to \"user\" or \"user-prefix\" (\"first-user\" protects \
             an id only while it has a session)",
            super::line_numbers(lines)
        )
    })
}

/// Warnings about a list of rules, without the lines that the text `known` has, too.
pub fn of_text(text: &str, known: &str, hazards: RuleHazards) -> Vec<String> {
    let (lines, known): (Vec<&str>, HashSet<&str>) = (text.lines().collect(), known.lines().collect());
    let is_new = |line: usize| !known.contains(lines[line - 1]);
    let dangerous = hazards.warnings(&Rules::parse(text).unwrap_or_default(), is_new);
    with_syntax(
        dangerous,
        syntax_warnings(text).filter(|found| is_new(found.line)),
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
    let hazards = RuleHazards::of(config);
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
            of_text(&text, "", hazards)
        } else {
            let rules = Rules::parse_mosquitto(&text).unwrap_or_default();
            with_syntax(
                hazards.warnings(&rules, |_| true),
                mosquitto_syntax_warnings(&text),
            )
        };
        warnings.extend(
            found
                .iter()
                .map(|warning| format!("{}, {warning}", path.display())),
        );
    }
    warnings
}

fn with_syntax(mut warnings: Vec<String>, mut syntax: impl Iterator<Item = LineError>) -> Vec<String> {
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
