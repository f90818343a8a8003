//! Generates the part `config` of the chart's schema from the declarations of the keys.

use anyhow::{Context, Result, ensure};
use config::{Config, Form, Key, Mark, SectionReference};
use serde_json::{Map, Value, json};

use crate::support::{read, root};

const FILE: &str = "helm/flotilla/values.schema.json";
/// The lines around the generated part.
const START: &str = "\n    \"config\": ";
const END: &str = ",\n    \"integrationSecrets\"";

/// The sections and keys that the chart sets itself.
const SET_BY_THE_CHART: [&str; 13] = [
    "admin",
    "listeners",
    "cluster.tls",
    "node.name",
    "node.data_dir",
    "node.stop_timeout",
    "cluster.listen",
    "cluster.advertise",
    "cluster.seeds",
    "cluster.expect",
    "cluster.insecure",
    "cluster.zone",
    "cluster.peer_overrides",
];
const FILTER: &str = "^(([^/+#]*|\\+)/)*([^/+#]*|\\+|#)$";
const STREAM_NAME: &str = "^([^$/+#][^/+#]*(/[^/+#]+)?|\\$share/[^/+#]+/.+|\\$queue/.+)$";

#[test]
fn the_schema_has_the_configuration_keys_of_the_broker() -> Result<()> {
    let written = read(FILE)?;
    let (before, rest) = written.split_once(START).context(START)?;
    let (present, after) = rest.split_once(END).context(END)?;
    let generated = config_schema();
    if std::env::var_os("FLOTILLA_UPDATE").is_some() {
        let text = serde_json::to_string_pretty(&generated)?.replace('\n', "\n    ");
        return Ok(std::fs::write(
            root().join(FILE),
            [before, START, &text, END, after].concat(),
        )?);
    }
    ensure!(
        serde_json::from_str::<Value>(present)? == generated,
        "{FILE} is out of date: cargo xtask update"
    );
    Ok(())
}

fn config_schema() -> Value {
    let mut config = object(Map::new());
    let sections = Config::reference().into_iter();
    for section in sections.filter(|section| !SET_BY_THE_CHART.contains(&section.name)) {
        let keys = section_schema(&section);
        let mut schema = match section.name {
            "streams" => json!({"type": "array", "maxItems": 1000, "items": keys}),
            "integrations" => json!({
                "type": "object", "maxProperties": 100, "additionalProperties": false,
                "patternProperties": {"^[A-Za-z0-9_-]{1,64}$": keys},
            }),
            _ => keys,
        };
        schema["description"] = section.documentation.into();
        // `auth.http` lies within `auth`.
        let place = section
            .name
            .split('.')
            .fold(&mut config, |outer, name| &mut outer["properties"][name]);
        *place = schema;
    }
    let sections = &mut config["properties"];
    sections["streams"]["items"]["properties"]["name"]["pattern"] = STREAM_NAME.into();
    sections["tenants"]["properties"]["user_separator"]["minLength"] = 1.into();
    sections["tenants"]["properties"]["from"]["uniqueItems"] = true.into();
    config
}

fn section_schema(section: &SectionReference) -> Value {
    let is_open = |key: &&Key| !SET_BY_THE_CHART.contains(&&*format!("{}.{}", section.name, key.name));
    let mut schema = keys_schema(section, section.keys.iter().filter(is_open));
    let required = section.keys.iter().filter(|key| key.is(Mark::Required));
    let required: Vec<&str> = required.map(|key| key.name).collect();
    if !required.is_empty() {
        schema["required"] = required.into();
    }
    schema
}

fn keys_schema<'a>(section: &SectionReference, keys: impl Iterator<Item = &'a Key>) -> Value {
    object(
        keys.map(|key| (key.name.to_owned(), key_schema(section, key)))
            .collect(),
    )
}

fn key_schema(section: &SectionReference, key: &Key) -> Value {
    let mut schema = form_schema(section, &key.form);
    schema["description"] = key.meaning().into();
    let bounds = key.bounds.as_ref();
    let mut bounds = bounds.and_then(|(min, max)| Some((min.parse::<u32>().ok()?, max.parse::<u32>().ok()?)));
    for mark in &key.marks {
        match *mark {
            Mark::Between(min, max) => bounds = Some((min, max)),
            Mark::Filters(max) => {
                schema["maxItems"] = max.into();
                schema["items"]["pattern"] = FILTER.into();
            }
            _ => {}
        }
    }
    if let Some((min, max)) = bounds {
        schema["minimum"] = min.into();
        schema["maximum"] = max.into();
    }
    schema
}

/// The keys of `[limits]` that a kind of clients can set.
const LIMITS_OF_KINDS: [&str; 7] = [
    "publish_messages_per_second_max",
    "publish_bytes_per_second_max",
    "deliver_messages_per_second_max",
    "deliver_bytes_per_second_max",
    "subscriptions_per_client_max",
    "connections_per_user_max",
    "session_expiry_max",
];

fn form_schema(section: &SectionReference, form: &Form) -> Value {
    match form {
        Form::Flag => json!({"type": "boolean"}),
        Form::Number => json!({"type": "integer"}),
        Form::Rate => json!({"type": "number"}),
        Form::Text | Form::Path | Form::Address | Form::AddressBlock => json!({"type": "string"}),
        Form::Duration => json!({"$ref": "#/$defs/duration"}),
        Form::Size => json!({"$ref": "#/$defs/size"}),
        Form::Words(words) => json!({"type": "string", "enum": words}),
        Form::List(item) if **item == Form::Text => {
            json!({"type": "array", "items": {"type": "string", "minLength": 1}})
        }
        Form::List(item) => json!({"type": "array", "items": form_schema(section, item)}),
        Form::TextTable => json!({"type": "object", "additionalProperties": {"type": "string"}}),
        Form::Quotas => {
            let quotas = section.keys.iter().filter(|key| key.name.ends_with("_max"));
            json!({"type": "object", "additionalProperties": keys_schema(section, quotas)})
        }
        Form::Kinds => {
            let limits = section
                .keys
                .iter()
                .filter(|key| LIMITS_OF_KINDS.contains(&key.name));
            let mut kind = keys_schema(section, limits);
            for selector in ["groups", "listeners"] {
                kind["properties"][selector] = form_schema(section, &Form::List(Box::new(Form::Text)));
            }
            json!({"type": "object", "additionalProperties": kind})
        }
        Form::Section => unreachable!("a nested section has a reference entry of its own"),
    }
}

fn object(properties: Map<String, Value>) -> Value {
    json!({"type": "object", "additionalProperties": false, "properties": properties})
}
