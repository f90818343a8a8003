//! Names for the fields of a JSON schema: `items[].client_id`, with `.*` for any key.

use serde_json::Value;

use crate::support::Names;

/// Greater than the depth of any schema here. It ends the search in a schema that refers to itself.
const DEPTH_MAX: usize = 12;

/// Adds everything below `node` under names that begin with `path`. References are looked up in
/// `document`. If `is_foreign` holds for a reference, it counts as a type of its own.
pub(crate) fn add_schema(
    names: &mut Names,
    path: &str,
    node: &Value,
    document: &Value,
    is_foreign: &dyn Fn(&str) -> bool,
) {
    Walk { document, is_foreign }.visit(names, path, node, 0);
}

struct Walk<'a> {
    document: &'a Value,
    is_foreign: &'a dyn Fn(&str) -> bool,
}

impl Walk<'_> {
    fn visit(&self, names: &mut Names, path: &str, node: &Value, depth: usize) {
        if depth > DEPTH_MAX {
            return;
        }
        let mut below = |path: &str, node: &Value| self.visit(names, path, node, depth + 1);
        if let Some(reference) = node["$ref"].as_str() {
            if !(self.is_foreign)(reference) {
                let target = reference.strip_prefix('#');
                let target = target.and_then(|target| self.document.pointer(target));
                return below(path, target.unwrap_or(&Value::Null));
            }
            let name = reference.rsplit('/').next().unwrap_or_default();
            return names.add(path, name);
        }
        for key in ["oneOf", "anyOf", "allOf"] {
            let choices = node[key].as_array().into_iter().flatten();
            // Alternatives without any of these keys only say which properties belong together.
            choices
                .filter(|choice| {
                    ["type", "$ref", "properties"]
                        .iter()
                        .any(|key| choice.get(key).is_some())
                })
                .for_each(|choice| below(path, choice));
        }
        for (key, inner) in node["properties"].as_object().into_iter().flatten() {
            below(&format!("{path}.{key}"), inner);
        }
        let patterns = node["patternProperties"].as_object().into_iter().flatten();
        let any_key = patterns
            .map(|(_, inner)| inner)
            .chain(node.get("additionalProperties"));
        any_key
            .filter(|inner| inner.is_object())
            .for_each(|inner| below(&format!("{path}.*"), inner));
        if let Some(items) = node.get("items") {
            below(&format!("{path}[]"), items);
        }
        for value in node["enum"].as_array().into_iter().flatten() {
            names.add(format!("{path} = {value}"), "value");
        }
        match &node["type"] {
            Value::String(kind) => names.add(path, kind),
            Value::Array(kinds) => kinds
                .iter()
                .filter_map(Value::as_str)
                .for_each(|kind| names.add(path, kind)),
            _ => {}
        }
    }
}
