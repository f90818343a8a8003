//! Completes the OpenAPI document that the routes and types have generated: its title, the tokens,
//! and the errors that all routes share.

use serde_json::{Value, json};
use utoipa::openapi::{Components, OpenApi};

const DESCRIPTION: &str = "Any node answers for the whole cluster, unless the description says \
    otherwise. `covers` shows how many shards could be read. Errors have an HTTP \
    status and one line of text. Without tokens in the configuration, only \
    requests from the node's own machine are accepted. Once the cluster has users or rules, they need \
    the token in the file `API_TOKEN` of the data directory. A name in a path can be written as \
    `in-hex/` and its bytes in hex, which no proxy rewrites.";
const TOKEN: &str = "A token from `admin.read_tokens` (only for GET), `admin.write_tokens`, or \
    `admin.publish_tokens` (only for publishing to its topics), or a JWT for `admin.jwt_audience`.";

/// Status, name and meaning of the errors, which are one line of text.
const ERRORS: [(&str, &str, &str); 8] = [
    ("400", "Invalid", "The request is invalid."),
    ("401", "Unauthorized", "The token is missing or unknown."),
    (
        "403",
        "Forbidden",
        "The role does not permit it, or is bound to another tenant; or no tokens are configured, and the \
         request is not from the node's own machine.",
    ),
    ("404", "NotFound", "Not found."),
    (
        "409",
        "Conflict",
        "The current state does not permit it, or it would put data at risk.",
    ),
    (
        "412",
        "Changed",
        "The header `If-Match` (an `etag`, or `*`) or `If-None-Match: *` does not hold. Nothing was changed.",
    ),
    (
        "413",
        "TooLarge",
        "The body is larger than 8 MiB, or 128 MiB for a restore: split it.",
    ),
    (
        "503",
        "Unavailable",
        "Temporarily unavailable: there is no majority, the node is starting or stopping, or no node \
         with a replica of the shard responded.",
    ),
];

/// Returns the document in JSON.
pub(crate) fn complete(mut generated: OpenApi) -> String {
    // Only the text of event streams refers to these.
    let events = Components::builder()
        .schema_from::<api::Watched>()
        .schema_from::<api::TraceLine>();
    let mut schemas: Vec<_> = events.build().schemas.into_iter().collect();
    <api::TraceLine as utoipa::ToSchema>::schemas(&mut schemas);
    let components = generated.components.get_or_insert_default();
    components.schemas.extend(schemas);
    let mut document = json!(generated);
    document["info"] = json!({
        "title": "Flotilla",
        "version": "1",
        "summary": "Management API of a Flotilla node, for operators and application servers.",
        "description": DESCRIPTION,
        "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
    });
    // Relative to the document, since a proxy may serve the API below a path.
    document["servers"] = json!([{"url": "../..", "description": "The admin listener of any node."}]);
    document["security"] = json!([{"token": []}]);
    let components = &mut document["components"];
    components["securitySchemes"] =
        json!({"token": {"type": "http", "scheme": "bearer", "description": TOKEN}});
    for (_, name, description) in ERRORS {
        let text = json!({"schema": {"type": "string", "description": "The reason, in one line."}});
        components["responses"][name] = json!({"description": description, "content": {"text/plain": text}});
    }
    values(&mut document["paths"])
        .flat_map(values)
        .for_each(complete_operation);
    // The types' comments speak Rust.
    format!("{document:#}\n").replace("`None`", "`null`")
}

fn values(object: &mut Value) -> impl Iterator<Item = &mut Value> {
    object
        .as_object_mut()
        .into_iter()
        .flat_map(|object| object.values_mut())
}

fn complete_operation(operation: &mut Value) {
    // utoipa adds an empty list.
    if let Some(keys) = operation.as_object_mut() {
        keys.remove("tags");
    }
    let id = camel_case(operation["operationId"].as_str().unwrap_or_default());
    let summary = operation["summary"]
        .as_str()
        .unwrap_or_default()
        .replace('\n', " ");
    (operation["operationId"], operation["summary"]) = (id.into(), summary.into());
    let has_body = operation.get("requestBody").is_some();
    let has_input = has_body || operation.get("parameters").is_some();
    let responses = &mut operation["responses"];
    for (status, name, _) in ERRORS {
        let is_possible = match status {
            "400" => has_input,
            "413" => has_body,
            // A route names these itself.
            "404" | "409" | "412" => responses.get(status).is_some(),
            _ => true,
        };
        if is_possible
            && responses
                .get(status)
                .is_none_or(|own| own.get("content").is_none())
        {
            responses[status] = json!({"$ref": format!("#/components/responses/{name}")});
        }
    }
    for response in values(responses).filter(|response| response.get("$ref").is_none()) {
        if response["description"].as_str().is_none_or(str::is_empty) {
            response["description"] = "Success.".into();
        }
    }
}

/// Turns the name of a route into the id of its operation.
fn camel_case(name: &str) -> String {
    let mut words = name.split('_');
    let first = words.next().unwrap_or_default().to_owned();
    words.fold(first, |id, word| {
        id + &word[..1].to_ascii_uppercase() + &word[1..]
    })
}
