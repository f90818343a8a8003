//! Converts the action `republish`.

use anyhow::{Result, bail, ensure};

use super::select::Select;
use super::target::Draft;
use crate::emqx::object::Object;
use crate::findings::Findings;

pub(super) fn convert(action: &Object<'_>, select: &Select, findings: &mut Findings) -> Result<Draft> {
    let arguments = action.child("args");
    let mut draft = Draft::default();
    let lines = &mut draft.lines;
    lines.set("kind", "republish");
    lines.set("from", select.filters.clone());
    let topic = select.template(arguments.required("topic")?)?;
    let is_one_placeholder = topic.starts_with("${") && topic.find('}') == Some(topic.len() - 1);
    if topic.contains("${payload") && !is_one_placeholder {
        let text =
            "a `/` in a value of the payload becomes `%2F` in the topic, unless the value is the whole topic";
        action.warn(text, findings);
    }
    lines.set("topic", topic);
    // EMQX sends all selected fields if the payload is empty.
    let payload = arguments.child("payload").text().unwrap_or("${payload}");
    let body = select.template(if payload.is_empty() { "${.}" } else { payload })?;
    if body != "${payload}" {
        lines.set("body", body);
    }
    match arguments.value("retain").unwrap_or("${retain}") {
        "true" => lines.set("retain", true),
        // No rule selects a field of this name, so EMQX sets no flag.
        "false" | "${retain}" => lines.set("retain", false),
        "${flags.retain}" => {}
        other => bail!("`retain = {other}` is not supported"),
    }
    let properties = arguments.child("mqtt_properties").children();
    ensure!(properties.is_empty(), "`mqtt_properties` is not supported");
    match arguments.value("qos").unwrap_or("${qos}") {
        "0" => lines.set("qos", 0),
        "1" => lines.set("qos", 1),
        "2" => lines.set("qos", 2),
        other => action.warn(
            format!("the new messages have QoS 1, instead of `{other}`"),
            findings,
        ),
    }
    action.note(
        "the new messages keep the user properties, and no other `republish` gets them",
        findings,
    );
    Ok(draft)
}
