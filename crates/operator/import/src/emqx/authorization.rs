//! Converts the sources of authorization, and the decision for operations that no rule matches.

use std::path::{Path, PathBuf};

use super::super::findings::{Findings, SourceLine};
use super::super::rules_text::{Action, RulesText, with_dollar_topics};
use super::acl::{self, Rule, Topic};
use super::installation::Installation;
use super::listeners::Listener;
use super::users::Users;
use super::version_4::ACL_MODULE;
use super::{profile, topic_service};

/// Levels that replace the `#` of a denied exact filter. With many, filters such as `+/state` do
/// not match the result.
const UNUSED_LEVELS: &str = "exact-filter/1/2/3/4/5/6/7/8/9";

/// The rules of a node, in their order.
pub(super) struct Authorization {
    /// The last one decides everything, unless the login service follows.
    pub(super) rules: Vec<Rule>,
    /// Whether the rules deny everything because their file was not found.
    pub(super) is_missing: bool,
    /// The place of the login service's source, if it decides after these rules.
    pub(super) service: Option<SourceLine>,
}

impl Authorization {
    /// Reads the rules. `acl` replaces the file that the configuration names.
    pub(super) fn read(
        node: Option<&Installation>,
        listeners: &[Listener<'_>],
        acl: Option<&Path>,
        findings: &mut Findings,
    ) -> anyhow::Result<Self> {
        let source = node.map(|node| file_source(node, acl, findings));
        let is_missing = matches!(source, Some(Source::Missing));
        let allows_rest = node.is_some_and(|node| allows_unmatched(node, listeners, findings)) && !is_missing;
        let is_version_4 = node.is_some_and(|node| node.is_version_4);
        let path = match &source {
            Some(Source::File(path)) => Some(path.as_path()),
            _ => acl,
        };
        let mut rules = match path {
            Some(path) => acl::convert(path, is_version_4, node.and_then(profile::name), findings)?,
            None => Vec::new(),
        };
        let file = acl.or(node.map(|node| &*node.main.file)).unwrap_or(Path::new(""));
        let place = SourceLine::new(file, 0);
        match rules.iter().position(Rule::decides_everything) {
            Some(last) => rules.truncate(last + 1),
            None => {
                if !is_missing {
                    report_unmatched(node, allows_rest, &place, findings);
                }
                rules.push(Rule::for_everything(allows_rest, Vec::new(), place));
            }
        }
        if node.is_some_and(|node| node.is_hardened) {
            report_unfit_names(&rules, findings);
        }
        Ok(Self {
            rules,
            is_missing,
            service: None,
        })
    }

    /// Reports a missing `acl.conf`, once it is known whether the login service decides.
    pub(super) fn report_missing(&self, node: &Installation, findings: &mut Findings) {
        if !self.is_missing {
            return;
        }
        let effect = match self.service {
            Some(_) => "topics that the HTTP service ignores are denied",
            None => "no rule permits anything",
        };
        let text = format!(
            "`acl.conf` was not found, so {effect}: copy it from `/etc/emqx` on a node, or with \
             `docker cp CONTAINER:/opt/emqx/etc/acl.conf .`, and pass it as `--acl`"
        );
        findings.warning(&node.main, "authorization", text);
    }

    /// Reports the rules for user names, for a listener that admits clients without verifying them.
    /// EMQX believes the name in CONNECT, and Flotilla does not.
    pub(super) fn report_unverified_names(&self, findings: &mut Findings) {
        if let Some(place) = &self.service {
            let text =
                "a listener admits clients without a password, and the service does not get their user names";
            findings.warning(place, "", text);
        }
        let names_user = |rule: &&Rule| {
            let has_placeholder = matches!(&rule.topic, Topic::Filter(filter) if filter.contains("${user}"));
            has_placeholder || rule.conditions.iter().any(|(key, _)| *key == "user")
        };
        for rule in self.rules.iter().filter(names_user) {
            let text = "a listener admits clients without a password, and rules for user names do not apply \
                        to them: add users, or name client ids";
            match (rule.allows, &rule.topic) {
                (false, _) => findings.error(&rule.place, "", text),
                // EMQX installs such a rule.
                (true, Topic::Filter(filter)) if filter == "$SYS/#" => findings.note(&rule.place, "", text),
                (true, _) => findings.warning(&rule.place, "", text),
            }
        }
    }

    /// The text of a rules file. Superusers come first, since EMQX checks no rules for them.
    /// `None`: no rules are needed. With `has_acls`, a login may bring its own permissions, which
    /// deny the rest unless a rule allows it.
    pub(super) fn text(&self, users: &Users, has_acls: bool, findings: &mut Findings) -> Option<String> {
        let allows_all = matches!(&self.rules[..], [only] if only.allows && only.decides_everything());
        if (allows_all && !has_acls) || (self.rules.is_empty() && users.superusers.is_empty()) {
            return None;
        }
        let superusers = users.superusers.iter();
        let superusers: Vec<Rule> = superusers
            .map(|(name, place)| Rule::for_everything(true, vec![("user", name.clone())], place.clone()))
            .collect();
        let mut text = RulesText::default();
        for rule in &superusers {
            write(rule, &[], &mut text, findings);
        }
        for (index, rule) in self.rules.iter().enumerate() {
            write(rule, &self.rules[index + 1..], &mut text, findings);
        }
        Some(text.text("files of EMQX"))
    }
}

/// The file with the rules.
enum Source {
    File(PathBuf),
    /// The configuration does not name one, and the default is not there.
    Missing,
    /// EMQX checks no file.
    None,
}

fn file_source(node: &Installation, acl: Option<&Path>, findings: &mut Findings) -> Source {
    let settings = &node.settings;
    let (mut named, mut is_used) = (None, true);
    if node.is_version_4 {
        named = settings.get("acl_file");
        let module = settings.get(ACL_MODULE);
        is_used = module.is_none_or(|module| module.flag(findings));
    } else if settings.first("authorization.sources").is_some() {
        is_used = false;
        let service = topic_service::source(node, findings).map(|source| source.path);
        for path in settings.items("authorization.sources") {
            if service.as_ref() == Some(&path) {
                continue;
            }
            let kind = settings.value(&format!("{path}.type")).unwrap_or_default();
            let is_enabled = settings.is_enabled(&path, findings);
            if is_enabled && kind == "file" && !is_used {
                (named, is_used) = (settings.get(&format!("{path}.path")), true);
                continue;
            }
            if let Some(first) = settings.first(&path).filter(|_| is_enabled) {
                let text = "only one file and one HTTP service are supported: write the rules into \
                            an `acl.conf`, pass it with `--acl`, and remove this source from a copy of the file";
                findings.error(&first.place, &format!("{path}: {kind}"), text);
            }
            settings.dismiss(&path);
        }
    }
    let path = node
        .folders
        .resolve(named.map_or("etc/acl.conf", |named| &named.value));
    match (is_used, named, acl) {
        (false, _, Some(acl)) => {
            let text = "imported, although the configuration does not check a file";
            findings.warning(&SourceLine::new(acl, 0), "authorization", text);
            Source::None
        }
        (false, ..) | (_, _, Some(_)) => Source::None,
        _ if path.exists() => Source::File(path),
        (_, Some(named), _) => {
            findings.error(&named.place, &named.key, "file not found: pass it as `--acl`");
            Source::None
        }
        // The rules that EMQX installs cannot be assumed: that file asks operators to tighten them.
        _ => Source::Missing,
    }
}

/// Reports the decision for operations without a matching rule, if it is a guess or allows them.
fn report_unmatched(node: Option<&Installation>, allows: bool, place: &SourceLine, findings: &mut Findings) {
    let Some(node) = node else {
        let text = "not known without `--conf`, so operations without a matching rule are denied";
        return findings.warning(place, "no_match", text);
    };
    if !node.is_version_4 && node.version.is_none() && node.settings.get("authorization.no_match").is_none() {
        let text = "not set, so operations without a matching rule are denied, as in EMQX 6. EMQX 5 allows \
                    them: pass its version as `--from-version`";
        findings.warning(place, "no_match", text);
    } else if allows && topic_service::source(node, findings).is_none() {
        let text = "operations without a matching rule are allowed, as before: delete the last lines of \
                    `rules` to deny them";
        findings.note(place, "no_match", text);
    }
}

/// Reports the rules with a placeholder that a permission follows. The profile `hardened`
/// denies if it cannot fill one in.
fn report_unfit_names(rules: &[Rule], findings: &mut Findings) {
    let last = rules.iter().rposition(|rule| rule.allows).unwrap_or(0);
    for rule in &rules[..last] {
        if matches!(&rule.topic, Topic::Filter(filter) if filter.contains("${")) {
            let text =
                "if a client lacks this name, or has `/`, `+` or `#` in it, later rules now apply to it";
            findings.warning(&rule.place, "", text);
        }
    }
}

/// Whether operations without a matching rule are allowed. That is the default only in EMQX 5.
fn allows_unmatched(node: &Installation, listeners: &[Listener<'_>], findings: &mut Findings) -> bool {
    let settings: Vec<_> = if node.is_version_4 {
        listeners
            .iter()
            .map(|listener| listener.mqtt("acl_nomatch"))
            .collect()
    } else {
        vec![node.settings.get("authorization.no_match")]
    };
    let by_default = !node.is_version_4 && node.version.is_some_and(|version| version.0 == 5);
    let mut allows = true;
    for setting in &settings {
        allows &= setting.map_or(by_default, |setting| setting.value == "allow");
    }
    for setting in settings.into_iter().flatten() {
        match setting.value.as_str() {
            "allow" if !allows => findings.warning(
                &setting.place,
                &setting.key,
                "another zone denies, which counts for all",
            ),
            "allow" | "deny" => {}
            _ => findings.error(&setting.place, &setting.key, "write `allow` or `deny`"),
        }
    }
    allows
}

/// Writes a rule as one or more lines. `later` are the rules behind it.
fn write(rule: &Rule, later: &[Rule], text: &mut RulesText, findings: &mut Findings) {
    let mut lines = Vec::new();
    let allowed = later.iter().filter_map(|rule| match &rule.topic {
        Topic::Filter(filter) if rule.allows => Some(filter.as_str()),
        _ => None,
    });
    match &rule.topic {
        Topic::All if rule.allows && rule.action == Action::Publish => {
            lines.push((rule.action, "#".to_owned()))
        }
        Topic::All if rule.allows => lines.extend([
            (rule.action, "#".to_owned()),
            (Action::Subscribe, "$SYS/#".to_owned()),
        ]),
        Topic::All => lines.extend(with_dollar_topics("#", allowed).map(|filter| (rule.action, filter))),
        Topic::Filter(filter) if rule.allows => lines.push((rule.action, filter.clone())),
        Topic::Filter(filter) => {
            lines.extend(with_dollar_topics(filter, allowed).map(|filter| (rule.action, filter)));
            let is_partial = !filter.starts_with(['$', '#']) && later.iter().any(|later| later.allows);
            if is_partial && rule.action != Action::Publish {
                let text = "wider filters that include a denied topic are refused too; EMQX accepts them: see \
                            `auth.wide_subscriptions`";
                findings.note(&rule.place, "", text);
            }
        }
        // A subscription is refused if it includes a denied topic. Only this filter and wider ones
        // include a topic whose levels nobody uses.
        Topic::Exact(filter) => {
            text.comment(&format!(
                "Refuses the filter {filter} and wider ones, unless wide_subscriptions is \"filter\"."
            ));
            let unused = filter.replace('+', "exact-filter").replace('#', UNUSED_LEVELS);
            lines.push((Action::Subscribe, unused));
        }
    }
    for (action, filter) in lines {
        if let Err(problem) = text.rule(rule.allows, action, &filter, &rule.conditions) {
            acl::leave_out(rule.allows, &rule.place, &problem.to_string(), findings);
        }
    }
}
