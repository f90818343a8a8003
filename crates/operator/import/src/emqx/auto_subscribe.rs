//! Converts the subscriptions that the broker makes for each client.

use access::rules::AutoSubscription;
use anyhow::{Error, Result, bail, ensure};

use super::installation::Installation;
use super::object::Object;
use super::placeholders;
use crate::findings::Findings;
use crate::output::Output;

pub(super) fn convert(node: &Installation, output: &mut Output, findings: &mut Findings) {
    let has_module = Object::new(node, "loaded").is_on("emqx_mod_subscription");
    let list = Object::new(
        node,
        if has_module {
            "module.subscription"
        } else {
            "auto_subscribe.topics"
        },
    );
    let mut lines = Vec::new();
    for entry in list.children() {
        match line(&entry) {
            Ok(line) => lines.push(line),
            Err(problem) => {
                entry.warn(format!("{problem}; the subscription is left out"), findings);
                node.settings.dismiss(&entry.path);
            }
        }
    }
    if !lines.is_empty() {
        output.section("mqtt").set("auto_subscribe", lines);
        list.note(
            "unlike in EMQX, the access rules or the login service have to allow these subscriptions",
            findings,
        );
    }
}

fn line(entry: &Object<'_>) -> Result<String> {
    let mut topic = entry.required("topic")?.to_owned();
    if entry.node.is_version_4 {
        topic = topic.replace("%c", "${clientid}").replace("%u", "${username}");
    }
    for text in ["\"", "%c", "%u"] {
        ensure!(!topic.contains(text), "`{text}` is not supported in the topic");
    }
    let mut line = placeholders::replace(&topic, |name, _| match name {
        "clientid" => Ok("${client}".to_owned()),
        "username" => Ok("${user}".to_owned()),
        _ => bail!("the placeholder `${{{name}}}` is not supported"),
    })?;
    if line.contains(char::is_whitespace) {
        line = format!("\"{line}\"");
    }
    let default_qos = if entry.node.is_version_4 { "1" } else { "0" };
    line.extend([" qos=", entry.value("qos").unwrap_or(default_qos)]);
    for (key, value, word) in [
        ("nl", "1", "no_local"),
        ("rap", "1", "retain_as_published"),
        ("rh", "2", "no_retained"),
    ] {
        if entry.value(key) == Some(value) {
            line.extend([" ", word]);
        }
    }
    AutoSubscription::parse(&line).map_err(Error::msg)?;
    Ok(line)
}
