//! Converts each action of a rule that only forwards topics into an integration.

mod insert;
mod republish;
mod select;
mod target;

use anyhow::{Context, Result, ensure};

use super::headers;
use super::installation::Installation;
use super::object::Object;
use crate::findings::Findings;
use crate::output::{INTEGRATIONS_MAX, Output};
use select::Select;
use target::{Draft, Target};

/// The length of a name, which leaves room for a number.
const NAME_CHARS_MAX: usize = 56;

pub(super) fn convert(node: &Installation, output: &mut Output, findings: &mut Findings) {
    for rule in Object::new(node, "rule_engine.rules").children() {
        node.settings.dismiss(&rule.path);
        if !node.settings.is_enabled(&rule.path, findings) {
            rule.note("not converted: it is disabled", findings);
            continue;
        }
        for action in rule.child("actions").children() {
            if let Err(problem) = convert_action(&rule, &action, output, findings) {
                action.warn(
                    format!("not converted: {problem}; see `docs/guides/integrations.md`"),
                    findings,
                );
            }
        }
    }
}

fn convert_action(
    rule: &Object<'_>,
    action: &Object<'_>,
    output: &mut Output,
    findings: &mut Findings,
) -> Result<()> {
    let select = Select::parse(rule.required("sql")?)?;
    ensure!(
        output.integrations.len() < INTEGRATIONS_MAX,
        "there are {INTEGRATIONS_MAX} integrations already"
    );
    let Draft {
        mut lines,
        headers,
        password,
    } = draft_of(action, &select, findings)?;
    let name = output.integration_name(&format!("{:.NAME_CHARS_MAX$}", rule.name()));

    // The files for the secrets do not exist yet.
    let mut probe = lines.clone();
    if let Some(headers) = headers {
        probe.set("headers", headers.clone());
        headers::write(headers, &format!("{name}-token"), &mut lines, output);
    }
    if let Some(password) = password {
        probe.set("password", "unused");
        lines.path(
            "password_file",
            &output.add_file(&format!("{name}-password"), password + "\n"),
        );
    }
    if let Err(problem) = probe.validate(&format!("integrations.{name}"), rule.node.check) {
        action.warn(format!("written as a comment: {problem}"), findings);
        output.commented.push(format!("[integrations.{name}]"));
    }
    output.integrations.push((name, lines));
    if select.has_sent_all() {
        let text = "the JSON for `SELECT *` lacks `peerhost`, `node`, `pub_props`, `client_attrs`, `metadata` \
                    and `flags.dup`: check that the target needs none of them";
        action.warn(text, findings);
    }
    rule.note(
        "converted without its tuning of buffers, retries and partitions. Message ids are UUIDs here",
        findings,
    );
    Ok(())
}

fn draft_of(action: &Object<'_>, select: &Select, findings: &mut Findings) -> Result<Draft> {
    if action.value("function") == Some("republish") {
        return republish::convert(action, select, findings);
    }
    let target = action.text().and_then(|id| Target::find(action.node, id));
    let target = target.context("it names no target for HTTP, PostgreSQL or Kafka in these files")?;
    ensure!(target.is_enabled(findings), "its target is disabled");
    target.convert(select, findings)
}
