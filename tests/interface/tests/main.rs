//! Names that users rely on. Each list is derived from the product and compared with the promised
//! one.

mod support;

use anyhow::{Context, Result, ensure};
use broker::config::Config;
use serde_json::{Value, json};

use crate::support::{Difference, Names, add_schema, check, judge, read};

#[test]
fn commands_and_flags_stay() -> Result<()> {
    let mut names = Names::default();
    add_command(&mut names, "flotilla", &command_line::command());
    check("commands", "Commands, flags, their values and variables", &names)
}

/// Adds a command under one of its names, with its arguments and subcommands.
fn add_command(names: &mut Names, path: &str, command: &clap::Command) {
    names.add(path, "command");
    for argument in command.get_arguments().filter(|argument| !is_built_in(argument)) {
        let kind = match (argument.get_action().takes_values(), argument.is_required_set()) {
            (false, _) => "flag",
            (true, false) => "value",
            (true, true) => "required value",
        };
        let long = argument.get_long().into_iter();
        let long = long.chain(argument.get_visible_aliases().unwrap_or_default());
        let mut called: Vec<String> = long.map(|name| format!("--{name}")).collect();
        called.extend(argument.get_short().map(|name| format!("-{name}")));
        if argument.is_positional() {
            called.push(format!("<{}>", argument.get_id()));
        }
        let aliases = argument.get_aliases().unwrap_or_default();
        let mut hidden: Vec<String> = aliases.iter().map(|name| format!("--{name}")).collect();
        if argument.is_hide_set() {
            hidden.append(&mut called);
        }
        for name in hidden {
            names.add_hidden(format!("{path} {name}"), kind);
        }
        for name in called {
            names.add(format!("{path} {name}"), kind);
            for value in argument.get_possible_values() {
                let is_switch = !argument.get_action().takes_values();
                let spelled = value.get_name_and_aliases().filter(|_| !is_switch);
                spelled.for_each(|value| names.add(format!("{path} {name} = {value}"), "value"));
            }
        }
        if let Some(variable) = argument.get_env() {
            names.add(format!("{path} {}", variable.display()), "variable");
        }
    }
    for inner in command.get_subcommands() {
        for name in std::iter::once(inner.get_name()).chain(inner.get_all_aliases()) {
            add_command(names, &format!("{path} {name}"), inner);
        }
    }
}

fn is_built_in(argument: &clap::Arg) -> bool {
    ["help", "version"].contains(&argument.get_id().as_str())
}

/// Each key also has an environment variable, `FLOTILLA__SECTION__KEY`.
#[test]
fn configuration_keys_stay() -> Result<()> {
    let mut names = Names::default();
    for section in Config::reference() {
        for key in section.keys {
            let name = format!("{}.{}", section.name, key.name);
            // The type of a key with fixed values is a list of them in quotes.
            let form = key.form.to_string();
            let mut parts = form.split('"');
            let kind = parts.next().unwrap_or_default().trim_end_matches([' ', '`']);
            names.add(&name, if kind.is_empty() { "choice" } else { kind });
            let words = parts.step_by(2);
            words.for_each(|word| names.add(format!("{name} = {word}"), "value"));
        }
    }
    check("configuration", "Keys of the configuration", &names)
}

#[test]
fn routes_and_fields_of_the_api_stay() -> Result<()> {
    let document: Value = serde_json::from_str(admin::openapi_document())?;
    let mut names = Names::default();
    for (path, operations) in document["paths"].as_object().context("paths")? {
        for (method, operation) in operations.as_object().context("operations")? {
            let route = format!("{} {path}", method.to_uppercase());
            names.add(&route, "route");
            add_operation(&mut names, &route, operation, &document);
        }
    }
    add_hidden_parameters(&mut names);
    check("api", "Routes, parameters and fields of the API", &names)
}

/// Adds the switches that the API accepts although its document does not show them.
fn add_hidden_parameters(names: &mut Names) {
    for (path, query) in [
        ("sessions", json!(api::SavedSessionsQuery::default())),
        ("streams/backup", json!(api::SavedStreamsQuery::default())),
        (
            "streams/backup/messages",
            json!(api::StreamMessagesQuery::default()),
        ),
    ] {
        for (name, value) in query.as_object().into_iter().flatten() {
            let name = format!("GET /api/v1/{path} ?{name}");
            if value.is_boolean() && names.kind(&name).is_none() {
                names.add_hidden(name, "boolean");
            }
        }
    }
}

