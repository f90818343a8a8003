//! Converts the HTTP source of authorization. Here a matching rule decides before the service, so
//! only the rules that preceded it in EMQX can stay.

use super::acl::{Rule, Topic};
use super::authorization::Authorization;
use super::installation::Installation;
use super::object::Object;
use super::request::Subject;
use super::service::Service;
use super::version_4::auth_plugin;
use crate::findings::Findings;

/// The first enabled HTTP source.
pub(super) fn source<'a>(node: &'a Installation, findings: &mut Findings) -> Option<Object<'a>> {
    if node.is_version_4 {
        return Some(auth_plugin(node, "http", findings)?.child("acl_req")).filter(Object::exists);
    }
    enabled_sources(node, findings)
        .into_iter()
        .find(|source| source.value("type") == Some("http"))
}

fn enabled_sources<'a>(node: &'a Installation, findings: &mut Findings) -> Vec<Object<'a>> {
    let mut sources = Object::new(node, "authorization.sources").children();
    sources.retain(|source| node.settings.is_enabled(&source.path, findings));
    sources
}

pub(super) fn convert(
    node: &Installation,
    authorization: &mut Authorization,
    service: &mut Service,
    findings: &mut Findings,
) {
    let Some(source) = source(node, findings) else {
        return;
    };
    if let Some(order) = node
        .settings
        .get("acl_order")
        .filter(|order| order.value != "none")
    {
        findings.error(
            &order.place,
            &order.key,
            "not supported together with an HTTP service",
        );
    }
    let follows_file = enabled_sources(node, findings)
        .first()
        .is_some_and(|first| first.value("type") == Some("file"));
    let rules = &mut authorization.rules;
    let Some(last) = rules.pop() else { return };
    // The rule for `no_match` has no line.
    let was_never_asked = follows_file && last.place.line > 0;
    if (was_never_asked && !last.allows) || (follows_file && authorization.is_missing) {
        rules.push(last);
        source.warn(
            "not converted, since the rules before it deny all remaining topics",
            findings,
        );
        node.settings.dismiss(&source.path);
        return;
    }
    if let Err(problem) = service.add(&source, Subject::Topic, findings) {
        return source.reject(&problem, findings);
    }
    authorization.service = Some(source.place().clone());
    if was_never_asked {
        let text = "this rule kept EMQX from asking the HTTP service; now the service can deny topics";
        findings.warning(&last.place, "", text);
    }
    if last.allows && (follows_file || rules.iter().all(|rule| rule.allows)) {
        service.allow_ignored_topics();
        source.note(
            "topics that the service ignores are allowed, as before, but its failures allow nothing",
            findings,
        );
    } else if !follows_file {
        for rule in rules.iter() {
            let text =
                "left out, since rules would overrule the HTTP service. Topics that it ignores are denied";
            findings.warning(&rule.place, "", text);
        }
    }
    if !follows_file {
        rules.clear();
    }
    for rule in rules.iter().filter(|rule| denies_any_root(rule)) {
        let text =
            "covers only `$SYS` of the topics that begin with `$`: the HTTP service decides on the others";
        findings.warning(&rule.place, "", text);
    }
}

fn denies_any_root(rule: &Rule) -> bool {
    match &rule.topic {
        Topic::All => !rule.allows,
        Topic::Filter(filter) => !rule.allows && filter.starts_with(['#', '+']),
        Topic::Exact(_) => false,
    }
}