fn add_operation(names: &mut Names, route: &str, operation: &Value, document: &Value) {
    let mut add = |path: String, schema: &Value| add_schema(names, &path, schema, document, &|_| false);
    for parameter in operation["parameters"].as_array().into_iter().flatten() {
        let name = parameter["name"].as_str().unwrap_or_default();
        let needed = if parameter["required"] == true {
            " (required)"
        } else {
            ""
        };
        add(format!("{route} ?{name}{needed}"), &parameter["schema"]);
    }
    let contents = |part: &Value| part["content"].as_object().cloned().unwrap_or_default();
    for (_, body) in contents(&operation["requestBody"]) {
        add(format!("{route} takes"), &body["schema"]);
    }
    for (_, answer) in contents(&operation["responses"]["200"]) {
        add(format!("{route} answers"), &answer["schema"]);
    }
}

/// Reads the names from docs/reference/metrics.md. Another test compares that page with a running cluster.
#[test]
fn metrics_and_labels_stay() -> Result<()> {
    let mut names = Names::default();
    for row in read("docs/reference/metrics.md")?
        .lines()
        .filter(|line| line.starts_with("| `"))
    {
        let cells: Vec<&str> = row.split(" | ").collect();
        let [name, kind, labels, ..] = cells[..] else {
            anyhow::bail!("a row without labels: {row}");
        };
        let name = name.trim_matches(['|', ' ', '`']);
        names.add(name, kind);
        for label in labels.split("; ").filter(|label| !label.trim().is_empty()) {
            let (label, values) = label.split_once(": ").unwrap_or((label, ""));
            names.add(format!("{name}{{{label}}}"), "label");
            for value in values.split(", ").filter(|value| !value.is_empty()) {
                names.add(format!("{name}{{{label}=\"{value}\"}}"), "value");
            }
        }
    }
    check("metrics", "Metrics and their labels", &names)
}

#[test]
fn values_of_the_chart_stay() -> Result<()> {
    let schema: Value = serde_json::from_str(&read("helm/flotilla/values.schema.json")?)?;
    let mut names = Names::default();
    // Fields defined by Kubernetes are not part of this interface.
    let is_foreign = |reference: &str| {
        let target = reference
            .strip_prefix('#')
            .and_then(|target| schema.pointer(target));
        target.is_some_and(|target| target["type"] == "object") && !reference.ends_with("/listener")
    };
    for (key, node) in schema["properties"].as_object().context("properties")? {
        add_schema(&mut names, key, node, &schema, &is_foreign);
    }
    check("chart", "Values of the Helm chart", &names)
}

/// Tests the comparison itself.
#[test]
fn a_removed_name_fails_and_a_new_name_must_be_listed() -> Result<()> {
    let promised = Names::parse("# A comment\na --old: flag\na --kept: value\na --typed: integer or null\n")?;
    let same = promised.compare(&promised);
    ensure!(same == Difference::default(), "{same:?}");
    judge("commands", &same)?;

    let today = Names::parse("a --new: flag\na --kept: value\na --typed: string\n")?;
    let difference = promised.compare(&today);
    ensure!(
        difference.gone == ["a --old"] && difference.added == ["a --new"],
        "{difference:?}"
    );
    ensure!(
        difference.changed == ["a --typed was integer or null, is string"],
        "{difference:?}"
    );
    let told = judge("commands", &difference)
        .expect_err("a flag is gone")
        .to_string();
    ensure!(
        told.contains("a --old") && told.contains("Keep the old name working"),
        "{told}"
    );
    let only_added = Difference {
        added: difference.added,
        ..Difference::default()
    };
    let told = judge("commands", &only_added)
        .expect_err("the list is stale")
        .to_string();
    ensure!(
        told.contains("cargo xtask update") && told.contains("a --new"),
        "{told}"
    );
    Ok(())
}

#[test]
fn a_hidden_name_is_promised_only_if_the_last_release_showed_it() -> Result<()> {
    let flag = |name: &'static str| clap::Arg::new(name).long(name);
    let names_of = |flags: &[clap::Arg]| {
        let mut names = Names::default();
        add_command(&mut names, "a", &clap::Command::new("a").args(flags));
        names
    };
    let promised = Names::parse("a: command\na --kept: value\na --shown-once: value\n")?;
    let with_hidden = names_of(&[
        flag("kept").alias("alias"),
        flag("shown-once").hide(true),
        flag("secret").hide(true),
    ]);
    let difference = promised.compare(&with_hidden);
    ensure!(difference == Difference::default(), "{difference:?}");
    let difference = promised.compare(&names_of(&[flag("kept")]));
    ensure!(difference.gone == ["a --shown-once"], "{difference:?}");
    Ok(())
}
